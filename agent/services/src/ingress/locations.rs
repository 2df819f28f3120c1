//! The locations that ingress-nginx makes of a host's rules, in the order in which nginx tries them.
//! `e2e/trials/ingress_paths.py` compares the result with nginx.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use regex::bytes::Regex;
use stoa_manifests::ingress::location_regex;

use super::rules::{IngressPathRule, PathKind};

#[derive(Debug, Default)]
pub(super) struct HostLocations {
    ordered: Vec<(LocationPattern, Arc<IngressPathRule>)>,
    /// By their text. The host's next list reuses them.
    regexes: BTreeMap<String, Option<Regex>>,
}

/// nginx's `location = PATH`, `location PATH` and `location ~* ^PATH`.
#[derive(Debug)]
enum LocationPattern {
    Equal(String),
    Start(String),
    Regex(Regex),
}

impl HostLocations {
    /// `rules` come oldest first. `default` is for the path `/`, unless a rule has that prefix.
    pub(super) fn new(
        rules: &[Arc<IngressPathRule>],
        default: Option<&Arc<IngressPathRule>>,
        previous: Option<&Self>,
    ) -> Self {
        let root = rules
            .iter()
            .find(|it| it.written_path == "/" && !is_exact(it));
        let mut all = Vec::from_iter(root.or(default).into_iter().chain(rules));
        // ingress-nginx drops a rule only if the first one for its path has the same type.
        let mut first_types = BTreeMap::new();
        all.retain(|it| {
            let first = first_types.get(&it.written_path).copied();
            first_types.entry(&it.written_path).or_insert(is_exact(it));
            first != Some(is_exact(it))
        });
        all.sort_by_key(|it| Reverse((it.written_path.len(), &it.written_path)));
        let mut locations = Self::default();
        let with_app_root = all
            .iter()
            .find(|it| it.origin.settings.redirects.app_root.is_some());
        if let Some(rule) = with_app_root {
            locations.add(LocationPattern::Equal("/".to_owned()), rule);
        }
        if !all.iter().any(|it| makes_host_regex(it)) {
            locations.add_literal(&all);
            return locations;
        }
        let exact = BTreeSet::from_iter(
            rules
                .iter()
                .filter(|it| is_exact(it))
                .map(|it| &it.written_path),
        );
        for rule in all {
            // A prefix leaves its own path to an exact rule.
            let is_shared =
                !is_exact(rule) && !is_regex(rule) && exact.contains(&rule.written_path);
            let text = if is_shared {
                with_slash(rule)
            } else {
                rule.written_path.clone()
            };
            locations.add_regex(text, rule, previous);
        }
        locations
    }

    /// Returns the rule for a decoded path.
    pub(super) fn find(&self, path: &[u8]) -> Option<&Arc<IngressPathRule>> {
        let found = self.ordered.iter().find(|(pattern, _)| match pattern {
            LocationPattern::Equal(text) => path == text.as_bytes(),
            LocationPattern::Start(text) => path.starts_with(text.as_bytes()),
            LocationPattern::Regex(regex) => regex.is_match(path),
        });
        found.map(|(_, rule)| rule)
    }

    fn add(&mut self, pattern: LocationPattern, rule: &Arc<IngressPathRule>) {
        self.ordered.push((pattern, Arc::clone(rule)));
    }

    fn add_literal(&mut self, rules: &[&Arc<IngressPathRule>]) {
        let (exact, prefixes): (Vec<_>, Vec<_>) =
            rules.iter().copied().partition(|it| is_exact(it));
        for rule in exact.iter().chain(&prefixes) {
            self.add(LocationPattern::Equal(rule.written_path.clone()), rule);
        }
        for rule in prefixes {
            // nginx redirects this path to the one with the slash.
            if let Some(bare) = rule.written_path.strip_suffix('/') {
                self.add(LocationPattern::Equal(bare.to_owned()), rule);
            }
            self.add(LocationPattern::Start(with_slash(rule)), rule);
        }
    }

    fn add_regex(&mut self, text: String, rule: &Arc<IngressPathRule>, previous: Option<&Self>) {
        let known = previous.and_then(|it| it.regexes.get(&text).cloned());
        let regex = known.unwrap_or_else(|| location_regex(&text));
        self.regexes.insert(text.clone(), regex.clone());
        match regex {
            Some(regex) if is_regex(rule) => {
                // The groups of a rewrite are those of the location.
                let rule = IngressPathRule {
                    kind: PathKind::Regex(regex.clone()),
                    ..IngressPathRule::clone(rule)
                };
                self.add(LocationPattern::Regex(regex), &Arc::new(rule));
            }
            Some(regex) => self.add(LocationPattern::Regex(regex), rule),
            // Look-around cannot be evaluated, and so an access rule covers every path that is left.
            None if rule.origin.is_restricted() && text.contains("(?") => {
                self.add(LocationPattern::Start(String::new()), rule);
            }
            None => self.add(LocationPattern::Start(text), rule),
        }
    }
}

fn is_exact(rule: &IngressPathRule) -> bool {
    rule.kind == PathKind::Exact
}

fn is_regex(rule: &IngressPathRule) -> bool {
    rule.origin.settings.uses_regex || rule.rewrite().is_some()
}

/// ingress-nginx compares a target with the path again after it has appended a slash to a prefix.
fn makes_host_regex(rule: &IngressPathRule) -> bool {
    let gets_slash = !is_exact(rule) && !rule.written_path.ends_with('/');
    is_regex(rule) || gets_slash && rule.origin.settings.rewrite.is_some()
}

fn with_slash(rule: &IngressPathRule) -> String {
    let path = &rule.written_path;
    format!("{}/", path.strip_suffix('/').unwrap_or(path))
}

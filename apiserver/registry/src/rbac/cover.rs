//! Checks whether one set of rules covers another, so that a user cannot grant permissions that
//! they do not have.

use std::collections::BTreeMap;

use super::rule::{PolicyRule, path_matches};

/// Maximum number of individual permissions that are compared. A rule with three long lists expands
/// to their product. A larger role must be covered by a single rule of its author, or it is
/// rejected.
const PARTS_MAX: usize = 10_000;

/// Why rules are not covered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CoverageError {
    /// These are missing.
    Missing(Vec<PolicyRule>),
    /// There are too many permissions to compare.
    TooMany,
}

/// Checks that `held` grants everything that `wanted` grants.
///
/// # Errors
/// The missing permissions.
pub(crate) fn check(held: &[&PolicyRule], wanted: &[PolicyRule]) -> Result<(), CoverageError> {
    let mut missing = Vec::new();
    let mut parts = 0;
    for rule in wanted {
        if held.iter().any(|own| covers(own, rule)) {
            continue;
        }
        parts += size(rule);
        if parts > PARTS_MAX {
            return Err(CoverageError::TooMany);
        }
        let uncovered = |part: &PolicyRule| !held.iter().any(|own| covers(own, part));
        missing.extend(break_down(rule).into_iter().filter(uncovered));
    }
    if missing.is_empty() {
        Ok(())
    } else {
        Err(CoverageError::Missing(compact(missing)))
    }
}

fn size(rule: &PolicyRule) -> usize {
    let names = rule.resource_names.len().max(1);
    let resources = [rule.api_groups.len(), rule.resources.len(), names]
        .into_iter()
        .fold(1, usize::saturating_mul);
    let targets = resources.saturating_add(rule.non_resource_urls.len());
    targets.saturating_mul(rule.verbs.len())
}

/// Splits a rule into rules with one verb on one resource.
fn break_down(rule: &PolicyRule) -> Vec<PolicyRule> {
    let one = |word: &String| vec![word.clone()];
    let mut parts = Vec::new();
    for group in &rule.api_groups {
        for resource in &rule.resources {
            for verb in &rule.verbs {
                let part = PolicyRule {
                    api_groups: one(group),
                    resources: one(resource),
                    verbs: one(verb),
                    ..PolicyRule::default()
                };
                let named = rule.resource_names.iter().map(|name| PolicyRule {
                    resource_names: one(name),
                    ..part.clone()
                });
                parts.extend(named);
                if rule.resource_names.is_empty() {
                    parts.push(part);
                }
            }
        }
    }
    let paths = rule.non_resource_urls.iter();
    let pairs = paths.flat_map(|url| rule.verbs.iter().map(move |verb| (url, verb)));
    parts.extend(pairs.map(|(url, verb)| PolicyRule {
        non_resource_urls: one(url),
        verbs: one(verb),
        ..PolicyRule::default()
    }));
    parts
}

/// True if one rule grants everything that another grants.
fn covers(own: &PolicyRule, other: &PolicyRule) -> bool {
    let named = own.resource_names.is_empty()
        || !other.resource_names.is_empty()
            && contains_all(&own.resource_names, &other.resource_names);
    let resource = |wanted: &String| {
        let below = wanted.split_once('/').map(|(_, sub)| format!("*/{sub}"));
        own.resources.iter().any(|one| {
            one == "*" || one == wanted || below.as_ref().is_some_and(|below| one == below)
        })
    };
    let url = |wanted: &String| {
        own.non_resource_urls
            .iter()
            .any(|one| path_matches(one, wanted))
    };
    named
        && contains_all(&own.verbs, &other.verbs)
        && contains_all(&own.api_groups, &other.api_groups)
        && other.resources.iter().all(resource)
        && other.non_resource_urls.iter().all(url)
}

fn contains_all(own: &[String], others: &[String]) -> bool {
    own.iter().any(|one| one == "*") || others.iter().all(|other| own.contains(other))
}

/// Joins rules that differ only in their verb, ordered by their text.
fn compact(parts: Vec<PolicyRule>) -> Vec<PolicyRule> {
    let mut joined: BTreeMap<PolicyRule, Vec<String>> = BTreeMap::new();
    for mut part in parts {
        let simple = part.resource_names.is_empty() && part.non_resource_urls.is_empty();
        let verbs = if simple {
            std::mem::take(&mut part.verbs)
        } else {
            Vec::new()
        };
        joined.entry(part).or_default().extend(verbs);
    }
    let rules = joined.into_iter().map(|(rule, verbs)| {
        let verbs = if verbs.is_empty() { rule.verbs } else { verbs };
        PolicyRule { verbs, ..rule }
    });
    rules.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules(value: &Value) -> Vec<PolicyRule> {
        PolicyRule::from_role(&json!({ "rules": value }))
    }

    fn gap(held: &Value, wanted: &Value) -> Vec<String> {
        let held = rules(held);
        let held: Vec<&PolicyRule> = held.iter().collect();
        match check(&held, &rules(wanted)) {
            Ok(()) => Vec::new(),
            Err(CoverageError::Missing(missing)) => {
                missing.iter().map(PolicyRule::to_string).collect()
            }
            Err(CoverageError::TooMany) => vec!["too many".to_owned()],
        }
    }

    #[test]
    fn covering() {
        let on = |resources: &[&str], verbs: &[&str]| json!({"apiGroups": ["g"], "resources": resources, "verbs": verbs});
        let named = json!({"apiGroups": ["g"], "resources": ["tasks"], "resourceNames": ["x"], "verbs": ["get"]});
        let logs = json!({"nonResourceURLs": ["/logs/*"], "verbs": ["get"]});
        let one_log = json!({"nonResourceURLs": ["/logs/a"], "verbs": ["get"]});
        for (held, wanted, missing) in [
            (
                json!([on(&["tasks"], &["get", "list"])]),
                json!([on(&["tasks"], &["get"])]),
                vec![],
            ),
            // Two rules together cover a third that neither covers alone.
            (
                json!([on(&["tasks"], &["get"]), on(&["tasks"], &["list"])]),
                json!([on(&["tasks"], &["get", "list"])]),
                vec![],
            ),
            (
                json!([on(&["tasks"], &["get"])]),
                json!([on(&["tasks", "pools"], &["get", "list"])]),
                vec![
                    "{APIGroups:[\"g\"], Resources:[\"pools\"], Verbs:[\"get\" \"list\"]}",
                    "{APIGroups:[\"g\"], Resources:[\"tasks\"], Verbs:[\"list\"]}",
                ],
            ),
            (
                json!([on(&["*/scale"], &["*"])]),
                json!([on(&["tasks/scale"], &["get"])]),
                vec![],
            ),
            (
                json!([on(&["tasks"], &["*"])]),
                json!([on(&["tasks"], &["*"])]),
                vec![],
            ),
            // A list of all known verbs does not cover `*`.
            (
                json!([on(&["tasks"], &["get"])]),
                json!([on(&["tasks"], &["*"])]),
                vec!["{APIGroups:[\"g\"], Resources:[\"tasks\"], Verbs:[\"*\"]}"],
            ),
            (json!([on(&["tasks"], &["get"])]), json!([named]), vec![]),
            (
                json!([named]),
                json!([on(&["tasks"], &["get"])]),
                vec!["{APIGroups:[\"g\"], Resources:[\"tasks\"], Verbs:[\"get\"]}"],
            ),
            (json!([logs]), json!([one_log]), vec![]),
            (
                json!([one_log]),
                json!([logs]),
                vec!["{NonResourceURLs:[\"/logs/*\"], Verbs:[\"get\"]}"],
            ),
        ] {
            assert_eq!(gap(&held, &wanted), missing, "{held} {wanted}");
        }
    }

    #[test]
    fn long_lists_are_bounded() {
        let words: Vec<String> = (0..1000).map(|n| format!("w{n}")).collect();
        let huge = json!([{"apiGroups": words, "resources": words, "resourceNames": words, "verbs": words}]);
        assert_eq!(gap(&json!([]), &huge), ["too many"]);
        let all = json!([{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]);
        assert!(gap(&all, &huge).is_empty());
    }
}

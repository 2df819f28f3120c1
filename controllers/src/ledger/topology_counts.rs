//! `TopologyCounts`: inter-task affinity, anti-affinity and topology spread. For one task shape,
//! counts the matching tasks in each topology domain (rack, zone or agent).

pub(super) mod peers;
pub(super) mod planned;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Affinity, PodAffinityTerm};

use super::AffinityViolation;
use crate::model::{CachedAgent, CachedTask, ObjectName, PlacementRules, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::{NamespaceLabels, SpreadPolicies, TaskLabels, TaskSelector, domain};

/// Penalty per task of skew for a `ScheduleAnyway` spread constraint, on the scale of affinity
/// weights (1 to 100).
const SKEW_WEIGHT: i64 = 10;

/// The properties of a task that affinity rules can match.
#[derive(Debug)]
pub(super) struct AffinityProfile {
    pub(super) namespace: ObjectName,
    pub(super) labels: Arc<TaskLabels>,
    /// The task's required anti-affinity terms: topology key and selector.
    pub(super) anti_affinity_terms: Vec<(String, TaskSelector)>,
    /// A nominated task may never run, so it counts only for required anti-affinity.
    pub(super) is_nominated: bool,
}

impl AffinityProfile {
    pub(super) fn of(task: &CachedTask) -> Self {
        let affinity = task
            .shape
            .rules
            .as_ref()
            .and_then(|rules| rules.affinity.as_ref());
        Self {
            anti_affinity_terms: anti_affinity_terms(affinity, &task.key.namespace, &task.labels),
            namespace: task.key.namespace.clone(),
            labels: Arc::clone(&task.labels),
            is_nominated: false,
        }
    }
}

/// The kind of rule that a counter serves.
#[derive(Clone, Copy, Debug)]
enum TopologyRule {
    /// Required affinity: the domain must have a matching task.
    Affinity,
    /// Required anti-affinity: the domain must have no matching task.
    AntiAffinity,
    /// A preference. A positive weight is a bonus if the domain has any matching task; a negative
    /// one is a penalty per matching task.
    Preferred(i64),
    /// Hard spread: a domain may have at most `skew` more matching tasks than the emptiest domain.
    HardSpread {
        skew: u32,
        domains: usize,
        policies: SpreadPolicies,
    },
    /// Soft spread: prefer domains with fewer matching tasks.
    SoftSpread(SpreadPolicies),
}

impl TopologyRule {
    /// Returns the policies of a spread constraint. Other rules count tasks on all agents.
    fn policies(self) -> Option<SpreadPolicies> {
        match self {
            Self::HardSpread { policies, .. } | Self::SoftSpread(policies) => Some(policies),
            Self::Affinity | Self::AntiAffinity | Self::Preferred(_) => None,
        }
    }
}

/// The per-domain counts of matching tasks for one rule.
#[derive(Clone, Debug)]
struct DomainCounts {
    rule: TopologyRule,
    key: String,
    /// Whether any agent has the key.
    is_key_known: bool,
    selector: TaskSelector,
    /// Count by domain. For a spread constraint, it includes every eligible domain.
    counts: BTreeMap<String, u32>,
    /// For a spread constraint: maps a task count to the number of domains with that count.
    histogram: BTreeMap<u32, usize>,
    total: u32,
    /// Whether the task matches its own selector.
    matches_self: bool,
}

/// The per-domain task counts for all rules of one shape.
#[derive(Clone, Debug)]
pub(crate) struct TopologyCounts {
    rules: Vec<DomainCounts>,
    /// Number of tasks whose anti-affinity matches this shape, by topology key and domain.
    anti_affinity_counts: BTreeMap<String, BTreeMap<String, u32>>,
    namespace: ObjectName,
    labels: TaskLabels,
    /// The labels of all namespaces when the counts were built.
    namespaces: Arc<NamespaceLabels>,
}

/// Returns the required anti-affinity terms as (topology key, selector) pairs.
fn anti_affinity_terms(
    affinity: Option<&Affinity>,
    namespace: &ObjectName,
    labels: &TaskLabels,
) -> Vec<(String, TaskSelector)> {
    let anti = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref());
    let terms = anti.and_then(|anti| {
        let terms = &anti.required_during_scheduling_ignored_during_execution;
        terms.as_deref()
    });
    let one = |term: &PodAffinityTerm| {
        let selector = TaskSelector::from_term(term, namespace, labels);
        (term.topology_key.clone(), selector)
    };
    terms.into_iter().flatten().map(one).collect()
}

/// Returns every rule that needs counts, with its topology key and selector.
fn topology_rules(rules: &PlacementRules) -> Vec<(TopologyRule, String, TaskSelector)> {
    let namespace = &rules.namespace;
    let labels = &rules.labels;
    let of_term = |rule: TopologyRule, term: &PodAffinityTerm| {
        let selector = TaskSelector::from_term(term, namespace, labels);
        (rule, term.topology_key.clone(), selector)
    };
    let mut aims = Vec::new();
    let affinity = rules.affinity.as_ref();
    if let Some(pod_affinity) = affinity.and_then(|affinity| affinity.pod_affinity.as_ref()) {
        let required = &pod_affinity.required_during_scheduling_ignored_during_execution;
        let preferred = &pod_affinity.preferred_during_scheduling_ignored_during_execution;
        let required = required.iter().flatten();
        aims.extend(required.map(|term| of_term(TopologyRule::Affinity, term)));
        let preferred = preferred.iter().flatten();
        aims.extend(preferred.map(|weighted| {
            let rule = TopologyRule::Preferred(i64::from(weighted.weight.max(0)));
            of_term(rule, &weighted.pod_affinity_term)
        }));
    }
    let anti_affinity = anti_affinity_terms(affinity, namespace, labels).into_iter();
    aims.extend(anti_affinity.map(|(key, selector)| (TopologyRule::AntiAffinity, key, selector)));
    if let Some(anti_affinity) = affinity.and_then(|affinity| affinity.pod_anti_affinity.as_ref()) {
        let preferred = &anti_affinity.preferred_during_scheduling_ignored_during_execution;
        let preferred = preferred.iter().flatten();
        aims.extend(preferred.map(|weighted| {
            let rule = TopologyRule::Preferred(-i64::from(weighted.weight.max(0)));
            of_term(rule, &weighted.pod_affinity_term)
        }));
    }
    aims.extend(rules.spread.iter().map(|spread| {
        let policies = SpreadPolicies::new(spread);
        let rule = if spread.when_unsatisfiable == "ScheduleAnyway" {
            TopologyRule::SoftSpread(policies)
        } else {
            TopologyRule::HardSpread {
                skew: u32::try_from(spread.max_skew).unwrap_or(1).max(1),
                domains: spread
                    .min_domains
                    .and_then(|min| usize::try_from(min).ok())
                    .unwrap_or(1),
                policies,
            }
        };
        let selector = TaskSelector::from_spread(spread, namespace, labels);
        (rule, spread.topology_key.clone(), selector)
    }));
    aims
}

impl TopologyCounts {
    /// Creates empty counts. `domains_of` returns the eligible domains of a topology key, for
    /// spread constraints.
    pub(super) fn new(
        cache: &ObjectCache,
        rules: &PlacementRules,
        namespaces: &Arc<NamespaceLabels>,
        mut domains_of: impl FnMut(&str, SpreadPolicies) -> BTreeSet<String>,
    ) -> Self {
        let counters = topology_rules(rules)
            .into_iter()
            .map(|(rule, key, selector)| {
                let eligible = rule.policies().map(|policies| domains_of(&key, policies));
                let counts: BTreeMap<String, u32> = eligible
                    .into_iter()
                    .flatten()
                    .map(|name| (name, 0))
                    .collect();
                let histogram = match counts.len() {
                    0 => BTreeMap::new(),
                    many => BTreeMap::from([(0, many)]),
                };
                DomainCounts {
                    rule,
                    matches_self: selector.matches(namespaces, &rules.namespace, &rules.labels),
                    is_key_known: cache
                        .agents
                        .iter()
                        .any(|agent| domain(agent, &key).is_some()),
                    key,
                    selector,
                    counts,
                    histogram,
                    total: 0,
                }
            });
        Self {
            rules: counters.collect(),
            anti_affinity_counts: BTreeMap::new(),
            namespace: rules.namespace.clone(),
            labels: rules.labels.clone(),
            namespaces: Arc::clone(namespaces),
        }
    }

    /// Returns the shape's placement rules if its placement depends on other tasks.
    pub(super) fn relevant_rules(shape: &TaskShape) -> Option<&PlacementRules> {
        let rules = shape.rules.as_deref()?;
        let affinity = rules.affinity.as_ref();
        let among = affinity.is_some_and(|affinity| {
            affinity.pod_affinity.is_some() || affinity.pod_anti_affinity.is_some()
        });
        let is_selectable = rules.may_be_avoided || !rules.labels.is_empty();
        (among || is_selectable || !rules.spread.is_empty()).then_some(rules)
    }

    /// Returns the number of domain entries, as a measure of memory use.
    pub(super) fn size(&self) -> usize {
        let counters = self.rules.iter().map(|counts| counts.counts.len());
        counters.sum::<usize>()
            + self
                .anti_affinity_counts
                .values()
                .map(BTreeMap::len)
                .sum::<usize>()
    }

    /// Whether tasks with this profile affect the counts.
    pub(super) fn is_affected_by(&self, profile: &AffinityProfile) -> bool {
        let mut counters = self.rules.iter();
        let mut anti_affinity_terms = profile.anti_affinity_terms.iter();
        let all = &self.namespaces;
        counters.any(|counts| {
            counts
                .selector
                .matches(all, &profile.namespace, &profile.labels)
        }) || profile.namespace == self.namespace
            && anti_affinity_terms
                .any(|(_, selector)| selector.matches(all, &self.namespace, &self.labels))
    }

    /// Updates the counts after `by` tasks with this profile were added to the agent. A negative
    /// `by` means that tasks were removed. `shape` is the shape that the counts were built for.
    pub(super) fn adjust(
        &mut self,
        shape: &TaskShape,
        profile: &AffinityProfile,
        agent: &CachedAgent,
        by: i32,
    ) {
        let all = &self.namespaces;
        for counts in &mut self.rules {
            let policies = counts.rule.policies();
            if counts
                .selector
                .matches(all, &profile.namespace, &profile.labels)
                && (!profile.is_nominated || matches!(counts.rule, TopologyRule::AntiAffinity))
                && policies.is_none_or(|policies| policies.includes(shape, agent))
                && let Some(domain_name) = domain(agent, &counts.key)
            {
                counts.adjust(domain_name, by);
            }
        }
        // The anti-affinity of a running task applies only within its namespace. Otherwise one
        // tenant could keep all other tenants off the agents that it uses.
        if profile.namespace != self.namespace {
            return;
        }
        for (key, selector) in &profile.anti_affinity_terms {
            if selector.matches(all, &self.namespace, &self.labels)
                && let Some(domain_name) = domain(agent, key)
            {
                let counts = self.anti_affinity_counts.entry(key.clone()).or_default();
                let count = counts.entry(domain_name.to_owned()).or_default();
                *count = count.saturating_add_signed(by);
            }
        }
    }

    /// Checks whether a task of the shape may be placed on the agent.
    ///
    /// # Errors
    /// Returns the violated rule.
    pub(crate) fn admits(&self, agent: &CachedAgent) -> Result<(), AffinityViolation> {
        for counts in &self.rules {
            counts.admits(agent)?;
        }
        for (key, counts) in &self.anti_affinity_counts {
            let domain_name = domain(agent, key);
            let domain_name = domain_name
                .filter(|domain_name| counts.get(*domain_name).is_some_and(|count| *count > 0));
            if let Some(domain_name) = domain_name {
                return Err(AffinityViolation::ExistingAntiAffinity(
                    key.clone(),
                    domain_name.to_owned(),
                ));
            }
        }
        Ok(())
    }

    /// Whether tasks that a required affinity selects exist, and none is in the agent's domain.
    pub(crate) fn is_apart(&self, agent: &CachedAgent) -> bool {
        self.rules.iter().any(|counts| {
            matches!(counts.rule, TopologyRule::Affinity)
                && counts.total > 0
                && counts.admits(agent).is_err()
        })
    }

    /// Returns the agent's penalty from soft rules. A negative value is a preference for the agent.
    pub(crate) fn penalty(&self, agent: &CachedAgent) -> i64 {
        self.rules.iter().map(|counts| counts.penalty(agent)).sum()
    }

    /// Returns a lower bound on the penalty of any agent.
    pub(crate) fn min_penalty(&self) -> i64 {
        let min = |counts: &DomainCounts| match counts.rule {
            TopologyRule::Preferred(weight) => -weight.max(0),
            TopologyRule::Affinity
            | TopologyRule::AntiAffinity
            | TopologyRule::HardSpread { .. }
            | TopologyRule::SoftSpread(_) => 0,
        };
        self.rules.iter().map(min).sum()
    }
}

impl DomainCounts {
    fn adjust(&mut self, domain_name: &str, by: i32) {
        match self.rule {
            TopologyRule::Affinity | TopologyRule::AntiAffinity | TopologyRule::Preferred(_) => {
                let count = self.counts.entry(domain_name.to_owned()).or_default();
                *count = count.saturating_add_signed(by);
                if *count == 0 {
                    self.counts.remove(domain_name);
                }
            }
            TopologyRule::HardSpread { .. } | TopologyRule::SoftSpread(_) => {
                // Domains that are not eligible for the task are ignored.
                let Some(count) = self.counts.get_mut(domain_name) else {
                    return;
                };
                let before = *count;
                *count = before.saturating_add_signed(by);
                let after = *count;
                if let Some(domain_names) = self.histogram.get_mut(&before) {
                    *domain_names -= 1;
                    if *domain_names == 0 {
                        self.histogram.remove(&before);
                    }
                }
                *self.histogram.entry(after).or_default() += 1;
            }
        }
        self.total = self.total.saturating_add_signed(by);
    }

    fn count(&self, domain_name: &str) -> u32 {
        self.counts.get(domain_name).copied().unwrap_or_default()
    }

    /// Returns the count of the emptiest domain.
    fn min_count(&self) -> u32 {
        let fewest = self.histogram.first_key_value();
        fewest.map(|(count, _)| *count).unwrap_or_default()
    }

    fn admits(&self, agent: &CachedAgent) -> Result<(), AffinityViolation> {
        let domain_name = domain(agent, &self.key);
        let nowhere = || {
            if self.is_key_known {
                AffinityViolation::MissingKey(self.key.clone())
            } else {
                AffinityViolation::UnknownKey(self.key.clone())
            }
        };
        match self.rule {
            TopologyRule::Affinity => {
                let domain_name = domain_name.ok_or_else(nowhere)?;
                // If the task matches its own affinity selector and no matching task exists yet, it
                // may be placed in any domain.
                if self.count(domain_name) > 0 || self.total == 0 && self.matches_self {
                    return Ok(());
                }
                Err(AffinityViolation::AffinityUnmet(
                    self.key.clone(),
                    domain_name.to_owned(),
                ))
            }
            TopologyRule::AntiAffinity => {
                match domain_name.filter(|domain_name| self.count(domain_name) > 0) {
                    Some(domain_name) => Err(AffinityViolation::AntiAffinity(
                        self.key.clone(),
                        domain_name.to_owned(),
                    )),
                    None => Ok(()),
                }
            }
            TopologyRule::HardSpread { skew, domains, .. } => {
                let domain_name = domain_name.ok_or_else(nowhere)?;
                let few = self.counts.len() < domains;
                let count = self.count(domain_name);
                let min_count = if few { 0 } else { self.min_count() };
                if count + u32::from(self.matches_self) <= min_count.saturating_add(skew) {
                    return Ok(());
                }
                Err(AffinityViolation::MaxSkewExceeded {
                    key: self.key.clone(),
                    value: domain_name.to_owned(),
                    count,
                    min_count,
                    skew,
                    too_few: few.then_some(self.counts.len()),
                })
            }
            TopologyRule::Preferred(_) | TopologyRule::SoftSpread(_) => Ok(()),
        }
    }

    fn penalty(&self, agent: &CachedAgent) -> i64 {
        let count = domain(agent, &self.key).map_or(0, |domain_name| self.count(domain_name));
        match self.rule {
            TopologyRule::Preferred(weight) if weight > 0 => -weight * i64::from(count > 0),
            TopologyRule::Preferred(weight) => -weight * i64::from(count),
            TopologyRule::SoftSpread(_) => {
                SKEW_WEIGHT * i64::from(count.saturating_sub(self.min_count()))
            }
            TopologyRule::Affinity
            | TopologyRule::AntiAffinity
            | TopologyRule::HardSpread { .. } => 0,
        }
    }
}

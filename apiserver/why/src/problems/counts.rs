//! `ProblemCount`: the list of problems as numbers, for metrics.

use std::collections::BTreeMap;

use serde::Serialize;
use stoa_health::HealthLevel;

use super::ProblemGroup;

/// Each reason is a series of a metric, and a tenant's custom resources can have any reasons.
const REASONS_MAX: usize = 100;

/// The longest reason that is a label's value.
const REASON_BYTES_MAX: usize = 64;

/// The number of objects that have a problem with one reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ProblemCount {
    level: HealthLevel,
    /// Only ASCII letters and digits.
    reason: String,
    count: usize,
}

impl ProblemCount {
    /// Counts the groups. The reasons of the first are kept, and the rest count as `Other`.
    pub(crate) fn of(mut groups: Vec<ProblemGroup>) -> Vec<Self> {
        // No tenant may displace the problems of the cluster itself.
        groups.sort_by_key(|group| !group.namespace.is_empty());
        let mut counts = BTreeMap::new();
        for ProblemGroup { health, count, .. } in groups {
            let is_word = health.reason.len() <= REASON_BYTES_MAX
                && health
                    .reason
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric());
            let mut key = (health.level, health.reason);
            if !is_word || counts.len() >= REASONS_MAX && !counts.contains_key(&key) {
                key.1 = "Other".to_owned();
            }
            *counts.entry(key).or_default() += count;
        }
        let counts = counts.into_iter().rev();
        counts
            .map(|((level, reason), count)| Self {
                level,
                reason,
                count,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use stoa_health::Health;

    use super::*;
    use crate::finding::ObjectName;
    use crate::problems::{ProblemExample, ProblemGroups};

    #[test]
    fn the_reasons_are_few_and_plain() {
        let mut groups = ProblemGroups::default();
        let mut add = |namespace: &str, reason: &str| {
            let key = (namespace.to_owned(), reason.to_owned());
            let example = ProblemExample::Findings(Vec::new());
            groups.add(
                key,
                ObjectName::new("pod", "p"),
                Health::problem(reason),
                example,
            );
        };
        add("", "CertificateExpiring");
        add("a", "x\"} 1\nforged");
        for number in 0..2 * REASONS_MAX {
            add("b", &format!("Reason{number}"));
        }
        let counts = ProblemCount::of(groups.into_sorted());
        assert!(counts.len() <= REASONS_MAX + 2);
        assert_eq!(
            counts.iter().map(|count| count.count).sum::<usize>(),
            2 * REASONS_MAX + 2
        );
        assert!(
            counts
                .iter()
                .any(|count| count.reason == "CertificateExpiring")
        );
        assert!(counts.iter().all(|count| !count.reason.contains("forged")));
    }
}

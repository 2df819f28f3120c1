//! The limit on one namespace's process ids, which keeps some free for the others on the agent.
//!
//! No cgroup enforces it: an earlier release would kill the runs below a cgroup that it does not
//! know. The agent instead checks more often as a namespace gets closer to the limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::RunPressureUsage;

/// About as many processes as a large host can create in a millisecond.
const FORKS_PER_MS: u64 = 50;

/// The shortest time between two checks.
const INTERVAL_MIN_MS: u64 = 50;

/// The number of process ids that a namespace may use beside another.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NamespacePidLimit(u64);

impl NamespacePidLimit {
    /// Derives the limit from that of all runs together.
    pub(crate) const fn new(all_runs_max: u64) -> Self {
        Self(all_runs_max / 3 * 2)
    }

    /// Whether so many process ids are in use that one namespace could be above the limit.
    pub(crate) const fn is_exceeded_by(self, used: u64) -> bool {
        used > self.0
    }

    /// Returns the time after which a namespace with this usage could have reached the limit.
    pub(crate) fn check_after_ms(self, used: u64) -> u64 {
        (self.0.saturating_sub(used) / FORKS_PER_MS).max(INTERVAL_MIN_MS)
    }

    /// Returns the runs to evict, each with its status message: the largest ones of a namespace that
    /// is above the limit, until the rest is within it. Critical Pods count for nothing.
    pub(crate) fn victims(self, runs: &[RunPressureUsage]) -> Vec<(&RunPressureUsage, String)> {
        let mut namespaces: BTreeMap<&str, Vec<&RunPressureUsage>> = BTreeMap::new();
        for run in runs.iter().filter(|run| !run.scope.is_critical) {
            namespaces
                .entry(&run.scope.namespace)
                .or_default()
                .push(run);
        }
        if namespaces.len() < 2 {
            return Vec::new();
        }
        let mut victims = Vec::new();
        for (namespace, mut runs) in namespaces {
            let used: u64 = runs.iter().map(|run| run.pids).sum();
            runs.sort_by_key(|run| Reverse(run.pids));
            let mut left = used;
            for run in runs {
                if !self.is_exceeded_by(left) {
                    break;
                }
                left -= run.pids;
                let message = format!(
                    "The node was low on resource: pids. The tasks of namespace {namespace} have {used} \
                     processes and threads on it, above their limit of {}. This one has {}",
                    self.0, run.pids
                );
                victims.push((run, message));
            }
        }
        victims
    }
}

#[cfg(test)]
mod tests {
    use runtime::RunId;

    use super::*;
    use crate::pressure::{PriorityScope, UsageAndRequest};

    #[test]
    fn the_largest_runs_of_a_namespace_above_the_limit_are_evicted() {
        let run = |&(namespace, pids): &(&str, u64)| RunPressureUsage {
            id: RunId::new(&format!("u{pids}"), 0).unwrap(),
            priority: 0,
            scope: PriorityScope {
                is_critical: namespace == "kube-system",
                namespace: namespace.to_owned(),
                pool: None,
                is_revocable: false,
            },
            is_executor: false,
            memory: UsageAndRequest::default(),
            cpu: UsageAndRequest::default(),
            shared_bytes: 0,
            kernel_bytes: 0,
            pids,
        };
        for (runs, wanted) in [
            (&[("a", 1), ("b", 30), ("b", 40)][..], &[40][..]),
            (&[("a", 29), ("b", 30), ("b", 30)], &[]),
            (
                &[("a", 1), ("b", 22), ("b", 23), ("b", 21), ("b", 20)],
                &[23, 22],
            ),
            (&[("kube-system", 1), ("b", 80)], &[]),
        ] {
            let runs: Vec<_> = runs.iter().map(run).collect();
            let victims = NamespacePidLimit::new(90).victims(&runs);
            let found: Vec<u64> = victims.iter().map(|(run, _)| run.pids).collect();
            assert_eq!(found, wanted);
        }
    }
}

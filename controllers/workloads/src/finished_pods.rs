//! `FinishedPodCollector`: deletes the oldest finished Pods when the cluster has too many.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::object::{ApiObject, NamespacedName};
use crate::plan::WritePlan;
use crate::pods;

/// Most finished Pods that are kept, as in Kubernetes.
const FINISHED_MAX: usize = 12_500;

/// The interval between plans that are not full. At the limit, each Pod that finishes would otherwise
/// cost a transaction.
const BATCH_INTERVAL: SignedDuration = SignedDuration::from_secs(1);

/// Has one key for the whole cluster.
#[derive(Debug, Default)]
pub(crate) struct FinishedPodCollector {
    finished: BTreeSet<(Timestamp, NamespacedName)>,
    next_batch_at: Option<Timestamp>,
}

impl WorkloadController for FinishedPodCollector {
    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<NamespacedName>,
    ) {
        let ObjectChange::Pod(pod) = change else {
            return;
        };
        let entry = |pod: &CachedPod| {
            (pods::is_finished(pod) && !pod.is_terminating()).then(|| (pod.created(), pod.key()))
        };
        if let Some(old) = pod.old.as_deref().and_then(entry) {
            self.finished.remove(&old);
        }
        self.finished.extend(pod.new.as_deref().and_then(entry));
        queue.extend((self.finished.len() > FINISHED_MAX).then(NamespacedName::default));
    }

    fn reconcile(&mut self, _key: &NamespacedName, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        let excess = self.finished.len().saturating_sub(FINISHED_MAX);
        if excess < BATCH_MAX
            && let Some(at) = self.next_batch_at.filter(|at| context.now < *at)
        {
            plan.requeue(at);
            return plan;
        }

        self.next_batch_at = (excess > 0).then(|| context.now + BATCH_INTERVAL);
        let oldest = self.finished.iter().take(excess.min(BATCH_MAX));
        oldest
            .filter_map(|(_, key)| context.cache.pods.get(key))
            .for_each(|pod| plan.delete(pod));
        plan
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::fixture::ControllerFixture;

    #[test]
    fn only_the_oldest_pods_beyond_the_limit_are_deleted() {
        let mut fixture = ControllerFixture::new(FinishedPodCollector::default());
        let pod = |name: &str, phase: &str, year: u32| {
            let metadata =
                json!({ "name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z") });
            json!({ "metadata": metadata, "status": { "phase": phase } })
        };
        fixture.put("pods", pod("running", "Running", 2020));
        fixture.put("pods", pod("z-oldest", "Failed", 2021));
        for number in 0..FINISHED_MAX {
            assert!(fixture.queued.is_empty());
            fixture.put("pods", pod(&number.to_string(), "Succeeded", 2022));
        }
        let plan = fixture.reconcile("");
        let deleted: Vec<_> = plan.operations.iter().map(|it| &it.target.name).collect();
        assert_eq!(deleted, ["z-oldest"]);

        fixture.remove("pods", "z-oldest");
        for name in ["a", "b"] {
            fixture.put("pods", pod(name, "Succeeded", 2023));
        }
        let plan = fixture.reconcile("");
        assert!(plan.is_empty());
        fixture.now = plan.requeue_at.unwrap();
        assert_eq!(fixture.reconcile("").operations.len(), 2);
    }
}

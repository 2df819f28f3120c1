//! `FinishedPodCollector`: replaces finished Pods by rows of a RunHistory when their namespace has too many.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use serde_json::json;
use stoa_manifests::wire::KEEP_ROWS;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;
use crate::pods;

/// Most finished Pods that a namespace keeps. Kubernetes has this bound for the whole cluster, where one
/// tenant's Pods would push out another's.
const FINISHED_MAX: usize = 12_500;

/// The interval between plans that are not full. At the limit, each Pod that finishes would otherwise
/// cost a transaction.
const BATCH_INTERVAL: SignedDuration = SignedDuration::from_secs(1);

/// Has one key, without a name, for each namespace.
#[derive(Debug, Default)]
pub(crate) struct FinishedPodCollector {
    /// The namespaces that have finished Pods.
    namespaces: BTreeMap<String, FinishedPods>,
}

#[derive(Debug, Default)]
struct FinishedPods {
    pods: BTreeSet<FinishedPod>,
    next_batch_at: Option<Timestamp>,
}

/// Sorts in the order of collection. A failed Pod goes last, because its status and Events explain more
/// than its row.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct FinishedPod {
    has_failed: bool,
    created_at: Timestamp,
    name: String,
}

impl FinishedPod {
    fn of(pod: &CachedPod) -> Option<Self> {
        if !pods::is_finished(pod) || pod.is_terminating() {
            return None;
        }
        Some(Self {
            has_failed: pods::phase(pod) == "Failed",
            created_at: pod.created(),
            name: pod.name().to_owned(),
        })
    }
}

impl WorkloadController for FinishedPodCollector {
    fn name(&self) -> &'static str {
        "pod-garbage-collector"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        let ObjectChange::Pod(pod) = change else {
            return;
        };
        let old = pod.old.as_deref().and_then(FinishedPod::of);
        let new = pod.new.as_deref().and_then(FinishedPod::of);
        if old.is_none() && new.is_none() {
            return;
        }
        let Some(latest) = pod.new.as_deref().or(pod.old.as_deref()) else {
            return;
        };

        let key = latest.key().sibling("");
        let finished = self
            .namespaces
            .entry(key.namespace.to_string())
            .or_default();
        if let Some(old) = &old {
            finished.pods.remove(old);
        }
        finished.pods.extend(new);
        if finished.pods.is_empty() {
            self.namespaces.remove(&*key.namespace);
        } else if finished.pods.len() > FINISHED_MAX {
            queue.push(key);
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        let Some(finished) = self.namespaces.get_mut(&*key.namespace) else {
            return plan;
        };
        // The server refuses until all servers know rows. The key is reconciled again after the backoff.
        if context.failure.is_some() {
            return plan;
        }
        let excess = finished.pods.len().saturating_sub(FINISHED_MAX);
        if excess < BATCH_MAX
            && let Some(at) = finished.next_batch_at.filter(|at| context.now < *at)
        {
            plan.requeue(at);
            return plan;
        }

        finished.next_batch_at = (excess > 0).then(|| context.now + BATCH_INTERVAL);
        for first in finished.pods.iter().take(excess.min(BATCH_MAX)) {
            if let Some(pod) = context.cache.pods.object(&key.sibling(&first.name)) {
                let options = json!({ "propagationPolicy": "Background", KEEP_ROWS: true });
                plan.delete_with(pod, options);
            }
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::fixture::ControllerFixture;

    fn pod(name: &str, phase: &str, year: u32) -> Value {
        let metadata =
            json!({ "name": name, "creationTimestamp": format!("{year}-01-01T00:00:00Z") });
        json!({ "metadata": metadata, "status": { "phase": phase } })
    }

    #[test]
    fn the_oldest_successes_beyond_the_limit_of_a_namespace_become_rows() {
        let mut fixture = ControllerFixture::new(FinishedPodCollector::default());
        let mut elsewhere = pod("elsewhere", "Succeeded", 2019);
        elsewhere["metadata"]["namespace"] = "other".into();
        fixture.put("pods", elsewhere);
        fixture.put("pods", pod("running", "Running", 2020));
        fixture.put("pods", pod("failed", "Failed", 2020));
        fixture.put("pods", pod("z-oldest", "Succeeded", 2021));
        for number in 1..FINISHED_MAX {
            assert!(fixture.queued.is_empty());
            fixture.put("pods", pod(&number.to_string(), "Succeeded", 2022));
        }
        let plan = fixture.reconcile("");
        let deleted: Vec<_> = plan.operations.iter().map(|it| &it.target.name).collect();
        assert_eq!(deleted, ["z-oldest"]);
        assert_eq!(plan.operations[0].body[KEEP_ROWS], true);
        let other = ObjectKey::new("other", "");
        assert!(fixture.reconcile_key(&other).is_empty());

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

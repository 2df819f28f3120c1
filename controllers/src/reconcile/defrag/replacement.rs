//! Moves the replicas of a host without evicting them. The host is marked, so each ReplicaSet starts
//! a successor, and deletes its Pod on the host once that is available, as after a notice.

use std::collections::BTreeSet;

use serde_json::json;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::agent_group::CONSOLIDATING_ANNOTATION;

use crate::model::ObjectName;
use crate::object_cache::{ObjectCache, object_ref};
use crate::reconcile::{ReconcileResult, ReconcileWrite, WorkQueue, enter_span};
use crate::time::UnixMillis;
use crate::txn;

/// The time in which the successors must be placed. A quota, a pool's limit or the strategy `Recreate`
/// prevents that, and the host takes no work in the meantime.
pub(super) const PLACEMENT_TIMEOUT: Span = Span::from_secs(30);

/// The time in which they must then become available: a Deployment's default progress deadline.
pub(super) const AVAILABILITY_TIMEOUT: Span = Span::from_mins(10);

/// Whether each workload with a replica on the agent has placed another one since that time.
pub(super) fn has_successors(cache: &ObjectCache, agent: &str, since: UnixMillis) -> bool {
    let replicas = cache.work_on(agent).filter(|task| task.is_replica());
    let mut lacking: BTreeSet<_> = replicas.map(|task| task.workload()).collect();
    for task in cache.tasks.iter() {
        // A creation time has whole seconds.
        if task.is_active() && task.meta.created_at.whole_second() >= since.whole_second() {
            lacking.remove(&task.workload());
        }
    }
    lacking.is_empty()
}

/// Marks the agent `wanted`, and unmarks the other queued ones, such as that of an earlier leader.
pub(super) fn write_marks(
    queue: &mut WorkQueue<ObjectName>,
    wanted: Option<&ObjectName>,
    cache: &ObjectCache,
    result: &mut ReconcileResult,
    now: UnixMillis,
) {
    for name in queue.take_due(now) {
        let _span = enter_span("defrag", &name);
        let is_wanted = wanted == Some(&name);
        let Some(agent) = cache
            .agents
            .get(&name)
            .filter(|agent| agent.is_consolidating() != is_wanted)
        else {
            continue;
        };
        let annotations = json!({ CONSOLIDATING_ANNOTATION: is_wanted.then_some("true") });
        let body = json!({ "metadata": { "uid": agent.meta.uid, "annotations": annotations } });
        let object = object_ref(&**agent);
        let operations = vec![txn::patch_object(&object, body)];
        result.writes.push(ReconcileWrite { object, operations });
        queue.hold(name);
    }
    result.wake_at = result.wake_at.into_iter().chain(queue.next_wake()).min();
}

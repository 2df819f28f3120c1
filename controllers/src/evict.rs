//! Eviction: stopping the run of a healthy task, because other tasks need the capacity or its agent
//! is being drained.
//!
//! The eviction is recorded on the run and not in the spec, so that `spec.killed` reflects only the
//! user's intent. The agent stops the run that `status.eviction` names. The evicted run does not count
//! against `retry.maxAttempts`, and the next run starts without backoff (`stoa_manifests::lifecycle`).

mod booked;

use std::sync::Arc;

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;

pub(crate) use self::booked::reservable_at_start;
use crate::model::CachedTask;
use crate::object_cache::{ObjectCache, sort_pod_group};
use crate::time::UnixMillis;
use crate::txn;

/// Why a task is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionCause {
    /// A higher-priority task needs the capacity.
    Preempted,
    /// A pool reclaims guaranteed resources that it had lent.
    Reclaimed,
    /// A pool below its fair share needs the capacity.
    FairShare,
    /// The task has not ended in time in capacity that is held for another.
    Overran,
    /// A reservation starts.
    Reserved,
    /// The agent is being drained.
    Drained,
    /// Defragmentation moves the task so that another one fits.
    Moved,
}

impl EvictionCause {
    /// Returns the value for `status.eviction.reason` and for Events.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Preempted | Self::FairShare | Self::Overran | Self::Reserved => "Preempted",
            Self::Reclaimed => "Reclaimed",
            Self::Drained => "Drained",
            Self::Moved => "Moved",
        }
    }
}

/// Returns the operations that evict a task, or none if it is not active. The server rejects them
/// if the task has changed since it was read.
///
/// The task restarts elsewhere unless its restart policy is Never and its command was already
/// started. A task of a Mesos framework is killed instead, because executors only honour
/// `spec.killed`; its framework decides what happens next.
#[must_use]
pub fn evict(
    task: &CachedTask,
    cause: EvictionCause,
    message: &str,
    now: UnixMillis,
) -> Vec<TransactionOperation> {
    // A preemption also shortens the grace period of a stop in progress.
    let is_needless = if matches!(cause, EvictionCause::Drained | EvictionCause::Moved) {
        task.is_stopping()
    } else {
        task.is_stopping_promptly()
    };
    if !task.is_active() || is_needless {
        return Vec::new();
    }
    let eviction = json!({
        "reason": cause.as_str(), "message": message, "attempt": task.attempt, "at": txn::format_micro_time(now),
    });
    if task.mesos.is_some() {
        let spec = json!({ "metadata": txn::task_preconditions(task), "spec": { "killed": true } });
        let status =
            json!({ "metadata": { "uid": task.meta.uid }, "status": { "eviction": eviction } });
        return vec![
            txn::patch("tasks", &task.key, spec),
            txn::patch_status("tasks", &task.key, status),
        ];
    }
    let status = json!({ "eviction": eviction });
    let body = json!({ "metadata": txn::task_preconditions(task), "status": status });
    vec![txn::patch_status("tasks", &task.key, body)]
}

/// Returns the tasks that are evicted together with this running one: itself, and the other members
/// of its group that are active and not stopping yet. The surplus of a PodGroup is not among them.
#[must_use]
pub(crate) fn evicted_together<'a>(
    cache: &'a ObjectCache,
    task: &'a Arc<CachedTask>,
) -> Vec<&'a Arc<CachedTask>> {
    if is_surplus(cache, task) {
        return vec![task];
    }
    let members = essential_members(cache, task).into_iter();
    let others = members.filter(|member| member.key != task.key);
    std::iter::once(task).chain(others).collect()
}

fn essential_members<'a>(cache: &'a ObjectCache, task: &'a CachedTask) -> Vec<&'a Arc<CachedTask>> {
    let members = cache
        .gang_of(task)
        .into_iter()
        .flat_map(|group| cache.members_of(group));
    let mut members: Vec<_> = members
        .filter(|member| member.is_active() && !member.is_stopping())
        .collect();
    if let Some(size) = task.pod_group().and(task.gang_size()) {
        sort_pod_group(&mut members);
        members.truncate(size);
    }
    members
}

/// Whether the task's group does not need it: it is stopping, or is a Pod beyond the minimum of its PodGroup.
#[must_use]
pub(crate) fn is_surplus(cache: &ObjectCache, task: &CachedTask) -> bool {
    task.is_stopping()
        || task.pod_group().is_some()
            && essential_members(cache, task)
                .iter()
                .all(|member| member.key != task.key)
}

/// Whether an evicted task restarts elsewhere, through its restart policy or its Mesos framework.
/// A Pod that restarts is replaced by its controller, and waiting for its end would be futile.
pub(crate) fn restarts_elsewhere(task: &CachedTask) -> bool {
    // Its index would lose its work. The pilot gets no further range on a drained agent.
    if task.is_pilot {
        return false;
    }
    task.restarts || task.mesos.is_some() || task.pod.as_ref().is_some_and(|pod| pod.restarts)
}

//! Eviction: stopping the run of a healthy task, because other tasks need the capacity or its agent
//! is being drained.
//!
//! The eviction is recorded on the run and not in the spec, so that `spec.killed` reflects only the
//! user's intent. An agent stops any run that was started from an outdated spec, and an eviction
//! makes the run look outdated. The evicted run does not count against `retry.maxAttempts`, and the
//! next run starts without backoff (`manifests::lifecycle`).

use std::sync::Arc;

use manifests::bundle::TransactionOperation;
use manifests::kinds::GroupPlacement;
use manifests::lifecycle::EVICTED;
use serde_json::json;

use crate::model::CachedTask;
use crate::object_cache::ObjectCache;
use crate::ops;

/// Why a task is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionCause {
    /// A higher-priority task needs the capacity.
    Preempted,
    /// A pool reclaims guaranteed resources that it had lent.
    Reclaimed,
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
            Self::Preempted => "Preempted",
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
    now_ms: u64,
) -> Vec<TransactionOperation> {
    if !task.is_active() || is_stopping(task) {
        return Vec::new();
    }
    let eviction = json!({
        "reason": cause.as_str(), "message": message, "attempt": task.attempt, "at": ops::format_micro_time(now_ms),
    });
    if task.mesos.is_some() {
        let spec = json!({ "metadata": ops::task_preconditions(task), "spec": { "killed": true } });
        let status =
            json!({ "metadata": { "uid": task.meta.uid }, "status": { "eviction": eviction } });
        return vec![
            ops::patch("tasks", &task.key, spec),
            ops::patch_status("tasks", &task.key, status),
        ];
    }
    let mut process = json!({ "digest": EVICTED });
    if !task.has_process_status {
        // The run was started by a release before e71228b, which did not record its charged
        // resources.
        process["resources"] = json!(task.charged_resources().to_list());
    }
    let status = json!({ "process": process, "eviction": eviction });
    let body = json!({ "metadata": ops::task_preconditions(task), "status": status });
    vec![ops::patch_status("tasks", &task.key, body)]
}

/// Whether the current run is being killed, deleted or evicted.
#[must_use]
pub fn is_stopping(task: &CachedTask) -> bool {
    let evicted = task.eviction.as_ref();
    task.killed
        || task.meta.deleting
        || evicted.is_some_and(|eviction| eviction.attempt == task.attempt)
}

/// Returns the task and all tasks that must move with it: the active members of its `SameAgent`
/// group.
#[must_use]
pub(crate) fn colocated_tasks<'a>(
    cache: &'a ObjectCache,
    task: &'a Arc<CachedTask>,
) -> Vec<&'a Arc<CachedTask>> {
    let group = cache.group_of(task);
    match group.filter(|group| group.placement == GroupPlacement::SameAgent) {
        Some(group) => {
            let members = cache.members_of(&group.key);
            members.filter(|member| member.is_active()).collect()
        }
        None => vec![task],
    }
}

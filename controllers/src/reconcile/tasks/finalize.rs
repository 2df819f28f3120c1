//! Finalises tasks that are not running on any agent: removes the agent finalizer from a deleted
//! task, and marks a task that was killed while pending as `Killed`.

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::lifecycle::{self, TaskState};

use crate::model::{AGENT_FINALIZER, CachedTask};
use crate::time::UnixMillis;
use crate::txn;

/// Returns the operations that finalise a deleted or killed task, or `None` if it needs none.
pub(super) fn finalize(task: &CachedTask, now: UnixMillis) -> Option<Vec<TransactionOperation>> {
    let over = task.state.is_terminal() || task.state == TaskState::Pending;
    if task.meta.deleting && over && task.meta.finalizers.iter().any(|f| f == AGENT_FINALIZER) {
        return Some(vec![remove_agent_finalizer(task)]);
    }
    if task.killed && task.state == TaskState::Pending && !task.meta.deleting {
        return Some(vec![kill(task, now)]);
    }
    None
}

/// Removes the agent finalizer.
pub(in crate::reconcile) fn remove_agent_finalizer(task: &CachedTask) -> TransactionOperation {
    let kept: Vec<&String> = task
        .meta
        .finalizers
        .iter()
        .filter(|f| *f != AGENT_FINALIZER)
        .collect();
    let mut metadata = txn::task_preconditions(task);
    metadata["finalizers"] = json!(kept);
    txn::patch("tasks", &task.key, json!({ "metadata": metadata }))
}

/// Returns the write that sets a pending task's state to `Killed`. The task is not bound to an
/// agent, so no agent will write that status.
fn kill(task: &CachedTask, now: UnixMillis) -> TransactionOperation {
    let state = TaskState::Killed;
    let reason = "KilledBeforeStart";
    let message = "killed before it was placed";
    let status = json!({
        "state": state,
        "source": "Controller",
        "reason": reason,
        "message": message,
        "finishedAt": txn::format_micro_time(now),
        "notBefore": Value::Null,
        "waiting": Value::Null,
        "conditions": lifecycle::terminal_conditions(state, Some(reason), Some(message), Some(&txn::condition_time(now))),
    });
    let body = json!({ "metadata": txn::task_preconditions(task), "status": status });
    txn::patch_status("tasks", &task.key, body)
}

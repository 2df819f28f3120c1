//! Retries: a task whose run has ended goes back to the queue if another run follows.

use manifests::bundle::Operation;
use manifests::lifecycle::{self, SPEC_CHANGED, TaskState};
use serde_json::{Value, json};

use crate::model::{AGENT_FINALIZER, Task};
use crate::ops;

/// Puts an ended task back in the queue if another run follows.
///
/// `lifecycle::should_retry` decided that when the task was seen to end. `attempt` goes up by one, so
/// that the agent takes the next run for a new one.
pub(super) fn retry(task: &Task, now_ms: u64) -> Option<Vec<Operation>> {
    let at = task
        .retry_at_ms
        .filter(|_| task.state.is_terminal() && !task.meta.deleting)?;
    let finalizers: Vec<&String> = task
        .meta
        .finalizers
        .iter()
        .filter(|f| *f != AGENT_FINALIZER)
        .collect();
    let mut metadata = ops::guarded(task);
    metadata["finalizers"] = json!(finalizers);
    let spec = json!({ "agent": Value::Null, "reservation": Value::Null, "pool": Value::Null });
    let release = ops::patch(
        "tasks",
        &task.key,
        json!({ "metadata": metadata, "spec": spec }),
    );
    let attempt = task.attempt + 1;
    let evicted = task
        .eviction
        .as_ref()
        .filter(|eviction| task.state == TaskState::Killed && eviction.attempt == task.attempt);
    let (reason, follows) = if task.outdated {
        (SPEC_CHANGED, "another of the changed spec follows")
    } else if let Some(eviction) = evicted {
        (eviction.reason.as_str(), "another follows")
    } else {
        ("Retry", "another follows")
    };
    // The next run takes the place of what the status says, and whoever looks meanwhile wants to know what is wrong.
    let known = evicted.and_then(|eviction| eviction.message.as_ref());
    let why = known
        .or(task.said.as_ref())
        .map_or(String::new(), |said| format!(": {said}"));
    let mut status = json!({
        "state": TaskState::Pending,
        "source": "Controller",
        "reason": reason,
        "message": format!("run {attempt} ended as {}{why}; {follows}", task.state),
        "attempt": attempt,
        "notBefore": lifecycle::not_before(at, now_ms).map(ops::time),
        "startedAt": Value::Null,
        "finishedAt": Value::Null,
        "boundAt": Value::Null,
        "waiting": Value::Null,
        "eviction": Value::Null,
        // Of the processes that were.
        "ready": Value::Null,
        "ports": Value::Null,
        "address": Value::Null,
        "containers": Value::Null,
        "conditions": [{
            "type": "Scheduled",
            "status": "False",
            "reason": reason,
            "lastTransitionTime": ops::time(now_ms),
        }],
    });
    if let Some(since) = task.counts_from {
        status["process"] = json!({ "since": since });
    }
    let body = json!({ "metadata": { "uid": task.meta.uid }, "status": status });
    let again = ops::patch_status("tasks", &task.key, body);
    Some(vec![release, again])
}

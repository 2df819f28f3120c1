//! Retries: requeues a task whose run has ended, if another attempt follows.

use serde_json::{Value, json};
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::lifecycle::{self, AWAITS_OTHER_AGENT, SPEC_CHANGED, TaskState};

use crate::model::{AGENT_FINALIZER, CachedTask, StartOutcome};
use crate::time::UnixMillis;
use crate::txn;

/// Returns the operations that requeue a terminated task, if it is to be retried.
///
/// `lifecycle::should_retry` decided whether to retry when the termination was observed. The
/// operations increment `attempt`, so that the agent treats the next run as new.
pub(super) fn retry(task: &CachedTask, now: UnixMillis) -> Option<Vec<TransactionOperation>> {
    if !task.state.is_terminal() || task.meta.deleting {
        return None;
    }

    let at = task.retry_at?;
    let finalizers: Vec<&String> = task
        .meta
        .finalizers
        .iter()
        .filter(|f| *f != AGENT_FINALIZER)
        .collect();
    let mut metadata = txn::task_preconditions(task);
    metadata["finalizers"] = json!(finalizers);
    let spec = json!({ "agent": Value::Null, "reservation": Value::Null, "pool": Value::Null });
    let release = txn::patch(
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
        (SPEC_CHANGED, "restarting with the changed spec")
    } else if let Some(eviction) = evicted {
        (eviction.reason.as_str(), "restarting")
    } else if task.start == Some(StartOutcome::Refused) {
        (AWAITS_OTHER_AGENT, "waiting for another agent")
    } else {
        ("Retry", "restarting")
    };
    // The retry overwrites the status, so carry the last run's error over into the message.
    let known = evicted.and_then(|eviction| eviction.message.as_ref());
    let obstacle = known
        .or(task.status_text.as_ref())
        .map_or(String::new(), |text| format!(": {text}"));
    let mut status = json!({
        "state": TaskState::Pending,
        "source": "Controller",
        "reason": reason,
        "message": format!("run {attempt} ended as {}{obstacle}; {follows}", task.state),
        "attempt": attempt,
        "notBefore": lifecycle::not_before(at.ms(), now.ms()).map(txn::format_time),
        "startedAt": Value::Null,
        "finishedAt": Value::Null,
        "boundAt": Value::Null,
        "waiting": Value::Null,
        "eviction": Value::Null,
        // Clear the fields of the previous run's processes.
        "ready": Value::Null,
        "ports": Value::Null,
        "address": Value::Null,
        "containers": Value::Null,
        "conditions": [{
            "type": "Scheduled",
            "status": "False",
            "reason": reason,
            "lastTransitionTime": txn::format_time(now),
        }],
    });
    if let Some(since) = task.retry_base_attempt {
        status["process"] = json!({ "since": since });
    }
    let body = json!({ "metadata": { "uid": task.meta.uid }, "status": status });
    let again = txn::patch_status("tasks", &task.key, body);
    Some(vec![release, again])
}

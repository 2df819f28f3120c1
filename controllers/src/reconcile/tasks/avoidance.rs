//! Ends the time for which a task keeps off the agents on which it could not start. The other agents may
//! have left since, or the host may have been repaired.

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::duration::Span;

use crate::model::CachedTask;
use crate::time::UnixMillis;
use crate::txn;

/// While the other agents are busy, each waiting task costs a failed start in this interval.
const AVOIDED_FOR: Span = Span::from_mins(1);

/// Returns when the task may try its earlier agents again, if it avoids them.
pub(super) fn end_of(task: &CachedTask) -> Option<UnixMillis> {
    let requeue = task.requeue.as_ref()?;
    requeue.avoids_agents.then(|| requeue.at + AVOIDED_FOR)
}

/// Changes the reason on which the avoidance depends, once that is due.
pub(super) fn end(task: &CachedTask, now: UnixMillis) -> Option<Vec<TransactionOperation>> {
    // A time further ahead is from a clock that was wrong.
    let at = end_of(task)?;
    if now < at && at <= now + AVOIDED_FOR + AVOIDED_FOR {
        return None;
    }
    let body =
        json!({ "metadata": txn::task_preconditions(task), "status": { "reason": "Retry" } });
    Some(vec![txn::patch_status("tasks", &task.key, body)])
}

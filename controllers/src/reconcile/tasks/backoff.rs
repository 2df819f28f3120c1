//! Shortens a retry backoff that is longer than the task's spec allows. That happens if the backoff
//! was set on a host whose clock was ahead, or if the spec has changed since.

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::lifecycle::{self, TaskState};

use crate::model::CachedTask;
use crate::time::UnixMillis;
use crate::txn;

/// Resets a pending task's `notBefore` to what its spec allows.
pub(super) fn shorten(task: &CachedTask, now: UnixMillis) -> Option<Vec<TransactionOperation>> {
    if task.state != TaskState::Pending || task.meta.deleting {
        return None;
    }

    let due_at = task.capped_backoff_end?;
    let until = lifecycle::not_before(due_at.ms(), now.ms()).map(txn::format_time);
    let body =
        json!({ "metadata": txn::task_preconditions(task), "status": { "notBefore": until } });
    Some(vec![txn::patch_status("tasks", &task.key, body)])
}

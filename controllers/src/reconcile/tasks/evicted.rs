//! Sets the final status of evicted tasks that do not restart. The agent only knows that the run
//! was stopped; the controllers know why.

use serde_json::json;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::lifecycle::TaskState;

use crate::model::CachedTask;
use crate::txn;

/// Copies the eviction reason into the status if an eviction terminated the task permanently.
pub(super) fn report_eviction(task: &CachedTask) -> Option<Vec<TransactionOperation>> {
    let eviction = task.eviction.as_ref()?;
    let last = task.state == TaskState::Killed
        && eviction.attempt == task.attempt
        && task.retry_at.is_none();
    // The task's status text once the eviction has been reported: the eviction's message, or else
    // its reason.
    let expected_text = eviction.message.as_ref().unwrap_or(&eviction.reason);
    // Keep the status that the agent wrote if the task was killed or deleted. Evicted Mesos tasks
    // are in this case too, and their framework has already received the terminal update.
    if !last
        || task.killed
        || task.meta.deleting
        || task.status_text.as_ref() == Some(expected_text)
    {
        return None;
    }
    let status = json!({ "reason": eviction.reason, "message": eviction.message });
    let body = json!({ "metadata": txn::task_preconditions(task), "status": status });
    Some(vec![txn::patch_status("tasks", &task.key, body)])
}

//! The parts of a `TaskStatus` that Mesos's command executor adds: the results of the task's checks,
//! and how a task that was killed ends.

use serde_json::{Value, json};
use stoa_manifests::kinds::TaskStatus;
use stoa_manifests::lifecycle::TaskState;

use crate::message::MesosTaskStatus;

/// The `reason` of an update with a new result of the health check.
const HEALTH_UPDATED: &str = "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED";

/// The `reason` of an update with a new result of the check.
const CHECK_UPDATED: &str = "REASON_TASK_CHECK_STATUS_UPDATED";

/// Returns the reason of each update that is due because the results of a running task's checks
/// have changed.
pub fn update_reasons(
    before: &TaskStatus,
    now: &TaskStatus,
) -> impl Iterator<Item = &'static str> + use<> {
    let changes = [
        (
            before.health_failures != now.health_failures,
            HEALTH_UPDATED,
        ),
        (before.check_result != now.check_result, CHECK_UPDATED),
    ];
    let is_running = now.state == TaskState::Running;
    let changes = changes.into_iter();
    changes.filter_map(move |(has_changed, reason)| (is_running && has_changed).then_some(reason))
}

/// Completes the status of a task. `info` is its `TaskInfo`. A custom executor reports all of this
/// itself.
pub(crate) fn add(status: &mut MesosTaskStatus, from: &TaskStatus, info: &Value) {
    if info.get("command").is_none() || from.agent.is_none() {
        return;
    }
    status.healthy = if from.state.is_terminal() {
        None
    } else {
        from.healthy
    };
    let reason = from.reason.as_deref();
    if from.state == TaskState::Failed && reason == Some("Unhealthy") {
        (status.state, status.healthy) = ("TASK_KILLED".into(), Some(false));
    } else if from.state == TaskState::Failed
        && from.started_at.is_none()
        && status.reason.is_none()
    {
        // An image, a volume or the network could not be provided.
        status.reason = Some("REASON_CONTAINER_LAUNCH_FAILED".to_owned());
    }
    let type_ = &info["check"]["type"];
    let result = from.check_result;
    let (part, field, result) = match type_.as_str() {
        Some("COMMAND") => ("command", "exit_code", result.map(Value::from)),
        Some("HTTP") => ("http", "status_code", result.map(Value::from)),
        Some("TCP") => ("tcp", "succeeded", result.map(|code| (code != 0).into())),
        Some(_) | None => return,
    };
    // The part is empty while the check has no result.
    let result = result.map_or(json!({}), |result| json!({field: result}));
    status.check_status = Some(json!({"type": type_, part: result}));
}

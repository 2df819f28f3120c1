//! Builds status merge patches for an executor's task, from an executor update or from a state
//! change that the agent infers.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use serde_json::{Value, json};
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::TaskStatus;
use stoa_manifests::lifecycle::{TaskEvent, TaskState, next_state, terminal_conditions};

use super::call::string_at;
use super::context::EventTime;

/// Space in a Task object for its `TaskInfo` and status updates. The whole object is limited to 1.5
/// MiB.
const BUDGET_BYTES: usize = 1_400 << 10;

/// The number of unacknowledged updates that a Task object may hold before the next update has to
/// wait. The servers allow a few more.
const UPDATES_MAX: usize = 48;

/// Returns the bytes left for status updates in a Task object that holds this `TaskInfo`.
pub(super) fn budget_bytes(info: Option<&Value>) -> usize {
    BUDGET_BYTES.saturating_sub(info.map_or(0, size))
}

/// Returns the size of a value encoded as JSON. The same value is smaller in protobuf, where binary
/// data is not Base64-encoded.
pub(super) fn size(value: &Value) -> usize {
    value.to_string().len()
}

/// Whether a Task object that holds `updates` has space for two copies of a new update of size
/// `bytes`. The first update always fits. The limit on the number of updates does not apply to a
/// terminating task, which would otherwise hold its resources while it waits for a disconnected
/// framework.
pub(super) fn has_space(
    updates: &[Value],
    bytes: usize,
    is_ending: bool,
    budget_bytes: usize,
) -> bool {
    let taken = || updates.iter().map(size).sum::<usize>();
    let is_one_of_few = is_ending || updates.len() < UPDATES_MAX;
    updates.is_empty() || is_one_of_few && taken() + 2 * bytes < budget_bytes
}

/// Strips the data from a status that does not fit in its Task object, and adds a note about the
/// truncation to the status message.
pub(super) fn truncate(status: &mut Value, bytes: usize, max: usize) {
    let Some(fields) = status.as_object_mut() else {
        return;
    };
    let before = fields
        .get("message")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let before: String = before.chars().take(1_000).collect();
    let note = format!(
        "{before} [stoa: this status had {bytes} bytes, and its data was left out: at most {max} fit beside its task]"
    );
    fields.retain(|name, _| {
        matches!(
            name.as_str(),
            "task_id"
                | "agent_id"
                | "executor_id"
                | "state"
                | "uuid"
                | "source"
                | "reason"
                | "timestamp"
                | "healthy"
        )
    });
    fields.insert("message".to_owned(), note.trim_start().into());
}

/// A state change that the agent infers for an executor's task: termination or reconnection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InferredTransition {
    pub(super) event: TaskEvent,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

impl InferredTransition {
    pub(super) fn new(event: TaskEvent, reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            event,
            reason,
            message: message.into(),
        }
    }
}

/// Builds the event for a task that exited or was stopped.
pub(super) const fn exited(code: Option<i32>, on_request: bool) -> TaskEvent {
    TaskEvent::Exited {
        code,
        signal: None,
        on_request,
    }
}

/// Adds the fields that the Mesos agent adds to a status: its origin and timestamp.
pub(super) fn fill_in(
    status: &mut Value,
    agent: &str,
    executor: &str,
    container: &str,
    now: EventTime,
) {
    let Some(fields) = status.as_object_mut() else {
        return;
    };
    fields.insert("agent_id".to_owned(), json!({"value": agent}));
    fields.insert("executor_id".to_owned(), json!({"value": executor}));
    #[expect(
        clippy::cast_precision_loss,
        reason = "an f64 represents this century's microseconds exactly"
    )]
    let seconds = || Value::from(now.us as f64 / 1.0e6);
    fields.entry("timestamp").or_insert_with(seconds);
    let container = || json!({"container_id": {"value": container}});
    fields.entry("container_status").or_insert_with(container);
}

/// Converts an executor's update to a patch of the stored status `current`.
pub(super) fn patch_from_update(
    current: &TaskStatus,
    agent: &str,
    status: &Value,
    now: EventTime,
) -> Value {
    let state = state_after_report(
        current.state,
        string_at(status, "/state").unwrap_or_default(),
    );
    let reason = string_at(status, "/reason").map(camel_case);
    let message = string_at(status, "/message").filter(|text| !text.is_empty());
    let mut patch = patch(current, agent, state, reason.as_deref(), message, now);
    patch["report"] = merge_patch(current.report.as_ref(), status);
    patch
}

/// Returns the merge patch that turns `old` into `new`. Removed fields are set to null. Otherwise,
/// the data of one update would reach the framework again as part of the next update.
fn merge_patch(old: Option<&Value>, new: &Value) -> Value {
    let Some(Value::Object(old)) = old else {
        return new.clone();
    };
    let Value::Object(new) = new else {
        return new.clone();
    };
    let removed = old.keys().filter(|name| !new.contains_key(*name));
    let removed = removed.map(|name| (name.clone(), Value::Null));
    let present = new
        .iter()
        .map(|(name, value)| (name.clone(), merge_patch(old.get(name), value)));
    Value::Object(removed.chain(present).collect())
}

/// Converts an inferred state change to a patch of the stored status `current`.
pub(super) fn patch_from_transition(
    current: &TaskStatus,
    agent: &str,
    transition: &InferredTransition,
    now: EventTime,
) -> Value {
    let state = apply_event(current.state, &transition.event);
    patch(
        current,
        agent,
        state,
        Some(transition.reason),
        Some(&transition.message),
        now,
    )
}

fn patch(
    current: &TaskStatus,
    agent: &str,
    state: TaskState,
    reason: Option<&str>,
    message: Option<&str>,
    now: EventTime,
) -> Value {
    let at = Timestamp::from_microsecond(now.us).ok();
    let has_started = matches!(state, TaskState::Running | TaskState::Finished);
    let first = if has_started { at.map(MicroTime) } else { None };
    let started_at = current.started_at.clone().or(first);
    let finished_at = if state.is_terminal() {
        at.map(MicroTime)
    } else {
        None
    };
    let mut conditions = current.conditions.clone();
    if let Some(started) = &started_at {
        let started = Condition {
            kind: "Started".to_owned(),
            status: "True".to_owned(),
            reason: None,
            message: None,
            last_transition_time: Some(Time(started.0)),
        };
        condition::set(&mut conditions, started);
    }
    for condition in terminal_conditions(state, reason, message, at.map(Time).as_ref()) {
        condition::set(&mut conditions, condition);
    }
    json!({
        "state": state,
        "source": "Agent",
        "agent": agent,
        "reason": reason,
        "message": message,
        "startedAt": started_at,
        "finishedAt": finished_at,
        "conditions": conditions,
    })
}

/// Returns the task's state after its executor has reported the state `reported`.
fn state_after_report(current: TaskState, reported: &str) -> TaskState {
    let Some(reported) = stoa_mesos_types::status::parse_executor_state(reported) else {
        return current;
    };
    let event = match reported {
        TaskState::Starting => TaskEvent::AgentStarting,
        TaskState::Running => TaskEvent::AgentRunning,
        TaskState::Killing => TaskEvent::KillRequested,
        TaskState::Finished => exited(Some(0), false),
        TaskState::Failed => exited(Some(1), false),
        TaskState::Killed => exited(None, true),
        TaskState::Error => TaskEvent::Invalid,
        TaskState::Dropped => TaskEvent::Refused,
        TaskState::Lost | TaskState::Gone | TaskState::GoneByOperator => TaskEvent::Forgotten,
        // Executors never report these states.
        TaskState::Pending | TaskState::Staging | TaskState::Unreachable | TaskState::Unknown => {
            return current;
        }
    };
    apply_event(current, &event)
}

/// Applies an event leniently. An executor may skip states or report a terminal state that is
/// invalid from the current one; the task must still terminate.
fn apply_event(current: TaskState, event: &TaskEvent) -> TaskState {
    let is_step = matches!(
        event,
        TaskEvent::AgentStarting | TaskEvent::AgentRunning | TaskEvent::KillRequested
    );
    match next_state(current, event) {
        // The executor has said that it is stopping the task, and that outranks how the task then ends.
        Ok(TaskState::Failed) if current == TaskState::Killing => TaskState::Killed,
        Ok(state) => state,
        Err(_) if is_step => current,
        Err(_) => next_state(current, &exited(Some(1), false)).unwrap_or(current),
    }
}

/// Converts a Mesos reason to CamelCase: `REASON_TASK_KILLED_DURING_LAUNCH` becomes
/// `TaskKilledDuringLaunch`.
fn camel_case(reason: &str) -> String {
    let words = reason.trim_start_matches("REASON_").split('_');
    let mut text = String::new();
    for word in words {
        let (first, rest) = word.split_at_checked(1).unwrap_or((word, ""));
        text.push_str(first);
        text.push_str(&rest.to_ascii_lowercase());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_changes_follow_the_lifecycle() {
        use TaskState::{Dropped, Failed, Finished, Killed, Killing, Running, Staging, Starting};
        for (current, updates, wanted) in [
            (Staging, "TASK_STARTING", Starting),
            (Staging, "TASK_RUNNING", Running),
            (Staging, "TASK_FINISHED", Finished),
            (Staging, "TASK_DROPPED", Dropped),
            (Running, "TASK_STARTING", Running),
            (Running, "TASK_KILLING", Killing),
            (Running, "TASK_KILLED", Killed),
            (Running, "TASK_ERROR", Failed),
            (Running, "TASK_DROPPED", Failed),
            (Killing, "TASK_RUNNING", Killing),
            (Killing, "TASK_FAILED", Killed),
            (Running, "TASK_UNREACHABLE", Running),
            (Running, "nonsense", Running),
            (Finished, "TASK_RUNNING", Finished),
        ] {
            assert_eq!(
                state_after_report(current, updates),
                wanted,
                "{current} {updates}"
            );
        }
    }

    #[test]
    fn reasons_are_converted_to_camel_case() {
        assert_eq!(
            camel_case("REASON_CONTAINER_LIMITATION_MEMORY"),
            "ContainerLimitationMemory"
        );
        assert_eq!(
            (camel_case(""), camel_case("ÄB_C")),
            (String::new(), "ÄBC".to_owned())
        );
    }

    #[test]
    fn a_patch_clears_the_fields_of_the_previous_report() {
        for (old, new, patch) in [
            (json!(null), json!({"a": 1}), json!({"a": 1})),
            (
                json!({"data": "x", "uuid": "A"}),
                json!({"uuid": "B"}),
                json!({"data": null, "uuid": "B"}),
            ),
            (
                json!({"labels": {"a": 1, "b": 2}, "ids": [1, 2]}),
                json!({"labels": {"b": 3}, "ids": [3]}),
                json!({"labels": {"a": null, "b": 3}, "ids": [3]}),
            ),
        ] {
            assert_eq!(merge_patch(Some(&old), &new), patch, "{old} {new}");
        }
    }

    #[test]
    fn a_patch_carries_the_message_and_timestamps() {
        let now = EventTime {
            ms: 0,
            us: 1_767_225_600_500_000,
        };
        let mut status = json!({"state": "TASK_FAILED", "reason": "REASON_EXECUTOR_TERMINATED",
            "message": "boom", "uuid": "U", "agent_id": {"value": "wrong"}});
        fill_in(&mut status, "a1", "E", "c", now);
        assert_eq!(status["agent_id"]["value"], "a1");
        assert_eq!(status["timestamp"], 1_767_225_600.5);
        let current = TaskStatus {
            state: TaskState::Running,
            ..TaskStatus::default()
        };
        let patch = patch_from_update(&current, "a1", &status, now);
        for (path, wanted) in [
            ("/state", json!("Failed")),
            ("/reason", json!("ExecutorTerminated")),
            ("/message", json!("boom")),
            ("/report/uuid", json!("U")),
            ("/finishedAt", json!("2026-01-01T00:00:00.500000Z")),
            ("/conditions/0/type", json!("Complete")),
        ] {
            assert_eq!(patch.pointer(path), Some(&wanted), "{path}");
        }
    }
}

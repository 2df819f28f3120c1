//! Builds status merge patches for an executor's task, from an executor update or from a state
//! change that the agent infers.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use manifests::condition::{self, Condition};
use manifests::kinds::TaskStatus;
use manifests::lifecycle::{TaskEvent, TaskState, next, outcome};
use serde_json::{Value, json};

use super::call::string_at;
use super::context::EventTime;

/// Space in an object for its `TaskInfo` and status updates. The whole object is limited to 1.5
/// MiB.
const BUDGET_BYTES: usize = 1_400 << 10;

/// Unacknowledged updates that an object may hold before the next one waits. The servers allow a
/// few more.
const UPDATES_MAX: usize = 48;

/// Returns the bytes left for status updates besides this `TaskInfo`.
pub(super) fn budget_bytes(info: Option<&Value>) -> usize {
    BUDGET_BYTES.saturating_sub(info.map_or(0, size))
}

/// Returns the JSON size of a value. The protobuf call is smaller, since its data is not in Base64.
pub(super) fn size(value: &Value) -> usize {
    value.to_string().len()
}

/// Whether an object with these updates has space for two copies of one more. The first update
/// always fits. An ending task ignores the count limit, because waiting for a disconnected
/// framework would hold its resources.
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

/// Strips the data from a status that does not fit in its object, and notes that in its message.
pub(super) fn shorten(status: &mut Value, bytes: usize, most: usize) {
    let Some(fields) = status.as_object_mut() else {
        return;
    };
    let before = fields
        .get("message")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let before: String = before.chars().take(1_000).collect();
    let note = format!(
        "{before} [stoa: this status had {bytes} bytes, and its data was left out: at most {most} fit beside its task]"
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
pub(super) fn complete(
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

/// Converts an executor's update to a patch of the stored status `shown`.
pub(super) fn patch_from_update(
    shown: &TaskStatus,
    agent: &str,
    status: &Value,
    now: EventTime,
) -> Value {
    let state = after(shown.state, string_at(status, "/state").unwrap_or_default());
    let reason = string_at(status, "/reason").map(camel);
    let message = string_at(status, "/message").filter(|text| !text.is_empty());
    let mut patch = patch(shown, agent, state, reason.as_deref(), message, now);
    patch["report"] = replacing(shown.report.as_ref(), status);
    patch
}

/// Returns the merge patch that turns `old` into `new`. Removed fields are set to null, or a
/// framework would receive one update's data with the next.
fn replacing(old: Option<&Value>, new: &Value) -> Value {
    let (Some(Value::Object(old)), Value::Object(new)) = (old, new) else {
        return new.clone();
    };
    let gone = old.keys().filter(|name| !new.contains_key(*name));
    let gone = gone.map(|name| (name.clone(), Value::Null));
    let there = new
        .iter()
        .map(|(name, value)| (name.clone(), replacing(old.get(name), value)));
    Value::Object(gone.chain(there).collect())
}

/// Converts an inferred state change to a patch of the stored status `shown`.
pub(super) fn patch_from_transition(
    shown: &TaskStatus,
    agent: &str,
    ending: &InferredTransition,
    now: EventTime,
) -> Value {
    let state = moved(shown.state, &ending.event);
    patch(
        shown,
        agent,
        state,
        Some(ending.reason),
        Some(&ending.message),
        now,
    )
}

fn patch(
    shown: &TaskStatus,
    agent: &str,
    state: TaskState,
    reason: Option<&str>,
    message: Option<&str>,
    now: EventTime,
) -> Value {
    let at = Timestamp::from_microsecond(now.us).ok();
    let has_started = matches!(state, TaskState::Running | TaskState::Finished);
    let first = has_started.then_some(at).flatten().map(MicroTime);
    let started_at = shown.started_at.clone().or(first);
    let finished_at = at.filter(|_| state.is_terminal()).map(MicroTime);
    let mut conditions = shown.conditions.clone();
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
    for condition in outcome(state, reason, message, at.map(Time).as_ref()) {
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
fn after(shown: TaskState, reported: &str) -> TaskState {
    let Some(reported) = mesos::status::reported(reported) else {
        return shown;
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
            return shown;
        }
    };
    moved(shown, &event)
}

/// Applies an event leniently. An executor may skip states or report a terminal state that is
/// invalid from the current one; the task must still terminate.
fn moved(shown: TaskState, event: &TaskEvent) -> TaskState {
    let is_step = matches!(
        event,
        TaskEvent::AgentStarting | TaskEvent::AgentRunning | TaskEvent::KillRequested
    );
    match next(shown, event) {
        Ok(state) => state,
        Err(_) if is_step => shown,
        Err(_) => next(shown, &exited(Some(1), false)).unwrap_or(shown),
    }
}

/// Converts a Mesos reason to CamelCase: `REASON_TASK_KILLED_DURING_LAUNCH` becomes
/// `TaskKilledDuringLaunch`.
fn camel(reason: &str) -> String {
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
    fn states_move_as_the_lifecycle_allows() {
        use TaskState::{Dropped, Failed, Finished, Killed, Killing, Running, Staging, Starting};
        for (shown, said, wanted) in [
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
            assert_eq!(after(shown, said), wanted, "{shown} {said}");
        }
    }

    #[test]
    fn reasons_are_one_word() {
        assert_eq!(
            camel("REASON_CONTAINER_LIMITATION_MEMORY"),
            "ContainerLimitationMemory"
        );
        assert_eq!(
            (camel(""), camel("ÄB_C")),
            (String::new(), "ÄBC".to_owned())
        );
    }

    #[test]
    fn nothing_of_the_last_report_stays() {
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
            assert_eq!(replacing(Some(&old), &new), patch, "{old} {new}");
        }
    }

    #[test]
    fn a_patch_carries_the_words_and_the_times() {
        let now = EventTime {
            ms: 0,
            us: 1_767_225_600_500_000,
        };
        let mut status = json!({"state": "TASK_FAILED", "reason": "REASON_EXECUTOR_TERMINATED",
            "message": "boom", "uuid": "U", "agent_id": {"value": "wrong"}});
        complete(&mut status, "a1", "E", "c", now);
        assert_eq!(status["agent_id"]["value"], "a1");
        assert_eq!(status["timestamp"], 1_767_225_600.5);
        let shown = TaskStatus {
            state: TaskState::Running,
            ..TaskStatus::default()
        };
        let patch = patch_from_update(&shown, "a1", &status, now);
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

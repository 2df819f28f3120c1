//! The Events of a task's lifecycle: one for each state that it enters.

pub(crate) mod inherited;

use stoa_manifests::explain::{Cause, Explanation};
use stoa_manifests::lifecycle::TaskState;

use crate::effect::EventRecord;
use crate::model::CachedTask;
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::time::UnixMillis;
use crate::txn;

/// Whether a change only shows a new leader a task for the first time. The previous leader may have
/// recorded its Events.
pub(crate) fn is_inherited(delta: &ObjectDelta<CachedTask>, cache: &ObjectCache) -> bool {
    delta.old.is_none() && !cache.is_complete()
}

/// Returns the Events for a task change. An agent may skip states, so a task that terminated with
/// an exit code also gets `Started`, even if it was never observed running.
#[must_use]
pub(crate) fn for_change(delta: &ObjectDelta<CachedTask>) -> Vec<EventRecord> {
    let Some(new) = &delta.new else {
        return Vec::new();
    };
    let before = delta
        .old
        .as_ref()
        .filter(|old| old.meta.uid == new.meta.uid);
    let (state, attempt) = before.map_or((TaskState::Pending, 0), |old| (old.state, old.attempt));
    if (state, attempt) == (new.state, new.attempt) {
        return Vec::new();
    }
    // The agent reports the rest of a Pod's life, for each container.
    if new.pod.is_some() {
        if state != TaskState::Pending || new.agent.is_none() {
            return Vec::new();
        }
        return Vec::from_iter(scheduled_pod_event(new));
    }
    let mut records = Vec::new();
    let ran = new.state.is_terminal() && new.exit_code.is_some();
    if ran && matches!(state, TaskState::Staging | TaskState::Starting) {
        records.push(started_event(new));
    }
    records.extend(transition_event(state, new));
    records.retain(|record| is_notable(new, record));
    records
}

/// A large array has thousands of pilots, and its rows show their normal life.
fn is_notable(task: &CachedTask, record: &EventRecord) -> bool {
    record.warning || !task.is_pilot
}

/// Returns `None` for a Pod of another scheduler, which records its own `Scheduled`.
fn scheduled_pod_event(task: &CachedTask) -> Option<EventRecord> {
    if task.pod.as_ref()?.is_scheduled_by_other {
        return None;
    }
    let text = format!("Successfully assigned {} to {}", task.key, agent_name(task));
    Some(record(task, false, "Scheduled", text))
}

/// Returns the Event for the preemption of the run with this `attempt`.
pub(crate) fn victim_event(
    task: &CachedTask,
    attempt: u32,
    reason: &'static str,
    message: &str,
) -> EventRecord {
    record(
        task,
        false,
        reason,
        format!("run {} is {message}", attempt + 1),
    )
}

/// Returns the Event for a transition from `before` to the task's current state.
fn transition_event(before: TaskState, task: &CachedTask) -> Option<EventRecord> {
    let agent = agent_name(task);
    let run = task.attempt + 1;
    let status_text = task.status_text.as_deref();
    let status_text = status_text.map_or(String::new(), |status_text| format!(": {status_text}"));
    let (warning, reason, message) = match task.state {
        TaskState::Pending if run > 1 => {
            let next = if task.outdated {
                format!("run {run} follows with the changed spec")
            } else if task.not_before == UnixMillis::EPOCH {
                format!("run {run} follows")
            } else {
                let at = txn::format_time(task.not_before);
                format!("run {run} starts no earlier than {at}")
            };
            let text = format!("run {} ended as {before}; {next}", run - 1);
            (!task.outdated, "Retried", text)
        }
        TaskState::Pending | TaskState::Starting => return None,
        TaskState::Staging => {
            let text = format!("run {run} bound to agent {agent}");
            (false, "Scheduled", text)
        }
        TaskState::Running if before == TaskState::Unreachable => {
            let text = format!("agent {agent} is reachable again; run {run} is still running");
            (false, "Reachable", text)
        }
        TaskState::Running => return Some(started_event(task)),
        TaskState::Killing => {
            let text = format!("run {run} on agent {agent} is being stopped");
            (false, "Killing", text)
        }
        TaskState::Finished => {
            let text = format!("run {run} succeeded on agent {agent}");
            (false, "Finished", text)
        }
        TaskState::Failed => {
            let text = format!("run {run} failed on agent {agent}{}", failure_suffix(task));
            (true, "Failed", text)
        }
        TaskState::Killed => (false, "Killed", format!("run {run} ended{status_text}")),
        TaskState::Unreachable => (true, "Unreachable", format!("run {run}{status_text}")),
        TaskState::Error => (true, "Error", format!("it cannot be run{status_text}")),
        TaskState::Lost => (true, "Lost", format!("run {run} was lost{status_text}")),
        TaskState::Dropped => (
            true,
            "Dropped",
            format!("run {run} did not start on agent {agent}{status_text}"),
        ),
        TaskState::Gone | TaskState::GoneByOperator => (
            true,
            "Gone",
            format!("run {run} was lost with its agent{status_text}"),
        ),
        TaskState::Unknown => (
            true,
            "Unknown",
            format!("the state of run {run} is unknown{status_text}"),
        ),
    };
    Some(record(task, warning, reason, message))
}

fn started_event(task: &CachedTask) -> EventRecord {
    let text = format!(
        "run {} started on agent {}",
        task.attempt + 1,
        agent_name(task)
    );
    record(task, false, "Started", text)
}

/// Formats why a run failed, adding the exit code unless the message already has it.
fn failure_suffix(task: &CachedTask) -> String {
    let status_text = task.status_text.clone().unwrap_or_default();
    let code = task.exit_code.map(|code| format!("code {code}"));
    let code = code.filter(|code| !status_text.contains(code.as_str()));
    let parts = [Some(status_text), code.map(|code| format!("exit {code}"))];
    let parts: Vec<String> = parts
        .into_iter()
        .flatten()
        .filter(|p| !p.is_empty())
        .collect();
    if parts.is_empty() {
        return String::new();
    }
    format!(": {}", parts.join(", "))
}

fn agent_name(task: &CachedTask) -> &str {
    task.agent.as_deref().unwrap_or("?")
}

/// Returns the Event for a task that has been pending for a long time. Returns `None` if the task
/// is in retry backoff, because the `Retried` Event already reports that.
#[must_use]
pub(crate) fn waiting_event(task: &CachedTask, why: &Explanation) -> Option<EventRecord> {
    if why
        .refusals
        .iter()
        .any(|refused| refused.cause == Cause::Backoff)
    {
        return None;
    }
    let end = why.waits_for.iter().map(|end| format!("; waits for {end}"));
    let text = format!("{}{}", why.summary, end.collect::<String>());
    Some(match task.pod {
        Some(_) => record(task, true, "FailedScheduling", text),
        None => record(task, false, "Waiting", text),
    })
}

fn record(task: &CachedTask, warning: bool, reason: &'static str, message: String) -> EventRecord {
    EventRecord {
        warning,
        ..EventRecord::for_task(task, reason, message)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::model::Cacheable;

    #[test]
    fn a_pod_that_another_scheduler_binds_gets_no_second_event() {
        for (is_scheduled_by_other, expected) in [(false, 1), (true, 0)] {
            let pod = json!({"uid": "p", "scheduledByOther": is_scheduled_by_other});
            let task = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Task",
                "metadata": {"namespace": "n", "name": "p", "uid": "u"},
                "spec": {"framework": "f", "agent": "a", "pod": pod},
                "status": {"state": "Staging"},
            });
            let task = CachedTask::parse(serde_json::from_value(task).unwrap(), UnixMillis::EPOCH);
            let delta = ObjectDelta {
                old: None,
                new: Some(Arc::new(task)),
            };
            assert_eq!(for_change(&delta).len(), expected);
        }
    }
}

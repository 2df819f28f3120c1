//! Audit rule 4: a task has one attempt at a time, and no attempt is replaced before its agent has
//! been unreachable for long enough.

use serde_json::Value;
use stoa_manifests::duration::Span;
use stoa_manifests::lifecycle::{AGENT_LOST, TaskState};

use crate::allocator::server::state;

/// Default timeout for an unreachable agent.
const DEFAULT_UNREACHABLE_TIMEOUT_MS: u64 = 300_000;

/// Returns a message if the change of a task from `before` to `after` violates the rule. `agent` is
/// the agent of the task's previous run.
pub(crate) fn attempt_violation(
    before: &Value,
    after: &Value,
    agent: Option<&Value>,
    now_ms: u64,
) -> Option<String> {
    if before["metadata"]["uid"] != after["metadata"]["uid"] {
        return None;
    }
    let name = &after["metadata"]["name"];
    let attempt = |task: &Value| task["status"]["attempt"].as_u64().unwrap_or(0);
    let (old, new) = (attempt(before), attempt(after));
    let (left, entered) = (state(before), state(after));
    if new != old && (new != old + 1 || !left.is_terminal() || entered != TaskState::Pending) {
        return Some(format!(
            "task {name} went from attempt {old}, {left}, to attempt {new}, {entered}"
        ));
    }
    let bound = |task: &Value| task["spec"]["agent"].clone();
    if left.is_active() && entered.is_active() && bound(before) != bound(after) {
        return Some(format!(
            "attempt {new} of task {name} went from one agent to another"
        ));
    }
    let given_up = left != entered && after["status"]["reason"] == AGENT_LOST;
    let early = given_up && !unreachable_timed_out(after, agent, now_ms);
    early.then(|| format!("attempt {old} of task {name} was given up before its time"))
}

/// Whether the agent has been unreachable for as long as the task tolerates.
fn unreachable_timed_out(task: &Value, agent: Option<&Value>, now_ms: u64) -> bool {
    let Some(status) = agent.map(|agent| &agent["status"]) else {
        return false;
    };
    let policy = &task["spec"]["unreachable"];
    let replace_after: Option<Span> = serde_json::from_value(policy["replaceAfter"].clone()).ok();
    let since = status["since"].as_str();
    let since: Option<jiff::Timestamp> = since.and_then(|since| since.parse().ok());
    let since_ms = since.and_then(|since| u64::try_from(since.as_millisecond()).ok());
    // Ignore a time in the future, which comes from a clock that was ahead.
    let since_ms = since_ms.filter(|since_ms| *since_ms <= now_ms);
    let silent_ms = now_ms - since_ms.unwrap_or(0);
    status["phase"] == "Unreachable"
        && policy["wait"] != true
        && silent_ms >= replace_after.map_or(DEFAULT_UNREACHABLE_TIMEOUT_MS, Span::ms)
}

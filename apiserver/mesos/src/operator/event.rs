//! Converts object changes to operator API events.

use serde_json::{Value, json};
use stoa_manifests::kinds::{Agent, AgentPhase, Framework};
use stoa_mesos_types::names;
use stoa_mesos_types::status::state;

use super::message;
use super::snapshot::SnapshotKey;
use super::task_summary::MesosTaskSummary;
use super::totals::UsageTotals;

/// `HEARTBEAT`.
pub(crate) fn heartbeat() -> Value {
    json!({"type": "HEARTBEAT"})
}

/// Returns no event. Used for kinds of objects whose changes have no corresponding Mesos event.
pub(crate) const fn none<T>(_: &SnapshotKey, _: Option<&T>, _: Option<&T>) -> Option<Value> {
    None
}

/// Returns the event for a task that was launched or whose status changed.
pub(crate) fn task(
    before: Option<&MesosTaskSummary>,
    after: &MesosTaskSummary,
    pool: &str,
) -> Option<Value> {
    if !after.is_task() {
        return None;
    }
    let Some(before) = before else {
        let task = message::task(after, &names::role(pool));
        return Some(json!({"type": "TASK_ADDED", "task_added": {"task": task}}));
    };
    if before.state == after.state && before.status == after.status {
        return None;
    }
    Some(json!({"type": "TASK_UPDATED", "task_updated": {
        "framework_id": {"value": after.framework_id},
        "status": message::parse_json(&after.status),
        "state": state(after.state),
    }}))
}

/// Returns the event for a framework that was added, was updated or has ended. Later changes to an
/// ended framework produce no event.
pub(crate) fn framework(
    key: &SnapshotKey,
    before: Option<&Framework>,
    after: Option<&Framework>,
) -> Option<Value> {
    let live = |framework: Option<&Framework>| {
        let framework = framework.filter(|framework| !message::has_ended(framework))?;
        Some(message::framework(key, framework, &UsageTotals::default()))
    };
    match (live(before), live(after)) {
        (None, Some(now)) => {
            Some(json!({"type": "FRAMEWORK_ADDED", "framework_added": {"framework": now}}))
        }
        (Some(then), Some(now)) if then != now => {
            Some(json!({"type": "FRAMEWORK_UPDATED", "framework_updated": {"framework": now}}))
        }
        (Some(mut then), None) => {
            let info = then["framework_info"].take();
            Some(
                json!({"type": "FRAMEWORK_REMOVED", "framework_removed": {"framework_info": info}}),
            )
        }
        (Some(_), Some(_)) | (None, None) => None,
    }
}

/// Returns the event for an agent that became ready or stopped being ready.
pub(crate) fn agent(
    (_, name): &SnapshotKey,
    before: Option<&Agent>,
    after: Option<&Agent>,
) -> Option<Value> {
    let ready = |agent: &&Agent| message::phase(agent) == AgentPhase::Ready;
    match (before.filter(ready), after.filter(ready)) {
        (None, Some(agent)) => {
            let agent = message::agent(name, agent, &UsageTotals::default());
            Some(json!({"type": "AGENT_ADDED", "agent_added": {"agent": agent}}))
        }
        (Some(_), None) => {
            let gone = json!({"agent_id": {"value": name}});
            Some(json!({"type": "AGENT_REMOVED", "agent_removed": gone}))
        }
        (Some(_), Some(_)) | (None, None) => None,
    }
}

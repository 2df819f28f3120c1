//! Task: who may bind it, which state transitions an agent may report, and what a spec change means
//! for the current run.

pub(crate) mod pod_security;
pub(crate) mod progress;
mod size;
mod status_updates;

pub(crate) mod process;

pub(crate) mod queue_time;

pub(crate) use status_updates::queue_updates;

use manifests::lifecycle::{TaskEvent, TaskState, next_state};
use objects::metadata;
use objects::registry::ResourceDescriptor;
use objects::status::{StatusCause, StatusError};
use objects::user::{MASTERS, User};
use serde::Deserialize;
use serde_json::{Value, json};

/// Fields of the spec that only the verb `accept` and the controllers write.
const BINDING_FIELDS: [&str; 3] = ["agent", "reservation", "pool"];

/// Fields that a new task may set, but that only the controllers may change afterwards.
const SET_AT_CREATION: [&str; 2] = ["group", "mesos"];

/// Makes a new task Pending. A client's status is dropped.
///
/// # Errors
/// 422 if a client binds the task itself.
pub(crate) fn on_create(
    resource: &ResourceDescriptor,
    object: &mut Value,
    user: &User,
) -> Result<(), StatusError> {
    object["status"] = json!({"state": TaskState::Pending, "attempt": 0});
    progress::on_state_change(object, &Value::Null);
    size::complete(object, &Value::Null);
    guard_binding(resource, object, &Value::Null, user)
}

/// Keeps the binding if the body leaves it out.
///
/// # Errors
/// 422 if a client changes it.
pub(crate) fn on_update(
    resource: &ResourceDescriptor,
    object: &mut Value,
    old: &Value,
    user: &User,
) -> Result<(), StatusError> {
    size::complete(object, old);
    guard_binding(resource, object, old, user)
}

fn guard_binding(
    resource: &ResourceDescriptor,
    object: &mut Value,
    old: &Value,
    user: &User,
) -> Result<(), StatusError> {
    if user.is_system() {
        return Ok(());
    }
    let mut causes = Vec::new();
    let written = if old.is_null() {
        &[][..]
    } else {
        &SET_AT_CREATION[..]
    };
    for field in BINDING_FIELDS.iter().chain(written).copied() {
        let before = old
            .get("spec")
            .and_then(|spec| spec.get(field))
            .unwrap_or(&Value::Null);
        let now = object["spec"].get(field).unwrap_or(&Value::Null);
        if now.is_null() && !before.is_null() && object["spec"].is_object() {
            object["spec"][field] = before.clone();
        } else if now != before {
            let text = match field {
                "group" => "may not be changed: a task belongs to the group that created it",
                "mesos" => "may not be changed; create another task instead",
                _ => {
                    "may not be set directly; the scheduler sets it when it binds the task, or a \
                     framework by accepting an offer"
                }
            };
            causes.push(StatusCause::forbidden(format!("spec.{field}"), text));
        }
    }
    if causes.is_empty() {
        return Ok(());
    }
    let name = metadata::text(object, "name");
    Err(StatusError::invalid(
        &resource.group,
        &resource.kind,
        name,
        causes,
    ))
}

/// Checks a new status. Controllers and administrators may write any.
///
/// # Errors
/// 422 for a state that the task's lifecycle does not allow.
pub(crate) fn on_status(
    resource: &ResourceDescriptor,
    object: &Value,
    old: &Value,
    user: &User,
) -> Result<(), StatusError> {
    if user.is_system() || user.is_in(MASTERS) {
        return Ok(());
    }
    let (before, after) = (state(old), state(object));
    // The agent mounts what this field names.
    let [old_claims, claims] = [old, object].map(|task| &task["status"]["process"]["claims"]);
    let cause = if !claims.is_null() && claims != old_claims {
        StatusCause::forbidden("status.process.claims", "the server sets it")
    } else if !is_reachable(before, after) {
        let message =
            format!("Invalid value: \"{after}\": a task that is {before} cannot become {after}");
        StatusCause::new("status.state", message)
    } else {
        return Ok(());
    };
    let causes = vec![cause];
    Err(StatusError::invalid(
        &resource.group,
        &resource.kind,
        metadata::text(object, "name"),
        causes,
    ))
}

fn state(object: &Value) -> TaskState {
    TaskState::deserialize(&object["status"]["state"]).unwrap_or_default()
}

/// Events that an agent may report.
const AGENT_EVENTS: [TaskEvent; 9] = [
    TaskEvent::AgentStarting,
    TaskEvent::AgentRunning,
    TaskEvent::KillRequested,
    TaskEvent::Exited {
        code: Some(0),
        signal: None,
        on_request: false,
    },
    TaskEvent::Exited {
        code: Some(1),
        signal: None,
        on_request: false,
    },
    TaskEvent::LaunchFailed,
    TaskEvent::Refused,
    TaskEvent::Forgotten,
    TaskEvent::Invalid,
];

/// Returns true if a sequence of agent events leads from one state to the other. Agents report only
/// their latest state, so several events may lie between. A Pending task has no agent.
fn is_reachable(before: TaskState, after: TaskState) -> bool {
    let mut reached = vec![before];
    let mut looked_at = 0;
    while let Some(state) = reached.get(looked_at).copied() {
        looked_at += 1;
        if state == after {
            return true;
        }
        if state == TaskState::Pending {
            continue;
        }
        for to in AGENT_EVENTS
            .iter()
            .filter_map(|event| next_state(state, event).ok())
        {
            if !reached.contains(&to) {
                reached.push(to);
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;
    use TaskState::{Failed, Finished, Killing, Pending, Running, Staging, Starting, Unreachable};

    #[test]
    fn state_transitions() {
        for (before, after, legal) in [
            (Staging, Running, true),
            (Staging, Finished, true),
            (Starting, Starting, true),
            (Running, Starting, false),
            (Finished, Running, false),
            (Finished, Failed, false),
            (Pending, Running, false),
            (Running, Pending, false),
            (Unreachable, Running, true),
            (Unreachable, Finished, true),
            (Killing, Finished, true),
        ] {
            assert_eq!(is_reachable(before, after), legal, "{before} → {after}");
        }
    }

    #[test]
    fn binding_is_kept_and_guarded() {
        let resource = ResourceDescriptor::default();
        let person = User::new("ann", "people");
        let old = json!({"spec": {"agent": "a1"}});
        let mut absent = json!({"spec": {}});
        on_update(&resource, &mut absent, &old, &person).unwrap();
        assert_eq!(absent["spec"]["agent"], "a1");
        let mut moved = json!({"spec": {"agent": "a2"}});
        assert_eq!(
            on_update(&resource, &mut moved.clone(), &old, &person)
                .unwrap_err()
                .code(),
            422
        );
        on_update(&resource, &mut moved, &old, &User::controllers()).unwrap();
    }

    #[test]
    fn a_new_task_may_name_its_group_and_keeps_it() {
        let (resource, person) = (ResourceDescriptor::default(), User::new("ann", "people"));
        let member = json!({"spec": {"group": "g"}});
        on_create(&resource, &mut member.clone(), &person).unwrap();
        let mut absent = json!({"spec": {}});
        on_update(&resource, &mut absent, &member, &person).unwrap();
        assert_eq!(absent["spec"]["group"], "g");
        let mut moved = json!({"spec": {"group": "h"}});
        let failure = on_update(&resource, &mut moved, &member, &person).unwrap_err();
        assert!(
            failure.message().contains("spec.group: Forbidden"),
            "{failure}"
        );
    }
}

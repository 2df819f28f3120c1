//! Task and TaskGroup: who may bind a task, and which state transitions an agent may report. The
//! rules work on single fields, because tasks are written too often to be decoded and encoded each time.

pub(crate) mod pod_security;
pub(crate) mod progress;
pub(crate) mod size;

pub(crate) mod specs;
pub(crate) mod status_updates;

pub(crate) mod process;

pub(crate) mod queue_time;

mod earlier_runs;
mod pilot;

use serde_json::Value;
use stoa_manifests::kinds::{GROUP, Task, TaskStatus};
use stoa_manifests::lifecycle::{TaskEvent, TaskState, next_state};
use stoa_objects::metadata;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::user::{MASTERS, User};

use crate::draft::DraftObject;
use crate::eviction_migration;
use crate::field::{Field, field};
use crate::kinds::{ObjectChange, ObjectDeletion, ResourceStrategy};
use crate::task_fields::{AGENT_FINALIZER, TaskFields, decode_spec};

pub(super) const TASK: ResourceStrategy = ResourceStrategy {
    prepare,
    prepare_subresource: prepare_status,
    on_create: |staged, context, object| {
        queue_time::assign(staged, context, object);
        CREATED_BY.set(object.json_mut(), &context.requester().name);
    },
    on_store: |staged, key, task, _| {
        status_updates::trim_acknowledged(staged, key, task);
        eviction_migration::update(staged, task, decode_spec);
    },
    on_delete: release_if_forced,
    ..ResourceStrategy::new((GROUP, "tasks"))
};

pub(super) const TASK_GROUP: ResourceStrategy = ResourceStrategy {
    prepare: |change, object| {
        specs::keep_namespace_user(change, object.json_mut());
        Ok(())
    },
    prepare_subresource: |change, object| {
        queue_time::restore(object.json_mut(), change.old.unwrap_or_default());
        Ok(())
    },
    on_create: |staged, context, object| {
        progress::start_group(object.json_mut());
        queue_time::assign(staged, context, object);
    },
    ..ResourceStrategy::new((GROUP, "taskgroups"))
};

/// The bill and `stoa runs` go by it, so no write changes it.
const CREATED_BY: Field<String> = field!(Task, status?.created_by?);

const SET_BY_BINDING: &str = "may not be set directly; the scheduler sets it when it binds the task, or a \
    framework by accepting an offer";

/// Fields that only the verb `accept` and the controllers write, and what others are told.
const BINDING_FIELDS: &[(Field<Value>, &str)] = &[
    (field!(Task, spec.agent?).untyped(), SET_BY_BINDING),
    (field!(Task, spec.reservation?).untyped(), SET_BY_BINDING),
    (field!(Task, spec.pool?).untyped(), SET_BY_BINDING),
];

/// Fields that a new task may set, but that only the controllers may change afterwards.
const SET_AT_CREATION: &[(Field<Value>, &str)] = &[
    (
        field!(Task, spec.group?).untyped(),
        "may not be changed: a task belongs to the group that created it",
    ),
    (
        field!(Task, spec.mesos?).untyped(),
        "may not be changed; create another task instead",
    ),
];

/// Makes a new task Pending. Keeps the binding if an update leaves it out.
fn prepare(change: &ObjectChange<'_>, object: &mut DraftObject) -> Result<(), StatusError> {
    let object = object.json_mut();
    let old = change.old.unwrap_or_default();
    if change.old.is_none() {
        let status = TaskStatus {
            state: TaskState::Pending,
            ..TaskStatus::default()
        };
        field!(Task, status?).set(object, status);
        progress::on_state_change(object, old);
    }
    size::complete(object, old);
    specs::keep_namespace_user(change, object);
    guard_binding(change.resource, object, old, change.user)
}

/// As for a Pod, a grace period of 0 removes the task without waiting for its agent.
fn release_if_forced(deletion: &mut ObjectDeletion<'_>, task: &mut Value) {
    if deletion.grace_s == Some(0) {
        let mut finalizers = metadata::finalizers(task);
        finalizers.retain(|name| name != AGENT_FINALIZER);
        metadata::set_finalizers(task, &finalizers);
    }
}

fn guard_binding(
    resource: &ResourceDescriptor,
    object: &mut Value,
    old: &Value,
    user: &User,
) -> Result<(), StatusError> {
    if user.is_system() || !field!(Task, spec).json(object).is_object() {
        return Ok(());
    }
    let mut causes = Vec::new();
    let fixed = if old.is_null() { &[] } else { SET_AT_CREATION };
    for (field, text) in BINDING_FIELDS.iter().chain(fixed) {
        if !field.is_set(object) && field.is_set(old) {
            field.copy(old, object);
        } else if field.differs(old, object) {
            causes.push(StatusCause::forbidden(field.path(), text));
        }
    }
    causes.extend(pilot::user_write_cause(object, old));
    resource.reject_invalid(object, causes)
}

/// Controllers and administrators may write any status.
fn prepare_status(change: &ObjectChange<'_>, object: &mut DraftObject) -> Result<(), StatusError> {
    let object = object.json_mut();
    let old = change.old.unwrap_or_default();
    queue_time::restore(object, old);
    CREATED_BY.copy(old, object);
    earlier_runs::record(object, old, change.now);
    if !change.user.is_system() && !change.user.is_in(MASTERS) {
        change
            .resource
            .reject_invalid(object, check_report(object, old))?;
    }
    status_updates::queue_updates(object, old, change.now);
    progress::on_state_change(object, old);
    Ok(())
}

fn check_report(object: &Value, old: &Value) -> Vec<StatusCause> {
    let has_progress = field!(Task, status?.pilot?).differs(old, object);
    let [old, new] = [old, object].map(|task| TaskFields::of(task).status);
    let before = old.state;
    let after = new.state;
    // A report of progress has no resourceVersion. One that is late must not replace the last rows.
    if before.is_terminal() && has_progress {
        let text = "may not be changed after the pilot has ended";
        return vec![StatusCause::forbidden("status.pilot", text)];
    }
    // The agent mounts what this field names.
    if !new.process.claims.is_null() && new.process.claims != old.process.claims {
        return vec![StatusCause::forbidden(
            "status.process.claims",
            "the server sets it",
        )];
    }
    if is_reachable(before, after) {
        return Vec::new();
    }
    let message = format!("\"{after}\": a task that is {before} cannot become {after}");
    vec![StatusCause::invalid_because("status.state", message)]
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
    use serde_json::json;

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
        guard_binding(&resource, &mut absent, &old, &person).unwrap();
        assert_eq!(absent["spec"]["agent"], "a1");
        let mut moved = json!({"spec": {"agent": "a2"}});
        assert_eq!(
            guard_binding(&resource, &mut moved.clone(), &old, &person)
                .unwrap_err()
                .code(),
            422
        );
        guard_binding(&resource, &mut moved, &old, &User::controllers()).unwrap();
    }

    #[test]
    fn a_new_task_may_name_its_group_and_keeps_it() {
        let resource = ResourceDescriptor::default();
        let person = User::new("ann", "people");
        let member = json!({"spec": {"group": "g"}});
        guard_binding(&resource, &mut member.clone(), &Value::Null, &person).unwrap();
        let mut absent = json!({"spec": {}});
        guard_binding(&resource, &mut absent, &member, &person).unwrap();
        assert_eq!(absent["spec"]["group"], "g");
        let mut moved = json!({"spec": {"group": "h"}});
        let failure = guard_binding(&resource, &mut moved, &member, &person).unwrap_err();
        assert!(
            failure.message().contains("spec.group: Forbidden"),
            "{failure}"
        );
    }
}

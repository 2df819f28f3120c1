//! Validates a group's member against the entry that its TaskGroup has for it.

use serde_json::Value;
use stoa_manifests::kinds::{GROUP, GroupMember, TaskGroup};
use stoa_manifests::validate::validate;
use stoa_objects::status::StatusCause;
use stoa_objects::{keys, metadata};

use crate::field::field;
use crate::plugins::AdmissionAttributes;
use crate::task_fields::TaskFields;

/// Returns the errors of the stored entry from which the controllers write a member, and none for
/// any other write. A member may have them, or a group that outlives a stricter rule could not run.
pub(super) fn entry_errors(request: &AdmissionAttributes<'_>) -> Vec<StatusCause> {
    if !request.write.is_task() || !request.context.user.is_system() {
        return Vec::new();
    }
    let errors = stored_entry(request).map(|entry| validate("Task", &entry));
    errors
        .into_iter()
        .flatten()
        .map(StatusCause::from)
        .collect()
}

fn stored_entry(request: &AdmissionAttributes<'_>) -> Option<Value> {
    let task: &Value = &request.object;
    let group = TaskFields::of(task).spec.group?;
    let name = metadata::text(task, "name")
        .strip_prefix(group)?
        .strip_prefix('-')?;
    let namespace = request.write.namespace.as_deref();
    let key = keys::object(GROUP, "taskgroups", namespace, group);
    let stored: Value = request.staged.peek(&key)?;
    let mut entries = field!(TaskGroup, spec.tasks).items(&stored).iter();
    entries
        .find(|entry| field!(GroupMember, name).text(entry) == Some(name))
        .cloned()
}

//! Finds the task specs in a Task or TaskGroup, each with the one that it replaces.

use std::collections::BTreeMap;

use serde_json::Value;
use stoa_manifests::kinds::{GroupMember, Task, TaskGroup, TaskSpec};
use stoa_objects::registry::ResourceDescriptor;

use crate::field::{Field, field};
use crate::kinds::ObjectChange;

pub(crate) const NAMESPACE_USER: Field<bool> = field!(TaskSpec, namespace_user?);

/// The spec of a task in an object.
pub(crate) struct EmbeddedTaskSpec<'a> {
    /// Its JSON pointer.
    pub pointer: String,
    /// Its path, as messages name it.
    pub path: String,
    pub now: &'a Value,
    pub before: Option<&'a Value>,
}

/// Returns the spec of a Task, or those of the members of a TaskGroup.
pub(crate) fn all<'a>(
    resource: &ResourceDescriptor,
    object: &'a Value,
    old: Option<&'a Value>,
) -> Vec<EmbeddedTaskSpec<'a>> {
    if resource.kind == "Task" {
        let spec = field!(Task, spec);
        return vec![EmbeddedTaskSpec {
            pointer: "/spec".to_owned(),
            path: "spec".to_owned(),
            now: spec.json(object),
            before: old.map(|old| spec.json(old)),
        }];
    }
    let known: BTreeMap<_, _> = old.into_iter().flat_map(members).collect();
    let member = |(n, (name, now))| EmbeddedTaskSpec {
        pointer: format!("/spec/tasks/{n}/spec"),
        path: format!("spec.tasks[{n}].spec"),
        now,
        before: known.get(&name).copied(),
    };
    members(object).enumerate().map(member).collect()
}

/// Returns the name and the spec of each entry.
fn members(group: &Value) -> impl Iterator<Item = (Option<&str>, &Value)> {
    let entries = field!(TaskGroup, spec.tasks).items(group);
    entries.iter().map(|entry| {
        let name = field!(GroupMember, name).text(entry);
        (name, field!(GroupMember, spec).json(entry))
    })
}

/// Keeps `namespaceUser: true` if an update leaves it out. Otherwise an administrator who applies a
/// tenant's manifest again would run its command as root.
pub(super) fn keep_namespace_user(change: &ObjectChange<'_>, object: &mut Value) {
    if change.old.is_none() {
        return;
    }
    let specs = all(change.resource, object, change.old).into_iter();
    let confined = specs.filter(|spec| spec.before.is_some_and(|old| NAMESPACE_USER.is_true(old)));
    let pointers: Vec<String> = confined.map(|spec| spec.pointer).collect();
    for pointer in pointers {
        if let Some(spec) = object.pointer_mut(&pointer)
            && !NAMESPACE_USER.has_key(spec)
        {
            NAMESPACE_USER.set(spec, true);
        }
    }
}

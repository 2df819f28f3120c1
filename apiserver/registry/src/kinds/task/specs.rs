//! Finds the task specs in a Task or TaskGroup, each with the one that it replaces.

use std::collections::BTreeMap;

use objects::registry::ResourceDescriptor;
use serde_json::Value;

use crate::kinds::ObjectChange;

pub(crate) const NAMESPACE_USER: &str = "namespaceUser";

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
    let now = &object["spec"];
    let before = old.map(|old| &old["spec"]);
    if resource.kind == "Task" {
        return vec![EmbeddedTaskSpec {
            pointer: "/spec".to_owned(),
            path: "spec".to_owned(),
            now,
            before,
        }];
    }
    let known: BTreeMap<_, _> = before.into_iter().flat_map(members).collect();
    let member = |(n, (name, now))| EmbeddedTaskSpec {
        pointer: format!("/spec/tasks/{n}/spec"),
        path: format!("spec.tasks[{n}].spec"),
        now,
        before: known.get(&name).copied(),
    };
    members(now).enumerate().map(member).collect()
}

fn members(group_spec: &Value) -> impl Iterator<Item = (Option<&str>, &Value)> {
    let entries = group_spec["tasks"].as_array().into_iter().flatten();
    entries.map(|entry| (entry["name"].as_str(), &entry["spec"]))
}

/// Keeps `namespaceUser: true` if an update leaves it out. Otherwise an administrator who applies a
/// tenant's manifest again would run its command as root.
pub(super) fn keep_namespace_user(change: &ObjectChange<'_>, object: &mut Value) {
    if change.old.is_none() {
        return;
    }
    let specs = all(change.resource, object, change.old).into_iter();
    let confined = specs.filter(|spec| spec.before.is_some_and(|old| old[NAMESPACE_USER] == true));
    let pointers: Vec<String> = confined.map(|spec| spec.pointer).collect();
    for pointer in pointers {
        if let Some(Value::Object(spec)) = object.pointer_mut(&pointer) {
            spec.entry(NAMESPACE_USER).or_insert(true.into());
        }
    }
}

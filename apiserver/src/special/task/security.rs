//! Admission of what a task, or each member of a group, may have of the host. [`confine`] chooses less privilege where
//! the spec leaves the choice open. [`check`] then holds the result against the writer's permissions and the
//! namespace's security levels.
//!
//! Both skip a process that stays as it was, so that others may stop a task or change its priority.

use std::collections::BTreeMap;

use manifests::kinds::{GROUP, TaskSpec};
use manifests::lifecycle;
use objects::registry::Descriptor;
use objects::status::Failure;
use objects::{keys, metadata};
use serde::Deserialize;
use serde_json::Value;

use super::level::{self, Level, Levels};
use super::process::{self, conflict};
use super::rights::{self, AGENT_USERS};
use crate::authorize::is_all_powerful;
use crate::world::World;
use crate::write::{Context, Write};

const NAMESPACE_USER: &str = "namespaceUser";

/// Keeps `namespaceUser: true` if an update leaves it out. Otherwise an administrator who applies a tenant's manifest
/// again would run its command as root.
pub fn keep(resource: &Descriptor, object: &mut Value, old: &Value) {
    let confined = specs(resource, object, Some(old)).into_iter();
    let confined =
        confined.filter(|spec| spec.before.is_some_and(|old| old[NAMESPACE_USER] == true));
    let pointers: Vec<String> = confined.map(|spec| spec.pointer).collect();
    for pointer in pointers {
        if let Some(Value::Object(spec)) = object.pointer_mut(&pointer) {
            spec.entry(NAMESPACE_USER).or_insert(true.into());
        }
    }
}

/// Runs commands without an image as the namespace's user, unless the writer and the namespace allow the agent's.
/// Gives images a network of their own where the namespace forbids the host's.
pub fn confine(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    object: &mut Value,
    old: Option<&Value>,
) {
    let is_enforced = levels(world, write).enforce > Level::Privileged;
    if !is_enforced && rights::may_use(write, context, AGENT_USERS) {
        return;
    }
    for (pointer, _, spec) in changed(&write.resource, object, old) {
        let Some(fields) = object.pointer_mut(&pointer) else {
            continue;
        };
        if spec.has_host_command() && spec.namespace_user.is_none() && conflict(&spec).is_none() {
            fields[NAMESPACE_USER] = true.into();
        }
        let has_image = process::all(&spec).iter().any(|one| one.image.is_some());
        if is_enforced && has_image && spec.network.as_ref().is_none_or(|own| own.mode.is_empty()) {
            fields["network"]["mode"] = "Bridge".into();
        }
    }
}

/// Checks the processes that a write sets. Returns warnings.
///
/// # Errors
/// 403 with the permissions that are missing, or with what violates the enforced level.
pub fn check(
    world: &mut World,
    write: &Write,
    context: &Context<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<Vec<String>, Failure> {
    let (resource, name) = (&write.resource, metadata::text(object, "name"));
    let levels = levels(world, write);
    if levels == Levels::default() && is_all_powerful(context.requester()) {
        return Ok(Vec::new());
    }
    let specs = changed(resource, object, old).into_iter();
    let specs: Vec<(String, TaskSpec)> = specs.map(|(_, path, spec)| (path, spec)).collect();
    let forbidden = |text: &str| Failure::forbidden(&resource.gr(), name, text);
    if let Some(text) = rights::missing(write, context, &specs) {
        return Err(forbidden(&text));
    }
    if let Some(text) = violations(levels.audit, &specs)
        && let Some(rulings) = context.desk.rulings
    {
        let text = format!("would violate {text}");
        rulings.note(|notes| notes.publish(level::PREFIX, "audit-violations", &text));
    }
    if let Some(text) = violations(levels.enforce, &specs) {
        return Err(forbidden(&format!("violates {text}")));
    }
    let warning = violations(levels.warn, &specs).map(|text| format!("would violate {text}"));
    Ok(warning.into_iter().collect())
}

fn levels(world: &mut World, write: &Write) -> Levels {
    let name = write.namespace.as_deref().unwrap_or_default();
    let namespace = world.read(&keys::object("", "namespaces", None, name));
    namespace
        .map(|found| Levels::of(&found))
        .unwrap_or_default()
}

/// The level and what violates it, in Kubernetes' form.
fn violations(level: Level, specs: &[(String, TaskSpec)]) -> Option<String> {
    let found = specs.iter().flat_map(|(path, spec)| {
        let found = level.violations(spec).into_iter();
        found.map(move |violation| format!("{path}.{violation}"))
    });
    let found = rights::listed(found)?;
    Some(format!("PodSecurity \"{level}:latest\": {found}"))
}

/// The spec of a task in an object.
struct Spec<'a> {
    /// Its JSON pointer.
    pointer: String,
    /// Its path, as messages name it.
    path: String,
    before: Option<&'a Value>,
}

fn specs<'a>(resource: &Descriptor, object: &Value, old: Option<&'a Value>) -> Vec<Spec<'a>> {
    match (resource.group.as_str(), resource.kind.as_str()) {
        (GROUP, "Task") => vec![Spec {
            pointer: "/spec".to_owned(),
            path: "spec".to_owned(),
            before: old.map(|old| &old["spec"]),
        }],
        (GROUP, "TaskGroup") => {
            let known = old.into_iter().flat_map(members);
            let known: BTreeMap<_, _> = known.map(|one| (one["name"].as_str(), one)).collect();
            let specs = members(object).enumerate().map(|(n, member)| Spec {
                pointer: format!("/spec/tasks/{n}/spec"),
                path: format!("spec.tasks[{n}].spec"),
                before: known.get(&member["name"].as_str()).map(|&one| &one["spec"]),
            });
            specs.collect()
        }
        _ => Vec::new(),
    }
}

fn members(group: &Value) -> impl Iterator<Item = &Value> {
    group["spec"]["tasks"].as_array().into_iter().flatten()
}

/// Pointer, path and content of the specs whose process is new or has changed in more than its size. What does not
/// decode is refused by the schema.
fn changed(
    resource: &Descriptor,
    object: &Value,
    old: Option<&Value>,
) -> Vec<(String, String, TaskSpec)> {
    let changed = specs(resource, object, old).into_iter().filter_map(|spec| {
        let now = object.pointer(&spec.pointer)?;
        let mut shaping =
            lifecycle::shaping().filter(|name| !matches!(*name, "resources" | "limits"));
        if spec
            .before
            .is_some_and(|old| shaping.all(|name| old.get(name) == now.get(name)))
        {
            return None;
        }
        let mut content = TaskSpec::deserialize(now).ok()?;
        // The controllers do not pass this field of a group's entry on to its task.
        content.executor = content.executor.filter(|_| resource.kind == "Task");
        Some((spec.pointer, spec.path, content))
    });
    changed.collect()
}

//! DELETE: removes an object, or marks it while finalizers keep it.

use std::sync::Arc;

use bytes::Bytes;
use manifests::kinds::GROUP;
use objects::registry::Special;
use objects::status::{self, Failure, Gr};
use objects::{keys, metadata};
use serde_json::Value;

use super::{Answer, Shown, hooks, versions};
use crate::special::{definition, namespace};
use crate::world::World;
use crate::write::{Context, FOREGROUND, ORPHAN, Options, Write};

/// Deletes the named object.
///
/// # Errors
/// 403, 404, 409.
pub fn run(
    world: &mut World,
    write: &Write,
    options: &Options,
    context: &Context<'_>,
) -> Result<Answer, Failure> {
    let old = versions::existing(world, write, context)?;
    check_preconditions(write, options, &old)?;
    check_allowed(write, context)?;
    let warnings = hooks::delete(world, write, context, &old)?;
    let answer = end(world, write, options, &old, context)?;
    Ok(Answer { warnings, ..answer })
}

fn check_preconditions(write: &Write, options: &Options, old: &Value) -> Result<(), Failure> {
    let Some(wanted) = &options.preconditions else {
        return Ok(());
    };
    let pairs = [
        ("UID", "uid", "deleted and then recreated", &wanted.uid),
        (
            "ResourceVersion",
            "resourceVersion",
            "modified",
            &wanted.resource_version,
        ),
    ];
    for (label, field, fate, wanted) in pairs {
        let is = metadata::text(old, field);
        if let Some(wanted) = wanted.as_deref().filter(|wanted| *wanted != is) {
            let text = format!(
                "the {label} in the precondition ({wanted}) does not match the {label} in record ({is}). The object might have been {fate}"
            );
            // Kubernetes names the kind here, and the resource elsewhere.
            let kind = Gr::new(&write.resource.group, &write.resource.kind);
            return Err(Failure::conflict(&kind, &write.name, &text));
        }
    }
    Ok(())
}

fn check_allowed(write: &Write, context: &Context<'_>) -> Result<(), Failure> {
    let (gr, name) = (write.resource.gr(), write.name.as_str());
    let kept = write.resource.special == Special::Namespace && namespace::KEPT.contains(&name);
    if kept {
        return Err(Failure::forbidden(
            &gr,
            name,
            "this namespace may not be deleted",
        ));
    }
    let ours = name.ends_with(&format!(".{}", manifests::kinds::GROUP));
    if write.resource.special == Special::Definition && ours && !context.user.is_system() {
        return Err(Failure::forbidden(
            &gr,
            name,
            "the kinds of stoa.dev belong to the server",
        ));
    }
    Ok(())
}

/// Marks the object, or removes it if nothing keeps it.
fn end(
    world: &mut World,
    write: &Write,
    options: &Options,
    old: &Value,
    context: &Context<'_>,
) -> Result<Answer, Failure> {
    let key = write.key();
    let mut object = old.clone();
    let mut finalizers = metadata::finalizers(old);
    if options.has_policy() {
        // It replaces what an earlier deletion, or the object itself, says of its dependents.
        finalizers.retain(|f| f != ORPHAN && f != FOREGROUND);
        finalizers.extend(options.holder().map(String::from));
    }
    let is_first = !metadata::is_deleting(old);
    if is_first
        && write.resource.special == Special::Definition
        && !finalizers.iter().any(|f| f == definition::CLEANUP)
    {
        // The objects of the kind are deleted in a second step, when no new ones can appear.
        finalizers.push(definition::CLEANUP.to_owned());
    }
    metadata::set_finalizers(&mut object, &finalizers);
    if is_first {
        mark(&mut object, write, context);
    }
    let held = !finalizers.is_empty()
        || (write.resource.special == Special::Namespace && !namespace::is_released(&object));
    if held {
        if object != *old {
            versions::put(world, write, context, &key, object)?;
        }
        return Ok(Answer::stored(write, 200, key, Vec::new()));
    }
    remove(world, &key);
    let resource = Arc::clone(&write.resource);
    let shown = if resource.returns_deleted {
        // As it was: an object that disappears at once was never marked.
        Shown::Removed(key, old.clone())
    } else {
        Shown::Value(status::deleted(
            &resource.gr(),
            &write.name,
            metadata::text(old, "uid"),
        ))
    };
    Ok(Answer {
        code: 200,
        shown,
        resource,
        warnings: Vec::new(),
    })
}

fn mark(object: &mut Value, write: &Write, context: &Context<'_>) {
    if write.resource.generation {
        metadata::next_generation(object);
    }
    let map = metadata::map(object);
    map.insert(
        "deletionTimestamp".into(),
        metadata::stamp(context.now).into(),
    );
    map.insert("deletionGracePeriodSeconds".into(), 0.into());
    match write.resource.special {
        Special::Namespace => namespace::on_delete(object),
        Special::Definition => {
            metadata::map(object).remove("deletionGracePeriodSeconds");
            definition::note(object, definition::Step::Pending);
        }
        Special::None
        | Special::Account
        | Special::ConfigMap
        | Special::Secret
        | Special::Event
        | Special::Admission
        | Special::Service
        | Special::Lease
        | Special::Task
        | Special::Offer
        | Special::Rbac
        | Special::Csr
        | Special::Review => {}
    }
}

/// Removes an object.
pub fn remove(world: &mut World, key: &Bytes) {
    world.remove(key);
    if let Some(parts) = keys::parse(key).filter(|p| (p.group, p.plural) == (GROUP, "agents")) {
        // The next agent of this name is another machine.
        world.remove(&keys::agent_identity(parts.name));
        world.remove(&keys::agent_ca(parts.name));
    }
}

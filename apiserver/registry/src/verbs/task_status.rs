//! The fast path for patches of a task's status, which are the most frequent write. It takes the
//! steps of `patch.rs` and `update.rs` on an object that has little more than the status, and copies
//! the stored text of the rest.
//!
//! It rejects nothing. If a step fails, the general path plans the write and reports the error.

use serde_json::{Map, Value, json};
use stoa_manifests::kinds::{GROUP, Task, TaskSpec};
use stoa_objects::body::{BodyMediaType, ParsedBody};
use stoa_objects::metadata;
use stoa_objects::object::{FieldNames, ObjectText};
use stoa_objects::params::FieldValidation;

use super::paired::pod::UNREAD_TASK_FIELDS;
use super::{PlannedResult, fields, patch_formats, validation};
use crate::draft::DraftObject;
use crate::eviction_migration;
use crate::field::field;
use crate::kinds::ObjectChange;
use crate::kinds::task::status_updates;
use crate::staged_txn::StagedTxn;
use crate::task_fields::decode_status;
use crate::verbs::admit;
use crate::write::{ObjectWrite, WriteContext};

/// Plans the patch, or returns `None` if it needs the general path.
pub(super) fn try_patch(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    media: BodyMediaType,
    context: &WriteContext<'_>,
) -> Option<PlannedResult> {
    let resource = &*write.resource;
    let is_task_status = resource.id() == (GROUP, "tasks") && write.subresource == "status";
    if !is_task_status || !write.input.duplicates.is_empty() || admit::has_dynamic(write, context) {
        return None;
    }
    let key = write.key();
    let stored = staged
        .read_encoded(&key)
        .filter(|stored| stored.mod_revision > 0)?;
    let text = ObjectText::split(&stored)?;
    // The cluster's components change managedFields only if another manager owns a part of the status.
    let has_owners = context.field_manager.tracked
        || text
            .metadata_text("managedFields")
            .contains(r#""subresource":"status""#);
    let metadata: &[&str] = if has_owners {
        &["managedFields", "name", "uid"]
    } else {
        &["name", "uid"]
    };
    let parsed = FieldNames {
        metadata,
        spec: &[],
    };
    // The write of a deleted task without finalizers removes it.
    if !text.metadata_text("deletionTimestamp").is_empty()
        && text.metadata_text("finalizers").is_empty()
    {
        return None;
    }
    let mut old = text.parse(parsed, stored.mod_revision);
    if !has_owners && context.user.is_system() && is_acknowledgement(write, media) {
        // No rule depends on the updates that are queued.
        patch_formats::apply_to(write, media, &mut old).ok()?;
        staged.put_encoded(&key, text.encode(&old, parsed));
        return Some(PlannedResult::stored(write, 200, key, Vec::new()));
    }
    let mut new = patched(write, media, &old)?;
    let pod_spec: Option<TaskSpec> = if text.has_spec_field(field!(TaskSpec, pod).path()) {
        Some(text.spec(&UNREAD_TASK_FIELDS).ok()?)
    } else {
        None
    };
    new["kind"] = "Task".into();
    let spec = match pod_spec.as_ref().filter(|spec| spec.mesos.is_none()) {
        // Only conditions and Mesos updates depend on the rest, and a Pod's Task has neither.
        Some(spec) => json!({"agent": spec.agent, "framework": spec.framework, "pod": {}}),
        None => text.spec(&[]).ok()?,
    };
    field!(Task, spec).set_json(&mut new, spec);
    context.check_owner(staged, resource, &new).ok()?;
    let mut new = DraftObject::from(new);
    let change = ObjectChange {
        subresource: "status",
        ..ObjectChange::new(write, context, Some(&old))
    };
    change.prepare(&mut new).ok()?;
    status_updates::trim_acknowledged(staged, &key, new.json_mut());
    new.json_mut()
        .as_object_mut()?
        .retain(|name, _| name == "metadata" || name == "status");

    fields::on_update(write, &old, new.json_mut(), None, context).ok()?;
    validation::check(resource, &new, Some(&old)).ok()?;
    eviction_migration::update(staged, new.json_mut(), |_| text.spec(&[]).ok());
    let status = decode_status(&new)?;
    staged.put_encoded(&key, text.encode(&new, parsed));
    // The Pod follows when the plan is completed.
    staged.decoded_mut(&key).run = pod_spec.map(|spec| Box::new((spec, status)));
    Some(PlannedResult::stored(write, 200, key, Vec::new()))
}

/// Returns true if the patch only removes a Mesos task's oldest status updates.
fn is_acknowledgement(write: &ObjectWrite, media: BodyMediaType) -> bool {
    let is_step = |step: &Value| {
        matches!(
            (step["op"].as_str(), step["path"].as_str()),
            (Some("test"), Some("/status/updates/0/uuid"))
                | (Some("remove"), Some("/status/updates/0"))
        )
    };
    let steps = write.input.value.as_array();
    media == BodyMediaType::JsonPatch && steps.is_some_and(|all| all.iter().all(is_step))
}

/// Returns `old` with the patched status, pruned and defaulted, and without managedFields. Returns
/// `None` if the patch concerns anything else than the status, or has unknown fields.
fn patched(write: &ObjectWrite, media: BodyMediaType, old: &Value) -> Option<Value> {
    let identity = ["name", "resourceVersion", "uid"].into_iter();
    let identity = identity.map(|field| (field.to_owned(), metadata::text(old, field).into()));
    let identity: Map<String, Value> = identity.collect();
    let is_only_status = match (media, &write.input.value) {
        (BodyMediaType::MergePatch, Value::Object(fields)) => fields.iter().all(|(name, value)| {
            let holds = |(field, wanted)| identity.get::<String>(field) == Some(wanted);
            match name.as_str() {
                "status" => true,
                "metadata" => value
                    .as_object()
                    .is_some_and(|preconditions| preconditions.iter().all(holds)),
                _ => false,
            }
        }),
        (BodyMediaType::JsonPatch, Value::Array(operations)) => {
            operations.iter().all(|operation| {
                let path = operation["path"].as_str();
                operation.get("from").is_none()
                    && path.is_some_and(|path| path.starts_with("/status/"))
            })
        }
        _ => false,
    };
    if !is_only_status {
        return None;
    }

    let status = old.get("status")?;
    let mut object = Value::from_iter([("status", status.clone())]);
    patch_formats::apply_to(write, media, &mut object).ok()?;
    let body = ParsedBody::from_value(object);
    let (mut object, _) =
        validation::decode(&write.resource, body, FieldValidation::Strict).ok()?;
    let status = Some(object.get_mut("status")?.take()).filter(Value::is_object)?;
    Some(Value::from_iter([
        ("metadata", identity.into()),
        ("status", status),
    ]))
}

#[cfg(test)]
mod tests;

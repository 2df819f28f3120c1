//! DELETE: removes an object, or marks it while finalizers keep it.

use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use serde_json::Value;
use stoa_objects::status::{self, GroupResource, StatusError};
use stoa_objects::{keys, metadata};

use super::{PlannedResult, ResultBody, paired, upload_deletion, versions};
use crate::kinds::{self, ObjectDeletion};
use crate::plugins::workload;
use crate::staged_txn::StagedTxn;
use crate::verbs::admit;
use crate::write::{FOREGROUND, ORPHAN, ObjectWrite, Options, WriteAction, WriteContext};

/// Deletes the named object.
///
/// # Errors
/// 403, 404, 409.
pub fn run(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    options: &Options,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let old = versions::existing(staged, write, context)?;
    check_preconditions(write, options, &old)?;
    let problem =
        (kinds::strategy(write.resource.id()).deletion_problem)(staged, write, context.user);
    if let Some(text) = problem.or_else(|| upload_deletion::problem(staged, write, context.user)) {
        return Err(write.resource.forbidden(&old, text));
    }
    let warnings = admit::delete(staged, write, context, &old)?;
    if let Some(mut primary) = paired::primary_of(write, &old, context)? {
        // The write's own object follows when the plan is completed.
        let options = Options {
            preconditions: None,
            ..options.clone()
        };
        primary.action = WriteAction::Delete(options.clone());
        let result = run(staged, &primary, &options, context)?;
        if write.is_task() {
            paired::run_record::withdraw(staged, &write.key());
        }
        let warnings = [warnings, result.warnings].concat();
        return Ok(PlannedResult::stored(write, 200, write.key(), warnings));
    }
    let result = mark_or_remove(staged, write, options, &old, context)?;
    if options.keep_rows {
        paired::displaced::keep_rows(staged, write, &old, context)?;
    }
    Ok(PlannedResult { warnings, ..result })
}

pub(super) fn check_preconditions(
    write: &ObjectWrite,
    options: &Options,
    old: &Value,
) -> Result<(), StatusError> {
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
    for (label, field, cause, wanted) in pairs {
        let is = metadata::text(old, field);
        if let Some(wanted) = wanted.as_deref().filter(|wanted| *wanted != is) {
            let text = format!(
                "the {label} in the precondition ({wanted}) does not match the {label} in record ({is}). The object might have been {cause}"
            );
            // Kubernetes names the kind here, and the resource elsewhere.
            let kind = GroupResource::new(&write.resource.group, &write.resource.kind);
            return Err(StatusError::conflict(&kind, &write.name, &text));
        }
    }
    let references = old["metadata"]["ownerReferences"].as_array();
    let owners = references.into_iter().flatten().map(|owner| &owner["uid"]);
    if wanted.owners.as_ref().is_some_and(|uids| owners.ne(uids)) {
        let resource = write.resource.group_resource();
        let text = "its owners have changed";
        return Err(StatusError::conflict(&resource, &write.name, text));
    }
    Ok(())
}

/// Marks the object, or removes it if nothing keeps it.
pub(super) fn mark_or_remove(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    options: &Options,
    old: &Value,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let key = write.key();
    let strategy = kinds::strategy(write.resource.id());
    let mut object = old.clone();
    let mut finalizers = metadata::finalizers(old);
    if options.has_policy() {
        // The policy overrides what an earlier deletion, or the object itself, specified for its
        // dependents.
        finalizers.retain(|f| f != ORPHAN && f != FOREGROUND);
        finalizers.extend(options.finalizer().map(String::from));
    }
    let is_first = !metadata::is_deleting(old);
    let is_decided =
        options.has_policy() || finalizers.iter().any(|f| f == ORPHAN || f == FOREGROUND);
    if is_first && !is_decided && strategy.orphans_by_default && !context.user.is_system() {
        finalizers.push(ORPHAN.to_owned());
    }
    metadata::set_finalizers(&mut object, &finalizers);
    if is_first {
        mark_deleting(&mut object, write, context);
        if write.resource.is::<Pod>() {
            paired::run_record::request_for_pod(staged, old);
        }
    }
    let mut deletion = ObjectDeletion {
        staged,
        old,
        grace_s: options.grace_period_seconds,
        now: context.now,
    };
    (strategy.on_delete)(&mut deletion, &mut object);
    if !strategy.is_released(&object) {
        if object != *old {
            let is_only_write = !staged.is_written(&key);
            versions::put(staged, write, context, &key, object)?;
            staged.decoded_mut(&key).starts_deletion = is_first && is_only_write;
        }
        return Ok(PlannedResult::stored(write, 200, key, Vec::new()));
    }
    remove(staged, &key);
    let resource = Arc::clone(&write.resource);
    let body = if resource.is::<Pod>() {
        ResultBody::Versioned(key, object)
    } else if resource.returns_deleted {
        // Only a Pod gets a deletionTimestamp when it is removed at once.
        ResultBody::Versioned(key, old.clone())
    } else {
        ResultBody::Value(status::deleted(
            &resource.group_resource(),
            &write.name,
            metadata::text(old, "uid"),
        ))
    };
    Ok(PlannedResult {
        code: 200,
        body,
        resource,
        warnings: Vec::new(),
    })
}

fn mark_deleting(object: &mut Value, write: &ObjectWrite, context: &WriteContext<'_>) {
    if write.resource.generation {
        metadata::increment_generation(object);
    }
    let map = metadata::map_mut(object);
    map.insert(
        "deletionTimestamp".into(),
        metadata::format_time(context.now).into(),
    );
    map.insert("deletionGracePeriodSeconds".into(), 0.into());
}

/// Removes an object.
pub(crate) fn remove(staged: &mut StagedTxn, key: &Bytes) {
    workload::remove_author(staged, key);
    if let Some(parts) = keys::parse(key) {
        (kinds::strategy((parts.group, parts.plural)).on_remove)(staged, key);
    }
    staged.remove(key);
}

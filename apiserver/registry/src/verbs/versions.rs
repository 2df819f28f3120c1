//! Converts objects between the stored version and the one in which a verb works.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::managed::managers::ManagedFields;
use stoa_objects::managed::versions::{VersionConverter, VersionSchema};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};

use crate::admission::versioned::convert_by_webhook;
use crate::admission::webhook_calls::WebhookCalls;
use crate::kinds;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// Reads the object that a write names.
///
/// # Errors
/// 404 if it does not exist, 403 for an agent to which it does not belong, and as for [`open`].
pub(crate) fn existing(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<Arc<Value>, StatusError> {
    let object = staged.read(&write.key());
    let object = object
        .ok_or_else(|| StatusError::not_found(&write.resource.group_resource(), &write.name))?;
    context.check_owner(staged, &write.resource, &object)?;
    open(write, context, object)
}

/// A stored object with its present fields and defaults, in the version in which verbs work.
///
/// # Errors
/// Undecided until a webhook has converted it; the webhook's failure.
pub(crate) fn open(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: Arc<Value>,
) -> Result<Arc<Value>, StatusError> {
    let resource = &write.resource;
    let Some(family) = &resource.crd_versions else {
        return Ok(object);
    };
    let working = resource.working_api_version();
    let revision = metadata::text(&object, "resourceVersion").parse();
    if object["apiVersion"] == *working && !family.may_be_outdated(revision.unwrap_or(0)) {
        return Ok(object);
    }
    let mut opened = Value::clone(&object);
    family.prune_and_default(&mut opened);
    convert(write, context, &working, opened).map(Arc::new)
}

/// Plans to store an object in the stored version.
///
/// # Errors
/// Undecided until a webhook has converted it; the webhook's failure. 409 if the definition has
/// changed since the request arrived. The engine then starts again.
pub(crate) fn put(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    key: &Bytes,
    mut object: Value,
) -> Result<(), StatusError> {
    if write.resource.crd_versions.is_some() {
        check_current(staged, write)?;
        let resource = &write.resource;
        let storage = resource.storage_api_version();
        object = convert(write, context, &storage, object)?;
        if let Some(family) = &resource.crd_versions
            && resource.version != resource.storage_version
        {
            // It was written in another version, which may have fields that this one lacks.
            family.prune(&mut object);
        }
    }
    (kinds::strategy(write.resource.id()).on_store)(staged, key, &mut object, context.now);
    staged.put(key, object);
    Ok(())
}

fn convert(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    to: &str,
    mut object: Value,
) -> Result<Value, StatusError> {
    if object["apiVersion"] == *to {
        return Ok(object);
    }
    if let Some(family) = &write.resource.crd_versions
        && family.webhook.is_none()
    {
        object["apiVersion"] = to.into();
        family.prune(&mut object);
        return Ok(object);
    }
    convert_by_webhook(&write.resource, context.admission.webhook_calls, to, object)
}

/// Checks that the request knows the present definition. Readers assume that an object written
/// after the definition has its defaults. The read guards the commit.
fn check_current(staged: &mut StagedTxn, write: &ObjectWrite) -> Result<(), StatusError> {
    let resource = &write.resource;
    let key = keys::definition(&resource.group, &resource.plural);
    if staged.is_at(&key, resource.crd_revision) {
        return Ok(());
    }
    let definition = staged
        .read(&key)
        .ok_or_else(StatusError::no_such_resource)?;
    let revision = metadata::text(&definition, "resourceVersion").parse().ok();
    if revision == resource.crd_revision {
        return Ok(());
    }
    Err(StatusError::crd_changed())
}

/// Converts the objects of a write to the versions that their field managers wrote.
pub(super) struct ManagerVersions<'a> {
    resource: &'a Arc<ResourceDescriptor>,
    calls: Option<&'a WebhookCalls>,
    others: Vec<Arc<dyn VersionSchema>>,
}

impl<'a> ManagerVersions<'a> {
    pub(super) fn new(
        write: &'a ObjectWrite,
        context: &'a WriteContext<'_>,
        managed_fields: &ManagedFields,
    ) -> Self {
        Self {
            resource: &write.resource,
            calls: context.admission.webhook_calls,
            others: other_served_versions(&write.resource, context, managed_fields),
        }
    }
}

impl VersionConverter for ManagerVersions<'_> {
    fn other_versions(&self) -> &[Arc<dyn VersionSchema>] {
        &self.others
    }

    fn convert(&self, object: &Value, api_version: &str) -> Result<Value, StatusError> {
        convert_by_webhook(self.resource, self.calls, api_version, object.clone())
    }
}

fn other_served_versions(
    resource: &ResourceDescriptor,
    context: &WriteContext<'_>,
    managed_fields: &ManagedFields,
) -> Vec<Arc<dyn VersionSchema>> {
    // Only a webhook can move a field to another path.
    if resource.webhook().is_none() {
        return Vec::new();
    }
    let versions: BTreeSet<&str> = managed_fields
        .entries()
        .iter()
        .filter_map(|entry| entry.api_version.split_once('/'))
        .filter(|(group, version)| *group == resource.group && *version != resource.version)
        .map(|(_, version)| version)
        .collect();
    versions
        .into_iter()
        .filter_map(|version| {
            context
                .registry
                .lookup(&resource.group, version, &resource.plural)
        })
        .map(|found| -> Arc<dyn VersionSchema> { found })
        .collect()
}

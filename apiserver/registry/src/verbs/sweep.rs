//! The later steps of deleting a CustomResourceDefinition: marks the deletion as in progress,
//! deletes the objects of the kind, then deletes the definition.
//!
//! The first step only marks the definition. Every create is guarded by the definition, so a view
//! that shows the mark contains all objects that can ever exist. As in Kubernetes, each step is a
//! separate write, so a watch sees the progress.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::Value;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::registry::crd_versions::CrdVersions;
use stoa_objects::registry::definition::descriptors;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};

use super::{PlannedResult, delete};
use crate::kinds::definition::{self, CLEANUP_FINALIZER, DefinitionDeletionStep};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, Options, WriteContext};

/// Objects per transaction.
const BATCH: usize = 256;

/// Takes the next step: deletes a batch of a marked definition's objects, and the definition after
/// the last one. Returns a result for each object that was not already marked; no results means
/// that the step is done.
///
/// # Errors
/// Any error from deleting one of the objects.
pub fn run(
    staged: &mut StagedTxn,
    key: &Bytes,
    context: &WriteContext<'_>,
) -> Result<Vec<PlannedResult>, StatusError> {
    let found = staged.read(key);
    let Some(definition) = found.filter(|definition| metadata::is_deleting(definition)) else {
        return Ok(Vec::new());
    };
    if definition::is_at(&definition, DefinitionDeletionStep::Pending) {
        let mut object = Value::clone(&definition);
        definition::set_step(&mut object, DefinitionDeletionStep::InProgress);
        staged.put(key, object);
        return Ok(Vec::new());
    }
    let Some(mut resource) = resource_of(&definition) else {
        // Another kind has its names. It was never served, so it has no objects.
        remove_cleanup_finalizer(staged, key, &definition);
        return Ok(Vec::new());
    };
    // Each object stays in its stored version, and readers convert it. The webhook is often removed
    // together with the definition, and must not hold up the deletion.
    let crd_versions = resource.crd_versions.take();
    let resource = Arc::new(resource);
    let prefix = keys::resource_prefix(&resource.group, &resource.plural);
    let unmarked = staged
        .view()
        .prefix(&prefix)
        .filter(|item| !metadata::is_deleting(&object::decode(item)));
    let some: Vec<Bytes> = unmarked.take(BATCH).map(|item| item.key).collect();
    let mut results = Vec::with_capacity(some.len());
    for parts in some.iter().filter_map(|key| keys::parse(key)) {
        let write = ObjectWrite::deletion(&resource, parts.namespace, parts.name);
        if let Some(crd_versions) = &crd_versions {
            normalize_if_kept(staged, &write.key(), crd_versions);
        }
        results.push(delete::run(staged, &write, &Options::default(), context)?);
    }
    if staged.keys(&prefix).is_empty() {
        remove_cleanup_finalizer(staged, key, &definition);
    }
    Ok(results)
}

/// Prunes and defaults an object that finalizers keep. Its deletion writes it, and readers assume that an
/// object written after the definition has the definition's fields and defaults.
fn normalize_if_kept(staged: &mut StagedTxn, key: &Bytes, crd_versions: &CrdVersions) {
    if let Some(object) = staged.read(key)
        && !metadata::finalizers(&object).is_empty()
    {
        let mut object = Value::clone(&object);
        crd_versions.prune_and_default(&mut object);
        staged.put(key, object);
    }
}

/// The resource of the definition, even if no version is served. None: its names were never accepted.
fn resource_of(definition: &Value) -> Option<ResourceDescriptor> {
    let mut definition = definition.clone();
    let versions = definition.pointer_mut("/spec/versions")?.as_array_mut()?;
    for version in versions {
        version["served"] = true.into();
    }
    descriptors(&definition, None).into_iter().next()
}

fn remove_cleanup_finalizer(staged: &mut StagedTxn, key: &Bytes, definition: &Value) {
    let before = metadata::finalizers(definition);
    let mut finalizers = before.clone();
    finalizers.retain(|finalizer| finalizer != CLEANUP_FINALIZER);
    if finalizers.is_empty() {
        staged.remove(key);
    } else if finalizers != before {
        let mut object = definition.clone();
        metadata::set_finalizers(&mut object, &finalizers);
        definition::set_step(&mut object, DefinitionDeletionStep::Completed);
        staged.put(key, object);
    }
}

//! The admission of storage objects: protection finalizers, the default class, and expansion.

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use manifests::storage::{self, CLAIM_FINALIZER, PERSISTENT_VOLUME_FINALIZER};
use objects::registry::ResourceDescriptor;
use objects::status::StatusError;
use objects::{keys, metadata, object};
use serde_json::Value;

use crate::admission::limits;
use crate::kinds::storage::class;
use crate::kinds::{self, decode};
use crate::staged_txn::StagedTxn;
use crate::write::ObjectWrite;

/// The predecessor of `spec.storageClassName`, which old charts still set.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// Gives a claim or PersistentVolume its protection finalizer, unless it is being deleted. Updates
/// need this too, because a replacement from a manifest does not list the finalizer.
pub(crate) fn protect(resource: &ResourceDescriptor, object: &mut Value) {
    let finalizer = if kinds::is::<PersistentVolumeClaim>(resource) {
        CLAIM_FINALIZER
    } else if kinds::is::<PersistentVolume>(resource) {
        PERSISTENT_VOLUME_FINALIZER
    } else {
        return;
    };
    let mut finalizers = metadata::finalizers(object);
    if !metadata::is_deleting(object) && !finalizers.iter().any(|own| own == finalizer) {
        finalizers.push(finalizer.to_owned());
        metadata::set_finalizers(object, &finalizers);
    }
}

/// Gives a new claim without `storageClassName` the newest default class. An empty name requests no
/// class, and stays.
///
/// # Errors
/// 400 if the claim does not decode.
pub(crate) fn default_class(
    staged: &StagedTxn,
    write: &ObjectWrite,
    object: &mut Value,
) -> Result<(), StatusError> {
    if !kinds::is::<PersistentVolumeClaim>(&write.resource) {
        return Ok(());
    }
    let mut claim: PersistentVolumeClaim = decode(object)?;
    let annotations = claim.metadata.annotations.as_ref();
    let annotated = annotations.and_then(|all| all.get(CLASS_ANNOTATION));
    let name = &mut claim.spec.get_or_insert_default().storage_class_name;
    if name.is_none() {
        *name = annotated.cloned().or_else(|| newest_default(staged));
        kinds::encode_into(object, &claim);
    }
    Ok(())
}

fn newest_default(staged: &StagedTxn) -> Option<String> {
    let prefix = keys::resource_prefix(StorageClass::GROUP, StorageClass::URL_PATH_SEGMENT);
    let classes = staged.view().prefix(&prefix);
    let defaults = classes.filter(|item| class::is_default(&object::decode(item)));
    let newest = defaults.max_by_key(|item| item.create_revision)?;
    Some(keys::parse(&newest.key)?.name.to_owned())
}

/// Checks a new or changed request of a claim against its class and the LimitRanges.
///
/// # Errors
/// The text that follows `is forbidden: ` in the response.
pub(crate) fn check_request(
    staged: &StagedTxn,
    write: &ObjectWrite,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), String> {
    if !kinds::is::<PersistentVolumeClaim>(&write.resource) {
        return Ok(());
    }
    let read = |claim| decode::<PersistentVolumeClaim>(claim).unwrap_or_default();
    let (size, old) = (storage::requested_size(&read(object)), old.map(read));
    match &old {
        Some(old) if size == storage::requested_size(old) => return Ok(()),
        Some(old) if size > storage::requested_size(old) => check_expansion(staged, old)?,
        Some(_) | None => {}
    }
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let items = limits::items_of(staged.view(), namespace, PersistentVolumeClaim::KIND);
    match limits::claim_violations(&items, size) {
        problems if problems.is_empty() => Ok(()),
        problems => Err(limits::aggregate(&problems)),
    }
}

fn check_expansion(staged: &StagedTxn, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let (group, plural) = (StorageClass::GROUP, StorageClass::URL_PATH_SEGMENT);
    let name = storage::class_name(claim);
    let reason = match staged.peek::<StorageClass>(&keys::object(group, plural, None, name)) {
        Some(class) if class.allow_volume_expansion == Some(true) => return Ok(()),
        Some(_) => format!("the StorageClass {name:?} does not have allowVolumeExpansion: true"),
        None if name.is_empty() => "the claim has no StorageClass".to_owned(),
        None => format!("the StorageClass {name:?} does not exist"),
    };
    Err(format!(
        "only dynamically provisioned pvc can be resized and the storageclass that provisions the \
         pvc must support resize: {reason}"
    ))
}

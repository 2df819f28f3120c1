//! The admission of claims and Volumes: the default class, awaited imports, limits and expansion.

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::api::storage::v1::StorageClass;
use kube::ResourceExt;
use stoa_manifests::kinds::VolumeSpec;
use stoa_manifests::resources::Milli;
use stoa_manifests::storage::{self, AWAITS_IMPORT_ANNOTATION};
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};

use crate::admission::limits;
use crate::admission::quota::measure::volume_size;
use crate::draft::decode;
use crate::kinds::storage::class;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;

/// The predecessor of `spec.storageClassName`, which old charts still set.
const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// Gives a new claim without `storageClassName` the newest default class. An empty name requests no
/// class, and stays.
///
/// # Errors
/// 400 if the claim does not decode.
pub(crate) fn default_class(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    request.object.edit(|claim: &mut PersistentVolumeClaim| {
        let annotations = claim.metadata.annotations.as_ref();
        let annotated = annotations.and_then(|all| all.get(CLASS_ANNOTATION));
        let name = &mut claim.spec.get_or_insert_default().storage_class_name;
        if name.is_none() {
            *name = annotated
                .cloned()
                .or_else(|| newest_default(request.staged));
        }
    })
}

fn newest_default(staged: &StagedTxn) -> Option<String> {
    let prefix = keys::resource_prefix(StorageClass::GROUP, StorageClass::URL_PATH_SEGMENT);
    let classes = staged.list(&prefix).into_iter();
    let defaults = classes.filter(|item| class::is_default(&object::decode(item)));
    let newest = defaults.max_by_key(|item| item.create_revision)?;
    Some(keys::parse(&newest.key)?.name.to_owned())
}

/// Keeps a bound claim from starting to await an import, because tasks may be using its data. That is no
/// error, so the manifests of a restore can be applied twice.
///
/// # Errors
/// 400 if the claim does not decode.
pub(crate) fn drop_late_import(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !storage::awaits_import(request.object.typed()?) {
        return Ok(());
    }
    let old: Option<PersistentVolumeClaim> = request.old.map(decode).transpose()?;
    if old.is_none_or(|old| storage::awaits_import(&old) || storage::volume_name(&old).is_none()) {
        return Ok(());
    }
    request.warnings.push(format!(
        "annotation {AWAITS_IMPORT_ANNOTATION} was not added, because the claim already has a volume; \
         `stoa claim import --overwrite` replaces its files"
    ));
    request.object.edit(|claim: &mut PersistentVolumeClaim| {
        claim.annotations_mut().remove(AWAITS_IMPORT_ANNOTATION);
    })
}

/// Checks a new or changed request of a claim against its class and the LimitRanges.
///
/// # Errors
/// 403.
pub(crate) fn check_request(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.is_enforced() {
        return Ok(());
    }
    let staged = &*request.staged;
    let size = storage::requested_size(request.object.typed()?);
    let old = request.old.map(decode).transpose()?;
    match &old {
        Some(old) if size == storage::requested_size(old) => return Ok(()),
        Some(old) if size > storage::requested_size(old) => {
            check_expansion(staged, old).map_err(|text| request.forbidden(&text))?
        }
        Some(_) | None => {}
    }
    check_size(request, size)
}

/// Checks a new or changed size of a Volume against the LimitRanges for claims.
///
/// # Errors
/// 403.
pub(crate) fn check_volume_size(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let size = match request.object.spec::<VolumeSpec>() {
        Ok(spec) => spec.size.parse().unwrap_or_default(),
        Err(_) => Milli::ZERO,
    };
    if request.is_enforced() && request.old.map(volume_size) != Some(size) {
        check_size(request, size)
    } else {
        Ok(())
    }
}

fn check_size(request: &AdmissionAttributes<'_>, size: Milli) -> Result<(), StatusError> {
    let items = limits::items_of(
        request.staged,
        request.namespace(),
        PersistentVolumeClaim::KIND,
    );
    match limits::claim_violations(&items, size) {
        problems if problems.is_empty() => Ok(()),
        problems => Err(request.forbidden(&limits::aggregate(&problems))),
    }
}

fn check_expansion(staged: &StagedTxn, claim: &PersistentVolumeClaim) -> Result<(), String> {
    let group = StorageClass::GROUP;
    let plural = StorageClass::URL_PATH_SEGMENT;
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

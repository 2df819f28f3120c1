//! The storage kinds, and the rules that several of them share.

pub(crate) mod claim;

mod persistent_volume;

pub mod class;

mod csi;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use stoa_manifests::names;
use stoa_manifests::resources::{Milli, QuantityError};
use stoa_manifests::storage::{
    BLOCK, CLAIM_FINALIZER, PERSISTENT_VOLUME_FINALIZER, READ_WRITE_ONCE_POD,
};
use stoa_objects::metadata;

use super::FieldCauses;
use crate::draft::DraftObject;
use crate::kinds::{ResourceStrategy, typed};

pub(super) const CLAIM: ResourceStrategy = ResourceStrategy {
    prepare: |change, object| {
        protect(object, CLAIM_FINALIZER);
        typed::prepare::<PersistentVolumeClaim>(change, object)
    },
    ..ResourceStrategy::typed::<PersistentVolumeClaim>()
};

pub(super) const PERSISTENT_VOLUME: ResourceStrategy = ResourceStrategy {
    prepare: |change, object| {
        protect(object, PERSISTENT_VOLUME_FINALIZER);
        typed::prepare::<PersistentVolume>(change, object)
    },
    ..ResourceStrategy::typed::<PersistentVolume>()
};

/// The access modes with their abbreviations, in the order of kubectl's column.
const ACCESS_MODES: [(&str, &str); 4] = [
    ("ReadWriteOnce", "RWO"),
    ("ReadOnlyMany", "ROX"),
    ("ReadWriteMany", "RWX"),
    (READ_WRITE_ONCE_POD, "RWOP"),
];

/// The default `volumeMode`.
const FILESYSTEM: &str = "Filesystem";

/// The phase of a new claim or PersistentVolume.
const PENDING: &str = "Pending";

/// The longest name that the CSI specification allows a driver.
const DRIVER_NAME_BYTES_MAX: usize = 63;

/// The most bytes in the keys and values of a map that is passed to a driver.
const PARAMETER_BYTES_MAX: usize = 256 << 10;

/// The cell of an optional field that is absent.
const UNSET: &str = "<unset>";

/// Validates the name of a CSI driver.
pub(super) fn validate_driver_name(causes: &mut FieldCauses, path: &str, name: &str) {
    causes.at_most_bytes(path, name.len(), DRIVER_NAME_BYTES_MAX);
    causes.required_name(path, name, |name| {
        names::dns_subdomain(&name.to_lowercase())
    });
}

/// Adds a protection finalizer, unless the object is being deleted. Updates need this too, because a
/// replacement from a manifest does not list the finalizer.
fn protect(object: &mut DraftObject, finalizer: &str) {
    if !metadata::is_deleting(object) {
        metadata::ensure_finalizer(object.json_mut(), finalizer);
    }
}

fn validate_access_modes(causes: &mut FieldCauses, modes: Option<&[String]>) {
    const PATH: &str = "spec.accessModes";
    let mut known = ACCESS_MODES.map(|(name, _)| name);
    known.sort_unstable();
    let modes = modes.unwrap_or_default();
    if modes.is_empty() {
        causes.required(PATH, "at least 1 access mode is required");
    }
    for mode in modes {
        causes.one_of(PATH, Some(mode), &known);
    }
    let is_exclusive = |mode: &String| mode == READ_WRITE_ONCE_POD;
    if modes.iter().any(is_exclusive) && !modes.iter().all(is_exclusive) {
        causes.forbidden(PATH, "may not use ReadWriteOncePod with other access modes");
    }
}

fn validate_volume_mode(causes: &mut FieldCauses, mode: Option<&str>) {
    causes.one_of("spec.volumeMode", mode, &[BLOCK, FILESYSTEM]);
}

fn validate_reclaim_policy(causes: &mut FieldCauses, path: &str, policy: Option<&str>) {
    match policy {
        Some("Recycle") => {
            causes.unsupported(path, true, "use Delete or Retain instead of Recycle")
        }
        _ => causes.one_of(path, policy, &["Delete", "Retain"]),
    }
}

fn reject_attributes_class(causes: &mut FieldCauses, name: Option<&str>) {
    let advice = "set the attributes in the parameters of a StorageClass";
    causes.unsupported("spec.volumeAttributesClassName", name.is_some(), advice);
}

/// Validates a size that may be zero.
fn validate_size(causes: &mut FieldCauses, path: &str, size: Option<&Quantity>) {
    causes.name(path, size.map(|size| &*size.0), |size| {
        match size.parse::<Milli>() {
            Ok(_) => None,
            Err(QuantityError::Negative(_)) => Some("must be greater than or equal to 0".into()),
            Err(error) => Some(error.to_string()),
        }
    });
}

/// Validates a size that is required and must not be zero.
fn validate_positive_size(causes: &mut FieldCauses, path: &str, size: Option<&Quantity>) {
    match size.map(|size| size.0.parse::<Milli>()) {
        None => causes.required(path, ""),
        Some(Ok(amount)) if !amount.is_zero() => {}
        Some(Ok(_) | Err(QuantityError::Negative(_))) => {
            causes.invalid(path, size, "must be greater than zero");
        }
        Some(Err(error)) => causes.invalid(path, size, &error.to_string()),
    }
}

fn text_cell(text: Option<&str>, absent: &str) -> Value {
    text.unwrap_or(absent).into()
}

fn phase_cell(metadata: &ObjectMeta, phase: Option<&str>) -> Value {
    match metadata.deletion_timestamp {
        Some(_) => "Terminating".into(),
        None => text_cell(phase, ""),
    }
}

fn access_modes_cell(modes: Option<&[String]>) -> Value {
    let has = |name: &str| modes.unwrap_or_default().iter().any(|own| own == name);
    let present = ACCESS_MODES.into_iter().filter(|(name, _)| has(name));
    let short: Vec<&str> = present.map(|(_, short)| short).collect();
    short.join(",").into()
}

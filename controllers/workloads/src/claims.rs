//! What the controllers that create PersistentVolumeClaims share.

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use stoa_client::kind_cache::ObjectDelta;

use crate::object::{ApiObject, ObjectKey};

/// Returns a new claim with the metadata and the spec of a template.
pub(crate) fn from_template(
    key: ObjectKey,
    metadata: ObjectMeta,
    spec: Option<PersistentVolumeClaimSpec>,
) -> PersistentVolumeClaim {
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(key.name.into()),
            namespace: Some(key.namespace.into()),
            labels: metadata.labels,
            annotations: metadata.annotations,
            finalizers: metadata.finalizers,
            owner_references: metadata.owner_references,
            ..ObjectMeta::default()
        },
        spec,
        status: None,
    }
}

/// Returns the claim, if a controller must look at this change. Binding and resizing do not matter.
pub(crate) fn changed(
    change: &ObjectDelta<PersistentVolumeClaim>,
) -> Option<&PersistentVolumeClaim> {
    let differs = change.differs(|claim| (claim.is_terminating(), owners(claim)));
    differs.then(|| &**change.latest())
}

pub(crate) fn owners(claim: &PersistentVolumeClaim) -> &[OwnerReference] {
    claim
        .metadata
        .owner_references
        .as_deref()
        .unwrap_or_default()
}

/// Returns every way to split a name at a hyphen. A claim's name joins two names that may both
/// contain hyphens.
pub(crate) fn splits(name: &str) -> impl Iterator<Item = (&str, &str)> {
    name.match_indices('-')
        .map(|(at, _)| (&name[..at], &name[at + 1..]))
}

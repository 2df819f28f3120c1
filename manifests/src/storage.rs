//! The rules of PersistentVolumeClaims and PersistentVolumes that the server and the controllers
//! share: which volume can serve a claim, and what binding them writes.
//!
//! A provisioned PersistentVolume describes the Volume of the same name in [`VOLUME_NAMESPACE`].

pub mod import;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, ObjectReference, PersistentVolume,
    PersistentVolumeClaim, PersistentVolumeClaimCondition, PersistentVolumeSpec,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use crate::kinds::ClaimReference;
pub use crate::kinds::volume::AWAITS_IMPORT_ANNOTATION;
use crate::resources::Milli;
use crate::selector;

/// The provisioner, and the CSI driver name, of volumes on an agent's own disk.
pub const LOCAL_DRIVER: &str = "local.stoa.dev";

/// The provisioner of a class whose PersistentVolumes an administrator creates.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";

/// The StorageClass that a new cluster has, and uses by default.
pub const LOCAL_CLASS: &str = "local";

/// The namespace of the Volumes behind PersistentVolumes. A retained volume outlives the namespace
/// of its claim, and the claim's owner must not resize or delete it directly.
pub const VOLUME_NAMESPACE: &str = "kube-system";

/// Keeps a claim while a task uses it. The server adds it to every new claim.
pub const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";

/// Keeps a PersistentVolume while it is bound. The server adds it to every new one.
pub const PERSISTENT_VOLUME_FINALIZER: &str = "kubernetes.io/pv-protection";

/// On a PersistentVolume: the provisioner that created it, and that deletes it.
pub const PROVISIONED_BY_ANNOTATION: &str = "pv.kubernetes.io/provisioned-by";

/// On a claim: it has been bound. Backup tools look for it.
pub const BIND_COMPLETED_ANNOTATION: &str = "pv.kubernetes.io/bind-completed";

/// On a claim that the StatefulSet controller creates: the uid of the set, as whose author the
/// server admits the claim.
pub const STATEFUL_SET_ANNOTATION: &str = "stoa.dev/statefulset-uid";

/// On a claim from a backup: the uid of the original. It gets the original's volume, if that was retained.
pub const RESTORED_FROM_ANNOTATION: &str = "stoa.dev/restored-from";

/// The access mode that admits only one task at a time.
pub const READ_WRITE_ONCE_POD: &str = "ReadWriteOncePod";

/// The `volumeMode` of a volume that tasks get as a block device.
pub const BLOCK: &str = "Block";

/// The key of the size in requests and capacities.
pub const STORAGE: &str = "storage";

/// The condition of a mounted claim or Volume that has nearly used up its space or its inodes.
pub const FILLING_UP: &str = "FillingUp";

/// The smallest Volume.
pub const VOLUME_SIZE_MIN: Milli = Milli::from_units(1 << 20).expect("1Mi is a valid amount");

/// Returns the size in a list of requests or capacities, rounded up to whole bytes, or zero.
#[must_use]
pub fn size_in(list: Option<&BTreeMap<String, Quantity>>) -> Milli {
    let size = list.and_then(|list| list.get(STORAGE)?.0.parse::<Milli>().ok());
    let bytes = size.unwrap_or_default().ceil().cast_signed();
    Milli::from_units(bytes).unwrap_or(Milli::MAX)
}

/// Returns the size that a claim requests.
#[must_use]
pub fn requested_size(claim: &PersistentVolumeClaim) -> Milli {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    size_in(resources.and_then(|resources| resources.requests.as_ref()))
}

/// Returns the size of a PersistentVolume.
#[must_use]
pub fn capacity(volume: &PersistentVolume) -> Milli {
    size_in(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

/// Whether a claim is for a block device.
#[must_use]
pub fn is_block_claim(claim: &PersistentVolumeClaim) -> bool {
    let spec = claim.spec.as_ref();
    spec.and_then(|spec| spec.volume_mode.as_deref()) == Some(BLOCK)
}

/// Whether a claim starts with the data of another object, which only another controller can copy.
#[must_use]
pub fn has_data_source(claim: &PersistentVolumeClaim) -> bool {
    let spec = claim.spec.as_ref();
    spec.is_some_and(|spec| spec.data_source.is_some() || spec.data_source_ref.is_some())
}

/// Why Stoa does not provision a claim with a data source. It completes "the claim ...".
pub const DATA_SOURCE_PROBLEM: &str =
    "has a dataSource, which needs a CSI driver's own provisioner or a volume populator";

/// Whether a PersistentVolume is a block device.
#[must_use]
pub fn is_block_volume(volume: &PersistentVolumeSpec) -> bool {
    volume.volume_mode.as_deref() == Some(BLOCK)
}

/// Returns the name of a claim's class. It is empty if the claim has none.
#[must_use]
pub fn class_name(claim: &PersistentVolumeClaim) -> &str {
    let spec = claim.spec.as_ref();
    let name = spec.and_then(|spec| spec.storage_class_name.as_deref());
    name.unwrap_or_default()
}

/// Returns the name of the PersistentVolume that a claim is bound to, or wants to be.
#[must_use]
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    let name = claim.spec.as_ref()?.volume_name.as_deref();
    name.filter(|name| !name.is_empty())
}

/// Returns the name of the PersistentVolume, and of its Volume, that is provisioned for a claim.
#[must_use]
pub fn provisioned_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default())
}

/// Returns the claim that a PersistentVolume is bound to, or is reserved for.
#[must_use]
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// Returns the name of the Volume that holds the data, if that is on an agent's own disk.
#[must_use]
pub fn local_volume_name(volume: &PersistentVolume) -> Option<&str> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    (source.driver == LOCAL_DRIVER).then_some(&source.volume_handle)
}

/// Returns the terms of which an agent must match one to reach the volume. `None` means any agent.
#[must_use]
pub fn node_terms(volume: &PersistentVolume) -> Option<&[NodeSelectorTerm]> {
    let affinity = volume.spec.as_ref()?.node_affinity.as_ref()?;
    Some(&affinity.required.as_ref()?.node_selector_terms)
}

/// Whether the claims of a class are bound only when their first task is placed.
#[must_use]
pub fn waits_for_consumer(class: &StorageClass) -> bool {
    class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer")
}

/// Returns a class's `allowedTopologies` as terms of which an agent must match one.
#[must_use]
pub fn allowed_terms(class: &StorageClass) -> Option<Vec<NodeSelectorTerm>> {
    let terms = class.allowed_topologies.as_ref()?.iter().map(|term| {
        let required = term.match_label_expressions.iter().flatten();
        let required = required.map(|one| NodeSelectorRequirement {
            key: one.key.clone(),
            operator: "In".to_owned(),
            values: Some(one.values.clone()),
        });
        NodeSelectorTerm {
            match_expressions: Some(required.collect()),
            match_fields: None,
        }
    });
    Some(terms.collect())
}

/// Checks that a new run may mount a claim. `pod_uid` is that of the task's Pod.
///
/// # Errors
/// A predicate that completes "the claim ...".
pub fn check_usable(
    claim: &PersistentVolumeClaim,
    reference: &ClaimReference,
    pod_uid: Option<&str>,
) -> Result<(), &'static str> {
    let mut owners = claim.metadata.owner_references.iter().flatten();
    if claim.metadata.deletion_timestamp.is_some() {
        Err("is being deleted")
    } else if reference.ephemeral && !owners.any(|owner| Some(owner.uid.as_str()) == pod_uid) {
        Err("was not created for this Pod")
    } else if is_block_claim(claim) && !reference.block {
        Err("has volumeMode Block; name its volume in volumeDevices, not in volumeMounts")
    } else if !is_block_claim(claim) && reference.block {
        Err("has volumeMode Filesystem; name its volume in volumeMounts, not in volumeDevices")
    } else {
        Ok(())
    }
}

/// Whether the volume's `claimRef` names the claim. A reference without a uid names any claim of
/// that name.
#[must_use]
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    claim_ref(volume).is_some_and(|to| {
        let own = &claim.metadata;
        (&to.namespace, &to.name) == (&own.namespace, &own.name)
            && (to.uid.is_none() || to.uid == own.uid)
    })
}

/// Whether a claim is in the phase `Bound`.
#[must_use]
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    let status = claim.status.as_ref();
    status.is_some_and(|status| status.phase.as_deref() == Some("Bound"))
}

/// Whether a claim has the [`AWAITS_IMPORT_ANNOTATION`].
#[must_use]
pub fn awaits_import(claim: &PersistentVolumeClaim) -> bool {
    let annotations = claim.metadata.annotations.as_ref();
    annotations.is_some_and(|all| all.contains_key(AWAITS_IMPORT_ANNOTATION))
}

/// Whether the claim and the volume name each other.
#[must_use]
pub fn are_bound(claim: &PersistentVolumeClaim, volume: &PersistentVolume) -> bool {
    volume_name(claim) == volume.metadata.name.as_deref()
        && claim_ref(volume).is_some_and(|to| to.uid == claim.metadata.uid)
}

/// Checks that an unbound claim may be bound to the volume.
///
/// # Errors
/// A predicate that completes "the PersistentVolume ...".
pub fn check_match(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
) -> Result<(), &'static str> {
    let wanted = claim.spec.as_ref().ok_or("has no spec")?;
    let offered = volume.spec.as_ref().ok_or("has no spec")?;

    let modes = offered.access_modes.as_deref().unwrap_or_default();
    let is_named = volume_name(claim).is_some() || offered.claim_ref.is_some();
    let is_selected = wanted.selector.as_ref().is_none_or(|selector| {
        let labels = volume.metadata.labels.as_ref();
        is_named || selector::matches_labels(selector, labels.unwrap_or(&BTreeMap::new()))
    });
    let mut wanted_modes = wanted.access_modes.iter().flatten();
    if offered.claim_ref.is_some() && !is_reserved_for(volume, claim) {
        Err("belongs to another claim")
    } else if volume.metadata.deletion_timestamp.is_some() {
        Err("is being deleted")
    } else if is_block_volume(offered) != is_block_claim(claim) {
        Err("has another volumeMode")
    } else if offered.claim_ref.is_some() && volume_name(claim) == volume.metadata.name.as_deref() {
        // They name each other, so their authors have decided.
        Ok(())
    } else if !has_class_of(volume, claim) {
        Err("has another storageClassName")
    } else if capacity(volume) < requested_size(claim) {
        Err("is too small")
    } else if !wanted_modes.all(|mode| modes.contains(mode)) {
        Err("lacks an access mode of the claim")
    } else if !is_named && has_data_source(claim) {
        Err("does not have the data of the claim's dataSource")
    } else if !is_selected {
        Err("does not match the claim's selector")
    } else {
        Ok(())
    }
}

/// Whether a volume and a claim name the same class, or both none. That class need not exist.
#[must_use]
pub fn has_class_of(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let spec = volume.spec.as_ref();
    let name = spec.and_then(|spec| spec.storage_class_name.as_deref());
    name.unwrap_or_default() == class_name(claim)
}

/// Returns the volumes that can serve an unbound claim, best first: those that are reserved for it,
/// then the smallest.
pub fn matching_volumes<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a PersistentVolume>,
) -> Vec<&'a PersistentVolume> {
    let volumes = volumes.into_iter();
    let mut found: Vec<_> = volumes
        .filter(|volume| check_match(claim, volume).is_ok())
        .collect();
    found.sort_by_key(|volume| (claim_ref(volume).is_none(), capacity(volume)));
    found
}

/// Returns the size of the local volume that serves a claim.
///
/// # Errors
/// Why none can, as a predicate that completes "the claim ...".
pub fn local_size(claim: &PersistentVolumeClaim) -> Result<Milli, &'static str> {
    let spec = claim.spec.as_ref().ok_or("has no spec")?;
    let mut modes = spec.access_modes.iter().flatten();
    if modes.any(|mode| mode.ends_with("Many")) {
        Err("needs access from many agents, which a local volume cannot give; use ReadWriteOnce")
    } else if is_block_claim(claim) {
        Err("needs a block device, which a local volume is not; use the class of a CSI driver")
    } else if has_data_source(claim) {
        Err(DATA_SOURCE_PROBLEM)
    } else if spec.selector.is_some() {
        Err("has a selector, so no volume is provisioned for it")
    } else {
        Ok(requested_size(claim).max(VOLUME_SIZE_MIN))
    }
}

/// Makes a claim's condition true, or removes it if there is no message.
pub fn set_claim_condition(
    conditions: &mut Vec<PersistentVolumeClaimCondition>,
    kind: &str,
    message: Option<String>,
    now: &Time,
) {
    if message.is_none() {
        conditions.retain(|one| one.type_ != kind);
    } else if let Some(present) = conditions.iter_mut().find(|one| one.type_ == kind) {
        present.message = message;
    } else {
        conditions.push(PersistentVolumeClaimCondition {
            type_: kind.to_owned(),
            status: "True".to_owned(),
            message,
            last_transition_time: Some(now.clone()),
            ..PersistentVolumeClaimCondition::default()
        });
    }
}

/// Makes the claim and the volume name each other. The server derives their status from that.
pub fn bind(claim: &mut PersistentVolumeClaim, volume: &mut PersistentVolume) {
    volume.spec.get_or_insert_default().claim_ref = Some(ObjectReference {
        api_version: Some("v1".to_owned()),
        kind: Some("PersistentVolumeClaim".to_owned()),
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: claim.metadata.uid.clone(),
        ..ObjectReference::default()
    });
    claim.spec.get_or_insert_default().volume_name = volume.metadata.name.clone();
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn with(mut spec: Value, more: &Value) -> Value {
        let fields = more.as_object().unwrap().clone();
        spec.as_object_mut().unwrap().extend(fields);
        spec
    }

    fn claim(more: &Value) -> PersistentVolumeClaim {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        let metadata = json!({"namespace": "n", "name": "c", "uid": "u"});
        serde_json::from_value(json!({"metadata": metadata, "spec": with(spec, more)})).unwrap()
    }

    fn volume(name: &str, more: &Value) -> PersistentVolume {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "2Gi"}});
        let metadata = json!({"name": name, "labels": {"tier": "fast"}});
        serde_json::from_value(json!({"metadata": metadata, "spec": with(spec, more)})).unwrap()
    }

    #[test]
    fn a_volume_matches_a_claim_or_says_why_not() {
        let reserved = |uid| json!({"claimRef": {"namespace": "n", "name": "c", "uid": uid}});
        let selector = |tier| json!({"selector": {"matchLabels": {"tier": tier}}});
        let none = json!({});
        for (wanted, offered, expected) in [
            (&none, &none, ""),
            (&json!({"storageClassName": ""}), &none, ""),
            (&none, &reserved(None), ""),
            (&none, &reserved(Some("earlier")), "another claim"),
            (&selector("fast"), &none, ""),
            (&selector("slow"), &none, "selector"),
            (&selector("slow"), &reserved(None), ""),
            (&none, &json!({"storageClassName": "x"}), "storageClassName"),
            (&none, &json!({"capacity": {"storage": "1G"}}), "small"),
            (&json!({"accessModes": ["ReadOnlyMany"]}), &none, "mode"),
        ] {
            let problem = check_match(&claim(wanted), &volume("v", offered)).err();
            assert_eq!(problem.is_none(), expected.is_empty(), "{wanted} {offered}");
            assert!(
                problem.unwrap_or_default().contains(expected),
                "{problem:?}"
            );
        }
    }

    #[test]
    fn a_reserved_volume_is_preferred_to_a_smaller_one() {
        let volumes = [
            volume("medium", &json!({})),
            volume("small", &json!({"capacity": {"storage": "1Gi"}})),
            volume("own", &json!({"claimRef": {"namespace": "n", "name": "c"}})),
        ];
        let found = matching_volumes(&claim(&json!({})), &volumes);
        let names = found.iter().filter_map(|one| one.metadata.name.as_deref());
        assert_eq!(names.collect::<Vec<_>>(), ["own", "small", "medium"]);
    }
}

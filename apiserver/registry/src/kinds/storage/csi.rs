//! CSIDriver, CSINode, CSIStorageCapacity and VolumeAttachment.

use std::collections::BTreeSet;

use k8s_openapi::api::storage::v1::{
    CSIDriver, CSIDriverSpec, CSINode, CSINodeDriver, CSIStorageCapacity, VolumeAttachment,
    VolumeAttachmentStatus,
};
use serde_json::Value;
use stoa_manifests::names;
use stoa_manifests::validate::placement;

use super::{PARAMETER_BYTES_MAX, UNSET, text_cell, validate_driver_name, validate_size};
use crate::kinds::causes::indexed;
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy, STATUS, quantity};

/// The values of `fsGroupPolicy`, the default last.
const FS_GROUP_POLICIES: [&str; 3] = ["File", "None", "ReadWriteOnceWithFSType"];

/// The values of `volumeLifecycleModes`, the default first.
const LIFECYCLE_MODES: [&str; 2] = ["Persistent", "Ephemeral"];

/// The longest node id that the CSI specification allows.
const NODE_ID_BYTES_MAX: usize = 256;

/// Kubernetes' limit on the message of an attach or detach error.
const ERROR_BYTES_MAX: usize = 1024;

impl KindStrategy for CSIDriver {
    fn set_defaults(&mut self) {
        let spec = &mut self.spec;
        spec.attach_required.get_or_insert(true);
        spec.pod_info_on_mount.get_or_insert(false);
        spec.requires_republish.get_or_insert(false);
        spec.se_linux_mount.get_or_insert(false);
        spec.storage_capacity.get_or_insert(false);
        default_to(&mut spec.fs_group_policy, FS_GROUP_POLICIES[2]);
        (spec.volume_lifecycle_modes).get_or_insert_with(|| vec![LIFECYCLE_MODES[0].to_owned()]);
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        let spec = &self.spec;
        let old = &old.spec;
        let attaches = &spec.attach_required;
        let modes = &spec.volume_lifecycle_modes;
        causes.immutable("spec.attachRequired", attaches, &old.attach_required);
        let before = &old.volume_lifecycle_modes;
        causes.immutable("spec.volumeLifecycleModes", modes, before);
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let spec = &self.spec;
        let policy = spec.fs_group_policy.as_deref();
        causes.one_of("spec.fsGroupPolicy", policy, &FS_GROUP_POLICIES);
        for mode in spec.volume_lifecycle_modes.iter().flatten() {
            causes.one_of("spec.volumeLifecycleModes", Some(mode), &LIFECYCLE_MODES);
        }
        validate_features(causes, spec);
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let spec = &self.spec;
        let modes = spec.volume_lifecycle_modes.as_deref().unwrap_or_default();
        let audiences = spec
            .token_requests
            .as_ref()
            .map(|all| Vec::from_iter(all.iter().map(|it| &*it.audience)));
        vec![
            spec.attach_required.into(),
            spec.pod_info_on_mount.into(),
            spec.storage_capacity.into(),
            text_cell(audiences.map(|all| all.join(",")).as_deref(), UNSET),
            spec.requires_republish.into(),
            modes.join(",").into(),
        ]
    }
}

fn validate_features(causes: &mut FieldCauses, spec: &CSIDriverSpec) {
    causes.unsupported(
        "spec.serviceAccountTokenInSecrets",
        spec.service_account_token_in_secrets == Some(true),
        "set it to false",
    );
    let mut audiences = BTreeSet::new();
    for (path, request) in indexed("spec.tokenRequests", spec.token_requests.as_ref()) {
        if !audiences.insert(&request.audience) {
            causes.duplicate(format!("{path}.audience"), &request.audience);
        }
        causes.within(
            format!("{path}.expirationSeconds"),
            request.expiration_seconds,
            600..=1 << 32,
        );
    }
    let period = spec.node_allocatable_update_period_seconds;
    causes.within(
        "spec.nodeAllocatableUpdatePeriodSeconds",
        period,
        10..=i64::MAX,
    );
}

impl KindStrategy for CSINode {
    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        for (path, driver) in indexed("spec.drivers", Some(&self.spec.drivers)) {
            let mut known = old.spec.drivers.iter();
            if let Some(before) = known.find(|one| one.name == driver.name) {
                causes.immutable(format!("{path}.nodeID"), &driver.node_id, &before.node_id);
                let keys = &driver.topology_keys;
                causes.immutable(format!("{path}.topologyKeys"), keys, &before.topology_keys);
            }
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let mut seen = BTreeSet::new();
        for (path, driver) in indexed("spec.drivers", Some(&self.spec.drivers)) {
            causes.below(&path, |causes| validate_node_driver(causes, driver));
            if !seen.insert(&driver.name) {
                causes.duplicate(format!("{path}.name"), &driver.name);
            }
        }
    }
}

fn validate_node_driver(causes: &mut FieldCauses, driver: &CSINodeDriver) {
    validate_driver_name(causes, "name", &driver.name);
    causes.required_name("nodeID", &driver.node_id, |_| None);
    causes.at_most_bytes("nodeID", driver.node_id.len(), NODE_ID_BYTES_MAX);
    let count = driver.allocatable.as_ref().and_then(|own| own.count);
    causes.within("allocatable.count", count, 0..=i64::MAX);
    let mut seen = BTreeSet::new();
    for (path, key) in indexed("topologyKeys", driver.topology_keys.as_ref()) {
        causes.required_name(&path, key, names::label_key);
        if !seen.insert(key) {
            causes.duplicate(path, key);
        }
    }
}

impl KindStrategy for CSIStorageCapacity {
    fn set_defaults(&mut self) {
        let sizes = self
            .capacity
            .iter_mut()
            .chain(&mut self.maximum_volume_size);
        sizes.for_each(quantity::canonicalize);
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.immutable("nodeTopology", &self.node_topology, &old.node_topology);
        let class = &self.storage_class_name;
        causes.immutable("storageClassName", class, &old.storage_class_name);
    }

    fn validate(&self, causes: &mut FieldCauses) {
        placement::selector(causes, "nodeTopology", self.node_topology.as_ref());
        let class = &self.storage_class_name;
        causes.required_name("storageClassName", class, names::dns_subdomain);
        validate_size(causes, "capacity", self.capacity.as_ref());
        let size_max = self.maximum_volume_size.as_ref();
        validate_size(causes, "maximumVolumeSize", size_max);
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let capacity = text_cell(self.capacity.as_ref().map(|size| &*size.0), UNSET);
        vec![self.storage_class_name.as_str().into(), capacity]
    }
}

impl KindStrategy for VolumeAttachment {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        self.status.get_or_insert_default();
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        causes.immutable("spec", &self.spec, &old.spec);
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let spec = &self.spec;
        let source = &self.spec.source;
        validate_driver_name(causes, "spec.attacher", &spec.attacher);
        causes.required_name("spec.nodeName", &spec.node_name, names::dns_subdomain);
        let name = source.persistent_volume_name.as_deref().unwrap_or_default();
        let path = "spec.source.persistentVolumeName";
        causes.required_name(path, name, names::dns_subdomain);
        causes.unsupported(
            "spec.source.inlineVolumeSpec",
            source.inline_volume_spec.is_some(),
            "name a PersistentVolume",
        );
        if let Some(status) = &self.status {
            causes.below("status", |causes| {
                validate_attachment_status(causes, status)
            });
        }
    }
}

fn validate_attachment_status(causes: &mut FieldCauses, status: &VolumeAttachmentStatus) {
    let entries = status.attachment_metadata.iter().flatten();
    let bytes = entries.map(|(key, value)| key.len() + value.len());
    causes.at_most_bytes("attachmentMetadata", bytes.sum(), PARAMETER_BYTES_MAX);
    for (field, error) in [
        ("attachError", &status.attach_error),
        ("detachError", &status.detach_error),
    ] {
        let Some(error) = error else { continue };
        let bytes = error.message.as_ref().map_or(0, String::len);
        causes.at_most_bytes(format!("{field}.message"), bytes, ERROR_BYTES_MAX);
        causes.within(format!("{field}.errorCode"), error.error_code, 0..=i64::MAX);
    }
}

//! PersistentVolume.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeSpec,
};
use serde_json::{Value, json};
use stoa_manifests::names;
use stoa_manifests::storage::{LOCAL_DRIVER, READ_WRITE_ONCE_POD, STORAGE};
use stoa_manifests::validate::{SpecKind, placement, volumes};

use super::{
    FILESYSTEM, PENDING, UNSET, access_modes_cell, phase_cell, reject_attributes_class, text_cell,
    validate_access_modes, validate_driver_name, validate_positive_size, validate_reclaim_policy,
    validate_volume_mode,
};
use crate::kinds::defaulting::default_to;
use crate::kinds::{AgeFormatter, FieldCauses, KindStrategy, STATUS, quantity};

/// The supported sources.
const SOURCES: [&str; 4] = ["csi", "hostPath", "local", "nfs"];

/// The fields of the spec that are not sources.
const COMMON_FIELDS: [&str; 9] = [
    "accessModes",
    "capacity",
    "claimRef",
    "mountOptions",
    "nodeAffinity",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
];

impl KindStrategy for PersistentVolume {
    const VERBATIM: Option<&str> = STATUS;

    fn set_defaults(&mut self) {
        let spec = self.spec.get_or_insert_default();
        default_to(&mut spec.persistent_volume_reclaim_policy, "Retain");
        default_to(&mut spec.volume_mode, FILESYSTEM);
        spec.storage_class_name.take_if(|name| name.is_empty());
        quantity::canonicalize_all(spec.capacity.as_mut());
        if let Some(source) = &mut spec.host_path {
            default_to(&mut source.type_, "");
        }
        default_to(&mut self.status.get_or_insert_default().phase, PENDING);
    }

    fn prepare_update(&mut self, old: &Self, _subresource: &str, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else {
            return;
        };
        let Some(before) = &old.spec else {
            return;
        };
        // A volume that was provisioned without the secret for expansion can still get one.
        let mut csi = before.csi.clone();
        if let Some((csi, new)) = csi.as_mut().zip(spec.csi.as_ref())
            && csi.controller_expand_secret_ref.is_none()
        {
            (csi.controller_expand_secret_ref).clone_from(&new.controller_expand_secret_ref);
        }
        if (&spec.csi, &spec.host_path, &spec.local, &spec.nfs)
            != (&csi, &before.host_path, &before.local, &before.nfs)
        {
            let text = "spec.persistentvolumesource is immutable after creation";
            causes.forbidden("spec.persistentvolumesource", text);
        }
        causes.immutable("volumeMode", &spec.volume_mode, &before.volume_mode);
        if before.node_affinity.is_some() {
            causes.immutable("nodeAffinity", &spec.node_affinity, &before.node_affinity);
        }
    }

    fn validate(&self, causes: &mut FieldCauses) {
        let Some(spec) = &self.spec else { return };
        validate_access_modes(causes, spec.access_modes.as_deref());
        let size = spec.capacity.as_ref().and_then(|all| all.get(STORAGE));
        validate_positive_size(causes, "spec.capacity[storage]", size);
        for (name, _) in spec.capacity.iter().flatten() {
            causes.one_of("spec.capacity", Some(name), &[STORAGE]);
        }
        let policy = spec.persistent_volume_reclaim_policy.as_deref();
        validate_reclaim_policy(causes, "spec.persistentVolumeReclaimPolicy", policy);
        if let Some(affinity) = &spec.node_affinity {
            const PATH: &str = "spec.nodeAffinity.required";
            match &affinity.required {
                Some(selector) => placement::node_selector(causes, PATH, selector, SpecKind::Pod),
                None => causes.required(PATH, "must specify required node constraints"),
            }
        }
        validate_source(causes, spec);
        validate_driver_features(causes, spec);
        let class = spec.storage_class_name.as_deref();
        causes.name("spec.storageClassName", class, names::dns_subdomain);
        validate_volume_mode(causes, spec.volume_mode.as_deref());
        reject_attributes_class(causes, spec.volume_attributes_class_name.as_deref());
    }

    fn cells(&self, _age: AgeFormatter<'_>) -> Vec<Value> {
        let Some(spec) = &self.spec else {
            return Vec::new();
        };
        let Some(status) = &self.status else {
            return Vec::new();
        };
        let size = spec.capacity.as_ref().and_then(|all| all.get(STORAGE));
        let claim = spec.claim_ref.as_ref().map(|to| {
            let parts = [&to.namespace, &to.name];
            parts.map(|part| part.as_deref().unwrap_or("")).join("/")
        });
        vec![
            text_cell(size.map(|size| &*size.0), ""),
            access_modes_cell(spec.access_modes.as_deref()),
            text_cell(spec.persistent_volume_reclaim_policy.as_deref(), ""),
            phase_cell(&self.metadata, status.phase.as_deref()),
            text_cell(claim.as_deref(), ""),
            text_cell(spec.storage_class_name.as_deref(), ""),
            UNSET.into(),
            text_cell(status.reason.as_deref(), ""),
        ]
    }
}

fn validate_source(causes: &mut FieldCauses, spec: &PersistentVolumeSpec) {
    let fields = json!(spec);
    let fields = fields.as_object().into_iter().flatten();
    let mut sources: Vec<&str> = fields.map(|(name, _)| name.as_str()).collect();
    sources.retain(|name| !COMMON_FIELDS.contains(name));
    if sources.is_empty() {
        causes.required("spec", "must specify a volume type");
    }
    for (n, name) in sources.iter().enumerate() {
        let path = format!("spec.{name}");
        let advice = format!("use one of {}", SOURCES.join(", "));
        causes.unsupported(&path, !SOURCES.contains(name), &advice);
        if n > 0 {
            causes.forbidden(path, "may not specify more than 1 volume type");
        }
    }
    if let Some(source) = &spec.csi {
        validate_csi(causes, source);
    }
    if let Some(source) = &spec.host_path {
        volumes::host_path(causes, "spec.hostPath", source, SpecKind::Pod);
    }
    if let Some(source) = &spec.nfs {
        volumes::nfs(causes, "spec.nfs", source);
    }
    if let Some(source) = &spec.local {
        causes.required_name("spec.local.path", &source.path, volumes::absolute_path);
        // It becomes part of a program's name.
        causes.name(
            "spec.local.fsType",
            source.fs_type.as_deref(),
            names::dns_label,
        );
        if spec.node_affinity.is_none() {
            causes.required("spec.nodeAffinity", "Local volume requires node affinity");
        }
    }
}

fn validate_csi(causes: &mut FieldCauses, source: &CSIPersistentVolumeSource) {
    validate_driver_name(causes, "spec.csi.driver", &source.driver);
    causes.required_name("spec.csi.volumeHandle", &source.volume_handle, |_| None);
    for (call, secret) in [
        ("controllerExpand", &source.controller_expand_secret_ref),
        ("controllerPublish", &source.controller_publish_secret_ref),
        ("nodeExpand", &source.node_expand_secret_ref),
        ("nodePublish", &source.node_publish_secret_ref),
        ("nodeStage", &source.node_stage_secret_ref),
    ] {
        let Some(secret) = secret else { continue };
        let [name, namespace] =
            [&secret.name, &secret.namespace].map(|part| part.as_deref().unwrap_or_default());
        causes.below(&format!("spec.csi.{call}SecretRef"), |causes| {
            causes.required_name("name", name, names::dns_subdomain);
            causes.required_name("namespace", namespace, names::dns_label);
        });
    }
}

/// Rejects what needs a driver, if the volume is a directory of the host.
fn validate_driver_features(causes: &mut FieldCauses, spec: &PersistentVolumeSpec) {
    let driver = spec.csi.as_ref().map(|source| &*source.driver);
    let has_plugin = driver.is_some_and(|name| name != LOCAL_DRIVER) || spec.nfs.is_some();
    let advice = "it needs a CSI plugin or NFS, so leave it out for a directory of the host";
    let has_options = spec.mount_options.is_some();
    causes.unsupported("spec.mountOptions", has_options && !has_plugin, advice);
    let has_device = driver.is_some_and(|name| name != LOCAL_DRIVER) || spec.local.is_some();
    causes.unsupported(
        "spec.volumeMode",
        stoa_manifests::storage::is_block_volume(spec) && !has_device,
        "Block needs a CSI plugin or the source local",
    );
    let mut modes = spec.access_modes.iter().flatten();
    causes.unsupported(
        "spec.accessModes",
        driver.is_none() && modes.any(|mode| mode == READ_WRITE_ONCE_POD),
        "ReadWriteOncePod needs the source csi, so use ReadWriteOnce",
    );
}

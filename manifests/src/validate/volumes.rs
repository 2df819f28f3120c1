//! Validates volumes and their mounts, in a Pod or a Task.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    Container, DownwardAPIVolumeFile, HostPathVolumeSource, ImageVolumeSource, KeyToPath,
    NFSVolumeSource, ProjectedVolumeSource, Volume, VolumeMount,
};

use super::container::{EnclosingSpec, PULL_POLICIES};
use super::{SpecKind, env};
use crate::names;
use crate::resources::Milli;
use crate::validate::causes::{FieldCauses, indexed};

const HOST_PATH_TYPES: [&str; 8] = [
    "",
    "BlockDevice",
    "CharDevice",
    "Directory",
    "DirectoryOrCreate",
    "File",
    "FileOrCreate",
    "Socket",
];

/// The fields that a file can have, besides single labels and annotations.
const FILE_FIELDS: [&str; 5] = [
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];

/// Validates the name of a volume, which must not be `taken`, and the sources that both kinds have.
pub fn validate(
    causes: &mut FieldCauses,
    path: &str,
    volume: &Volume,
    taken: &BTreeSet<&str>,
    kind: SpecKind,
) {
    let at = |field: &str| format!("{path}.{field}");
    causes.required_name(at("name"), &volume.name, names::dns_label);
    if taken.contains(&*volume.name) {
        causes.duplicate(at("name"), &volume.name);
    }
    if let Some(source) = &volume.empty_dir {
        causes.one_of(at("emptyDir.medium"), source.medium.as_deref(), &["Memory"]);
        let size = source.size_limit.as_ref().map(|size| &*size.0);
        causes.name(at("emptyDir.sizeLimit"), size, |size| {
            size.parse::<Milli>().err().map(|error| error.to_string())
        });
    }
    if let Some(source) = &volume.host_path {
        host_path(causes, &at("hostPath"), source, kind);
    }
    if let Some(source) = &volume.nfs {
        nfs(causes, &at("nfs"), source);
    }
    if let Some(source) = &volume.image {
        let policy = source.pull_policy.as_deref();
        causes.one_of(at("image.pullPolicy"), policy, &PULL_POLICIES);
    }
    if let Some(source) = &volume.persistent_volume_claim {
        let path = at("persistentVolumeClaim.claimName");
        causes.required_name(path, &source.claim_name, names::dns_subdomain);
    }
    if let Some(source) = &volume.csi {
        causes.required_name(at("csi.driver"), &source.driver, |name| {
            names::dns_subdomain(&name.to_lowercase())
        });
        causes.at_most_bytes(at("csi.driver"), source.driver.len(), 63);
        if let Some(secret) = &source.node_publish_secret_ref {
            let path = at("csi.nodePublishSecretRef.name");
            causes.required_name(path, &secret.name, names::dns_subdomain);
        }
    }
    if let Some(source) = &volume.secret {
        if source.secret_name.is_none() {
            causes.required(at("secret.secretName"), "");
        }
        mode(causes, at("secret.defaultMode"), source.default_mode);
        items(causes, &at("secret"), source.items.as_ref());
    }
    if let Some(source) = &volume.config_map {
        causes.required_name(at("configMap.name"), &source.name, |_| None);
        mode(causes, at("configMap.defaultMode"), source.default_mode);
        items(causes, &at("configMap"), source.items.as_ref());
    }
    if let Some(source) = &volume.downward_api {
        mode(causes, at("downwardAPI.defaultMode"), source.default_mode);
        downward_files(causes, &at("downwardAPI"), source.items.as_ref(), kind);
    }
    if let Some(source) = &volume.projected {
        projected(causes, &at("projected"), source, kind);
    }
}

/// Requires the image of an `image` volume, which a Pod template may leave out.
pub fn image_reference(causes: &mut FieldCauses, path: &str, source: Option<&ImageVolumeSource>) {
    if let Some(source) = source {
        let reference = source.reference.as_deref().unwrap_or_default();
        causes.required_name(format!("{path}.image.reference"), reference, |_| None);
    }
}

/// Validates an NFS export.
pub fn nfs(causes: &mut FieldCauses, path: &str, source: &NFSVolumeSource) {
    causes.required_name(format!("{path}.server"), &source.server, |_| None);
    causes.required_name(format!("{path}.path"), &source.path, |text| {
        (!text.starts_with('/')).then(|| "must be an absolute path".to_owned())
    });
}

/// Validates a path of the host and its type. A Pod may be for Windows, whose paths are not absolute here.
pub fn host_path(
    causes: &mut FieldCauses,
    path: &str,
    source: &HostPathVolumeSource,
    kind: SpecKind,
) {
    let rule = if kind == SpecKind::Pod {
        without_parent
    } else {
        absolute_path
    };
    causes.required_name(format!("{path}.path"), &source.path, rule);
    let type_ = source.type_.as_deref();
    causes.one_of(format!("{path}.type"), type_, &HOST_PATH_TYPES);
}

fn projected(causes: &mut FieldCauses, path: &str, volume: &ProjectedVolumeSource, kind: SpecKind) {
    mode(causes, format!("{path}.defaultMode"), volume.default_mode);
    let mut files = Vec::new();
    for (own, source) in indexed(&format!("{path}.sources"), volume.sources.as_ref()) {
        let secret = source
            .secret
            .as_ref()
            .map(|secret| ("secret", &secret.name, secret.items.as_ref()));
        let map = source
            .config_map
            .as_ref()
            .map(|map| ("configMap", &map.name, map.items.as_ref()));
        for (field, name, keys) in secret.into_iter().chain(map) {
            causes.required_name(format!("{own}.{field}.name"), name, |_| None);
            items(causes, &format!("{own}.{field}"), keys);
            files.extend(keys.into_iter().flatten().map(|item| &item.path));
        }
        if let Some(api) = &source.downward_api {
            downward_files(
                causes,
                &format!("{own}.downwardAPI"),
                api.items.as_ref(),
                kind,
            );
            files.extend(api.items.iter().flatten().map(|item| &item.path));
        }
        if let Some(token) = &source.service_account_token {
            causes.within(
                format!("{own}.serviceAccountToken.expirationSeconds"),
                token.expiration_seconds,
                600..=1 << 32,
            );
            causes.required_name(format!("{path}.path"), &token.path, file_path);
        }
        causes.unsupported(
            format!("{own}.clusterTrustBundle"),
            source.cluster_trust_bundle.is_some(),
            "use a ConfigMap",
        );
        causes.unsupported(
            format!("{own}.podCertificate"),
            source.pod_certificate.is_some(),
            "use a Secret",
        );
        let given = [
            secret.is_some(),
            map.is_some(),
            source.downward_api.is_some(),
            source.service_account_token.is_some(),
            source.cluster_trust_bundle.is_some(),
            source.pod_certificate.is_some(),
        ];
        if given.into_iter().filter(|is_set| *is_set).count() > 1 {
            causes.forbidden(own, "may not specify more than 1 volume type per source");
        }
    }
    let mut seen = BTreeSet::new();
    for file in files.into_iter().filter(|file| !seen.insert(*file)) {
        causes.invalid(path, file, "conflicting duplicate paths");
    }
}

fn items(causes: &mut FieldCauses, path: &str, items: Option<&Vec<KeyToPath>>) {
    for (path, item) in indexed(&format!("{path}.items"), items) {
        causes.required_name(format!("{path}.key"), &item.key, |_| None);
        causes.required_name(format!("{path}.path"), &item.path, file_path);
        mode(causes, format!("{path}.mode"), item.mode);
    }
}

fn downward_files(
    causes: &mut FieldCauses,
    path: &str,
    files: Option<&Vec<DownwardAPIVolumeFile>>,
    kind: SpecKind,
) {
    for (own, file) in indexed(&format!("{path}.items"), files) {
        let path = kind.item_path(path, &own);
        causes.required_name(format!("{path}.path"), &file.path, file_path);
        mode(causes, format!("{path}.mode"), file.mode);
        match (&file.field_ref, &file.resource_field_ref) {
            (Some(field), None) => {
                env::field_ref(causes, &format!("{path}.fieldRef"), field, &FILE_FIELDS)
            }
            (None, Some(field)) if kind == SpecKind::Pod && field.container_name.is_none() => {
                causes.required(format!("{path}.resourceFieldRef.containerName"), "");
            }
            (None, Some(field)) => {
                env::resource_field_ref(causes, &format!("{path}.resourceFieldRef"), field, kind)
            }
            (Some(field), Some(_)) => {
                // An update may keep the error below, and the agent then reads this reference.
                env::field_ref(causes, &format!("{path}.fieldRef"), field, &FILE_FIELDS);
                let text = "fieldRef and resourceFieldRef can not be specified simultaneously";
                causes.invalid(path, "resource", text);
            }
            (None, None) => {
                causes.required(path, "one of fieldRef and resourceFieldRef is required")
            }
        }
    }
}

fn mode(causes: &mut FieldCauses, path: String, mode: Option<i32>) {
    if mode.is_some_and(|mode| !(0..=0o777).contains(&mode)) {
        causes.invalid(
            path,
            mode,
            "must be a number between 0 and 0777 (octal), both inclusive",
        );
    }
}

/// Validates the mounts of a container.
pub(super) fn mounts(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    spec: &EnclosingSpec<'_>,
) {
    let list = format!("{path}.volumeMounts");
    let mut targets = BTreeSet::new();
    for (path, mount) in indexed(&list, container.volume_mounts.as_ref()) {
        causes.required_name(format!("{path}.name"), &mount.name, |_| None);
        if !spec.volumes.contains(&*mount.name) {
            causes.not_found(format!("{path}.name"), &mount.name);
        }
        causes.required_name(
            format!("{path}.mountPath"),
            &mount.mount_path,
            without_parent,
        );
        if !targets.insert(&mount.mount_path) {
            causes.invalid(
                format!("{path}.mountPath"),
                &mount.mount_path,
                "must be unique",
            );
        }
        if mount.sub_path.is_some() && mount.sub_path_expr.is_some() {
            causes.invalid(
                format!("{path}.subPathExpr"),
                &mount.sub_path_expr,
                "subPathExpr and subPath are mutually exclusive",
            );
        }
        let list = spec.kind.item_path(&list, &path);
        causes.name(
            format!("{list}.subPath"),
            mount.sub_path.as_deref(),
            relative_path,
        );
        causes.name(
            format!("{list}.subPathExpr"),
            mount.sub_path_expr.as_deref(),
            relative_path,
        );
        causes.one_of(
            format!("{list}.mountPropagation"),
            mount.mount_propagation.as_deref(),
            &["Bidirectional", "HostToContainer", "None"],
        );
        let security = container.security_context.as_ref();
        if mount.mount_propagation.as_deref() == Some("Bidirectional")
            && !security
                .and_then(|own| own.privileged)
                .unwrap_or(spec.privileged)
        {
            let text = "Bidirectional mount propagation is available only to privileged containers";
            causes.forbidden(format!("{list}.mountPropagation"), text);
        }
        recursive_read_only(causes, &format!("{list}.recursiveReadOnly"), mount);
    }
}

/// Validates the block devices of a container.
pub(super) fn devices(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    spec: &EnclosingSpec<'_>,
) {
    let mounts = container.volume_mounts.as_deref().unwrap_or_default();
    let mut names = BTreeSet::new();
    let mut targets = BTreeSet::new();
    let list = format!("{path}.volumeDevices");
    for (path, device) in indexed(&list, container.volume_devices.as_ref()) {
        let name = &*device.name;
        let at = format!("{path}.name");
        if !spec.volumes.contains(name) {
            causes.not_found(at, name);
        } else if !spec.block_volumes.contains(name) {
            let text = match spec.kind {
                SpecKind::Pod => {
                    "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode"
                }
                SpecKind::Task => "must be a persistentVolumeClaim with block: true",
            };
            causes.invalid(at, name, text);
        } else if !names.insert(name) {
            causes.invalid(at, name, "must be unique");
        } else if mounts.iter().any(|mount| mount.name == name) {
            causes.invalid(at, name, "must not already exist in volumeMounts");
        }
        let target = &device.device_path;
        let at = format!("{path}.devicePath");
        causes.required_name(&at, target, without_parent);
        if !targets.insert(target) {
            causes.invalid(at, target, "must be unique");
        } else if mounts.iter().any(|mount| mount.mount_path == *target) {
            let text = "must not already exist as a path in volumeMounts";
            causes.invalid(at, target, text);
        }
    }
}

fn recursive_read_only(causes: &mut FieldCauses, path: &str, mount: &VolumeMount) {
    let mode = mount.recursive_read_only.as_deref();
    causes.one_of(path, mode, &["Disabled", "Enabled", "IfPossible"]);
    if !matches!(mode, Some("Enabled" | "IfPossible")) {
        return;
    }
    if mount.read_only != Some(true) {
        causes.forbidden(path, "requires readOnly: true");
    }
    // Mounts that propagate from the host later would be writable.
    if !matches!(mount.mount_propagation.as_deref(), None | Some("None")) {
        causes.forbidden(path, "requires mountPropagation: None");
    }
}

pub(super) fn without_parent(path: &str) -> Option<String> {
    path.split('/')
        .any(|part| part == "..")
        .then(|| "must not contain '..'".to_owned())
}

/// Checks a path of the host.
#[must_use]
pub fn absolute_path(path: &str) -> Option<String> {
    if path.starts_with('/') {
        without_parent(path)
    } else {
        Some("must be an absolute path".to_owned())
    }
}

/// Checks that a path stays inside its directory.
pub(super) fn relative_path(path: &str) -> Option<String> {
    if path.starts_with('/') {
        Some("must be a relative path".to_owned())
    } else {
        without_parent(path)
    }
}

/// Checks the path of a file in a volume. The agent's own entries there start with two dots.
fn file_path(path: &str) -> Option<String> {
    relative_path(path).or_else(|| {
        path.starts_with("..")
            .then(|| "must not start with '..'".to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recursively_read_only_mount_is_read_only_and_private() {
        for (mode, read_only, propagation, errors) in [
            ("Enabled", true, "None", 0),
            ("IfPossible", true, "None", 0),
            ("Disabled", false, "HostToContainer", 0),
            ("Enabled", false, "None", 1),
            ("IfPossible", true, "HostToContainer", 1),
            ("Always", true, "None", 1),
        ] {
            let mount = VolumeMount {
                recursive_read_only: Some(mode.to_owned()),
                read_only: Some(read_only),
                mount_propagation: Some(propagation.to_owned()),
                ..VolumeMount::default()
            };
            let mut causes = FieldCauses::default();
            recursive_read_only(&mut causes, "mount", &mount);
            assert_eq!(causes.len(), errors, "{mount:?}");
        }
    }
}

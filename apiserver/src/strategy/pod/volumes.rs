//! Validates the volumes of a Pod spec and their mounts.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    Container, DownwardAPIVolumeFile, HostPathVolumeSource, KeyToPath, ProjectedVolumeSource,
    Volume, VolumeMount,
};
use manifests::names;
use manifests::resources::Milli;
use serde_json::{Map, Value};

use super::{convert, env};
use crate::strategy::causes::{FieldCauses, indexed};
use crate::strategy::storage::claim;

/// The supported sources, in the order in which Kubernetes validates them.
const SOURCES: [&str; 9] = [
    "emptyDir",
    "hostPath",
    "secret",
    "persistentVolumeClaim",
    "downwardAPI",
    "configMap",
    "projected",
    "csi",
    "ephemeral",
];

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

/// Returns the field names of the volume's sources.
pub(super) fn sources(volume: &Volume) -> Vec<String> {
    let fields: Map<String, Value> = convert(volume);
    let mut names: Vec<String> = fields
        .into_iter()
        .map(|(name, _)| name)
        .filter(|name| name != "name")
        .collect();
    names.sort_by_key(|name| SOURCES.iter().position(|known| known == name));
    names
}

/// Validates the volumes. Returns the names of the valid ones.
pub(super) fn validate<'a>(
    causes: &mut FieldCauses,
    path: &str,
    volumes: Option<&'a Vec<Volume>>,
) -> BTreeSet<&'a str> {
    let mut valid = BTreeSet::new();
    for (path, volume) in indexed(path, volumes) {
        let before = causes.len();
        causes.required_name(format!("{path}.name"), &volume.name, names::dns_label);
        if valid.contains(&*volume.name) {
            causes.duplicate(format!("{path}.name"), &volume.name);
        }
        let sources = sources(volume);
        for extra in sources.iter().skip(1) {
            causes.forbidden(
                format!("{path}.{extra}"),
                "may not specify more than 1 volume type",
            );
        }
        source(causes, &path, volume);
        if causes.len() == before {
            valid.insert(&*volume.name);
        }
        for name in sources
            .iter()
            .filter(|name| !SOURCES.contains(&name.as_str()))
        {
            causes.unsupported(
                format!("{path}.{name}"),
                true,
                &format!("use one of {}", SOURCES.join(", ")),
            );
        }
    }
    valid
}

fn source(causes: &mut FieldCauses, path: &str, volume: &Volume) {
    let at = |field: &str| format!("{path}.{field}");
    if let Some(source) = &volume.empty_dir {
        causes.one_of(at("emptyDir.medium"), source.medium.as_deref(), &["Memory"]);
        let size = source.size_limit.as_ref().map(|size| &*size.0);
        causes.name(at("emptyDir.sizeLimit"), size, |size| {
            size.parse::<Milli>().err().map(|error| error.to_string())
        });
    }
    if let Some(source) = &volume.host_path {
        host_path(causes, &at("hostPath"), source);
    }
    if let Some(source) = &volume.persistent_volume_claim {
        let path = at("persistentVolumeClaim.claimName");
        causes.required_name(path, &source.claim_name, names::dns_subdomain);
    }
    if let Some(source) = &volume.csi {
        causes.required_name(at("csi.driver"), &source.driver, |name| {
            names::dns_subdomain(&name.to_lowercase())
        });
    }
    if let Some(source) = &volume.ephemeral {
        let template = source.volume_claim_template.as_ref();
        claim::validate_ephemeral(causes, &at("ephemeral.volumeClaimTemplate"), template);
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
        downward_files(causes, &at("downwardAPI"), source.items.as_ref());
    }
    if let Some(source) = &volume.projected {
        projected(causes, &at("projected"), source);
    }
}

pub(in crate::strategy) fn host_path(
    causes: &mut FieldCauses,
    path: &str,
    source: &HostPathVolumeSource,
) {
    causes.required_name(format!("{path}.path"), &source.path, absolute_path);
    let type_ = source.type_.as_deref();
    causes.one_of(format!("{path}.type"), type_, &HOST_PATH_TYPES);
}

/// Returns the name of the claim that is created for an `ephemeral` volume.
pub(super) fn ephemeral_claim_name(pod: &str, volume: &Volume) -> Option<String> {
    let is_ephemeral = volume.ephemeral.is_some();
    is_ephemeral.then(|| format!("{pod}-{}", volume.name))
}

/// Checks that the claims of a Pod's `ephemeral` volumes get valid names that no other volume uses.
pub(super) fn ephemeral_claim_names(
    causes: &mut FieldCauses,
    pod: &str,
    volumes: Option<&Vec<Volume>>,
) {
    let all = volumes.into_iter().flatten();
    let created: BTreeSet<String> = all
        .filter_map(|volume| ephemeral_claim_name(pod, volume))
        .collect();
    for (path, volume) in indexed("spec.volumes", volumes) {
        if let Some(name) = ephemeral_claim_name(pod, volume)
            && let Some(problem) = names::dns_subdomain(&name)
        {
            let text = format!("PVC name {name:?}: {problem}");
            causes.invalid(format!("{path}.name"), &volume.name, &text);
        }
        if let Some(source) = &volume.persistent_volume_claim
            && created.contains(&source.claim_name)
        {
            causes.invalid(
                format!("{path}.persistentVolumeClaim.claimName"),
                &source.claim_name,
                "must not reference a PVC that gets created for an ephemeral volume",
            );
        }
    }
}

fn projected(causes: &mut FieldCauses, path: &str, volume: &ProjectedVolumeSource) {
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
            downward_files(causes, &format!("{own}.downwardAPI"), api.items.as_ref());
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
        if convert::<Map<String, Value>>(source).len() > 1 {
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

/// Kubernetes leaves the index of the file out of these paths.
fn downward_files(
    causes: &mut FieldCauses,
    path: &str,
    files: Option<&Vec<DownwardAPIVolumeFile>>,
) {
    for file in files.into_iter().flatten() {
        causes.required_name(format!("{path}.path"), &file.path, file_path);
        mode(causes, format!("{path}.mode"), file.mode);
        match (&file.field_ref, &file.resource_field_ref) {
            (Some(field), None) => {
                env::field_ref(causes, &format!("{path}.fieldRef"), field, &FILE_FIELDS)
            }
            (None, Some(field)) if field.container_name.is_none() => {
                causes.required(format!("{path}.resourceFieldRef.containerName"), "");
            }
            (None, Some(field)) => {
                env::resource_field_ref(causes, &format!("{path}.resourceFieldRef"), field)
            }
            (Some(_), Some(_)) => causes.invalid(
                path,
                "resource",
                "fieldRef and resourceFieldRef can not be specified simultaneously",
            ),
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

/// Validates the mounts of a container. `volumes` are the names of the valid volumes.
pub(super) fn mounts(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    volumes: &BTreeSet<&str>,
) {
    let list = format!("{path}.volumeMounts");
    let mut targets = BTreeSet::new();
    for (path, mount) in indexed(&list, container.volume_mounts.as_ref()) {
        causes.required_name(format!("{path}.name"), &mount.name, |_| None);
        if !volumes.contains(&*mount.name) {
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
            && security.and_then(|own| own.privileged) != Some(true)
        {
            let text = "Bidirectional mount propagation is available only to privileged containers";
            causes.forbidden(format!("{list}.mountPropagation"), text);
        }
        recursive_read_only(causes, &format!("{list}.recursiveReadOnly"), mount);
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

fn without_parent(path: &str) -> Option<String> {
    path.split('/')
        .any(|part| part == "..")
        .then(|| "must not contain '..'".to_owned())
}

/// Checks a path of the host.
pub(in crate::strategy) fn absolute_path(path: &str) -> Option<String> {
    match path.starts_with('/') {
        true => without_parent(path),
        false => Some("must be an absolute path".to_owned()),
    }
}

/// Checks that a path stays inside its directory.
pub(super) fn relative_path(path: &str) -> Option<String> {
    match path.starts_with('/') {
        true => Some("must be a relative path".to_owned()),
        false => without_parent(path),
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

//! Builds the files of a ConfigMap, Secret, downward API or projected volume.

use std::collections::BTreeMap;
use std::path::{Component, Path};

use k8s_openapi::api::core::v1::{
    ConfigMapProjection, Container, DownwardAPIProjection, DownwardAPIVolumeFile, KeyToPath,
    SecretProjection, ServiceAccountTokenProjection, VolumeProjection,
};
use stoa_manifests::kinds::Volume;
use stoa_runtime::container_spec::RunContainers;

use super::VolumeConfigError;
use super::sources::{ConfigObjectKind, ConfigSources};
use super::tokens::{ProjectedToken, token_owner};

/// The default file mode.
const DEFAULT_MODE: i32 = 0o644;

/// One generated file in a volume.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct VolumeFile {
    /// The file's permission bits.
    pub(crate) mode: u32,
    /// The file's owner, unless it is the agent's user.
    pub(crate) owner: Option<u32>,
    /// The file's content.
    pub(crate) bytes: Vec<u8>,
}

/// The debug output omits the file's content, because the content may come from a Secret.
impl std::fmt::Debug for VolumeFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:o} {} bytes", self.mode, self.bytes.len())
    }
}

/// Files by their path in the volume. No path escapes the volume.
pub(crate) type VolumeFiles = BTreeMap<String, VolumeFile>;

/// Whether the agent generates the volume's files.
pub(crate) fn is_generated(volume: &Volume) -> bool {
    volume.config_map.is_some()
        || volume.secret.is_some()
        || volume.downward_api.is_some()
        || volume.projected.is_some()
}

/// Whether any of the volume's sources is a Secret or a token.
pub(crate) fn is_secret(volume: &Volume) -> bool {
    let projected = volume.projected.as_ref();
    let mut parts = projected
        .into_iter()
        .flat_map(|all| all.sources.iter().flatten());
    volume.secret.is_some()
        || parts.any(|part| part.secret.is_some() || part.service_account_token.is_some())
}

/// Builds the files of a volume.
///
/// # Errors
/// The first missing object or invalid field.
pub(crate) fn files(
    volume: &Volume,
    pod: &RunContainers,
    sources: &ConfigSources,
) -> Result<VolumeFiles, VolumeConfigError> {
    let (parts, mode) = projections(volume);
    let mut builder = VolumeFilesBuilder {
        sources,
        pod,
        mode: mode.unwrap_or(DEFAULT_MODE),
        files: VolumeFiles::new(),
    };
    for part in &parts {
        builder.add(part)?;
    }
    Ok(builder.files)
}

/// Converts the volume's sources to projections, and returns them with the volume's default file
/// mode.
fn projections(volume: &Volume) -> (Vec<VolumeProjection>, Option<i32>) {
    if let Some(projected) = &volume.projected {
        let sources = projected.sources.clone().unwrap_or_default();
        return (sources, projected.default_mode);
    }
    let mut part = VolumeProjection::default();
    let mut mode = None;
    if let Some(source) = &volume.config_map {
        mode = source.default_mode;
        part.config_map = Some(ConfigMapProjection {
            items: source.items.clone(),
            name: source.name.clone(),
            optional: source.optional,
        });
    }
    if let Some(source) = &volume.secret {
        mode = source.default_mode;
        part.secret = Some(SecretProjection {
            items: source.items.clone(),
            name: source.secret_name.clone().unwrap_or_default(),
            optional: source.optional,
        });
    }
    if let Some(source) = &volume.downward_api {
        mode = source.default_mode;
        part.downward_api = Some(DownwardAPIProjection {
            items: source.items.clone(),
        });
    }
    (vec![part], mode)
}

struct VolumeFilesBuilder<'a> {
    sources: &'a ConfigSources,
    pod: &'a RunContainers,
    mode: i32,
    files: VolumeFiles,
}

impl VolumeFilesBuilder<'_> {
    fn add(&mut self, part: &VolumeProjection) -> Result<(), VolumeConfigError> {
        let unsupported = part.cluster_trust_bundle.is_some()
            || part.pod_certificate.is_some()
            || (part.service_account_token.is_some() && self.pod.pod.is_none());
        if unsupported {
            let text = "only configMap, secret, downwardAPI and, in a Pod, serviceAccountToken can \
                        be projected";
            return Err(VolumeConfigError::Invalid(text.to_owned()));
        }
        if let Some(one) = &part.service_account_token {
            self.add_token(one)?;
        }
        if let Some(one) = &part.config_map {
            self.add_object(
                ConfigObjectKind::ConfigMap,
                &one.name,
                one.optional,
                one.items.as_deref(),
            )?;
        }
        if let Some(one) = &part.secret {
            self.add_object(
                ConfigObjectKind::Secret,
                &one.name,
                one.optional,
                one.items.as_deref(),
            )?;
        }
        let downward = part.downward_api.iter();
        for one in downward.flat_map(|part| part.items.iter().flatten()) {
            let text = self.downward_value(one)?;
            self.add_file(&one.path, one.mode, text.as_bytes())?;
        }
        Ok(())
    }

    /// Adds a token. As with the kubelet, only its user or the `fsGroup` may read it, if the Pod
    /// names either.
    fn add_token(
        &mut self,
        projection: &ServiceAccountTokenProjection,
    ) -> Result<(), VolumeConfigError> {
        let issued = self.sources.tokens.get(&ProjectedToken::new(projection));
        let missing = || VolumeConfigError::Missing("a token of its ServiceAccount".to_owned());
        let token = issued.ok_or_else(missing)?.token.as_bytes();
        let owner = token_owner(self.pod);
        let is_private = owner.is_some() || self.pod.security.fs_group.is_some();
        let file = VolumeFile {
            owner,
            ..self.file(is_private.then_some(0o600), token)
        };
        self.files.insert(validate_path(&projection.path)?, file);
        Ok(())
    }

    /// Adds a file for each key of a ConfigMap or Secret. If `items` lists keys, only those are
    /// added.
    fn add_object(
        &mut self,
        kind: ConfigObjectKind,
        name: &str,
        optional: Option<bool>,
        items: Option<&[KeyToPath]>,
    ) -> Result<(), VolumeConfigError> {
        let sources = self.sources;
        let Some(object) = sources.object(kind, name, optional)? else {
            return Ok(());
        };
        if let Some(items) = items.filter(|items| !items.is_empty()) {
            for item in items {
                if let Some(bytes) = sources.value(kind, (name, item.key.as_str()), optional)? {
                    self.add_file(&item.path, item.mode, bytes)?;
                }
            }
            return Ok(());
        }
        for (key, text) in &object.text {
            self.add_file(key, None, text.as_bytes())?;
        }
        for (key, bytes) in &object.bytes {
            self.add_file(key, None, &bytes.0)?;
        }
        Ok(())
    }

    fn downward_value(&self, file: &DownwardAPIVolumeFile) -> Result<String, VolumeConfigError> {
        if let Some(field) = &file.field_ref {
            let path = &field.field_path;
            if path.starts_with("status.") {
                let text =
                    format!("{path} is not known yet when files are written: use a variable");
                return Err(VolumeConfigError::Invalid(text));
            }
            return self.sources.field_value(path);
        }
        let Some(resource) = &file.resource_field_ref else {
            let text = format!("\"{}\" needs fieldRef or resourceFieldRef", file.path);
            return Err(VolumeConfigError::Invalid(text));
        };
        let name = resource.container_name.as_deref();
        self.sources.resource_value(self.container(name)?, resource)
    }

    /// Finds a container by name. The name is optional if the run has only one container.
    fn container(&self, name: Option<&str>) -> Result<&Container, VolumeConfigError> {
        let containers = &self.pod.containers;
        let found = match (name, containers.as_slice()) {
            (None, [only]) => Some(only),
            (name, _) => containers
                .iter()
                .find(|container| Some(container.spec.name.as_str()) == name),
        };
        let unknown = || {
            let name = name.unwrap_or_default();
            VolumeConfigError::Invalid(format!("containerName \"{name}\" names no container"))
        };
        found.map(|container| &container.spec).ok_or_else(unknown)
    }

    fn add_file(
        &mut self,
        path: &str,
        mode: Option<i32>,
        bytes: &[u8],
    ) -> Result<(), VolumeConfigError> {
        let file = self.file(mode, bytes);
        self.files.insert(validate_path(path)?, file);
        Ok(())
    }

    fn file(&self, mode: Option<i32>, bytes: &[u8]) -> VolumeFile {
        let mode = u32::try_from(mode.unwrap_or(self.mode)).unwrap_or_default();
        VolumeFile {
            mode: mode & 0o777,
            owner: None,
            bytes: bytes.to_vec(),
        }
    }
}

/// Validates and normalises a path in the volume. Names that start with two dots are reserved for
/// the agent.
fn validate_path(path: &str) -> Result<String, VolumeConfigError> {
    let mut names = Vec::new();
    for part in Path::new(path).components() {
        match part {
            Component::Normal(name) => names.push(name.to_string_lossy()),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => {
                names.clear();
                break;
            }
        }
    }
    let is_reserved = names.first().is_some_and(|name| name.starts_with(".."));
    if names.is_empty() || is_reserved || path.contains('\0') {
        let text = format!("path {path:?} must stay in the volume, and not begin with two dots");
        return Err(VolumeConfigError::Invalid(text));
    }
    Ok(names.join("/"))
}

//! Resolves a task's environment and volume files from ConfigMaps, Secrets and the downward API, by
//! Kubernetes' rules.
//!
//! `sources.rs` holds the data from the servers and the host. From that data, `env.rs` builds a
//! container's environment and `files.rs` builds a volume's files. `tokens.rs` decides on a Pod's
//! ServiceAccount tokens, `persistent.rs` on persistent volumes, and `csi.rs` on those of CSI
//! plugins. `edge/volume.rs` queries the servers and writes the files to disk.

pub(crate) mod csi;
mod env;
pub(crate) mod extents;
mod files;
mod mounts;
pub mod persistent;
mod sources;
mod tokens;
pub(crate) mod usage;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Container;
use stoa_image::login::PullSecret;
use stoa_manifests::kinds::Volume;
use stoa_manifests::references::TaskReferences;
use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::isolate::{INDEX_PLACEHOLDER, INDEX_VARIABLES, SANDBOX, port_variables};

pub(crate) use self::env::{environment, fill_addresses};
pub(crate) use self::files::{VolumeFile, VolumeFiles, files, is_generated, is_secret};
pub(crate) use self::mounts::{is_shared, mounts_below, mounts_of_device};
pub(crate) use self::sources::{ConfigSources, DownwardIdentity};
pub(crate) use self::tokens::{IssuedTokens, due_tokens};

/// Why an environment or volume cannot be built. The text is shown to the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VolumeConfigError {
    /// A ConfigMap or Secret, or one of its keys, does not exist yet. The run waits until it
    /// exists.
    Missing(String),
    /// The task's spec is invalid.
    Invalid(String),
}

/// The resolved environments, volume files and pull secrets of a run. It has no `Debug`, because it
/// contains Secrets.
#[derive(Default)]
pub(crate) struct ResolvedContent {
    /// The environment of each container.
    pub(crate) env: BTreeMap<String, BTreeMap<String, String>>,
    /// The files of each ConfigMap, Secret, downward API or projected volume.
    pub(crate) files: BTreeMap<String, VolumeFiles>,
    /// The Secrets with registry credentials.
    pub(crate) pull_secrets: Vec<PullSecret>,
    /// The text of a pilot's script.
    pub(crate) script: Option<String>,
}

/// The ConfigMaps and Secrets that a run needs.
pub(crate) fn references(pod: &RunContainers) -> TaskReferences {
    let mut found = TaskReferences {
        variables: pod.sealed_variables().cloned(),
        ..TaskReferences::default()
    };
    for container in &pod.containers {
        found.add_container(&container.spec);
    }
    found.add_volumes(&pod.volumes);
    for name in &pod.pull_secrets {
        found.add_secret(name);
    }
    found
}

/// Whether any volume must be updated when its sources change or its tokens expire.
pub(crate) fn needs_refresh(pod: &RunContainers) -> bool {
    let mut found = TaskReferences::default();
    found.add_volumes(&pod.volumes);
    !found.is_empty() || !tokens::projected_tokens(pod).is_empty() || shows_resources(pod)
}

/// Whether any volume shows resources that can change. Only a Pod's containers can be resized.
pub(crate) fn shows_resources(run: &RunContainers) -> bool {
    let direct = run
        .volumes
        .iter()
        .filter_map(|one| one.downward_api.as_ref()?.items.as_ref());
    let projected = run
        .volumes
        .iter()
        .filter_map(|one| one.projected.as_ref()?.sources.as_ref());
    let projected = projected
        .flatten()
        .filter_map(|one| one.downward_api.as_ref()?.items.as_ref());
    let mut files = direct.chain(projected).flatten();
    run.pod.is_some() && files.any(|file| file.resource_field_ref.is_some())
}

/// Whether any volume shows the task's labels or annotations.
pub(crate) fn shows_metadata(pod: &RunContainers) -> bool {
    let mut found = TaskReferences::default();
    found.add_volumes(&pod.volumes);
    found.metadata
}

/// Resolves a run's environments, files and pull secrets. `base_env` holds the variables from the
/// run's checkpoint.
///
/// # Errors
/// The first missing object or invalid field.
pub(crate) fn resolve_content(
    pod: &RunContainers,
    sources: &ConfigSources,
    base_env: &BTreeMap<String, String>,
) -> Result<ResolvedContent, VolumeConfigError> {
    let mut content = ResolvedContent::default();
    let inline = sources.with_inline_secrets(pod)?;
    let sources = inline.as_ref().unwrap_or(sources);
    for run_container in &pod.containers {
        let container = &run_container.spec;
        let sealed = pod
            .submission_of(&container.name)
            .and_then(|submission| submission.variables.as_ref());
        let mut env = sealed.map_or(Ok(BTreeMap::new()), |sealed| sources.variables(sealed))?;
        let mut implicit = implicit_env(container, pod, base_env);
        implicit.extend(env.clone());
        env.extend(environment(container, sources, &implicit)?);
        content.env.insert(container.name.clone(), env);
    }
    for volume in pod.volumes.iter().filter(|volume| is_generated(volume)) {
        let files = files(volume, pod, sources).map_err(|problem| problem.for_volume(volume))?;
        content.files.insert(volume.name.clone(), files);
    }
    if pod.lacks_script_text() {
        content.script = Some(sources.pilot_script()?);
    }
    content.pull_secrets = sources.pull_secrets(&pod.pull_secrets);
    Ok(content)
}

/// Returns the environment variables that a container gets implicitly. The variables that the
/// container declares may refer to them.
fn implicit_env(
    container: &Container,
    pod: &RunContainers,
    base_env: &BTreeMap<String, String>,
) -> BTreeMap<String, String> {
    let mut env = base_env.clone();
    if container.image.is_some() {
        // Paths on the host do not apply inside an image.
        env.remove("PATH");
        env.remove("HOME");
        env.insert("STOA_SANDBOX".to_owned(), SANDBOX.to_owned());
    }
    env.extend(port_variables(&pod.ports));
    if pod.is_pilot {
        env.extend(INDEX_VARIABLES.map(|name| (name.to_owned(), INDEX_PLACEHOLDER.to_owned())));
    }
    env
}

impl VolumeConfigError {
    fn for_volume(self, volume: &Volume) -> Self {
        let name = &volume.name;
        match self {
            Self::Missing(text) => Self::Missing(format!("{text}, for the volume \"{name}\"")),
            Self::Invalid(text) => Self::Invalid(format!("the volume \"{name}\": {text}")),
        }
    }
}

#[cfg(test)]
mod tests;

//! The volumes of a Pod and the environments of its containers, each on their own. A container that
//! lacks a Secret thereby keeps no other container from starting.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use stoa_runtime::container_spec::{RunContainer, RunContainers, UnpackedImage};
use stoa_runtime::{RunId, RunSpec};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use super::config_client::TaskConfigSnapshot;
use super::{PreparedVolumes, VolumeManager, task_ref};
use crate::volume::{self, IssuedTokens, ResolvedContent, VolumeConfigError};

impl VolumeManager {
    /// Like [`Self::prepare`], but without the environments of containers that are planned alone.
    pub(crate) async fn prepare_shared(
        &self,
        id: &RunId,
        spec: &RunSpec,
        report: &(dyn Fn(String) + Send + Sync),
        stop: &CancellationToken,
    ) -> Result<PreparedVolumes, String> {
        let mut pod = spec.container_spec.clone().unwrap_or_default();
        if !pod.policy().plans_together {
            if pod.volumes.iter().all(|volume| volume.image.is_none()) {
                pod.pull_secrets.clear();
            }
            pod.submission = None;
            for container in &mut pod.containers {
                (container.spec.env, container.spec.env_from) = (None, None);
            }
        }
        self.prepare(id, spec, &pod, report, stop).await
    }

    /// Mounts the images of a run's `image` volumes, and returns the host paths by volume.
    pub(crate) async fn mount_images(
        &self,
        id: &RunId,
        images: BTreeMap<String, UnpackedImage>,
    ) -> Result<BTreeMap<String, PathBuf>, String> {
        let provisioner = Arc::clone(&self.provisioner);
        let id = id.clone();
        let mount = move |(name, image): (String, UnpackedImage)| {
            let path = provisioner.mount_image(&id, &name, &image.layers)?;
            Ok((name, path))
        };
        let mounted = spawn_blocking(|| images.into_iter().map(mount).collect());
        mounted.await.map_err(|error| error.to_string())?
    }

    /// Resolves one container's environment, and the Pod's pull secrets. The container's own variables
    /// can refer to those in `links`, and override them.
    ///
    /// # Errors
    /// A message that names what is missing or invalid.
    pub(crate) async fn resolve_container(
        &self,
        id: &RunId,
        spec: &RunSpec,
        container: &RunContainer,
        links: BTreeMap<String, String>,
    ) -> Result<ResolvedContent, String> {
        let all = spec.container_spec.clone().unwrap_or_default();
        let pod = RunContainers {
            containers: vec![container.clone()],
            volumes: Vec::new(),
            submission: all
                .submission_of(&container.spec.name)
                .cloned()
                .map(Box::new),
            ..all
        };
        let me = task_ref(id, spec);
        let config = if volume::references(&pod).is_empty() {
            Ok(TaskConfigSnapshot::default())
        } else {
            self.config_client.fetch(&me).await
        };
        let resolved = config.and_then(|config| {
            let sources = self.config_sources(&me, config, &IssuedTokens::new());
            let implicit = links.clone().into_iter().chain(spec.env.clone()).collect();
            let mut content = volume::resolve_content(&pod, &sources, &implicit)?;
            for env in content.env.values_mut() {
                *env = links
                    .clone()
                    .into_iter()
                    .chain(std::mem::take(env))
                    .collect();
            }
            Ok(content)
        });
        resolved.map_err(|error| match error {
            VolumeConfigError::Missing(text) => format!("waiting for {text}"),
            VolumeConfigError::Invalid(text) => text,
        })
    }
}

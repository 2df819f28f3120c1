//! Keeps the files of running tasks' volumes, and the Secrets of failing pulls, up to date.

use std::sync::Arc;

use stoa_client::Backoff;
use stoa_image::login::PullSecret;
use stoa_manifests::wire::TaskConfigResult;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::RunContainers;
use tokio::task::spawn_blocking;
use tracing::{debug, warn};

use super::config_client::{TASKS_MAX, TaskConfigSnapshot, request_entry, task_config};
use super::{MISSING_BACKOFF_MS, TrackedVolumes, VolumeManager, task_ref};
use crate::volume::{self, IssuedTokens, VolumeConfigError};

impl VolumeManager {
    /// Polls a run's pull Secrets until they differ from `known`, and returns them. Never returns
    /// if the run has none.
    pub(crate) async fn changed_pull_secrets(
        &self,
        id: &RunId,
        known: &[PullSecret],
    ) -> Vec<PullSecret> {
        if known.is_empty() {
            return std::future::pending().await;
        }
        let spec = self.data_dir.run(id).spec().ok().flatten();
        let Some(identity) = spec.map(|spec| task_ref(id, &spec)) else {
            return std::future::pending().await;
        };
        let names: Vec<String> = known.iter().map(|secret| secret.name.clone()).collect();
        let mut backoff = Backoff::exponential(MISSING_BACKOFF_MS.0, MISSING_BACKOFF_MS.1);
        loop {
            backoff.sleep().await;
            if let Ok(config) = self.config_client.fetch(&identity).await {
                let sources = self.config_sources(&identity, config, &IssuedTokens::new());
                let secrets = sources.pull_secrets(&names);
                if secrets != known {
                    return secrets;
                }
            }
        }
    }

    /// Returns the tracked runs that `select` accepts.
    fn tracked_runs(&self, select: fn(&RunContainers) -> bool) -> Vec<(RunId, TrackedVolumes)> {
        let tracked = self.tracked();
        let selected = tracked.iter().filter(|(_, one)| select(&one.pod));
        selected
            .map(|(id, one)| (id.clone(), one.clone()))
            .collect()
    }

    /// Renews the ServiceAccount tokens that are due. The next refresh writes them.
    pub(super) async fn renew_tokens(&self) {
        for (id, old) in self.tracked_runs(|run| run.pod.is_some()) {
            let mut tokens = old.tokens.clone();
            let client = &self.config_client;
            let renewed = client.ensure_tokens(&old.task_ref, &old.pod, &mut tokens);
            if let Err(VolumeConfigError::Missing(text)) = renewed.await {
                warn!(run = %id, "cannot get {text}; will retry");
            }
            if tokens != old.tokens
                && let Some(tracked) = self.tracked().get_mut(&id)
            {
                tracked.tokens = tokens;
                tracked.version.clear();
            }
        }
    }

    /// Reads the containers of the Pods whose volumes show resources from their checkpoints again.
    /// Returns true if any have changed. The next refresh writes their files.
    pub(super) fn reload_resources(&self) -> bool {
        let mut has_changed = false;
        for (id, old) in self.tracked_runs(volume::shows_resources) {
            let spec = self.data_dir.run(&id).spec().ok().flatten();
            if let Some(pod) = spec.and_then(|spec| spec.container_spec)
                && pod.containers != old.pod.containers
                && let Some(tracked) = self.tracked().get_mut(&id)
            {
                tracked.pod = Arc::new(pod);
                tracked.version.clear();
                has_changed = true;
            }
        }
        has_changed
    }

    /// Polls for changes to the sources of the runs that `select` accepts, and updates their files.
    pub(super) async fn refresh(&self, select: fn(&RunContainers) -> bool) {
        let all = self.tracked_runs(select);
        for part in all.chunks(TASKS_MAX) {
            let tasks = part
                .iter()
                .map(|(_, one)| request_entry(&one.task_ref, &one.version));
            let agent = part
                .first()
                .map_or("", |(_, one)| one.task_ref.agent.as_str());
            let response = match self.config_client.send(agent, tasks.collect()).await {
                Ok(response) => response,
                Err(error) => {
                    debug!(%error, "cannot poll for changes to ConfigMaps and Secrets");
                    return;
                }
            };
            let objects = Arc::new(response.objects);
            for ((id, tracked), change) in part.iter().zip(response.tasks) {
                if matches!(change, TaskConfigResult::Changed { .. })
                    && let Ok(config) = task_config(change, &objects)
                {
                    self.update(id, tracked, config).await;
                }
            }
        }
    }

    async fn update(&self, id: &RunId, tracked: &TrackedVolumes, config: TaskConfigSnapshot) {
        let version = config.version.clone();
        let sources = self.config_sources(&tracked.task_ref, config, &tracked.tokens);
        let provisioner = Arc::clone(&self.provisioner);
        let run = id.clone();
        let pod = Arc::clone(&tracked.pod);
        let done = spawn_blocking(move || provisioner.update(&run, &pod, &sources)).await;
        match done.map_err(|error| error.to_string()).flatten() {
            Ok(()) if self.set_version(id, &version) => {}
            Ok(()) => {
                // The run finished during the update, so remove the files that were just written.
                let provisioner = Arc::clone(&self.provisioner);
                let run = id.clone();
                let _swept_later = spawn_blocking(move || provisioner.dirs.remove(&run)).await;
            }
            // The files are left unchanged, and the next poll retries.
            Err(error) => warn!(run = %id, %error, "cannot update the run's volumes"),
        }
    }

    /// Records the configuration version of a run's volume files. Returns false if the run's
    /// volumes have been released.
    fn set_version(&self, id: &RunId, version: &str) -> bool {
        let mut all = self.tracked();
        let Some(tracked) = all.get_mut(id) else {
            return false;
        };
        version.clone_into(&mut tracked.version);
        true
    }
}

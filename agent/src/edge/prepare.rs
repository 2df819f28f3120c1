//! Prepares everything that a run needs before it starts (fetched files, volumes, environment,
//! images, network, devices) and builds its launch plans.
//!
//! Each step does its own waiting and retrying. `release` frees a run's resources.

mod fetched;
mod images;
mod network;
mod parent;
mod persistent;
mod pod;
mod scrub;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use manifests::resources::Resources;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::fetch::Fetcher;
use super::fetch::download::DownloadTimeouts;
use super::files::data_dir::{AgentDataDir, remove_tree};
use super::files::disk_space::measure;
use super::gpu::{GpuAllocator, GpuSearchPaths};
use super::image::ImageManager;
use super::keyed_mutex::KeyedMutex;
use super::network::NetworkManager;
use super::service_network::ServiceNetwork;
use super::volume::{LazyClient, PreparedVolumes, VolumeManager};
use crate::disk_space::{DiskThreshold, shortage};
use crate::image::image_store::ImageGcPressure;
use crate::image::sources::RegistryOptions;
use crate::network::NetworkOptions;
use crate::task::container_spec::{PreparedResources, RunContainers};
use crate::task::{Event, ExitCause, RunId, RunNote, RunSpec, StartBlocker};

pub(crate) use pod::{ContainerPlanRequest, PodProgress};

/// Interval between disk pressure checks for image garbage collection.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Number of disk pressure checks between two garbage collections of long-unused images.
const CHECKS_PER_IMAGE_GC: u64 = 360;

/// The result of preparing a run.
#[derive(Debug)]
pub(crate) enum PrepareOutcome {
    /// The run is ready to start.
    Ready,
    /// Preparation was cancelled. The caller that cancelled it reports the reason.
    Stopped,
    /// A step failed.
    Failed(ExitCause),
}

/// Prepares and releases the resources of runs.
pub(crate) struct RunPreparer {
    data_dir: Arc<AgentDataDir>,
    pub(crate) fetcher: Fetcher,
    images: Arc<ImageManager>,
    pub(crate) volumes: Arc<VolumeManager>,
    pub(crate) networks: NetworkManager,
    pub(crate) services: Arc<ServiceNetwork>,
    gpus: Arc<GpuAllocator>,
    /// The host part of the agent's address.
    address: String,
    min_free: DiskThreshold,
    events: mpsc::Sender<Event>,
    /// Serializes preparation and release per run ID.
    locks: KeyedMutex<()>,
}

/// Configuration of the [`RunPreparer`].
#[derive(Clone)]
pub(crate) struct PreparerConfig {
    /// Disk space to keep free.
    pub(crate) min_free: DiskThreshold,
    /// Settings for image registries.
    pub(crate) registries: RegistryOptions,
    /// Settings for runs that have their own network namespace.
    pub(crate) networks: NetworkOptions,
    /// The host part of the agent's address.
    pub(crate) address: String,
    /// The resources that the agent offers.
    pub(crate) allocatable: Resources,
    /// The API server client.
    pub(crate) client: LazyClient,
    /// The cluster's Services.
    pub(crate) services: Arc<ServiceNetwork>,
}

impl fmt::Debug for RunPreparer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunPreparer").finish_non_exhaustive()
    }
}

impl Default for PreparerConfig {
    fn default() -> Self {
        Self {
            min_free: DiskThreshold::from_bytes(0),
            registries: RegistryOptions::default(),
            networks: NetworkOptions::default(),
            address: String::new(),
            allocatable: Resources::default(),
            client: LazyClient::default(),
            services: Arc::default(),
        }
    }
}

impl RunPreparer {
    /// Recovers the resources that were prepared before the agent restarted.
    ///
    /// # Errors
    /// The data directory cannot be read or written.
    pub(crate) fn open(
        data_dir: Arc<AgentDataDir>,
        events: mpsc::Sender<Event>,
        config: PreparerConfig,
    ) -> io::Result<Self> {
        let images = ImageManager::open(data_dir.clone())?;
        let volumes = VolumeManager::new(data_dir.clone(), config.client)
            .with_events(events.clone())
            .with_allocatable(config.allocatable);
        Ok(Self {
            fetcher: Fetcher::new(
                data_dir.clone(),
                config.min_free,
                DownloadTimeouts::default(),
            ),
            images: Arc::new(
                images
                    .with_min_free(config.min_free)
                    .with_registries(config.registries),
            ),
            volumes: Arc::new(volumes),
            networks: NetworkManager::open(data_dir.clone(), config.networks)?,
            gpus: Arc::new(GpuAllocator::open(
                data_dir.clone(),
                &GpuSearchPaths::default(),
            )?),
            services: config.services,
            address: config.address,
            min_free: config.min_free,
            data_dir,
            events,
            locks: KeyedMutex::default(),
        })
    }

    /// Prepares a run and writes its launch plans. If preparation is cancelled, the current step
    /// still completes, so that [`Self::release`] finds everything that was created.
    pub(crate) async fn prepare(&self, id: &RunId, stop: &CancellationToken) -> PrepareOutcome {
        let _guard = self.locks.lock(&id.to_string()).await;
        let outcome = self.prepare_all(id, stop).await;
        self.fetcher.unregister(id);
        if stop.is_cancelled() {
            PrepareOutcome::Stopped
        } else {
            outcome
        }
    }

    async fn prepare_all(&self, id: &RunId, stop: &CancellationToken) -> PrepareOutcome {
        let failed = |message: String| PrepareOutcome::Failed(ExitCause::NotPrepared { message });
        let spec = match self.data_dir.run(id).spec() {
            Ok(spec) => spec.unwrap_or_default(),
            Err(error) => return failed(format!("the agent cannot read the run's spec: {error}")),
        };
        let fetched = self.fetch_files(id, &spec, stop).await;
        if !matches!(fetched, PrepareOutcome::Ready) {
            return fetched;
        }
        let Some(pod) = &spec.container_spec else {
            return PrepareOutcome::Ready;
        };
        if matches!(self.data_dir.run(id).read_claim(), Ok(Some(_))) {
            // A supervisor that was spawned before the agent restarted has already claimed the run.
            // Do not recreate resources that the run's processes are using.
            return PrepareOutcome::Ready;
        }
        let outcome = Box::pin(self.prepare_containers(id, &spec, pod, stop)).await;
        outcome.map_or_else(PrepareOutcome::Failed, |()| PrepareOutcome::Ready)
    }

    async fn prepare_containers(
        &self,
        id: &RunId,
        spec: &RunSpec,
        pod: &RunContainers,
        stop: &CancellationToken,
    ) -> Result<(), ExitCause> {
        // Volumes come first, because this step also loads the image pull secrets.
        let prepared = self.prepare_volumes(id, spec, pod, stop).await?;
        let images = self
            .pull_images(id, pod, &prepared.pull_secrets, stop)
            .await?;
        let wrong = |message| prepare_failure(StartBlocker::HostSetup, message);
        let mut resources = PreparedResources {
            images,
            volumes: prepared.volumes,
            env: prepared.env,
            ports: pod.ports.clone(),
            changes: self.data_dir.run(id).writable_layers(),
            profiles: self.read_seccomp_profiles(pod).map_err(wrong)?,
            ..PreparedResources::default()
        };
        self.assign_gpus(id, spec, &mut resources).map_err(wrong)?;
        let spec = &self
            .share_with_parent(spec, &mut resources)
            .map_err(wrong)?;
        let attached = self.attach_network(id, spec, &mut resources).await;
        attached.map_err(wrong)?;
        self.complete_env(&mut resources);
        let plans = persistent::plans(id, spec, &resources).await;
        let plans = plans.map_err(wrong)?;
        let dir = self.data_dir.run(id);
        let written = dir
            .write_prepared(&resources)
            .and_then(|()| dir.write_plans(&plans));
        written.map_err(|e| {
            wrong(format!(
                "the agent cannot write the run's launch plans: {e}"
            ))
        })
    }

    /// Allocates the run's GPUs.
    fn assign_gpus(
        &self,
        id: &RunId,
        spec: &RunSpec,
        resources: &mut PreparedResources,
    ) -> Result<(), String> {
        let count = spec.requests.map_or(0, |requested| requested.gpus);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let given = self.gpus.allocate(id, count)?;
        for env in resources.env.values_mut() {
            env.extend(given.env.clone());
        }
        (resources.devices, resources.mounts) = (given.devices, given.mounts);
        Ok(())
    }

    async fn prepare_volumes(
        &self,
        id: &RunId,
        spec: &RunSpec,
        pod: &RunContainers,
        stop: &CancellationToken,
    ) -> Result<PreparedVolumes, ExitCause> {
        let report = self.reporter(id, |message| {
            RunNote::Blocked(StartBlocker::Config, message)
        });
        let prepared = self.volumes.prepare(id, spec, pod, &report, stop).await;
        prepared.map_err(|message| prepare_failure(StartBlocker::Config, message))
    }

    /// Reads the run's seccomp profiles from the agent's `seccomp` directory.
    fn read_seccomp_profiles(
        &self,
        pod: &RunContainers,
    ) -> Result<BTreeMap<String, String>, String> {
        let dir = self.data_dir.root().join("seccomp");
        let texts = pod.seccomp_profiles().into_iter().map(|name| {
            let file = dir.join(name);
            let text = fs::read_to_string(&file).map_err(|error| {
                let file = file.display();
                format!("cannot read the seccomp profile {file}: {error}")
            })?;
            Ok((name.to_owned(), text))
        });
        texts.collect()
    }

    /// Returns a non-blocking callback that reports a status message for the run. If the channel is
    /// full, the callback drops the message, since the next message supersedes it.
    fn reporter(&self, id: &RunId, note: fn(String) -> RunNote) -> impl Fn(String) + Send + Sync {
        let (id, events) = (id.clone(), self.events.clone());
        move |message| {
            let _busy = events.try_send(Event::Note(id.clone(), note(message)));
        }
    }

    async fn send_note(&self, id: &RunId, note: RunNote) {
        // The send only fails while the agent is shutting down.
        let _stopping = self.events.send(Event::Note(id.clone(), note)).await;
    }

    /// Releases the host resources of a finished run. Idempotent.
    pub(crate) async fn release(&self, id: &RunId) {
        if !self.has_container_resources(id) {
            return;
        }
        let _guard = self.locks.lock(&id.to_string()).await;
        if let Err(error) = self.networks.release(id).await {
            warn!(run = %id, %error, "cannot tear down the run's network; will retry when the agent restarts");
        }
        let (run, volumes, images) = (id.clone(), self.volumes.clone(), self.images.clone());
        let (gpus, dir) = (self.gpus.clone(), self.data_dir.run(id));
        let released = spawn_blocking(move || {
            gpus.release(&run);
            images.release(&run);
            let scrubbed = scrub::scrub_secrets(&dir);
            let released = volumes.release(&run);
            // Delete the run's writable layers now, because they are no longer accessible and may
            // be large.
            remove_tree(&dir.writable_layers())
                .and(released)
                .and(scrubbed)
        });
        if let Err(error) = released.await.map_err(io::Error::other).flatten() {
            warn!(run = %id, %error, "cannot remove the run's volumes; will retry");
        }
    }

    /// Runs forever: refreshes volumes and garbage-collects unused networks and images.
    pub(crate) async fn run_maintenance(self: Arc<Self>) {
        let volumes = self.volumes.clone().run_maintenance();
        tokio::join!(
            self.networks.collect_garbage(),
            volumes,
            self.collect_images()
        );
    }

    /// Image garbage collection: removes long-unused images, or all unused images under disk
    /// pressure.
    async fn collect_images(&self) {
        for tick in 0_u64.. {
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
            let (images, data_dir, min_free) =
                (self.images.clone(), self.data_dir.clone(), self.min_free);
            let swept = spawn_blocking(move || {
                let is_short = measure(data_dir.root())
                    .is_ok_and(|now| shortage(now, min_free, true).is_some());
                if is_short {
                    images.collect_garbage(ImageGcPressure::Disk);
                } else if tick.is_multiple_of(CHECKS_PER_IMAGE_GC) {
                    images.collect_garbage(ImageGcPressure::None);
                }
            });
            if let Err(error) = swept.await {
                warn!(%error, "image garbage collection failed");
            }
        }
    }

    /// Returns true if the run may have container resources to release. A plain command has no
    /// resources besides its files.
    fn has_container_resources(&self, id: &RunId) -> bool {
        let spec = self.data_dir.run(id).spec();
        spec.map_or(true, |spec| {
            spec.is_some_and(|spec| spec.container_spec.is_some())
        })
    }
}

/// Builds the failure cause for a resource that could not be prepared.
fn prepare_failure(blocker: StartBlocker, message: String) -> ExitCause {
    ExitCause::NotProvisioned {
        obstacle: blocker,
        message,
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn preparation_finishes_before_release() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let (events, _inbox) = mpsc::channel(64);
        let gatherer =
            RunPreparer::open(data_dir.clone(), events, PreparerConfig::default()).unwrap();
        let id = RunId::new("u", 0).unwrap();
        // Without a server, its content cannot be loaded.
        let volume = json!({"name": "v", "configMap": {"name": "c"}});
        let pod = serde_json::from_value(json!({"members": [], "volumes": [volume]}));
        let spec = RunSpec {
            container_spec: Some(pod.unwrap()),
            ..RunSpec::default()
        };
        data_dir.run(&id).create(&spec).unwrap();
        let stop = CancellationToken::new();
        let mut preparing = std::pin::pin!(gatherer.prepare(&id, &stop));
        assert!(preparing.as_mut().now_or_never().is_none());
        let guard = || gatherer.locks.lock("u.0").now_or_never();
        assert!(guard().is_none());
        stop.cancel();
        assert!(matches!(preparing.await, PrepareOutcome::Stopped));
        assert!(guard().is_some());
        gatherer.release(&id).await;
    }
}

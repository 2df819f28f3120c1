//! Prepares everything that a run needs before it starts (fetched files, volumes, environment,
//! images, network, devices) and builds its launch plans.
//!
//! Each step does its own waiting and retrying. `release` frees a run's resources.

mod archived_images;
mod containers;
mod devices;
mod fetched;
mod host_paths;
mod images;
mod parent;
mod persistent;
mod run_network;
mod scrub;
mod uploads;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs, io};

use stoa_image::edge::ImageManager;
use stoa_image::edge::fetch::Fetcher;
use stoa_image::edge::fetch::download::DownloadTimeouts;
use stoa_image::image_store::ImageGcPressure;
use stoa_image::sources::RegistryOptions;
use stoa_manifests::kinds::agent::STARTS_FAILING;
use stoa_manifests::resources::Resources;
use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::disk_space::{DiskThreshold, shortage};
use stoa_runtime::edge::files::data_dir::{AgentDataDir, remove_tree};
use stoa_runtime::edge::files::disk_space::measure;
use stoa_runtime::edge::keyed_mutex::KeyedMutex;
use stoa_runtime::edge::process::downtime;
use stoa_runtime::{ExitCause, RunId, RunSpec, StartBlocker};
use tokio::sync::mpsc;
use tokio::task::{JoinSet, spawn_blocking};
use tokio_util::sync::CancellationToken;
use tracing::warn;

pub(crate) use self::containers::{ContainerPlanRequest, PrepareProgress, PreparedRun};
use super::device_plugins::DevicePlugins;
use super::gpu::{GpuAllocator, GpuSearchPaths};
use super::service_network::ServiceNetwork;
use super::sync::address::AddressTracker;
use super::sync::inventory::InventoryUploader;
use super::sync::loaded_images::LoadedImageSync;
use super::volume::{LazyClient, VolumeManager};
use crate::edge::http::probe_counts::ProbeCounts;
use crate::task::Event;
use stoa_network::NetworkOptions;
use stoa_network::edge::NetworkManager;
use stoa_network::edge::problem::ProblemCondition;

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
    pub(crate) images: Arc<ImageManager>,
    pub(crate) loaded_images: Arc<LoadedImageSync>,
    pub(crate) volumes: Arc<VolumeManager>,
    pub(crate) networks: NetworkManager,
    pub(crate) services: Arc<ServiceNetwork>,
    pub(crate) probe_counts: Arc<ProbeCounts>,
    pub(crate) gpus: Arc<GpuAllocator>,
    pub(crate) device_plugins: Arc<DevicePlugins>,
    /// The result of the agent's test of a start.
    pub(crate) starts_failing: ProblemCondition,
    address: AddressTracker,
    min_free: DiskThreshold,
    events: mpsc::Sender<Event>,
    /// Serializes preparation and release per run ID.
    locks: KeyedMutex<()>,
    /// Serializes the downloads of archives per image name.
    archive_locks: KeyedMutex<()>,
    hidden_dir: Option<PathBuf>,
    program: PathBuf,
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
    /// The agent's address.
    pub(crate) address: AddressTracker,
    /// The resources that the agent offers.
    pub(crate) allocatable: Resources,
    /// Whether it offers the GPUs that it finds.
    pub(crate) detects_gpus: bool,
    /// The API server client.
    pub(crate) client: LazyClient,
    /// The cluster's Services.
    pub(crate) services: Arc<ServiceNetwork>,
    /// A directory that containers do not see when they mount one of its parents.
    pub(crate) hidden_dir: Option<PathBuf>,
    /// Stoa's program, which provides Slurm's commands to scripts.
    pub(crate) program: PathBuf,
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
            address: AddressTracker::default(),
            allocatable: Resources::default(),
            detects_gpus: false,
            client: LazyClient::default(),
            services: Arc::default(),
            hidden_dir: None,
            program: PathBuf::new(),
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
        let images = Arc::new(
            ImageManager::open(data_dir.clone())?
                .with_min_free(config.min_free)
                .with_registries(config.registries),
        );
        let device_plugins = DevicePlugins::open(data_dir.clone(), config.allocatable.clone())?;
        let volumes = VolumeManager::new(data_dir.clone(), config.client.clone())
            .with_limits(events.clone(), config.min_free)
            .with_allocatable(config.allocatable);
        let networks = NetworkManager::open(data_dir.clone(), config.networks)?;
        if downtime::has_rebooted(data_dir.root())? {
            volumes.invalidate_projected_files()?;
            networks.remove_lease_records()?;
        }
        Ok(Self {
            fetcher: Fetcher::new(
                data_dir.clone(),
                config.min_free,
                DownloadTimeouts::default(),
            ),
            loaded_images: Arc::new(LoadedImageSync::new(images.clone(), config.client)),
            images,
            volumes: Arc::new(volumes),
            networks,
            gpus: Arc::new(GpuAllocator::open(
                data_dir.clone(),
                &GpuSearchPaths::default(),
                config.detects_gpus,
            )?),
            device_plugins: Arc::new(device_plugins),
            services: config.services,
            probe_counts: Arc::default(),
            starts_failing: ProblemCondition::new(STARTS_FAILING),
            address: config.address,
            min_free: config.min_free,
            data_dir,
            events,
            locks: KeyedMutex::default(),
            archive_locks: KeyedMutex::default(),
            hidden_dir: config.hidden_dir,
            program: config.program,
        })
    }

    /// Fetches the files of a plain command, which needs nothing else.
    pub(crate) async fn prepare_command(
        &self,
        id: &RunId,
        stop: &CancellationToken,
    ) -> PrepareOutcome {
        let outcome = match self.data_dir.run(id).spec() {
            Ok(spec) => self.fetch_files(id, &spec.unwrap_or_default(), stop).await,
            Err(error) => PrepareOutcome::Failed(ExitCause::NotPrepared {
                message: format!("the agent cannot read the run's spec: {error}"),
            }),
        };
        self.fetcher.unregister(id);
        if stop.is_cancelled() {
            PrepareOutcome::Stopped
        } else {
            outcome
        }
    }

    /// Reads the run's seccomp profiles from the agent's `seccomp` directory, or else the kubelet's.
    fn read_seccomp_profiles(
        &self,
        pod: &RunContainers,
    ) -> Result<BTreeMap<String, String>, String> {
        let dir = self.data_dir.root().join("seccomp");
        let texts = pod.seccomp_profiles().into_iter().map(|name| {
            let own = dir.join(name);
            let copied =
                super::kubelet_dirs::seccomp_profiles(&self.data_dir).map(|dir| dir.join(name));
            let file = match copied {
                Some(copied) if !own.exists() => copied,
                _ => own,
            };
            let text = fs::read_to_string(&file).map_err(|error| {
                let file = file.display();
                format!("cannot read the seccomp profile {file}: {error}")
            })?;
            Ok((name.to_owned(), text))
        });
        texts.collect()
    }

    /// Releases the host resources of a finished run. Idempotent.
    pub(crate) async fn release(&self, id: &RunId) {
        let spec = match self.data_dir.run(id).spec() {
            // A plain command has no resources besides its files, and a tenant's its own `/tmp`.
            Ok(
                None
                | Some(RunSpec {
                    container_spec: None,
                    namespace_user: None,
                    ..
                }),
            ) => return,
            read => read.ok().flatten(),
        };
        let _guard = self.locks.lock(&id.to_string()).await;
        if let Err(error) = self.release_network(id, spec.as_ref()).await {
            warn!(run = %id, %error, "cannot tear down the run's network; will retry when the agent restarts");
        }
        let containers = spec.and_then(|spec| spec.container_spec);
        let run = id.clone();
        let volumes = self.volumes.clone();
        let images = self.images.clone();
        let gpus = self.gpus.clone();
        let dir = self.data_dir.run(id);
        let device_plugins = self.device_plugins.clone();
        let released = spawn_blocking(move || {
            gpus.release(&run);
            device_plugins.release(&run);
            images.release(&run);
            let scrubbed = scrub::scrub_secrets(&dir, containers.as_ref());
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

    /// Runs forever: keeps the agent's volumes and plugins in step with the cluster. `cluster` changes
    /// when that was restored from a snapshot.
    pub(crate) async fn sync(
        self: Arc<Self>,
        (client, agent): (kube::Client, String),
        inventory: Arc<InventoryUploader>,
        csi_timeout: Duration,
    ) {
        let volumes = self.volumes.persistent.clone();
        let csi = self.volumes.csi.clone();
        let api = || (client.clone(), agent.clone());
        let plugins = &self.device_plugins;
        let mut tasks = JoinSet::new();
        tasks.spawn(volumes.run(client.clone(), agent.clone(), inventory.clone()));
        tasks.spawn(csi.run(api(), inventory.subscribe_synced(), csi_timeout));
        tasks.spawn(
            plugins
                .clone()
                .run(client.clone(), agent.clone(), self.gpus.clone()),
        );
        tokio::join!(
            tasks.join_all(),
            Box::pin(self.starts_failing.report(&client, &agent)),
            Box::pin(self.gpus.condition.report(&client, &agent)),
            Box::pin(self.gpus.failing.report(&client, &agent))
        );
    }

    /// Runs forever: refreshes volumes, repairs networks, and collects unused networks and images.
    pub(crate) async fn run_maintenance(self: Arc<Self>) {
        let volumes = self.volumes.clone().run_maintenance();
        tokio::join!(
            self.networks.collect_garbage(),
            Box::pin(self.networks.reconcile_host()),
            volumes,
            self.collect_images()
        );
    }

    /// Image garbage collection: removes long-unused images, or all unused images under disk
    /// pressure.
    async fn collect_images(&self) {
        for tick in 0..u64::MAX {
            tokio::time::sleep(DISK_CHECK_INTERVAL).await;
            let images = self.images.clone();
            let data_dir = self.data_dir.clone();
            let min_free = self.min_free;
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
        let mut preparing = std::pin::pin!(gatherer.prepare(&id, &spec, &|_| {}, &stop));
        assert!(preparing.as_mut().now_or_never().is_none());
        let guard = || gatherer.locks.lock("u.0").now_or_never();
        assert!(guard().is_none());
        stop.cancel();
        assert!(matches!(preparing.await, Ok(None)));
        assert!(guard().is_some());
        gatherer.release(&id).await;
    }
}

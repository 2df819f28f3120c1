//! Provides runs with their volumes, and with environment variables from ConfigMaps, Secrets and
//! the downward API.
//!
//! `config_client.rs` fetches ConfigMaps and Secrets from the servers, `crate::volume` computes
//! each volume's content, and `provisioner.rs` writes it to disk. `refresh.rs` polls for changes,
//! `atomic_writer.rs` updates files atomically, `empty_dir.rs` and `host_path.rs` implement the
//! emptyDir and hostPath volume types, and `volume_dirs.rs` removes the volumes.
//! `persistent.rs` has the volumes that outlive their runs, and `csi.rs` those of CSI plugins.

mod atomic_writer;
mod claim_usage;
mod config_client;
mod container_env;
mod csi;
mod empty_dir;
mod fs_group;
mod host_path;
pub(crate) mod namespace_files;
mod persistent;
mod pod_dirs;
mod provisioner;
mod refresh;
mod sandbox_path;
mod sweep;
pub(crate) mod teardown;
mod volume_dirs;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_client::Backoff;
use stoa_image::login::PullSecret;
use stoa_manifests::resources::{MEM, Resources};
use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::host;
use stoa_runtime::{RunId, RunSpec, StopReason};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

pub(crate) use self::claim_usage::ClaimUsages;
pub(crate) use self::config_client::LazyClient;
use self::config_client::{ConfigClient, TaskConfigSnapshot};
use self::csi::CsiVolumes;
pub(crate) use self::empty_dir::PATH as TOOLS_PATH;
pub(crate) use self::persistent::migrations::release_kept_space;
pub(crate) use self::persistent::transfer::{TransferDirection, TransferRequest, TransferStreams};
pub(crate) use self::persistent::{PersistentOwner, PersistentVolumes, known_volumes};
use self::provisioner::{MeasuredVolume, VolumeProvisioner};
pub(crate) use self::volume_dirs::not_enforced;
use crate::task::{Event, RunFailure};
use crate::volume::{
    self, ConfigSources, DownwardIdentity, IssuedTokens, ResolvedContent, VolumeConfigError,
};

/// Interval between size checks of emptyDir volumes whose limit the kernel does not enforce.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Number of size checks between two polls for changed ConfigMaps and Secrets. With this value, a
/// change reaches the volume's files within a minute.
const CHECKS_PER_REFRESH: u32 = 3;

/// Interval between polls for the few runs whose volumes show their labels, annotations or
/// resources.
const METADATA_INTERVAL: Duration = Duration::from_secs(2);

/// Number of size checks between two scans for leftover volumes of finished runs.
const CHECKS_PER_SWEEP: u32 = 60;

/// Initial and maximum backoff while waiting for a missing ConfigMap or Secret, in milliseconds.
const MISSING_BACKOFF_MS: (u64, u64) = (500, 10_000);

const CANCELLED: &str = "cancelled before its volumes were ready";

/// The volumes, environment variables and pull secrets prepared for a run.
pub(crate) struct PreparedVolumes {
    /// The host path of each volume.
    pub(crate) volumes: BTreeMap<String, PathBuf>,
    /// The environment variables of each container, including those in its `env` field. IP
    /// addresses are filled in later.
    pub(crate) env: BTreeMap<String, BTreeMap<String, String>>,
    /// The Secrets with registry credentials.
    pub(crate) pull_secrets: Vec<PullSecret>,
    /// The text of a pilot's script.
    pub(crate) script: Option<String>,
}

/// Manages the volumes of all runs.
pub(crate) struct VolumeManager {
    data_dir: Arc<AgentDataDir>,
    provisioner: Arc<VolumeProvisioner>,
    pub(crate) persistent: Arc<PersistentVolumes>,
    pub(crate) csi: Arc<CsiVolumes>,
    pub(crate) claim_usages: Arc<ClaimUsages>,
    config_client: ConfigClient,
    /// The host's resources.
    capacity: Resources,
    /// The resources that the agent offers.
    allocatable: Resources,
    tracked: Mutex<BTreeMap<RunId, TrackedVolumes>>,
    events: Option<mpsc::Sender<Event>>,
}

/// A run whose volumes must be refreshed or size-checked.
#[derive(Clone)]
struct TrackedVolumes {
    task_ref: DownwardIdentity,
    pod: Arc<RunContainers>,
    /// The version of the ConfigMaps and Secrets from which the run's volume files were generated.
    /// Empty after an agent restart.
    version: String,
    /// The tokens in the volume files. Empty after an agent restart, until they are renewed.
    tokens: IssuedTokens,
    measured: Vec<MeasuredVolume>,
}

impl VolumeManager {
    pub(crate) fn new(data_dir: Arc<AgentDataDir>, client: LazyClient) -> Self {
        Self {
            provisioner: Arc::new(VolumeProvisioner::new(Arc::clone(&data_dir))),
            persistent: Arc::new(PersistentVolumes::new(
                Arc::clone(&data_dir),
                DiskThreshold::from_bytes(0),
                None,
            )),
            csi: Arc::new(CsiVolumes::new(Arc::clone(&data_dir), client.clone())),
            claim_usages: Arc::default(),
            config_client: ConfigClient::new(client),
            capacity: host::measure(data_dir.root()).capacity(),
            allocatable: Resources::default(),
            tracked: Mutex::default(),
            events: None,
            data_dir,
        }
    }

    /// Sets the channel through which runs are stopped when their volume is too full or has failed,
    /// and the disk space that persistent volumes leave free.
    pub(crate) fn with_limits(self, events: mpsc::Sender<Event>, min_free: DiskThreshold) -> Self {
        let data_dir = Arc::clone(&self.data_dir);
        let events = Some(events);
        Self {
            persistent: Arc::new(PersistentVolumes::new(data_dir, min_free, events.clone())),
            events,
            ..self
        }
    }

    /// Sets the resources that the agent offers.
    pub(crate) fn with_allocatable(self, allocatable: Resources) -> Self {
        Self {
            allocatable,
            ..self
        }
    }

    /// Creates a run's volumes and its containers' environment. If a required ConfigMap or Secret
    /// is missing, waits for it and reports the wait through `report`. Idempotent.
    ///
    /// # Errors
    /// Returns a message if the task's spec cannot be satisfied.
    pub(crate) async fn prepare(
        &self,
        id: &RunId,
        spec: &RunSpec,
        pod: &RunContainers,
        report: &(dyn Fn(String) + Send + Sync),
        stop: &CancellationToken,
    ) -> Result<PreparedVolumes, String> {
        let me = task_ref(id, spec);
        let known = self.tracked().get(id).map(|known| known.tokens.clone());
        let mut tokens = known.unwrap_or_default();
        let (content, version) = tokio::select! {
            biased;
            () = stop.cancelled() => return Err(CANCELLED.to_owned()),
            content = self.resolve_content(&me, spec, pod, &mut tokens, report) => content?,
        };
        let ResolvedContent {
            env,
            files,
            pull_secrets,
            script,
        } = content;
        let kept = self
            .persistent
            .acquire(id, (spec, pod), report, stop.cancelled());
        let kept = Box::pin(kept).await.ok_or(CANCELLED)?;
        let published = self.csi.acquire(id, (spec, pod), report, stop.cancelled());
        let published = Box::pin(published).await.ok_or(CANCELLED)?;
        let provisioner = Arc::clone(&self.provisioner);
        let run = id.clone();
        let pod = Arc::new(pod.clone());
        let allocatable = Some(self.allocatable.get(MEM).floor()).filter(|bytes| *bytes > 0);
        let wanted = Arc::clone(&pod);
        let memory_bytes = spec.limits.memory_bytes.or(allocatable);
        let persistent = Arc::clone(&self.persistent);
        let created = spawn_blocking(move || {
            let created = provisioner.provision(&run, &wanted, &files, memory_bytes);
            created.inspect(|_| provisioner.pod_dirs.ensure(Some(&run), &persistent))
        })
        .await;
        let (mut volumes, measured) = created.map_err(|error| error.to_string())??;
        volumes.extend(kept.into_iter().chain(published));
        self.monitor_claims(id, spec, &pod);
        let tracked = TrackedVolumes {
            task_ref: me,
            pod,
            version,
            tokens,
            measured,
        };
        self.track(id, tracked);
        Ok(PreparedVolumes {
            volumes,
            env,
            pull_secrets,
            script,
        })
    }

    async fn resolve_content(
        &self,
        task_ref: &DownwardIdentity,
        spec: &RunSpec,
        pod: &RunContainers,
        tokens: &mut IssuedTokens,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<(ResolvedContent, String), String> {
        let has_no_references = volume::references(pod).is_empty() && !pod.lacks_script_text();
        let mut backoff = Backoff::exponential(MISSING_BACKOFF_MS.0, MISSING_BACKOFF_MS.1);
        loop {
            let config = async {
                if has_no_references {
                    return Ok(TaskConfigSnapshot::default());
                }
                self.config_client.fetch(task_ref).await
            };
            let issued = self.config_client.ensure_tokens(task_ref, pod, tokens);
            let (config, issued) = Box::pin(futures::future::join(config, issued)).await;
            let created = issued.and(config).and_then(|config| {
                let version = config.version.clone();
                let sources = self.config_sources(task_ref, config, tokens);
                Ok((volume::resolve_content(pod, &sources, &spec.env)?, version))
            });
            match created {
                Ok(created) => return Ok(created),
                Err(VolumeConfigError::Invalid(text)) => return Err(text),
                Err(VolumeConfigError::Missing(text)) => report(format!("waiting for {text}")),
            }
            backoff.sleep().await;
        }
    }

    fn config_sources(
        &self,
        task_ref: &DownwardIdentity,
        config: TaskConfigSnapshot,
        tokens: &IssuedTokens,
    ) -> ConfigSources {
        let default_limits = match task_ref.pod_uid {
            Some(_) => &self.allocatable,
            None => &self.capacity,
        };
        ConfigSources {
            identity: task_ref.clone(),
            labels: config.labels,
            annotations: config.annotations,
            objects: config.objects,
            tokens: tokens.clone(),
            default_limits: default_limits.clone(),
        }
    }

    /// Tracks a run if its volumes need refreshing or size checks.
    fn track(&self, id: &RunId, tracked: TrackedVolumes) {
        if volume::needs_refresh(&tracked.pod) || !tracked.measured.is_empty() {
            self.tracked().insert(id.clone(), tracked);
        }
    }

    /// Removes the volumes of a finished run. Idempotent.
    ///
    /// # Errors
    /// An I/O error. A later sweep removes what is left.
    pub(crate) fn release(&self, id: &RunId) -> io::Result<()> {
        self.tracked().remove(id);
        self.provisioner.pod_dirs.remove(id);
        self.claim_usages.forget(id);
        self.csi.release(id);
        let released = self.persistent.release(id);
        self.provisioner.dirs.remove(id).and(released)
    }

    /// Makes every run write its projected files again before it starts.
    pub(crate) fn invalidate_projected_files(&self) -> io::Result<()> {
        for id in self.provisioner.dirs.list_runs() {
            for root in [self.data_dir.volumes(), self.data_dir.secret_volumes()] {
                atomic_writer::remove_checksums(&root.join(id.to_string()))?;
            }
        }
        Ok(())
    }

    /// Unmounts the volumes of all runs, and keeps their data on disk.
    pub(crate) fn unmount_all(&self) {
        if let Err(error) = pod_dirs::remove_all(&self.data_dir) {
            warn!(%error, "cannot remove the directories of Pods");
        }
        // This also waits for a resize that began when the last run ended, and has mounted its volume.
        if let Err(error) = self.persistent.unmount_all() {
            warn!(%error, "cannot unmount the persistent volumes");
        }
        for id in &self.provisioner.dirs.list_runs() {
            self.tracked().remove(id);
            if let Err(error) = self.provisioner.dirs.unmount(id) {
                warn!(run = %id, %error, "cannot unmount the run's volumes");
            }
        }
    }

    /// Recovers the existing volumes, then runs forever: refreshes files, checks sizes and removes
    /// leftovers.
    pub(crate) async fn run_maintenance(self: Arc<Self>) {
        let all = Arc::clone(&self);
        spawn_blocking(move || all.monitor_recovered_claims());
        let mut ticks = interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut metadata_ticks = interval(METADATA_INTERVAL);
        metadata_ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut checks = 0_u32;
        loop {
            tokio::select! {
                biased;
                _ = ticks.tick() => {}
                _ = metadata_ticks.tick() => {
                    if self.reload_resources() {
                        self.refresh(volume::shows_resources).await;
                    }
                    self.refresh(volume::shows_metadata).await;
                    continue;
                }
            }
            if checks.is_multiple_of(CHECKS_PER_SWEEP) {
                let all = Arc::clone(&self);
                let swept = spawn_blocking(move || all.sweep()).await;
                if let Err(error) = swept {
                    warn!(%error, "the scan for leftover volumes failed");
                }
            }
            if checks.is_multiple_of(CHECKS_PER_REFRESH) && self.config_client.is_connected() {
                self.renew_tokens().await;
                self.refresh(volume::needs_refresh).await;
            }
            self.enforce_size_limits().await;
            checks = checks.wrapping_add(1);
        }
    }

    /// Evicts runs whose emptyDir exceeds its `sizeLimit`, or whose persistent volume its size.
    async fn enforce_size_limits(&self) {
        let all: Vec<(RunId, Vec<MeasuredVolume>)> = {
            let tracked = self.tracked();
            let watched = tracked.iter().filter(|(_, one)| !one.measured.is_empty());
            watched
                .map(|(id, one)| (id.clone(), one.measured.clone()))
                .collect()
        };
        let persistent = Arc::clone(&self.persistent);
        let measured = spawn_blocking(move || {
            let full = |(id, watched): (RunId, Vec<MeasuredVolume>)| {
                let message = watched.iter().find_map(MeasuredVolume::limit_violation)?;
                Some((id, message))
            };
            let all = all.into_iter().filter_map(full);
            all.chain(persistent.size_violations()).collect::<Vec<_>>()
        });
        for (id, message) in measured.await.unwrap_or_default() {
            self.evict(id, message).await;
        }
    }

    async fn evict(&self, id: RunId, message: String) {
        info!(run = %id, "{message}");
        // Stop measuring the run's volumes, so that the run is evicted only once.
        if let Some(tracked) = self.tracked().get_mut(&id) {
            tracked.measured.clear();
        }
        let Some(events) = &self.events else {
            return;
        };
        let failure = RunFailure {
            stop: StopReason::Evicted,
            message,
            grace_ms: None,
        };
        // The send only fails while the agent is shutting down.
        let _stopping = events.send(Event::Failing(id, failure)).await;
    }

    fn tracked(&self) -> MutexGuard<'_, BTreeMap<RunId, TrackedVolumes>> {
        self.tracked.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn task_ref(id: &RunId, spec: &RunSpec) -> DownwardIdentity {
    let run = spec.container_spec.as_ref();
    let pod = run.and_then(|run| run.pod.as_deref());
    let account = pod.map(|pod| pod.service_account_name.as_str());
    let account = account.filter(|name| !name.is_empty());
    DownwardIdentity {
        namespace: spec.namespace.clone(),
        name: spec.name.clone(),
        uid: id.uid().to_owned(),
        // The agent sets this variable for every command, and tasks cannot override it.
        agent: spec.env.get("STOA_AGENT").cloned().unwrap_or_default(),
        pod_uid: pod.map(|pod| pod.uid.clone()),
        service_account: account.unwrap_or("default").to_owned(),
    }
}

#[cfg(test)]
mod tests;

//! Measures the claims that runs mount, for `/metrics`, `/v1/usage` and their condition `FillingUp`.
//! Each has its own task, so that a volume that hangs delays no other.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use stoa_manifests::kinds::Volume;
use stoa_manifests::wire::{ClaimUsage, CsiRequest};
use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::{RunId, RunSpec};
use tokio::sync::oneshot;
use tokio::time::sleep;
use tracing::debug;

use super::{CsiVolumes, PersistentVolumes, VolumeManager};
use crate::metrics_page::MetricsPage;
use crate::volume::usage::{VolumeAmounts, VolumeStats};

const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// The interval after a slow measurement, such as a walk of many files. It is the kubelet's.
const SLOW_MEASURE_INTERVAL: Duration = Duration::from_secs(60);
const SLOW_MEASUREMENT: Duration = Duration::from_millis(500);

/// An unchanged result is reported again after this many rounds, because a restore can undo it.
const ROUNDS_PER_REPORT: u64 = 12;

/// The last measurement of each mounted claim.
#[derive(Debug, Default)]
pub(crate) struct ClaimUsages(Mutex<BTreeMap<MountedClaim, Option<VolumeStats>>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct MountedClaim {
    namespace: String,
    name: String,
    run: RunId,
}

/// What knows the usage of a claim.
#[derive(Clone)]
enum ClaimStatsSource {
    /// The Volume of this name.
    Volume(Arc<PersistentVolumes>, String),
    /// The plugin or the mount of the PersistentVolume of this name.
    Csi(String),
    /// The file system at the path of a `local` PersistentVolume.
    Path(String),
}

struct ClaimMonitor {
    claim: MountedClaim,
    task: String,
    source: ClaimStatsSource,
    usages: Arc<ClaimUsages>,
    csi: Arc<CsiVolumes>,
    data_dir: Arc<AgentDataDir>,
}

impl ClaimUsages {
    /// Returns `kubelet_volume_stats_*`.
    pub(crate) fn metrics(&self) -> String {
        let mut page = MetricsPage::default();
        for ((namespace, name), stats) in self.measured() {
            let labels = [
                ("namespace", &*namespace),
                ("persistentvolumeclaim", &*name),
            ];
            stats.add_to(&mut page, &labels);
        }
        page.into_text()
    }

    pub(crate) fn list(&self) -> Vec<ClaimUsage> {
        let usage = |((namespace, name), stats): (_, VolumeStats)| ClaimUsage {
            namespace,
            name,
            used_bytes: stats.bytes.used,
            capacity_bytes: stats.bytes.total,
            used_inodes: stats.inodes.used,
            capacity_inodes: stats.inodes.total,
        };
        self.measured().into_iter().map(usage).collect()
    }

    /// Returns the measurements by namespace and name, once for a claim that several runs mount.
    fn measured(&self) -> BTreeMap<(String, String), VolumeStats> {
        let all = self.lock();
        let measured = all.iter().filter_map(|(claim, stats)| {
            Some(((claim.namespace.clone(), claim.name.clone()), (*stats)?))
        });
        measured.collect()
    }

    pub(super) fn forget(&self, run: &RunId) {
        self.lock().retain(|claim, _| claim.run != *run);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<MountedClaim, Option<VolumeStats>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl VolumeManager {
    /// Measures the claims of the runs that an earlier agent has started. Blocks.
    pub(super) fn monitor_recovered_claims(&self) {
        for id in self.data_dir.running_runs().unwrap_or_default() {
            if let Ok(Some(spec)) = self.data_dir.run(&id).spec()
                && let Some(pod) = &spec.container_spec
            {
                self.monitor_claims(&id, &spec, pod);
            }
        }
    }

    /// Measures a run's claims until it ends. Idempotent.
    pub(super) fn monitor_claims(&self, id: &RunId, spec: &RunSpec, pod: &RunContainers) {
        for volume in &pod.volumes {
            let Some(reference) = &volume.persistent_volume_claim else {
                continue;
            };
            let claim = MountedClaim {
                namespace: spec.namespace.clone(),
                name: reference.claim_name.clone(),
                run: id.clone(),
            };
            if let Some(source) = self.stats_source(volume, pod)
                && self
                    .claim_usages
                    .lock()
                    .insert(claim.clone(), None)
                    .is_none()
            {
                let monitor = ClaimMonitor {
                    claim,
                    task: spec.name.clone(),
                    source,
                    usages: Arc::clone(&self.claim_usages),
                    csi: Arc::clone(&self.csi),
                    data_dir: Arc::clone(&self.data_dir),
                };
                tokio::spawn(monitor.run());
            }
        }
    }

    fn stats_source(&self, volume: &Volume, pod: &RunContainers) -> Option<ClaimStatsSource> {
        if let Some(name) = pod.csi_claims.get(&volume.name) {
            Some(ClaimStatsSource::Csi(name.clone()))
        } else if let Some(data) = &volume.persistent {
            let volumes = Arc::clone(&self.persistent);
            Some(ClaimStatsSource::Volume(volumes, data.name.clone()))
        } else if pod.local_claims.contains(&volume.name) {
            Some(ClaimStatsSource::Path(volume.host_path.clone()?.path))
        } else {
            // A `hostPath` would only show the host's disk. The kubelet leaves it out too.
            None
        }
    }
}

impl ClaimMonitor {
    async fn run(self) {
        let mut reported: Option<Option<&'static str>> = None;
        for round in 0_u64.. {
            let started = Instant::now();
            let stats = Box::pin(self.measure()).await;
            let is_slow = started.elapsed() > SLOW_MEASUREMENT;
            if !self.store(stats) {
                break;
            }
            if let Some(stats) = stats {
                let message = stats.filling_up(reported.flatten().is_some());
                if reported != Some(message) || round.is_multiple_of(ROUNDS_PER_REPORT) {
                    reported = Box::pin(self.report(message)).await.then_some(message);
                }
            }
            sleep(if is_slow {
                SLOW_MEASURE_INTERVAL
            } else {
                MEASURE_INTERVAL
            })
            .await;
        }
    }

    /// Returns false once the run has ended.
    fn store(&self, stats: Option<VolumeStats>) -> bool {
        let run = &self.claim.run;
        if self.data_dir.run(run).is_finished().unwrap_or(false) {
            self.usages.forget(run);
        }
        let mut all = self.usages.lock();
        all.get_mut(&self.claim).map(|last| *last = stats).is_some()
    }

    async fn measure(&self) -> Option<VolumeStats> {
        let run = self.claim.run.clone();
        let measured = match self.source.clone() {
            ClaimStatsSource::Volume(volumes, name) => {
                on_own_thread(move || volumes.stats(&run, &name)).await
            }
            ClaimStatsSource::Csi(key) => self.csi.stats(&run, &key).await,
            ClaimStatsSource::Path(path) => {
                on_own_thread(move || file_system_stats(Path::new(&path))).await
            }
        };
        measured
            .inspect_err(|error| debug!(claim = self.claim.name, %error, "cannot measure a claim"))
            .ok()
    }

    /// Returns whether a server has accepted the report.
    async fn report(&self, message: Option<&str>) -> bool {
        let request = CsiRequest::ClaimUsage {
            namespace: self.claim.namespace.clone(),
            task: self.task.clone(),
            uid: self.claim.run.uid().to_owned(),
            claim: self.claim.name.clone(),
            filling_up: message.map(str::to_owned),
        };
        let sent = self.csi.request(&request).await;
        sent.inspect_err(|error| debug!(%error, "cannot report the usage of a claim"))
            .is_ok()
    }
}

/// A dead NFS server blocks the call permanently, and a stopping agent waits for Tokio's own threads.
pub(super) async fn on_own_thread(
    measure: impl FnOnce() -> io::Result<VolumeStats> + Send + 'static,
) -> io::Result<VolumeStats> {
    let (done, result) = oneshot::channel();
    thread::Builder::new().spawn(move || drop(done.send(measure())))?;
    result.await.map_err(io::Error::other)?
}

/// Measures the file system of a directory. It fails for a block device.
pub(super) fn file_system_stats(dir: &Path) -> io::Result<VolumeStats> {
    let found = rustix::fs::statvfs(dir.join("."))?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Ok(VolumeStats {
        bytes: VolumeAmounts {
            total: bytes(found.f_blocks),
            used: bytes(found.f_blocks.saturating_sub(found.f_bfree)),
            available: bytes(found.f_bavail),
        },
        inodes: VolumeAmounts {
            total: found.f_files,
            used: found.f_files.saturating_sub(found.f_ffree),
            available: found.f_ffree,
        },
    })
}

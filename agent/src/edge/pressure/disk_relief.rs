//! Ends a shortage of disk space or inodes. `crate::pressure::disk` decides what is taken.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::kinds::{RemovedFiles, RemovedFilesKind};
use stoa_runtime::RunId;
use stoa_runtime::disk_space::{
    DiskShortage, DiskThreshold, FilesystemStats, imminent_exhaustion, safe_ms, shortage,
};
use stoa_runtime::edge::files::data_dir::{AgentDataDir, remove_tree};
use stoa_runtime::edge::files::disk_space::{
    clear_fetch_cache, measure, remove_run_files, remove_with_record,
};
use stoa_runtime::edge::files::journal;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::process::kill;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::disk_meter::{DiskMeter, FileLocation};
use super::index_files::remove_above;
use super::{CHECK_INTERVAL, RunEvictor};
use crate::edge::sync::inventory::RunListQuery;
use crate::pressure::disk::{DiskAction, DiskRelief, FileOwner, RunStage};
use crate::task::{Event, RunNote};

/// A disk that would be full within this time cannot wait for the grace period.
const FULL_DISK_HORIZON: Duration = Duration::from_secs(2);

/// The shortest time between two checks of the free space. One takes a microsecond.
const DISK_INTERVAL_MIN: Duration = Duration::from_millis(25);

/// The shortest time between two measurements of all runs, unless the disk is about to be full.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);

/// How long the measurement of kept runs may delay the eviction of a fast writer.
const URGENT_MEASUREMENT_MAX: Duration = Duration::from_millis(100);

/// The message starts with the same words as the kubelet's.
const OUTPUT_EVICTION: &str = "The node was low on resource: ephemeral-storage. The output of the \
                               pilot's indexes is above their requests";

/// Interval at which the runs that have ended are measured in advance.
const ENDED_RUNS_INTERVAL: Duration = Duration::from_secs(60);

/// Removes files and evicts runs while the disk is short.
#[derive(Debug)]
pub(super) struct DiskReliever {
    evictor: Arc<RunEvictor>,
    run_queries: mpsc::Sender<RunListQuery>,
    threshold: DiskThreshold,
    meter: Arc<DiskMeter>,
}

/// A shortage in progress.
struct OngoingShortage {
    relief: DiskRelief,
    evicted: BTreeSet<RunId>,
    next_measurement: Instant,
}

impl DiskReliever {
    pub(super) fn new(
        evictor: Arc<RunEvictor>,
        run_queries: mpsc::Sender<RunListQuery>,
        threshold: DiskThreshold,
    ) -> Self {
        Self {
            meter: Arc::new(DiskMeter::new(evictor.data_dir.clone(), threshold)),
            evictor,
            run_queries,
            threshold,
        }
    }

    /// Runs forever.
    pub(super) async fn run(&self) {
        tokio::join!(self.watch(), self.measure_ended_runs());
    }

    async fn measure_ended_runs(&self) {
        loop {
            sleep(ENDED_RUNS_INTERVAL).await;
            if let Ok(owners) = self.owners().await {
                let meter = self.meter.clone();
                let _is_repeated = spawn_blocking(move || meter.measure_ended(&owners)).await;
            }
        }
    }

    async fn watch(&self) {
        let mut ongoing = None;
        let mut previous = None;
        loop {
            let began = Instant::now();
            let Ok(stats) = measure(self.evictor.data_dir.root()) else {
                sleep(CHECK_INTERVAL).await;
                continue;
            };
            let is_urgent = previous
                .replace((began, stats))
                .is_some_and(|(at, before)| {
                    let intervals = FULL_DISK_HORIZON.as_millis() / (began - at).as_millis().max(1);
                    imminent_exhaustion(before, stats, self.threshold, intervals.max(1) as u64)
                        .is_some()
                });

            let short = shortage(stats, self.threshold, false)
                .or_else(|| shortage(stats, self.threshold, ongoing.is_some()));
            if let Some(short) = short {
                let state = ongoing.get_or_insert_with(|| OngoingShortage {
                    relief: DiskRelief::new(clock::now_ms()),
                    evicted: BTreeSet::new(),
                    next_measurement: began,
                });
                if is_urgent || began >= state.next_measurement {
                    if let Err(error) = self.relieve(state, short, is_urgent).await {
                        warn!(%error, "cannot measure the disk usage of tasks");
                    }
                    let pause = (began.elapsed() * 4).clamp(MEASUREMENT_INTERVAL, CHECK_INTERVAL);
                    state.next_measurement = Instant::now() + pause;
                }
            } else if ongoing.take().is_some() {
                self.meter.end_shortage();
            }

            let safe = Duration::from_millis(safe_ms(stats, self.threshold));
            let pause = safe.max(began.elapsed());
            sleep(pause.clamp(DISK_INTERVAL_MIN, CHECK_INTERVAL)).await;
        }
    }

    async fn relieve(
        &self,
        state: &mut OngoingShortage,
        short: DiskShortage,
        is_urgent: bool,
    ) -> io::Result<()> {
        if is_urgent {
            state.relief.hurry();
        }
        let data_dir = self.evictor.data_dir.clone();
        let threshold = self.threshold;
        let has_enough = move |stats: FilesystemStats| shortage(stats, threshold, true).is_none();
        spawn_blocking(move || {
            clear_fetch_cache(&data_dir, || {
                measure(data_dir.root()).map_or(true, has_enough)
            });
        })
        .await?;

        let mut owners = self.owners().await?;
        state.evicted.retain(|id| owners.contains_key(id));
        for (id, owner) in &mut owners {
            if owner.stage == RunStage::Running && state.evicted.contains(id) {
                owner.stage = RunStage::Untouchable;
            }
        }
        let owners = Arc::new(owners);

        // An administrator may have removed files of ended runs since they were measured. So a plan
        // only holds if its namespaces were measured for it, or if it stops a fast writer.
        let mut measured = BTreeSet::new();
        loop {
            let meter = self.meter.clone();
            let listed = owners.clone();
            let deadline = (is_urgent && measured.is_empty())
                .then(|| Instant::now().into_std() + URGENT_MEASUREMENT_MAX);
            let measurement = spawn_blocking(move || meter.measure(short, &listed, deadline));
            let (disk, locations) = measurement.await??;
            let plan = state.relief.plan(&disk, clock::now_ms());
            let owner = |index: usize| &disk.runs[index].owner;
            let namespaces = plan.iter().map(|(index, _)| &owner(*index).namespace);
            let namespaces: BTreeSet<String> = namespaces.cloned().collect();
            let stops_writer = is_urgent && matches!(plan[..], [(_, DiskAction::Evict(_))]);
            if stops_writer || namespaces.is_subset(&measured) {
                for (index, action) in plan {
                    let location = locations[index].clone();
                    self.perform(state, location, owner(index), action).await;
                }
                self.meter.forget(&namespaces, &owners);
                return Ok(());
            }
            self.meter.forget(&(&namespaces - &measured), &owners);
            measured.extend(namespaces);
        }
    }

    async fn perform(
        &self,
        state: &mut OngoingShortage,
        location: FileLocation,
        owner: &FileOwner,
        action: DiskAction,
    ) {
        match (location, action) {
            (FileLocation::Run(id), DiskAction::Evict(message)) => {
                state.evicted.insert(id.clone());
                self.evict(id, message).await;
            }
            (FileLocation::Run(id), DiskAction::Remove(kind, message)) => {
                let has_ended = owner.stage == RunStage::Ended;
                let removed = self.remove(id, kind, message, move |data_dir, id, removal| {
                    remove_run_files(data_dir, id, removal, has_ended)
                });
                removed.await;
            }
            (FileLocation::IndexFiles { pilot, kept_bytes }, DiskAction::Remove(kind, message)) => {
                let removed = self.remove(pilot, kind, message, move |data_dir, id, removal| {
                    let dir = data_dir.run(id);
                    remove_with_record(&dir, removal, || remove_above(&dir, kept_bytes))
                });
                removed.await;
            }
            (
                FileLocation::IndexOutput { pilot, is_running },
                DiskAction::Remove(kind, message),
            ) => {
                let remove = if is_running {
                    journal::remove_earlier_output
                } else {
                    journal::remove_output
                };
                let removed = self.remove(
                    pilot.clone(),
                    kind,
                    message,
                    move |data_dir, id, removal| {
                        let dir = data_dir.run(id);
                        remove_with_record(&dir, removal, || remove(&dir))
                    },
                );
                // A file system without holes can only free the output once the pilot has ended.
                if !removed.await && is_running {
                    state.evicted.insert(pilot.clone());
                    self.evict(pilot, OUTPUT_EVICTION.to_owned()).await;
                }
            }
            (location @ FileLocation::Run(_), DiskAction::Discard)
            | (location @ FileLocation::DeletedPod(_), _) => self.discard(location).await,
            // These count as ended runs.
            (
                FileLocation::IndexFiles { .. } | FileLocation::IndexOutput { .. },
                DiskAction::Discard | DiskAction::Evict(_),
            ) => {}
        }
    }

    async fn evict(&self, id: RunId, message: String) {
        let dir = self.evictor.data_dir.run(&id);
        let suspended = spawn_blocking(move || {
            // It may have ended by itself during the measurement.
            let is_running = !dir.has_exit().unwrap_or(false);
            if is_running {
                let _is_killed_next = kill::suspend(&dir);
            }
            is_running
        });
        if suspended.await.unwrap_or(true) {
            self.evictor.evict_now(id, message).await;
        }
    }

    /// Announces a removal and calls `remove` with its record. Returns whether that has succeeded.
    async fn remove<F>(&self, id: RunId, kind: RemovedFilesKind, message: String, remove: F) -> bool
    where
        F: FnOnce(&AgentDataDir, &RunId, RemovedFiles) -> io::Result<()> + Send + 'static,
    {
        warn!(run = %id, "{message}");
        self.evictor.record(&id, "FilesRemoved", &message);
        // The servers store whole seconds, and the task manager compares its copy with theirs.
        let at = Timestamp::from_second(Timestamp::now().as_second()).unwrap_or_default();
        let removal = RemovedFiles {
            kind,
            at: Time(at),
            message,
        };
        let note = RunNote::FilesRemoved(removal.clone());
        self.evictor.send(Event::Note(id.clone(), note)).await;

        let data_dir = self.evictor.data_dir.clone();
        let run = id.clone();
        let removed = spawn_blocking(move || remove(&data_dir, &run, removal));
        let removed = removed.await.map_err(io::Error::other).flatten();
        if let Err(error) = &removed {
            warn!(run = %id, %error, "cannot remove the run's files");
        }
        removed.is_ok()
    }

    async fn discard(&self, location: FileLocation) {
        info!(?location, "low disk space: removing an obsolete run");
        let data_dir = self.evictor.data_dir.clone();
        let removed = spawn_blocking(move || match location {
            FileLocation::Run(id) => data_dir.remove(&id),
            FileLocation::DeletedPod(path) => remove_tree(&path),
            // An obsolete pilot is measured as one run.
            FileLocation::IndexFiles { .. } | FileLocation::IndexOutput { .. } => Ok(()),
        });
        if let Err(error) = removed.await.map_err(io::Error::other).flatten() {
            warn!(%error, "cannot remove the files of an obsolete run");
        }
    }

    async fn owners(&self) -> io::Result<BTreeMap<RunId, FileOwner>> {
        let (reply, owners) = oneshot::channel();
        // If the send fails, the reply channel closes too.
        let _stopping = self.run_queries.send(RunListQuery::FileOwners(reply)).await;
        owners.await.map_err(io::Error::other)
    }
}

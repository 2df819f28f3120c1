//! Measures the files of all runs, running or not, for a shortage of disk space or inodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use std::{fs, io};

use stoa_runtime::RunId;
use stoa_runtime::disk_space::{DiskShortage, DiskThreshold, free_wanted};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::disk_space::{measure, removable_logs};
use stoa_runtime::edge::files::{deleted_pods, kept_runs};

use super::files::{DeletedFileHolders, FileUsage, all_run_files, files_below};
use super::index_files::IndexUsage;
use crate::pressure::disk::{DiskMeasurement, FileOwner, RunDiskUsage, RunStage};

/// Where the files of a measured run are.
#[derive(Clone, Debug)]
pub(super) enum FileLocation {
    Run(RunId),
    /// The files of a pilot's ended indexes. Those of an index stay if they are within `kept_bytes`.
    IndexFiles {
        pilot: RunId,
        kept_bytes: Option<u64>,
    },
    /// The output of a pilot's indexes.
    IndexOutput {
        pilot: RunId,
        is_running: bool,
    },
    DeletedPod(PathBuf),
}

#[derive(Clone, Copy, Debug)]
struct MeasuredFiles {
    all: FileUsage,
    logs: FileUsage,
    indexes: IndexUsage,
}

impl MeasuredFiles {
    const fn is_partial(self) -> bool {
        self.all.is_partial || self.indexes.is_partial()
    }
}

/// Remembers the usage of ended runs, so that they do not delay the eviction of a fast writer. All
/// measurements block.
#[derive(Debug)]
pub(super) struct DiskMeter {
    data_dir: Arc<AgentDataDir>,
    threshold: DiskThreshold,
    ended: Mutex<BTreeMap<RunId, MeasuredFiles>>,
    /// There can be very many kept runs, so they are only measured during a shortage.
    kept: Mutex<BTreeMap<RunId, (FileOwner, MeasuredFiles)>>,
}

impl DiskMeter {
    pub(super) const fn new(data_dir: Arc<AgentDataDir>, threshold: DiskThreshold) -> Self {
        Self {
            data_dir,
            threshold,
            ended: Mutex::new(BTreeMap::new()),
            kept: Mutex::new(BTreeMap::new()),
        }
    }

    /// Returns the measurement, and the location of each of its runs. The kept runs that have not been
    /// measured by `deadline` are left out.
    pub(super) fn measure(
        &self,
        shortage: DiskShortage,
        owners: &BTreeMap<RunId, FileOwner>,
        deadline: Option<Instant>,
    ) -> io::Result<(DiskMeasurement, Vec<FileLocation>)> {
        let before = measure(self.data_dir.root())?;
        let holders = DeletedFileHolders::default();
        let mut found = RunUsageList::new(shortage);
        for entry in fs::read_dir(self.data_dir.sandboxes())? {
            let name = entry?.file_name();
            let Some(id) = name.to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            // The task manager forgets a run before its files are removed.
            let owner = owners.get(&id).cloned().unwrap_or_default();
            let files = match owner.stage {
                RunStage::Ended | RunStage::Obsolete => self.ended_run(&id, &owner),
                RunStage::Running | RunStage::Untouchable => MeasuredFiles {
                    all: all_run_files(&self.data_dir, &id, &holders),
                    logs: self.logs(&id, false),
                    indexes: self.indexes(&id, &owner),
                },
            };
            found.add_run(id, owner, files);
        }
        for id in kept_runs::list(&self.data_dir) {
            if let Some((owner, files)) = self.kept_run(&id, deadline) {
                found.add_run(id, owner, files);
            }
        }
        for (namespace, path) in deleted_pods::list(&self.data_dir) {
            let owner = FileOwner {
                namespace,
                stage: RunStage::Obsolete,
                ..FileOwner::default()
            };
            let all = files_below(vec![path.clone()]);
            found.is_complete &= !all.is_partial;
            let used = all.amount(shortage);
            let logs = used;
            found.add(
                FileLocation::DeletedPod(path),
                RunDiskUsage { owner, used, logs },
            );
        }
        let after = measure(self.data_dir.root())?;

        let measurement = DiskMeasurement {
            shortage,
            total: after.total(shortage),
            free_before: before.free(shortage),
            free: after.free(shortage),
            free_wanted: free_wanted(after, self.threshold, shortage),
            is_complete: found.is_complete,
            runs: found.runs,
        };
        Ok((measurement, found.locations))
    }

    /// Measures the runs that have ended since the last call, and forgets those that are gone.
    pub(super) fn measure_ended(&self, owners: &BTreeMap<RunId, FileOwner>) {
        self.ended().retain(|id, _| owners.contains_key(id));
        for (id, owner) in owners {
            if matches!(owner.stage, RunStage::Ended | RunStage::Obsolete) {
                self.ended_run(id, owner);
            }
        }
    }

    /// Has the ended and the kept runs of these namespaces measured again.
    pub(super) fn forget(
        &self,
        namespaces: &BTreeSet<String>,
        owners: &BTreeMap<RunId, FileOwner>,
    ) {
        let is_valid = |owner: &FileOwner| !namespaces.contains(&owner.namespace);
        self.ended()
            .retain(|id, _| owners.get(id).is_some_and(is_valid));
        self.kept().retain(|_, (owner, _)| is_valid(owner));
    }

    /// Frees the memory that only a shortage needs.
    pub(super) fn end_shortage(&self) {
        self.kept().clear();
    }

    fn ended_run(&self, id: &RunId, owner: &FileOwner) -> MeasuredFiles {
        let known = self.ended().get(id).copied();
        known.unwrap_or_else(|| {
            let files = self.measure_ended_run(id, owner);
            if !files.is_partial() {
                self.ended().insert(id.clone(), files);
            }
            files
        })
    }

    /// A kept run counts as the ended run of a task that exists.
    fn kept_run(
        &self,
        id: &RunId,
        deadline: Option<Instant>,
    ) -> Option<(FileOwner, MeasuredFiles)> {
        let known = self.kept().get(id).cloned();
        if known.is_some() || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return known;
        }

        let spec = self.data_dir.run(id).spec().ok()??;
        let owner = FileOwner {
            namespace: spec.namespace,
            requested_bytes: spec.requests.map_or(u64::MAX, |requests| requests.disk),
            is_critical: false,
            stage: RunStage::Ended,
        };
        let files = self.measure_ended_run(id, &owner);
        if !files.is_partial() {
            self.kept().insert(id.clone(), (owner.clone(), files));
        }
        Some((owner, files))
    }

    fn measure_ended_run(&self, id: &RunId, owner: &FileOwner) -> MeasuredFiles {
        // Its layers and volumes may still be being removed. Its records stay, and do not count.
        let all = files_below(vec![
            self.data_dir.sandbox(id),
            self.data_dir.run(id).writable_layers(),
            self.data_dir.volumes().join(id.to_string()),
        ]);
        MeasuredFiles {
            all,
            logs: self.logs(id, true),
            indexes: self.indexes(id, owner),
        }
    }

    fn indexes(&self, id: &RunId, owner: &FileOwner) -> IndexUsage {
        IndexUsage::measure(&self.data_dir.run(id), owner.requested_bytes)
    }

    fn logs(&self, id: &RunId, has_ended: bool) -> FileUsage {
        let mut usage = FileUsage::default();
        for entry in removable_logs(&self.data_dir.sandbox(id), has_ended) {
            if let Ok(file) = entry.metadata() {
                usage.add(&file);
            }
        }
        usage
    }

    fn ended(&self) -> MutexGuard<'_, BTreeMap<RunId, MeasuredFiles>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<RunId, (FileOwner, MeasuredFiles)>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The runs of one measurement, and the location of each.
struct RunUsageList {
    shortage: DiskShortage,
    runs: Vec<RunDiskUsage>,
    locations: Vec<FileLocation>,
    is_complete: bool,
}

impl RunUsageList {
    const fn new(shortage: DiskShortage) -> Self {
        Self {
            shortage,
            runs: Vec::new(),
            locations: Vec::new(),
            is_complete: true,
        }
    }

    fn add_run(&mut self, id: RunId, owner: FileOwner, files: MeasuredFiles) {
        let shortage = self.shortage;
        self.is_complete &= !files.is_partial();
        let mut used = files.all.amount(shortage);
        let logs = files.logs.amount(shortage).min(used);

        let of_indexes = files.indexes.amount(shortage);
        match owner.stage {
            RunStage::Running | RunStage::Ended if of_indexes > 0 => {
                let location = FileLocation::IndexFiles {
                    pilot: id.clone(),
                    kept_bytes: (shortage == DiskShortage::Space).then_some(owner.requested_bytes),
                };
                self.add(location, files.indexes.of_files(&owner, shortage));
                let location = FileLocation::IndexOutput {
                    pilot: id.clone(),
                    is_running: owner.stage == RunStage::Running,
                };
                self.add(location, files.indexes.of_output(&owner, shortage));
            }
            RunStage::Running | RunStage::Ended | RunStage::Obsolete | RunStage::Untouchable => {
                used += of_indexes;
            }
        }
        self.add(FileLocation::Run(id), RunDiskUsage { owner, used, logs });
    }

    fn add(&mut self, location: FileLocation, usage: RunDiskUsage) {
        self.locations.push(location);
        self.runs.push(usage);
    }
}

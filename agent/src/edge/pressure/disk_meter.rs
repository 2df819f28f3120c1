//! Measures the files of all runs, running or not, for a shortage of disk space or inodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use runtime::RunId;
use runtime::disk_space::{DiskShortage, DiskThreshold, free_wanted};
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::files::deleted_pods;
use runtime::edge::files::disk_space::{measure, removable_logs};

use super::files::{DeletedFileHolders, FileUsage, all_run_files, files_below};
use crate::pressure::disk::{DiskMeasurement, FileOwner, RunDiskUsage, RunStage};

/// Where the files of a measured run are.
#[derive(Clone, Debug)]
pub(super) enum FileLocation {
    Run(RunId),
    DeletedPod(PathBuf),
}

#[derive(Clone, Copy, Debug)]
struct MeasuredFiles {
    all: FileUsage,
    logs: FileUsage,
}

/// Remembers the usage of ended runs, so that they do not delay the eviction of a fast writer. All
/// measurements block.
#[derive(Debug)]
pub(super) struct DiskMeter {
    data_dir: Arc<AgentDataDir>,
    threshold: DiskThreshold,
    ended: Mutex<BTreeMap<RunId, MeasuredFiles>>,
}

impl DiskMeter {
    pub(super) const fn new(data_dir: Arc<AgentDataDir>, threshold: DiskThreshold) -> Self {
        Self {
            data_dir,
            threshold,
            ended: Mutex::new(BTreeMap::new()),
        }
    }

    /// Returns the measurement, and the location of each of its runs.
    pub(super) fn measure(
        &self,
        shortage: DiskShortage,
        owners: &BTreeMap<RunId, FileOwner>,
    ) -> io::Result<(DiskMeasurement, Vec<FileLocation>)> {
        let before = measure(self.data_dir.root())?;
        let holders = DeletedFileHolders::default();
        let mut found = Vec::new();
        for entry in fs::read_dir(self.data_dir.sandboxes())? {
            let name = entry?.file_name();
            let Some(id) = name.to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            // The task manager forgets a run before its files are removed.
            let owner = owners.get(&id).cloned().unwrap_or_default();
            let files = match owner.stage {
                RunStage::Ended | RunStage::Obsolete => self.ended_run(&id),
                RunStage::Running | RunStage::Untouchable => MeasuredFiles {
                    all: all_run_files(&self.data_dir, &id, &holders),
                    logs: self.logs(&id, false),
                },
            };
            found.push((FileLocation::Run(id), owner, files));
        }
        for (namespace, path) in deleted_pods::list(&self.data_dir) {
            let owner = FileOwner {
                namespace,
                stage: RunStage::Obsolete,
                ..FileOwner::default()
            };
            let all = files_below(vec![path.clone()]);
            let files = MeasuredFiles { all, logs: all };
            found.push((FileLocation::DeletedPod(path), owner, files));
        }
        let after = measure(self.data_dir.root())?;

        let is_complete = found.iter().all(|(.., files)| !files.all.is_partial);
        let runs = found.into_iter().map(|(location, owner, files)| {
            let used = files.all.amount(shortage);
            let logs = files.logs.amount(shortage).min(used);
            (RunDiskUsage { owner, used, logs }, location)
        });
        let (runs, locations) = runs.unzip();
        let measurement = DiskMeasurement {
            shortage,
            total: after.total(shortage),
            free_before: before.free(shortage),
            free: after.free(shortage),
            free_wanted: free_wanted(after, self.threshold, shortage),
            is_complete,
            runs,
        };
        Ok((measurement, locations))
    }

    /// Measures the runs that have ended since the last call, and forgets those that are gone.
    pub(super) fn measure_ended(&self, owners: &BTreeMap<RunId, FileOwner>) {
        self.ended().retain(|id, _| owners.contains_key(id));
        for (id, owner) in owners {
            if matches!(owner.stage, RunStage::Ended | RunStage::Obsolete) {
                self.ended_run(id);
            }
        }
    }

    /// Has the ended runs of these namespaces measured again.
    pub(super) fn forget(
        &self,
        namespaces: &BTreeSet<String>,
        owners: &BTreeMap<RunId, FileOwner>,
    ) {
        let is_kept = |owner: &FileOwner| !namespaces.contains(&owner.namespace);
        self.ended()
            .retain(|id, _| owners.get(id).is_some_and(is_kept));
    }

    fn ended_run(&self, id: &RunId) -> MeasuredFiles {
        let known = self.ended().get(id).copied();
        known.unwrap_or_else(|| {
            // Its layers and volumes may still be being removed. Its records stay, and do not count.
            let all = files_below(vec![
                self.data_dir.sandbox(id),
                self.data_dir.run(id).writable_layers(),
                self.data_dir.volumes().join(id.to_string()),
            ]);
            let logs = self.logs(id, true);
            let files = MeasuredFiles { all, logs };
            if !all.is_partial {
                self.ended().insert(id.clone(), files);
            }
            files
        })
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
}

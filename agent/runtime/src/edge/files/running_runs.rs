//! Lists the runs that have started and not exited.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::{fs, io};

use super::run::RunDir;
use crate::RunId;

/// Remembers which runs have ended. An agent may keep a hundred thousand of them, and lists its
/// running ones every few seconds.
#[derive(Debug, Default)]
pub struct RunningRuns {
    ended: Mutex<BTreeSet<RunId>>,
}

impl RunningRuns {
    /// Lists those of a data directory. Skips a run whose records cannot be read.
    pub fn list(&self, data_dir: &Path) -> io::Result<BTreeSet<RunId>> {
        let mut running = BTreeSet::new();
        for entry in fs::read_dir(data_dir.join("tasks"))? {
            let entry = entry?;
            let name = entry.file_name();
            let Some(id) = name.to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            if self.ended().contains(&id) {
                continue;
            }
            let dir = RunDir::new(entry.path());
            if dir.has_exit().unwrap_or(false) {
                self.ended().insert(id);
            } else if dir.has_started().unwrap_or(false) {
                running.insert(id);
            }
        }
        Ok(running)
    }

    /// Call it when a run's directory has been removed or created.
    pub(super) fn forget(&self, id: &RunId) {
        self.ended().remove(id);
    }

    fn ended(&self) -> MutexGuard<'_, BTreeSet<RunId>> {
        self.ended.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

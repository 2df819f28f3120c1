//! The cgroup limits that custom executors need for their tasks. The executor API sets them, and
//! the launch of an executor reads them. They are recomputed after a restart, so they are not
//! written to disk.

use std::collections::BTreeMap;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::{CgroupLimits, RunId};

/// The limits by run, each with whether the run's cgroups have them.
pub(crate) type LimitsByRun = BTreeMap<RunId, (CgroupLimits, bool)>;

/// The limits of all custom executors. Hold the lock while writing to their cgroups, so that older
/// limits cannot overwrite newer ones.
#[derive(Debug, Default)]
pub struct ExecutorLimits {
    by_run: Mutex<LimitsByRun>,
    changed: Condvar,
}

impl ExecutorLimits {
    /// Locks the limits of all executors.
    pub fn lock(&self) -> MutexGuard<'_, LimitsByRun> {
        self.by_run.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the limits of a run, or forgets the run.
    pub fn set(&self, run: RunId, limits: Option<CgroupLimits>) {
        match limits {
            Some(limits) => self.lock().insert(run, (limits, false)),
            None => self.lock().remove(&run),
        };
        self.changed.notify_all();
    }

    /// Takes the lock once the run has limits, or after the timeout.
    pub fn wait_for(&self, run: &RunId, timeout: Duration) -> MutexGuard<'_, LimitsByRun> {
        let is_missing = |all: &mut LimitsByRun| !all.contains_key(run);
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), timeout, is_missing);
        waited.unwrap_or_else(PoisonError::into_inner).0
    }
}

//! Remembers the runs whose command got SIGKILL from the agent.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::{RunExit, RunId};

/// The kill record may be late or unwritable, so the supervisor may not know of SIGKILL. And a shell may exit
/// with 0 once its child is dead.
#[derive(Debug, Default)]
pub struct ForcedKills(Mutex<BTreeSet<RunId>>);

impl ForcedKills {
    /// Returns the run's exit record, with what its supervisor could not know.
    pub fn correct(&self, id: &RunId, end: RunExit) -> RunExit {
        RunExit {
            before_stop: end.before_stop && !self.contains(id),
            ..end
        }
    }

    /// Whether the agent has begun to kill the run while its command was alive.
    pub fn contains(&self, id: &RunId) -> bool {
        self.runs().contains(id)
    }

    pub(crate) fn add(&self, id: &RunId) {
        self.runs().insert(id.clone());
    }

    /// Call it when the run is removed, or may start again.
    pub fn forget(&self, id: &RunId) {
        self.runs().remove(id);
    }

    fn runs(&self) -> MutexGuard<'_, BTreeSet<RunId>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

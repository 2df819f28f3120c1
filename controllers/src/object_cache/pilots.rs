//! Finds the pilots that have an agent, without a scan of all tasks.

use std::collections::BTreeSet;

use stoa_manifests::resources::Resources;

use super::{ObjectCache, ObjectDelta};
use crate::model::{CachedTask, ObjectKey};

/// The pilots that are bound and have not ended.
#[derive(Debug, Default)]
pub(super) struct PilotIndex(BTreeSet<ObjectKey>);

impl PilotIndex {
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        if let Some(old) = delta.old.as_deref().filter(|task| task.is_pilot) {
            self.0.remove(&old.key);
        }
        if let Some(new) = delta.new.as_deref().filter(|task| task.is_pilot)
            && !new.is_pending()
            && !new.state.is_terminal()
        {
            self.0.insert(new.key.clone());
        }
    }
}

impl ObjectCache {
    /// Returns what the bound pilots request, once for each array.
    pub(crate) fn pilot_sizes(&self) -> Vec<&Resources> {
        let pilots = self.pilots.0.iter().filter_map(|key| self.tasks.get(key));
        let mut sizes = Vec::from_iter(pilots.map(|task| &task.shape.resources));
        sizes.dedup();
        sizes
    }
}

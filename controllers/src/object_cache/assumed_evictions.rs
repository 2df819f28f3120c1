//! `AssumedEvictions`: evictions that are decided but not yet visible in the cache.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::ObjectCache;
use crate::model::{CachedTask, ObjectKey};

/// Tasks whose eviction is decided but not yet visible, each with its resourceVersion at the time.
///
/// Several reconcilers evict tasks based on the same cache, so without this two could spend the
/// same disruption budget. An eviction is conditional on the resourceVersion, so any later version
/// resolves the entry. All clones share one map, which the object cache owns.
#[derive(Clone, Debug, Default)]
pub(crate) struct AssumedEvictions(Arc<Mutex<BTreeMap<ObjectKey, u64>>>);

impl AssumedEvictions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, u64>> {
        // No holder of the lock can panic in the middle of an update.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the decision to evict this task.
    pub(crate) fn insert(&self, task: &CachedTask) {
        self.lock().insert(task.key.clone(), task.meta.version);
    }

    /// Drops the entry after the eviction was rejected.
    pub(crate) fn remove(&self, task: &ObjectKey) {
        self.lock().remove(task);
    }

    /// Whether this version of the task is being evicted.
    #[must_use]
    pub(crate) fn contains(&self, task: &CachedTask) -> bool {
        self.lock().get(&task.key) == Some(&task.meta.version)
    }

    /// Drops the entries whose task has changed or been deleted.
    pub(crate) fn prune(&self, cache: &ObjectCache) {
        self.lock().retain(|key, version| {
            let task = cache.tasks.get(key);
            task.is_some_and(|task| task.meta.version == *version)
        });
    }
}

//! `AssumedEvictions`: evictions that are decided but not yet visible in the cache.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::ObjectCache;
use crate::model::{CachedTask, ObjectKey};

/// Tasks whose eviction is decided but not yet visible in the cache. Each task is stored with its
/// resourceVersion at the time of the decision.
///
/// Several reconcilers evict tasks based on the same cache. Without this record, two of them could
/// spend the same disruption budget. An eviction is conditional on the resourceVersion, so the
/// record is obsolete once the cache has a later version of the task. All clones share one map,
/// owned by the object cache.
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

    /// Forgets the task's eviction after the server rejected it.
    pub(crate) fn remove(&self, task: &ObjectKey) {
        self.lock().remove(task);
    }

    /// Whether this version of the task is being evicted.
    #[must_use]
    pub(crate) fn contains(&self, task: &CachedTask) -> bool {
        self.lock().get(&task.key) == Some(&task.meta.version)
    }

    /// Forgets the evictions of tasks that have since changed or been deleted.
    pub(crate) fn prune(&self, cache: &ObjectCache) {
        self.lock().retain(|key, version| {
            let task = cache.tasks.get(key);
            task.is_some_and(|task| task.meta.version == *version)
        });
    }
}

//! Extensions of time limits that are written, but not yet observed. Nothing else may be promised that time.

use std::collections::BTreeMap;

use super::Ledger;
use crate::model::{CachedTask, ObjectKey};

pub(super) type AssumedExtensions = BTreeMap<ObjectKey, AssumedExtension>;

#[derive(Debug)]
pub(super) struct AssumedExtension {
    /// The version that the write is conditional on. A newer one has the write, or makes it fail.
    version: u64,
    deadline_ms: u64,
}

impl Ledger {
    /// Like [`CachedTask::deadline_ms`], with an extension that the cache does not show yet.
    #[must_use]
    pub(crate) fn deadline_ms(&self, task: &CachedTask) -> Option<u64> {
        let assumed = self.extensions.get(&task.key);
        let assumed = assumed.filter(|extension| extension.version == task.meta.version);
        assumed
            .map(|extension| extension.deadline_ms)
            .or(task.deadline_ms())
    }

    /// Records that this version of the task is being extended.
    pub(crate) fn assume_extension(&mut self, task: &CachedTask, deadline_ms: u64) {
        let assumed = AssumedExtension {
            version: task.meta.version,
            deadline_ms,
        };
        self.extensions.insert(task.key.clone(), assumed);
    }

    /// Forgets the extension of a task that requests none any more.
    pub(crate) fn forget_extension(&mut self, task: &ObjectKey) {
        self.extensions.remove(task);
    }
}

//! Extensions of time limits that are written, but not yet observed. Nothing else may be promised that time.

use std::collections::BTreeMap;

use super::Ledger;
use crate::model::{CachedTask, ObjectKey};
use crate::time::UnixMillis;

pub(super) type AssumedExtensions = BTreeMap<ObjectKey, AssumedExtension>;

#[derive(Debug)]
pub(super) struct AssumedExtension {
    /// The version that the write is conditional on. A newer one has the write, or makes it fail.
    version: u64,
    deadline: UnixMillis,
}

impl Ledger {
    /// Like [`CachedTask::deadline`], with an extension that the cache does not show yet.
    #[must_use]
    pub(crate) fn deadline(&self, task: &CachedTask) -> Option<UnixMillis> {
        let assumed = self.extensions.get(&task.key);
        let assumed = assumed.filter(|extension| extension.version == task.meta.version);
        assumed
            .map(|extension| extension.deadline)
            .or(task.deadline())
    }

    /// Records that this version of the task is being extended.
    pub(crate) fn assume_extension(&mut self, task: &CachedTask, deadline: UnixMillis) {
        let assumed = AssumedExtension {
            version: task.meta.version,
            deadline,
        };
        self.extensions.insert(task.key.clone(), assumed);
    }

    /// Forgets the extension of a task that requests none any more.
    pub(crate) fn forget_extension(&mut self, task: &ObjectKey) {
        self.extensions.remove(task);
    }
}

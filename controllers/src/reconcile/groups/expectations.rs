//! `GroupExpectations`: per-group state that the cache does not show, such as writes that have not
//! been observed yet. A new leader does not need the previous leader's state, because its initial
//! lists already reflect all earlier writes.

use std::collections::BTreeMap;

use stoa_client::transaction::WrittenObject;
use stoa_manifests::lifecycle::TaskState;

use crate::effect::WriteOutcome;
use crate::model::{CachedGroup, CachedTask, ObjectKey};
use crate::object_cache::{ObjectCache, ObjectDelta};

/// Per-group state that the cache does not show.
#[derive(Debug, Default)]
pub(super) struct GroupExpectations {
    /// For each member task that was written, the resourceVersion that the cache must reach to
    /// reflect that write.
    awaited: BTreeMap<ObjectKey, u64>,
    /// The group's resourceVersion after the last write.
    written_version: u64,
    /// The final states of members that have since been deleted.
    final_states: BTreeMap<ObjectKey, TaskState>,
    /// The server's error message, if it rejected the write of the member tasks.
    pub(super) rejection: Option<String>,
    /// Whether a delayed retry is scheduled.
    pub(super) retry_scheduled: bool,
}

impl GroupExpectations {
    /// Records the members that are about to be written.
    pub(super) fn expect_versions(&mut self, awaited: Vec<(ObjectKey, u64)>) {
        self.awaited.extend(awaited);
    }

    /// Handles a write result. Returns true for a new, permanent rejection that the user should
    /// see.
    pub(super) fn on_write_result(&mut self, outcome: &WriteOutcome) -> bool {
        match outcome {
            Ok(results) => {
                for result in results {
                    self.record_version(result);
                }
                false
            }
            Err(rejection) => {
                self.awaited.clear();
                // Only these codes are permanent. Any other rejection is a conflict with a change
                // that has not been observed yet.
                let permanent = matches!(rejection.code, 400 | 403 | 413 | 422);
                let is_new = permanent && self.rejection.as_ref() != Some(&rejection.message);
                if is_new {
                    self.rejection = Some(rejection.message.clone());
                }
                is_new
            }
        }
    }

    /// Records the resourceVersion that the group or a member has after a write. The reconciler
    /// waits for this version instead of a watch event, because a no-op write causes no event.
    fn record_version(&mut self, result: &WrittenObject) {
        let Some(version) = result.version() else {
            return;
        };
        let key = ObjectKey::new(&result.metadata.namespace, &result.metadata.name);
        if result.kind == "TaskGroup" {
            self.written_version = self.written_version.max(version);
        } else if let Some(min) = self.awaited.get_mut(&key) {
            *min = version;
        }
    }

    /// Handles a change of a task in the group.
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        let key = &delta.latest().key;
        let is_there = |min: &u64| {
            let new = delta.new.as_ref();
            new.is_none_or(|new| new.meta.version >= *min)
        };
        if self.awaited.get(key).is_some_and(is_there) {
            self.awaited.remove(key);
        }
        let gone = |old: &CachedTask| {
            let new = delta.new.as_ref();
            new.is_none_or(|new| new.meta.uid != old.meta.uid)
        };
        if let Some(old) = delta.old.as_deref().filter(|old| gone(old)) {
            // Overwrite the final state of any earlier task with this name.
            match old.final_state() {
                Some(state) => self.final_states.insert(key.clone(), state),
                None => self.final_states.remove(key),
            };
        }
    }

    /// Whether the cache reflects the last write for the group. Until it does, a member that is
    /// missing from the cache may already have been created.
    pub(super) fn is_satisfied(&mut self, cache: &ObjectCache, group: &CachedGroup) -> bool {
        if self.written_version > 0 && cache.tasks.list_version() >= self.written_version {
            self.awaited.clear();
        }
        self.awaited.retain(|key, min| {
            let task = cache.tasks.get(key);
            task.is_none_or(|task| task.meta.version < *min)
        });
        self.awaited.is_empty() && group.meta.version >= self.written_version
    }

    /// Returns the final state of a deleted member, if it was observed.
    pub(super) fn final_state(&self, task: &ObjectKey) -> Option<TaskState> {
        self.final_states.get(task).copied()
    }
}

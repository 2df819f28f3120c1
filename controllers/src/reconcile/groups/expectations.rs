//! `GroupExpectations`: per-group state that the cache does not show, such as writes that have not
//! been observed yet. A new leader starts without it, since its lists include all earlier writes.

use std::collections::BTreeMap;

use manifests::lifecycle::TaskState;
use serde_json::Value;

use super::members::end;
use crate::effect::WriteOutcome;
use crate::model::{CachedGroup, CachedTask, ObjectKey};
use crate::object_cache::{ObjectCache, ObjectDelta};

/// Per-group state that the cache does not show.
#[derive(Debug, Default)]
pub(super) struct GroupExpectations {
    /// Members that were written, and the minimum resourceVersion at which each must be observed.
    awaited: BTreeMap<ObjectKey, u64>,
    /// The group's resourceVersion after the last write.
    written: u64,
    /// The final states of members that have since been deleted.
    left: BTreeMap<ObjectKey, TaskState>,
    /// The server's message if it rejected the members.
    pub(super) refused: Option<String>,
    /// Whether a delayed retry is scheduled.
    pub(super) retry_scheduled: bool,
}

impl GroupExpectations {
    /// Records the members that are about to be written.
    pub(super) fn sent(&mut self, awaited: Vec<(ObjectKey, u64)>) {
        self.awaited.extend(awaited);
    }

    /// Handles a write result. Returns true for a new, permanent rejection that the user should
    /// see.
    pub(super) fn settled(&mut self, outcome: &WriteOutcome) -> bool {
        match outcome {
            Ok(results) => {
                for result in results {
                    self.take_in(result);
                }
                false
            }
            Err(refusal) => {
                self.awaited.clear();
                // Other rejections are conflicts with changes that have not been observed yet.
                let permanent = matches!(refusal.code, 400 | 403 | 413 | 422);
                let is_new = permanent && self.refused.as_ref() != Some(&refusal.message);
                if is_new {
                    self.refused = Some(refusal.message.clone());
                }
                is_new
            }
        }
    }

    /// Records the resulting resourceVersion of the group or a member. A no-op write causes no
    /// watch event, so wait for the version instead of an event.
    fn take_in(&mut self, result: &Value) {
        let text = |field: &str| result["metadata"][field].as_str().unwrap_or_default();
        let Ok(version) = text("resourceVersion").parse::<u64>() else {
            return;
        };
        let key = ObjectKey::new(text("namespace"), text("name"));
        if result["kind"] == "TaskGroup" {
            self.written = self.written.max(version);
        } else if let Some(least) = self.awaited.get_mut(&key) {
            *least = version;
        }
    }

    /// Handles a change of a task in the group.
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        let key = &delta.latest().key;
        let is_there = |least: &u64| {
            let new = delta.new.as_ref();
            new.is_none_or(|new| new.meta.version >= *least)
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
            match end(old) {
                Some(state) => self.left.insert(key.clone(), state),
                None => self.left.remove(key),
            };
        }
    }

    /// Whether the cache reflects the last write. Until then, a missing member may be about to
    /// appear.
    pub(super) fn has_seen_all(&mut self, cache: &ObjectCache, group: &CachedGroup) -> bool {
        if self.written > 0 && cache.tasks.listed() >= self.written {
            self.awaited.clear();
        }
        self.awaited.retain(|key, least| {
            let task = cache.tasks.get(key);
            task.is_none_or(|task| task.meta.version < *least)
        });
        self.awaited.is_empty() && group.meta.version >= self.written
    }

    /// Returns the final state of a deleted member, if it was observed.
    pub(super) fn left(&self, task: &ObjectKey) -> Option<TaskState> {
        self.left.get(task).copied()
    }
}

//! `PendingEvictions`: evictions that a reconciler has requested, but that the watch has not
//! reported yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::effect::EventRecord;
use crate::evict::{EvictionCause, evict};
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{ObjectDelta, object_ref};
use crate::reconcile::{ReconcileResult, ReconcileWrite};
use crate::time::UnixMillis;

/// Maximum number of pending evictions. Further evictions are issued as the watch reports the
/// pending ones.
const PENDING_MAX: usize = 256;

/// Tasks whose eviction is written but not yet observed, each with its agent and with the task
/// that identifies the write.
#[derive(Debug, Default)]
pub(super) struct PendingEvictions(BTreeMap<ObjectKey, (ObjectName, ObjectKey)>);

impl PendingEvictions {
    /// Handles a task change. Once the task shows that it was evicted, its eviction is no longer
    /// tracked as pending.
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        let key = &delta.latest().key;
        let Some((agent, _)) = self.0.get(key) else {
            return;
        };
        let new = delta.new.as_deref();
        let not_yet_visible = |new: &CachedTask| {
            new.agent.as_ref() == Some(agent) && new.is_active() && !new.is_stopping()
        };
        if !new.is_some_and(not_yet_visible) {
            self.0.remove(key);
        }
    }

    /// Whether the task has a pending eviction.
    pub(super) fn contains(&self, task: &ObjectKey) -> bool {
        self.0.contains_key(task)
    }

    /// Whether the limit on pending evictions is reached.
    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= PENDING_MAX
    }

    /// Drops the evictions of a write that was rejected. Returns the agent of one of its tasks.
    pub(super) fn forget(&mut self, task: &ObjectKey) -> Option<ObjectName> {
        let rejected = self.0.extract_if(.., |_, (_, first)| first == task);
        let rejected = rejected.map(|(key, (agent, _))| (key == *task, agent));
        rejected.max().map(|(_, agent)| agent)
    }

    /// Evicts a task and the rest of its group, in one write. Adds the write and the Events to
    /// `result`.
    pub(super) fn request_eviction(
        &mut self,
        tasks: &[&Arc<CachedTask>],
        reason: EvictionCause,
        message: &str,
        now: UnixMillis,
        result: &mut ReconcileResult,
    ) {
        let Some(first) = tasks.first() else { return };
        let mut operations = Vec::new();
        for task in tasks {
            operations.extend(evict(task, reason, message, now));
            let pending = task.agent.clone().map(|agent| (agent, first.key.clone()));
            self.0
                .extend(pending.map(|pending| (task.key.clone(), pending)));
            result.records.push(EventRecord::for_task(
                task,
                reason.as_str(),
                message.to_owned(),
            ));
        }
        result.writes.push(ReconcileWrite {
            object: object_ref(&***first),
            operations,
        });
    }
}

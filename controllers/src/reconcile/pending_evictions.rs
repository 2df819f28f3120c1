//! `PendingEvictions`: evictions that a reconciler has requested, but that the watch has not
//! reported yet.

use std::collections::BTreeMap;

use crate::effect::EventRecord;
use crate::evict::{EvictionCause, evict, is_stopping};
use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{ObjectDelta, object_ref};
use crate::reconcile::ReconcileWrite;

/// Maximum number of pending evictions. Further evictions are issued as the watch reports the
/// pending ones.
const PENDING_MAX: usize = 256;

/// Tasks whose eviction is written but not yet observed, with their agents.
#[derive(Debug, Default)]
pub(super) struct PendingEvictions(BTreeMap<ObjectKey, ObjectName>);

impl PendingEvictions {
    /// Handles a task change. Once the task shows that it was evicted, its eviction is no longer
    /// tracked as pending.
    pub(super) fn observe(&mut self, delta: &ObjectDelta<CachedTask>) {
        let key = &delta.latest().key;
        let Some(agent) = self.0.get(key) else { return };
        let new = delta.new.as_deref();
        let not_yet_visible = |new: &CachedTask| {
            new.agent.as_ref() == Some(agent) && new.is_active() && !is_stopping(new)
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

    /// Drops an eviction whose write was rejected. Returns the task's agent.
    pub(super) fn forget(&mut self, task: &ObjectKey) -> Option<ObjectName> {
        self.0.remove(task)
    }

    /// Evicts a task. Returns the write and the Event.
    pub(super) fn request_eviction(
        &mut self,
        task: &CachedTask,
        reason: EvictionCause,
        message: String,
        now_ms: u64,
    ) -> (ReconcileWrite, EventRecord) {
        let write = ReconcileWrite {
            object: object_ref(task),
            operations: evict(task, reason, &message, now_ms),
        };
        self.0
            .extend(task.agent.clone().map(|agent| (task.key.clone(), agent)));
        let record = EventRecord {
            kind: "Task",
            namespace: task.key.namespace.to_string(),
            name: task.key.name.to_string(),
            uid: task.meta.uid.clone(),
            framework: Some(task.framework.clone()),
            warning: false,
            reason: reason.as_str(),
            message,
        };
        (write, record)
    }
}

/// Whether an evicted task restarts elsewhere, through its restart policy or its Mesos framework.
pub(super) fn restarts_elsewhere(task: &CachedTask) -> bool {
    task.restarts || task.mesos.is_some()
}

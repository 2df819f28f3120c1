//! Decides how the acknowledgements of status updates are stored.
//!
//! The plain way is to remove each update from its task, which doubles the writes of a short task. But
//! frameworks acknowledge updates in about the order in which the tasks were written. So the session
//! keeps acknowledgements in memory, and records one revision in the Framework that stands for them. If
//! the server stops before that, the next one repeats those updates.
//!
//! An acknowledged update is removed from its task later. Often the task's next write or its deletion
//! comes first, and saves that write. But an update with a successor is removed before that is sent, so
//! that no server repeats it after the later one.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::kinds::Task;
use stoa_mesos_types::message::MesosTaskStatus;

use super::{SchedulerSession, SessionEffect, SessionTask};
use crate::scheduler::revision_of;

/// The delay before a removal. It is longer than the revision usually takes to reach a task.
const REMOVAL_DELAY_MS: u64 = 2_000;

/// That delay if the revision has reached the task, and the framework keeps acknowledging updates. From
/// 50 tasks a second on, a completed task is deleted sooner.
const BUSY_REMOVAL_DELAY_MS: u64 = 20_000;

/// The delay before a removal is repeated. Repeating one that is only slow fails its batch.
const REMOVAL_RETRY_MS: u64 = 5_000;

/// Maximum removals at a time. They share a bounded queue with the session's other writes.
const REMOVALS_MAX: usize = 4_096;

/// What the session knows about the acknowledgements of all tasks.
#[derive(Debug, Default)]
pub(super) struct AcknowledgementState {
    /// The revision that the Framework is known to have.
    pub(super) stored: u64,
    /// The newest revision of a task. Unless a list is in progress, no earlier write is missing.
    newest: u64,
    pub(super) is_listing: bool,
    /// The revisions of the tasks that have an unacknowledged update.
    open_revisions: BTreeSet<u64>,
    by_task: BTreeMap<String, AcknowledgedUpdate>,
}

/// The oldest update of a task, if it is acknowledged and not yet removed.
#[derive(Debug)]
struct AcknowledgedUpdate {
    uuid: String,
    /// The task's revision.
    revision: u64,
    /// When the delay of the removal starts.
    since_ms: u64,
    /// Set once the removal has been requested.
    retry_ms: Option<u64>,
}

impl AcknowledgedUpdate {
    fn request_removal(&mut self, task: &str, now_ms: u64) -> SessionEffect {
        self.retry_ms = Some(now_ms + REMOVAL_RETRY_MS);
        SessionEffect::RemoveUpdate {
            task: task.to_owned(),
            uuid: self.uuid.clone(),
        }
    }
}

impl AcknowledgementState {
    /// Forgets a version of a task. Returns the uuid of its acknowledged update.
    pub(super) fn forget(&mut self, name: &str, task: &SessionTask) -> Option<String> {
        self.open_revisions.remove(&task.revision);
        Some(self.by_task.remove(name)?.uuid)
    }

    /// Marks the oldest update of a task, which must be open.
    pub(super) fn acknowledge_oldest(&mut self, name: &str, task: &mut SessionTask, now_ms: u64) {
        let update = task.updates.remove(0);
        if task.updates.is_empty() {
            self.open_revisions.remove(&task.revision);
        }
        let acknowledged = AcknowledgedUpdate {
            uuid: update.uuid.unwrap_or_default(),
            revision: task.revision,
            since_ms: now_ms,
            retry_ms: None,
        };
        self.by_task.insert(name.to_owned(), acknowledged);
    }

    /// Whether the task still has an update that is acknowledged.
    pub(super) fn awaits_removal(&self, name: &str) -> bool {
        self.by_task.contains_key(name)
    }

    /// Returns the removal that cannot wait, because the next update waits for it. So does the agent of
    /// an executor, which sees only the task, and passes an acknowledgement on when its update is gone.
    pub(super) fn urgent_removal(
        &mut self,
        name: &str,
        task: &SessionTask,
        now_ms: u64,
    ) -> Option<SessionEffect> {
        let acknowledged = self.by_task.get_mut(name)?;
        let is_awaited = task.has_executor || !task.updates.is_empty();
        if !is_awaited || acknowledged.retry_ms.is_some() {
            return None;
        }
        Some(acknowledged.request_removal(name, now_ms))
    }
}

impl SchedulerSession {
    /// Splits the updates of a new version of a task into the acknowledged and the open ones.
    pub(super) fn read_updates(&mut self, name: &str, task: &Task, now_ms: u64) {
        let state = &mut self.acknowledgements;
        let known = self.tasks.entry(name.to_owned()).or_default();
        let acknowledged = state.forget(name, known);

        let stored = task.status.iter().flat_map(|status| &status.updates);
        known.updates = stored.cloned().map(MesosTaskStatus::from).collect();
        known.revision = revision_of(task);
        known.has_executor = task.spec.executor.is_some();
        state.newest = state.newest.max(known.revision);
        if !known.updates.is_empty() {
            state.open_revisions.insert(known.revision);
        }

        if let Some(oldest) = known.updates.first()
            && (known.revision <= state.stored
                || acknowledged.is_some() && oldest.uuid == acknowledged)
        {
            state.acknowledge_oldest(name, known, now_ms);
        }
    }

    /// Handles an acknowledgement. One that is repeated or unknown has no effect.
    pub(crate) fn on_acknowledge(
        &mut self,
        id: &str,
        uuid: &str,
        now_ms: u64,
    ) -> Vec<SessionEffect> {
        let Some(name) = self.names_by_id.get(id).cloned() else {
            return Vec::new();
        };
        let Some(task) = self.tasks.get_mut(&name) else {
            return Vec::new();
        };
        let oldest = task.updates.first();
        let is_oldest = oldest.and_then(|update| update.uuid.as_deref()) == Some(uuid);
        if !is_oldest || self.acknowledgements.awaits_removal(&name) {
            return Vec::new();
        }

        if let Some(sent) = &task.last_sent {
            self.last_acknowledged = Some((sent.sent_ms(), now_ms));
        }
        self.acknowledgements
            .acknowledge_oldest(&name, task, now_ms);
        self.advance_updates(&name, now_ms)
    }

    /// Returns the revision up to which all updates are acknowledged, if recording it in the Framework
    /// would store an acknowledgement.
    pub(crate) fn revision_to_record(&self) -> Option<u64> {
        let state = &self.acknowledgements;
        if state.is_listing {
            return None;
        }
        let first_open = state.open_revisions.first();
        let reached = first_open.map_or(state.newest, |first| first.saturating_sub(1));
        let mut revisions = state.by_task.values().map(|update| update.revision);
        let is_useful = revisions.any(|revision| state.stored < revision && revision <= reached);
        is_useful.then_some(reached)
    }

    /// Takes the revision that the Framework has after a write.
    pub(crate) const fn on_revision_recorded(&mut self, revision: u64) {
        self.acknowledgements.stored = revision;
    }

    /// Returns the removals that are due. One update that the framework ignores holds the revision
    /// back, so only a removal stores the acknowledgements of later tasks.
    pub(super) fn due_removals(&mut self, now_ms: u64) -> Vec<SessionEffect> {
        let last = self.last_acknowledged;
        let is_busy = last.is_some_and(|(_, at_ms)| now_ms < at_ms + REMOVAL_DELAY_MS);
        let stored = self.acknowledgements.stored;
        let due_ms = |update: &AcknowledgedUpdate| {
            let delay_ms = if is_busy && update.revision <= stored {
                BUSY_REMOVAL_DELAY_MS
            } else {
                REMOVAL_DELAY_MS
            };
            update.retry_ms.unwrap_or(update.since_ms + delay_ms)
        };
        let all = self.acknowledgements.by_task.iter_mut();
        all.filter(|(_, update)| due_ms(update) <= now_ms)
            .take(REMOVALS_MAX)
            .map(|(name, update)| update.request_removal(name, now_ms))
            .collect()
    }

    /// Returns all removals, when the stream has ended. The Framework may belong to another stream by
    /// then, so the newest come first: the revision does not stand for them.
    pub(crate) fn take_final_removals(&mut self) -> Vec<SessionEffect> {
        let mut all = Vec::from_iter(std::mem::take(&mut self.acknowledgements.by_task));
        all.sort_by_key(|(_, update)| std::cmp::Reverse(update.revision));
        all.into_iter()
            .take(REMOVALS_MAX)
            .map(|(task, update)| SessionEffect::RemoveUpdate {
                task,
                uuid: update.uuid,
            })
            .collect()
    }
}

#[cfg(test)]
mod tests;

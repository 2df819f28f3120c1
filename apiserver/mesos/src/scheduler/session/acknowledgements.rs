//! Decides how the acknowledgements of status updates are stored.
//!
//! Frameworks acknowledge updates in about the order in which the tasks were written. So one revision
//! in the Framework stands for most acknowledgements. An update that has a successor is removed from its
//! task before the successor is sent. So no server repeats an update after a later one, even if it does
//! not know that revision.
//!
//! An update that the revision stands for is trimmed from its task later, for clients that wait until
//! `status.updates` is empty. Often the task's next write or its deletion comes first, and saves that write.

use std::collections::{BTreeMap, BTreeSet};

use super::{SchedulerSession, SessionEffect, SessionTask};

/// How long an acknowledgement that has overtaken an earlier update waits for the revision to reach its
/// task. A framework with several threads reorders acknowledgements by less.
const REORDER_DELAY_MS: u64 = 100;

/// How long any other acknowledgement waits for that. Only the server's own writes delay it.
const REMOVAL_DELAY_MS: u64 = 1_000;

/// The delay before a removal is repeated. Repeating one that is only slow fails its batch.
const REMOVAL_RETRY_MS: u64 = 5_000;

/// The delay before a trim, once the framework has acknowledged nothing for this long.
const IDLE_TRIM_DELAY_MS: u64 = 2_000;

/// The delay before a trim otherwise. From 50 tasks a second on, a completed task is deleted sooner.
const BUSY_TRIM_DELAY_MS: u64 = 20_000;

/// Maximum trims at a time. They share a bounded queue with the removals that updates wait for.
const TRIMS_MAX: usize = 2_048;

/// What the session knows about the acknowledgements of all tasks.
#[derive(Debug, Default)]
pub(super) struct AcknowledgementState {
    /// The revision that the Framework is known to have.
    pub(super) stored: u64,
    /// Whether the last write of the revision has failed, or an older release has dropped the field.
    has_failed: bool,
    /// The newest revision of a task. Unless a list is in progress, no earlier write is missing.
    pub(super) newest: u64,
    pub(super) is_listing: bool,
    /// The revisions of the tasks that have an unacknowledged update.
    with_open_updates: BTreeSet<u64>,
    /// Those of them that wait for the framework, and not for a removal.
    with_sent_update: BTreeSet<u64>,
    /// The tasks with an acknowledgement that is not stored.
    unstored: BTreeMap<String, UnstoredAcknowledgement>,
    /// The tasks that still have an acknowledged update, whether or not the acknowledgement is stored.
    untrimmed: BTreeMap<String, UntrimmedUpdate>,
}

#[derive(Debug)]
struct UntrimmedUpdate {
    uuid: String,
    /// When the delay of its trim starts.
    since_ms: u64,
}

#[derive(Debug)]
struct UnstoredAcknowledgement {
    uuid: String,
    /// The lowest revision that stands for it, if one can.
    revision: Option<u64>,
    /// When to remove the update from its task.
    removal_ms: u64,
    is_removal_sent: bool,
}

/// The writes that store acknowledgements.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AcknowledgementWrites {
    /// For the Framework's status. The outcome goes to `on_revision_written`.
    pub revision: Option<u64>,
    /// The name of a task, and the uuid of its oldest update.
    pub removals: Vec<(String, String)>,
}

impl UnstoredAcknowledgement {
    fn is_covered_by(&self, revision: u64) -> bool {
        self.revision.is_some_and(|own| own <= revision)
    }
}

impl AcknowledgementState {
    /// Forgets a version of a task.
    pub(super) fn remove(&mut self, name: &str, task: &SessionTask) {
        self.with_open_updates.remove(&task.revision);
        self.with_sent_update.remove(&task.revision);
        self.unstored.remove(name);
        self.untrimmed.remove(name);
    }

    /// Records the state of a task. Returns the effect that has its acknowledgement stored.
    pub(super) fn insert(
        &mut self,
        name: &str,
        task: &SessionTask,
        now_ms: u64,
    ) -> Option<SessionEffect> {
        if !task.updates.is_empty() {
            self.with_open_updates.insert(task.revision);
            if task.acknowledged.is_none() {
                self.with_sent_update.insert(task.revision);
            }
        }
        // The agent of an executor sees only the task, and passes an acknowledgement on when its update is gone.
        let needs_removal = task.has_executor || !task.updates.is_empty();
        let first_sent = self.with_sent_update.first();
        let delay_ms = if needs_removal {
            0
        } else if first_sent.is_some_and(|first| *first < task.revision) {
            REORDER_DELAY_MS
        } else {
            REMOVAL_DELAY_MS
        };
        let unstored = UnstoredAcknowledgement {
            uuid: task.acknowledged.clone()?,
            revision: (!needs_removal).then_some(task.revision),
            removal_ms: now_ms + delay_ms,
            is_removal_sent: false,
        };
        let untrimmed = UntrimmedUpdate {
            uuid: unstored.uuid.clone(),
            since_ms: now_ms,
        };
        self.untrimmed.insert(name.to_owned(), untrimmed);
        if unstored.is_covered_by(self.stored) {
            return None;
        }
        self.unstored.insert(name.to_owned(), unstored);
        Some(SessionEffect::StoreAcknowledgements)
    }

    /// Returns the revision up to which all updates are acknowledged.
    fn reached(&self) -> u64 {
        if self.is_listing {
            return self.stored;
        }
        let first_open = self.with_open_updates.first();
        let reached = first_open.map_or(self.newest, |first| first.saturating_sub(1));
        reached.max(self.stored)
    }
}

impl SchedulerSession {
    /// Handles an acknowledgement. One that is repeated or unknown has no effect.
    pub(crate) fn on_acknowledge(
        &mut self,
        id: &str,
        uuid: &str,
        now_ms: u64,
    ) -> Option<SessionEffect> {
        let name = self.names_by_id.get(id)?.clone();
        let task = self.tasks.get(&name)?;
        if task.acknowledged.is_some() || task.updates.first()?.uuid.as_deref() != Some(uuid) {
            return None;
        }
        if let Some(sent) = &task.last_sent {
            self.last_acknowledged = Some((sent.sent_ms(), now_ms));
        }
        self.acknowledge_oldest(&name, now_ms)
    }

    /// Marks the oldest update of a task, which must be open.
    pub(super) fn acknowledge_oldest(&mut self, name: &str, now_ms: u64) -> Option<SessionEffect> {
        let task = self.tasks.get_mut(name)?;
        self.acknowledgements.remove(name, task);
        task.acknowledged = Some(task.updates.remove(0).uuid.unwrap_or_default());
        self.acknowledgements.insert(name, task, now_ms)
    }

    /// Returns the writes that are due, or `None` if all acknowledgements are stored.
    pub(crate) fn take_acknowledgement_writes(
        &mut self,
        now_ms: u64,
    ) -> Option<AcknowledgementWrites> {
        let state = &mut self.acknowledgements;
        let reached = state.reached();
        let mut writes = AcknowledgementWrites::default();
        for (name, unstored) in &mut state.unstored {
            let is_covered = unstored.is_covered_by(reached) && !unstored.is_removal_sent;
            if is_covered {
                writes.revision = Some(reached);
            }
            let is_due = if is_covered {
                state.has_failed
            } else {
                unstored.removal_ms <= now_ms
            };
            if is_due {
                unstored.is_removal_sent = true;
                unstored.removal_ms = now_ms + REMOVAL_RETRY_MS;
                writes.removals.push((name.clone(), unstored.uuid.clone()));
            }
        }
        (!state.unstored.is_empty()).then_some(writes)
    }

    /// Returns the removals of all that is not stored, when the stream has ended. The Framework may belong to
    /// another stream by then.
    pub(crate) fn take_final_removals(&mut self) -> Vec<(String, String)> {
        let state = &mut self.acknowledgements;
        let unstored = std::mem::take(&mut state.unstored);
        state
            .untrimmed
            .retain(|name, _| !unstored.contains_key(name));
        Vec::from_iter(unstored.into_iter().map(|(name, it)| (name, it.uuid)))
    }

    /// Returns the removals that are due of updates whose acknowledgement is stored already.
    pub(crate) fn take_trims(&mut self, now_ms: u64) -> Vec<(String, String)> {
        let delay_ms = match self.last_acknowledged {
            Some((_, at_ms)) if now_ms < at_ms + IDLE_TRIM_DELAY_MS => BUSY_TRIM_DELAY_MS,
            Some(_) | None => IDLE_TRIM_DELAY_MS,
        };
        let state = &mut self.acknowledgements;
        let due = state.untrimmed.iter_mut().filter(|(name, update)| {
            update.since_ms + delay_ms <= now_ms && !state.unstored.contains_key(*name)
        });
        let mut trims = Vec::new();
        for (name, update) in due.take(TRIMS_MAX) {
            update.since_ms = now_ms + REMOVAL_RETRY_MS;
            trims.push((name.clone(), update.uuid.clone()));
        }
        trims
    }

    /// Returns the trims that are left after [`Self::take_final_removals`]. The framework may never return.
    pub(crate) fn take_final_trims(&mut self) -> Vec<(String, String)> {
        let untrimmed = std::mem::take(&mut self.acknowledgements.untrimmed).into_iter();
        Vec::from_iter(untrimmed.take(TRIMS_MAX).map(|(name, it)| (name, it.uuid)))
    }

    /// Takes the revision that the Framework has after a write, or `None` if it was not stored.
    pub(crate) fn on_revision_written(&mut self, stored: Option<u64>) {
        let state = &mut self.acknowledgements;
        state.has_failed = stored.is_none();
        if let Some(stored) = stored {
            state.stored = stored;
            state.unstored.retain(|_, it| !it.is_covered_by(stored));
        }
    }
}

#[cfg(test)]
mod tests;

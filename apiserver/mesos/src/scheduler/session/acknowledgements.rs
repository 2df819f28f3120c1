//! Decides how the acknowledgements of status updates are stored.
//!
//! Frameworks acknowledge updates in about the order in which the tasks were written. So two revisions
//! in the Framework stand for most acknowledgements (`AcknowledgedUpdates`). The others are removed
//! from their tasks. A task's next update is sent only after one or the other is stored, so that no
//! server repeats an update after a later one.

use std::collections::{BTreeMap, BTreeSet};

use manifests::kinds::AcknowledgedUpdates;

use super::{SchedulerSession, SessionEffect, SessionTask};

/// How long an acknowledgement waits for the revisions to reach its task. An update that the framework
/// ignores holds them back. It is also the delay before a failed removal is repeated.
const REMOVAL_DELAY_MS: u64 = 1_000;

/// What the session knows about the acknowledgements of all tasks.
#[derive(Debug, Default)]
pub(super) struct AcknowledgementState {
    /// What the Framework is known to have.
    pub(super) stored: AcknowledgedUpdates,
    /// Whether the last write of the revisions has failed, or an older release has dropped the field.
    has_failed: bool,
    /// The newest revision of a task. Unless a list is in progress, no earlier write is missing.
    pub(super) newest: u64,
    pub(super) is_listing: bool,
    /// The revisions of the tasks that have an unacknowledged update.
    with_open_updates: BTreeSet<u64>,
    /// Those of them whose oldest update is unacknowledged.
    with_open_oldest: BTreeSet<u64>,
    /// The tasks with an acknowledgement that is not stored, and when to remove it from the task.
    unstored: BTreeMap<String, u64>,
}

/// The writes that store acknowledgements.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct AcknowledgementWrites {
    /// For the Framework's status. The outcome goes to `on_revisions_written`.
    pub revisions: Option<AcknowledgedUpdates>,
    /// The name of a task, and the uuids of its oldest updates.
    pub removals: Vec<(String, Vec<String>)>,
}

impl AcknowledgementState {
    /// Forgets a version of a task.
    pub(super) fn remove(&mut self, name: &str, task: &SessionTask) {
        self.with_open_updates.remove(&task.revision);
        self.with_open_oldest.remove(&task.revision);
        self.unstored.remove(name);
    }

    /// Records the state of a task. Returns the effect that has its acknowledgements stored.
    pub(super) fn insert(
        &mut self,
        name: &str,
        task: &SessionTask,
        now_ms: u64,
    ) -> Option<SessionEffect> {
        if !task.updates.is_empty() {
            self.with_open_updates.insert(task.revision);
            if task.acknowledged.is_empty() {
                self.with_open_oldest.insert(task.revision);
            }
        }
        if task.is_covered_by(self.stored) {
            return None;
        }
        let is_awaited = task.has_executor || !task.updates.is_empty();
        let delay_ms = if is_awaited { 0 } else { REMOVAL_DELAY_MS };
        self.unstored.insert(name.to_owned(), now_ms + delay_ms);
        Some(SessionEffect::StoreAcknowledgements)
    }

    /// Returns the effect that retries what is not stored yet.
    pub(super) fn retry(&self) -> Option<SessionEffect> {
        (!self.unstored.is_empty()).then_some(SessionEffect::StoreAcknowledgements)
    }

    /// Returns the revisions that hold now.
    fn reached(&self) -> AcknowledgedUpdates {
        if self.is_listing {
            return self.stored;
        }
        let before =
            |open: &BTreeSet<u64>| open.first().map_or(self.newest, |it| it.saturating_sub(1));
        AcknowledgedUpdates {
            all: before(&self.with_open_updates).max(self.stored.all),
            oldest: before(&self.with_open_oldest).max(self.stored.oldest),
        }
    }
}

impl SessionTask {
    /// Whether these revisions stand for all acknowledgements of the task.
    pub(super) fn is_covered_by(&self, revisions: AcknowledgedUpdates) -> bool {
        let count = self.acknowledged.len();
        // A report that races with the write of the revisions takes the task beyond them, untrimmed. After
        // a crash, the acknowledged update would then follow its successor.
        let may_race = !self.updates.is_empty() && !self.state.is_terminal();
        // The agent of an executor sees only the task, and passes an acknowledgement on when its update is gone.
        let needs_removal = may_race || self.has_executor;
        count == 0 || !needs_removal && revisions.count(self.revision, count) == count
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
        task.updates
            .first()
            .filter(|update| update.uuid.as_deref() == Some(uuid))?;
        if let Some(sent) = &task.last_sent {
            self.last_acknowledged = Some((sent.sent_ms(), now_ms));
        }
        self.acknowledge_oldest(&name, now_ms)
    }

    /// Marks the oldest open update of a task, which must have one.
    pub(super) fn acknowledge_oldest(&mut self, name: &str, now_ms: u64) -> Option<SessionEffect> {
        let task = self.tasks.get_mut(name)?;
        self.acknowledgements.remove(name, task);
        let update = task.updates.remove(0);
        task.acknowledged.push(update.uuid.unwrap_or_default());
        self.acknowledgements.insert(name, task, now_ms)
    }

    /// Returns the writes that are due.
    pub(crate) fn take_acknowledgement_writes(&mut self, now_ms: u64) -> AcknowledgementWrites {
        let state = &mut self.acknowledgements;
        let reached = state.reached();
        let mut writes = AcknowledgementWrites::default();
        for (name, removal_ms) in &mut state.unstored {
            let task = &self.tasks[name];
            let is_covered = task.is_covered_by(reached);
            if is_covered {
                writes.revisions = Some(reached);
            }
            if *removal_ms <= now_ms && (state.has_failed || !is_covered) {
                *removal_ms = now_ms + REMOVAL_DELAY_MS;
                writes
                    .removals
                    .push((name.clone(), task.acknowledged.clone()));
            }
        }
        writes
    }

    /// Returns the removals of all that is not stored, when the stream has ended. The Framework may belong to
    /// another stream by then.
    pub(crate) fn take_final_removals(&mut self) -> Vec<(String, Vec<String>)> {
        let unstored = std::mem::take(&mut self.acknowledgements.unstored).into_keys();
        let removal = |name: String| {
            let uuids = self.tasks[&name].acknowledged.clone();
            (name, uuids)
        };
        unstored.map(removal).collect()
    }

    /// Takes the revisions that the Framework has after a write, or `None` if they were not stored. Sends
    /// the updates that have waited for them.
    pub(crate) fn on_revisions_written(
        &mut self,
        stored: Option<AcknowledgedUpdates>,
        now_ms: u64,
    ) -> Vec<SessionEffect> {
        let state = &mut self.acknowledgements;
        let had_failed = std::mem::replace(&mut state.has_failed, stored.is_none());
        let Some(stored) = stored else {
            return Vec::from_iter(state.retry().filter(|_| !had_failed));
        };
        state.stored = stored;
        let is_covered = |name: &String, _: &mut u64| self.tasks[name].is_covered_by(stored);
        let covered = Vec::from_iter(state.unstored.extract_if(.., is_covered));
        let sent = covered
            .iter()
            .filter_map(|(name, _)| self.next_update(name, now_ms));
        sent.collect()
    }
}

#[cfg(test)]
mod tests;

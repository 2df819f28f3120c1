//! Garbage collection of the files of ended runs.

use std::collections::{BTreeMap, VecDeque};

use runtime::RunId;

use super::{Effect, TaskManager};
use crate::pressure::disk::{FileOwner, RunStage};
use crate::task::run::RunState;
use crate::task::run_entry::RunEntry;

/// How long a deleted Pod's run stays whole, for those who are still reading its logs.
const DELETED_POD_RETENTION_MS: u64 = 10_000;

/// The number of other runs that are retained after their task is gone.
const RETAINED_RUNS_MAX: usize = 1_000;

impl TaskManager {
    /// Schedules removal of a run whose task is gone. Its files are retained for a while. A Task may
    /// only have moved to another agent, and its earlier logs can still be read.
    pub(super) fn schedule_gc(&mut self, id: &RunId, now_ms: u64) {
        let at_ms = now_ms.saturating_add(self.settings.retention_ms);
        let Some(entry) = self.runs.get(id) else {
            return;
        };
        if entry.is_deleted_pod {
            return self.collect_by(id, at_ms.min(now_ms + DELETED_POD_RETENTION_MS));
        } else if entry.gc_at_ms.is_some() {
            return;
        }
        let own = self.retained.entry(entry.spec.namespace.clone());
        own.or_default().push_back((at_ms, id.clone()));
        self.collect_by(id, at_ms);
        // The run may be wanted again, or gone.
        if let Some((at_ms, oldest)) = self.take_surplus_run()
            && self
                .runs
                .get(&oldest)
                .is_some_and(|entry| entry.gc_at_ms == Some(at_ms))
        {
            self.collect_by(&oldest, now_ms);
        }
    }

    /// Beyond [`RETAINED_RUNS_MAX`], returns the oldest run of the namespace that has the most.
    fn take_surplus_run(&mut self) -> Option<(u64, RunId)> {
        if self.retained.values().map(VecDeque::len).sum::<usize>() <= RETAINED_RUNS_MAX {
            return None;
        }

        let largest = self.retained.values_mut().max_by_key(|runs| runs.len())?;
        let oldest = largest.pop_front();
        self.retained.retain(|_, runs| !runs.is_empty());
        oldest
    }

    /// Schedules the run's removal for this time, unless it is due earlier.
    fn collect_by(&mut self, id: &RunId, at_ms: u64) {
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if entry.gc_at_ms.is_some_and(|due_ms| due_ms <= at_ms) {
            return;
        }

        if let Some(later_ms) = entry.gc_at_ms.replace(at_ms) {
            self.timers.remove(&(later_ms, id.clone()));
        }
        self.timers.insert((at_ms, id.clone()));
    }

    /// Forgets a run whose retention has ended.
    pub(super) fn collect(&mut self, id: RunId) -> Option<Effect> {
        let entry = self.runs.remove(&id)?;
        Some(if entry.is_deleted_pod {
            Effect::KeepOutput(id, entry.spec.namespace, entry.spec.name)
        } else {
            Effect::Remove(id)
        })
    }

    /// Returns whose the files of each run are, and what may be done with them.
    pub(crate) fn file_owners(&self) -> BTreeMap<RunId, FileOwner> {
        let runs = self.runs.iter();
        runs.map(|(id, entry)| (id.clone(), file_owner(entry)))
            .collect()
    }
}

fn file_owner(entry: &RunEntry) -> FileOwner {
    let requests = entry.spec.requests.as_ref();
    let is_executor = requests.is_some_and(|requests| requests.is_executor);
    let stage = match entry.run {
        RunState::Reported { .. } if entry.gc_at_ms.is_some() => RunStage::Obsolete,
        RunState::Ended { .. } | RunState::Reported { .. } => RunStage::Ended,
        RunState::Launching { .. } | RunState::Running { .. } | RunState::Killing { .. }
            if !is_executor =>
        {
            RunStage::Running
        }
        RunState::Waiting { .. }
        | RunState::Accepted { .. }
        | RunState::Held
        | RunState::Fetching { .. }
        | RunState::Aborting { .. }
        | RunState::Launching { .. }
        | RunState::Running { .. }
        | RunState::Killing { .. } => RunStage::Untouchable,
    };
    FileOwner {
        namespace: entry.spec.namespace.clone(),
        // If a power cut has taken the checkpoint, the files may well be within the request.
        requested_bytes: requests.map_or(u64::MAX, |requests| requests.disk),
        is_critical: !entry.run.is_over() && requests.is_some_and(|requests| requests.is_critical),
        stage,
    }
}

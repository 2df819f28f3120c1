//! Garbage collection of the files of ended runs.
//!
//! The task of a run may have been deleted because it has become a row of a RunHistory. So the run
//! stays untouched until the servers have said whether rows name it.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use stoa_manifests::wire::{DeletedTask, KeptRunsRequest};
use stoa_runtime::RunId;

use super::{Effect, TaskManager};
use crate::pressure::disk::{FileOwner, RunStage};
use crate::task::run::RunState;
use crate::task::run_entry::RunEntry;

/// How long a deleted Pod's run stays whole, for those who are still reading its logs.
const DELETED_POD_RETENTION_MS: u64 = 10_000;

/// The number of other runs that are retained after their task is gone.
const RETAINED_RUNS_MAX: usize = 1_000;

impl TaskManager {
    /// Returns ended runs whose task has gone, as many as fit one request, in order and after this
    /// one. Reply to each with `HasNoRows` or `Kept`.
    #[must_use]
    pub fn deleted_runs(&self, after: Option<&RunId>) -> Vec<(RunId, DeletedTask)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let unsorted = self.unsorted.range::<RunId, _>((start, Bound::Unbounded));
        let runs = unsorted.filter_map(|id| {
            let entry = self.deleted_run(id)?;
            let task = DeletedTask {
                namespace: entry.spec.namespace.clone(),
                uid: id.uid().to_owned(),
                pilot_head: entry.pilot_head.clone(),
                live_version: entry.live_version,
            };
            Some((id.clone(), task))
        });
        runs.take(KeptRunsRequest::ITEMS_MAX).collect()
    }

    /// Returns `None` if the run has not ended, or if its task has come back.
    fn deleted_run(&self, id: &RunId) -> Option<&RunEntry> {
        let entry = self.runs.get(id)?;
        let is_deleted = self.unsorted.contains(id) && entry.is_abandoned && entry.run.is_over();
        is_deleted.then_some(entry)
    }

    pub(super) fn on_no_rows(&mut self, id: &RunId, now_ms: u64) {
        let Some(entry) = self.deleted_run(id) else {
            return;
        };
        // The retention of an earlier attempt may have ended while it waited.
        if let Some(at_ms) = entry.gc_at_ms {
            self.timers.insert((at_ms, id.clone()));
        }
        self.unsorted.remove(id);
        self.schedule_gc(id, now_ms);
    }

    pub(super) fn on_kept(&mut self, id: &RunId) {
        if self.deleted_run(id).is_some() {
            self.unsorted.remove(id);
            self.runs.remove(id);
        }
    }

    /// Schedules removal of a run whose task is gone. Its files are retained for a while. A Task may
    /// only have moved to another agent, and its earlier logs can still be read.
    pub(super) fn schedule_gc(&mut self, id: &RunId, now_ms: u64) {
        if self.unsorted.contains(id) {
            return;
        }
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
        if self.unsorted.contains(&id) {
            return None;
        }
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
        runs.map(|(id, entry)| (id.clone(), file_owner(entry, self.unsorted.contains(id))))
            .collect()
    }
}

fn file_owner(entry: &RunEntry, may_have_rows: bool) -> FileOwner {
    let requests = entry.spec.requests.as_ref();
    let is_executor = requests.is_some_and(|requests| requests.is_executor);
    let stage = match entry.run {
        RunState::Reported { .. } if entry.gc_at_ms.is_some() && !may_have_rows => {
            RunStage::Obsolete
        }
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

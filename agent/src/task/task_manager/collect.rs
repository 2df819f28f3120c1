//! Garbage collection of the files of ended runs.

use runtime::RunId;

use super::{Effect, TaskManager};
use crate::task::run::RunState;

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
        self.collect_by(id, at_ms);
        self.retained.push_back((at_ms, id.clone()));
        // The run may be wanted again, or gone.
        if self.retained.len() > RETAINED_RUNS_MAX
            && let Some((at_ms, oldest)) = self.retained.pop_front()
            && self
                .runs
                .get(&oldest)
                .is_some_and(|entry| entry.gc_at_ms == Some(at_ms))
        {
            self.collect_by(&oldest, now_ms);
        }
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

    /// Starts the retention period of a run that has just ended, so that recent logs are kept even
    /// under disk pressure.
    pub(super) fn start_retention(&mut self, id: &RunId, was_over: bool, now_ms: u64) {
        let keep_ms = now_ms.saturating_add(self.settings.retention_ms);
        if let Some(entry) = self.runs.get_mut(id)
            && entry.run.is_over()
            && !was_over
        {
            entry.keep_until_ms = keep_ms;
        }
    }

    /// Removes the files of every run whose task is gone, and of runs past their retention time.
    pub(super) fn reclaim_disk_space(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let is_reported = |run: &RunState| matches!(run, RunState::Reported { .. });
        let useless = self.runs.extract_if(.., |_, entry| {
            is_reported(&entry.run) && (entry.gc_at_ms.is_some() || entry.keep_until_ms <= now_ms)
        });
        effects.extend(useless.map(|(id, _)| Effect::Remove(id)));
    }
}

//! Garbage collection of the files of ended runs.

use runtime::RunId;

use super::{Effect, TaskManager};
use crate::task::run::RunState;

impl TaskManager {
    /// Schedules removal of a run whose task is gone. The run's files are retained for a while, so
    /// that its logs can still be read.
    pub(super) fn schedule_gc(&mut self, id: &RunId, now_ms: u64) {
        let at_ms = now_ms.saturating_add(self.settings.retention_ms);
        if let Some(entry) = self.runs.get_mut(id)
            && entry.gc_at_ms.is_none()
        {
            entry.gc_at_ms = Some(at_ms);
            self.timers.insert((at_ms, id.clone()));
        }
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

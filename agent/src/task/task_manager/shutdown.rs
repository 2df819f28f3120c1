//! Stops all runs, because the agent or its host shuts down.

use stoa_runtime::{RunId, ShutdownSchedule, StopReason};

use super::{Effect, TaskManager, pods};
use crate::task::run::{RunEvent, RunState};
use crate::task::run_entry::RunEntry;

impl TaskManager {
    /// A Pod that has no process yet is left to the next agent process, since a kill would end it.
    pub(super) fn kill_all(&mut self, grace_max_ms: u64, now_ms: u64, effects: &mut Vec<Effect>) {
        self.is_shutting_down = true;
        let queued = RunState::Waiting {
            checkpointed: false,
        };
        self.runs
            .retain(|_, entry| entry.run != queued || entry.spec.pod().is_none());
        self.shutdown = Some(ShutdownSchedule::new(grace_max_ms, now_ms));
        let is_first = |entry: &RunEntry| !entry.spec.stops_last() || pods::is_preparing_pod(entry);
        self.stop_runs(is_first, grace_max_ms, now_ms, effects);
    }

    /// Starts the second phase of a shutdown once the first is over.
    pub(super) fn advance_shutdown(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(schedule) = self.shutdown else {
            return;
        };
        let is_last = |entry: &RunEntry| entry.spec.stops_last();
        let is_first_over = self
            .runs
            .values()
            .all(|entry| is_last(entry) || !is_live(entry));
        if is_first_over || schedule.second_phase_by_ms <= now_ms {
            self.shutdown = None;
            self.stop_runs(is_last, schedule.grace_max_ms(now_ms), now_ms, effects);
        }
    }

    fn stop_runs(
        &mut self,
        is_due: fn(&RunEntry) -> bool,
        grace_max_ms: u64,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let all: Vec<RunId> = self.runs.keys().cloned().collect();
        for id in all {
            let event = match self.runs.get(&id).filter(|entry| is_due(entry)) {
                Some(entry) if pods::is_preparing_pod(entry) => RunEvent::Interrupted,
                Some(entry) if entry.run != RunState::Held && !is_accepted_pod(entry) => {
                    RunEvent::Kill {
                        grace_ms: entry.grace_ms.min(grace_max_ms),
                        stop: StopReason::AgentStopped,
                    }
                }
                Some(_) | None => continue,
            };
            self.apply(&id, event, now_ms, effects);
        }
    }

    /// Whether any command is running or about to run.
    #[must_use]
    pub(crate) fn has_live_runs(&self) -> bool {
        self.runs.values().any(is_live)
    }

    /// Whether any run is live, or the servers have yet to store a status.
    #[must_use]
    pub(crate) fn is_busy(&self) -> bool {
        let is_unreported = |entry: &RunEntry| {
            matches!(entry.run, RunState::Ended { .. })
                && !entry.is_abandoned
                && entry.stored_state().is_some()
        };
        self.in_flight || self.has_live_runs() || self.runs.values().any(is_unreported)
    }
}

fn is_live(entry: &RunEntry) -> bool {
    !entry.run.is_over() && entry.run != RunState::Held
}

/// Whether the run is a Pod whose checkpoint is being written.
pub(super) fn is_accepted_pod(entry: &RunEntry) -> bool {
    matches!(entry.run, RunState::Accepted { kill: None }) && entry.spec.pod().is_some()
}

//! What the task manager does for runs with containers: it starts their workers, passes a Pod's
//! spec changes on, and starts an interrupted Pod again.

use stoa_runtime::{Kill, RunId, RunSpec, StartBlocker, StopReason};

use super::{Effect, TaskManager};
use crate::task::observed::ObservedTask;
use crate::task::run::{RunEvent, RunState};
use crate::task::run_entry::RunEntry;
use crate::task::status::RunNote;

/// Interval between attempts to write a Pod's checkpoint to a full disk.
const CHECKPOINT_RETRY_MS: u64 = 2_000;

impl TaskManager {
    pub(super) fn has_containers(&self, id: &RunId) -> bool {
        let entry = self.runs.get(id);
        entry.is_some_and(|entry| entry.spec.container_spec.is_some())
    }

    /// Starts the run's worker. A Pod's spec, a time limit or a pilot's ranges may have changed since
    /// the checkpoint.
    pub(super) fn manage_containers(&self, id: &RunId, effects: &mut Vec<Effect>) {
        effects.push(Effect::ManageContainers(id.clone()));
        let may_change = |spec: &RunSpec| {
            spec.pod().is_some() || spec.run_max_ms().is_some() || spec.pilot.is_some()
        };
        if let Some(entry) = self.runs.get(id).filter(|entry| may_change(&entry.spec)) {
            let spec = Box::new(entry.spec.clone());
            effects.push(Effect::UpdateSpec(id.clone(), spec));
        }
    }

    /// Resumes managing a recovered run whose supervisor is alive.
    pub(super) fn adopt_containers(&self, id: &RunId, effects: &mut Vec<Effect>) {
        let is_live = |run: &RunState| !run.is_over() && *run != RunState::Held;
        if self.has_containers(id) && self.run(id).is_some_and(is_live) {
            self.manage_containers(id, effects);
        }
    }

    /// Takes over a time limit that the controllers have extended.
    pub(super) fn extend_run(&mut self, observed: &ObservedTask, effects: &mut Vec<Effect>) {
        let status = observed.task.status.as_ref();
        let limit = status.and_then(|status| status.process.as_ref()?.max_run_time);
        if let Some(entry) = self.runs.get_mut(&observed.id)
            && entry.spec.extend_run(limit.map(|limit| limit.ms()))
        {
            let spec = Box::new(entry.spec.clone());
            effects.push(Effect::UpdateSpec(observed.id.clone(), spec));
        }
    }

    /// Takes over the changes to a Pod's spec.
    pub(super) fn update_pod(&mut self, observed: &ObservedTask, effects: &mut Vec<Effect>) {
        let id = &observed.id;
        let task = &observed.task;
        let entry = self.runs.get_mut(id);
        let Some(entry) = entry.filter(|entry| entry.spec.pod().is_some()) else {
            return;
        };
        let agent = &self.settings.agent;
        let pids_max = self.settings.pids_max;
        let Ok(wanted) = RunSpec::new(task, id, agent, &entry.spec.sandbox, pids_max) else {
            return;
        };
        // The allocator charges the task for a new size once it has admitted that size.
        let process = task.status.as_ref().and_then(|now| now.process.as_ref());
        let charged = process.and_then(|process| process.resources.exact().ok());
        let charged = charged.map(|all| all.without_ports());
        let is_admitted = charged.is_some() && charged == task.spec.resources.exact().ok();
        if entry.spec.update_pod(&wanted, is_admitted) {
            effects.push(Effect::UpdateSpec(id.clone(), Box::new(entry.spec.clone())));
        }
    }

    /// Starts an interrupted Pod again, unless it must be stopped or the agent is shutting down.
    pub(super) fn resume_pod(&mut self, id: &RunId, now_ms: u64, effects: &mut Vec<Effect>) {
        self.apply(id, RunEvent::Interrupted, now_ms, effects);
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        entry.notes.failure = None;
        entry.notes.is_suspended = self.is_shutting_down;
        let abandoned = entry.is_abandoned.then_some(StopReason::Requested);
        let event = match abandoned.or(entry.stored_stop()) {
            Some(stop) => RunEvent::Kill { grace_ms: 0, stop },
            None if self.is_shutting_down || entry.stored_state().is_none() => return,
            None => RunEvent::Confirmed { needs_fetch: true },
        };
        self.apply(id, event, now_ms, effects);
    }

    /// Lets a Pod wait until the host can write its checkpoint. It holds no launch slot meanwhile.
    pub(super) fn defer_checkpoint(
        &mut self,
        id: &RunId,
        message: String,
        at_us: i64,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if !matches!(entry.run, RunState::Accepted { kill: None }) {
            // A kill has waited for the end of the attempt.
            let ended = RunEvent::Checkpointed { needs_fetch: false };
            return self.apply(id, ended, now_ms, effects);
        }

        entry.run = if self.is_shutting_down {
            RunState::Held
        } else {
            RunState::Waiting {
                checkpointed: false,
            }
        };
        entry.note_stopped_containers(&message, at_us);
        let blocked = RunNote::Blocked(StartBlocker::HostSetup, message);
        entry.notes.apply(blocked);
        self.free_launch_slot(id);
        self.timers
            .insert((now_ms + CHECKPOINT_RETRY_MS, id.clone()));
        self.mark_dirty(id);
    }
}

/// Whether the run is a Pod that is checkpointed and has no supervisor yet.
pub(super) fn is_preparing_pod(entry: &RunEntry) -> bool {
    let is_preparing = matches!(
        entry.run,
        RunState::Fetching { .. } | RunState::Waiting { checkpointed: true }
    );
    is_preparing && entry.spec.pod().is_some()
}

/// Returns the kill in progress, if the run's supervisor keeps the grace period.
pub(super) fn supervised_kill(entry: &RunEntry) -> Option<Kill> {
    let RunState::Killing { kill, .. } = entry.run else {
        return None;
    };
    (entry.spec.policy().kill_margin_ms > 0).then_some(kill)
}

/// Extends the grace period by the margin of the run's policy.
pub(super) fn with_kill_margin(entry: &RunEntry, mut event: RunEvent) -> RunEvent {
    if let RunEvent::Kill { grace_ms, .. } = &mut event {
        *grace_ms = grace_ms.saturating_add(entry.spec.policy().kill_margin_ms);
    }
    event
}

//! Handles watch events: tasks that are added, changed and deleted.

use std::collections::BTreeSet;

use manifests::lifecycle::TaskState;

use super::{ABANDON_GRACE_MS, Effect, TaskManager, TaskManagerSettings};
use crate::task::exit::ExitCause;
use crate::task::id::RunId;
use crate::task::observed::ObservedTask;
use crate::task::run::{RunEvent, RunState};
use crate::task::run_entry::RunEntry;
use crate::task::spec::RunSpec;
use crate::task::stop::StopReason;

impl TaskManager {
    pub(super) fn synced(&mut self, all: &[ObservedTask], now_ms: u64, effects: &mut Vec<Effect>) {
        let present: BTreeSet<&str> = all.iter().map(|seen| seen.id.uid()).collect();
        let known: BTreeSet<String> = self.runs.keys().map(|id| id.uid().to_owned()).collect();
        for uid in known.iter().filter(|uid| !present.contains(uid.as_str())) {
            self.gone(uid, now_ms, effects);
        }
        for seen in all {
            self.seen(seen, now_ms, effects);
        }
    }

    pub(super) fn seen(&mut self, seen: &ObservedTask, now_ms: u64, effects: &mut Vec<Effect>) {
        if seen.agent.as_deref() != Some(self.settings.agent.as_str()) {
            self.gone(seen.id.uid(), now_ms, effects);
            return;
        }
        for id in self.runs_of(seen.id.uid()) {
            let is_later = id.attempt() > seen.id.attempt();
            if id.attempt() < seen.id.attempt() || is_later && self.is_foreign(&id) {
                self.abandon(&id, now_ms, effects);
            } else if is_later {
                return; // A stale version that refers to an earlier attempt.
            }
        }
        match self.runs.get_mut(&seen.id) {
            Some(entry) => {
                if entry.observe(seen) {
                    self.reconcile(seen, now_ms, effects);
                }
            }
            None => self.on_new_task(seen, effects),
        }
    }

    /// Reconciles a known run with its task's stored state.
    fn reconcile(&mut self, seen: &ObservedTask, now_ms: u64, effects: &mut Vec<Effect>) {
        let id = &seen.id;
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if seen.state.is_terminal() {
            // A stored terminal state is final, since another run may have started elsewhere.
            if entry.run.is_over() {
                self.apply(id, RunEvent::Acknowledged, now_ms, effects);
            } else {
                self.abandon(id, now_ms, effects);
            }
            return;
        }
        (entry.gone, entry.collect_ms) = (false, None);
        if matches!(entry.run, RunState::Reported { .. }) {
            // The servers stored its terminal status and have lost it in a restore from a snapshot.
            self.apply(id, RunEvent::Reopened, now_ms, effects);
            return;
        }
        let run_event = if let Some(stop) = seen.stop {
            RunEvent::Kill {
                grace_ms: seen.grace_ms,
                stop,
            }
        } else if self.is_shutting_down {
            return;
        } else {
            let lacks_files = entry.spec.lacks_files();
            RunEvent::Confirmed { lacks_files }
        };
        self.apply(id, run_event, now_ms, effects);
    }

    /// Handles a task whose run is not known yet.
    fn on_new_task(&mut self, seen: &ObservedTask, effects: &mut Vec<Effect>) {
        match seen.state {
            TaskState::Staging => self.accept(seen, effects),
            // It was bound while this agent was unreachable, and never started.
            TaskState::Unreachable if !seen.has_started => self.accept(seen, effects),
            TaskState::Starting
            | TaskState::Running
            | TaskState::Killing
            | TaskState::Unreachable
            | TaskState::Unknown => self.refuse(seen, ExitCause::Forgotten, effects),
            TaskState::Pending
            | TaskState::Finished
            | TaskState::Failed
            | TaskState::Killed
            | TaskState::Error
            | TaskState::Lost
            | TaskState::Dropped
            | TaskState::Gone
            | TaskState::GoneByOperator => {}
        }
        self.mark(&seen.id);
    }

    fn accept(&mut self, seen: &ObservedTask, effects: &mut Vec<Effect>) {
        if self.is_shutting_down {
            return;
        }
        if let Some(stop) = seen.stop {
            return self.refuse(seen, ExitCause::KilledBeforeStart { stop }, effects);
        }
        let home = self.settings.sandboxes.join(seen.id.to_string());
        let TaskManagerSettings {
            agent, pids_max, ..
        } = &self.settings;
        match RunSpec::new(&seen.task, &seen.id, agent, &home, *pids_max) {
            Ok(mut spec) => {
                let around = &self.settings.mesos;
                around.add_to(&mut spec.env, &seen.task, &seen.id, agent);
                let waiting = RunState::Waiting {
                    checkpointed: false,
                };
                self.enter(seen, waiting, spec);
                self.enqueue(&seen.id);
            }
            Err(message) => self.refuse(seen, ExitCause::Invalid { message }, effects),
        }
    }

    /// Registers a run that will never start. That is written to disk before it is reported.
    fn refuse(&mut self, seen: &ObservedTask, cause: ExitCause, effects: &mut Vec<Effect>) {
        let spec = RunSpec::empty(&seen.task);
        let stop = seen.stop.unwrap_or_default();
        self.enter(seen, RunState::Settling { stop }, spec.clone());
        effects.push(Effect::Settle(seen.id.clone(), spec, cause));
    }

    fn enter(&mut self, seen: &ObservedTask, run: RunState, spec: RunSpec) {
        let mut entry = RunEntry::new(run, spec);
        entry.observe(seen);
        self.runs.insert(seen.id.clone(), entry);
    }

    pub(super) fn gone(&mut self, uid: &str, now_ms: u64, effects: &mut Vec<Effect>) {
        for id in self.runs_of(uid) {
            self.abandon(&id, now_ms, effects);
        }
    }

    /// Stops a run that the servers no longer want, and reports nothing more about it.
    pub(super) fn abandon(&mut self, id: &RunId, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if entry.gone {
            return;
        }
        entry.gone = true;
        if entry.run.is_over() {
            self.apply(id, RunEvent::Acknowledged, now_ms, effects);
            self.collect_later(id, now_ms);
        } else {
            let grace_ms = if entry.is_foreign {
                // No user requested this stop, so the task's full grace period applies.
                entry.grace_ms
            } else {
                ABANDON_GRACE_MS
            };
            let kill_request = RunEvent::Kill {
                grace_ms,
                stop: StopReason::Requested,
            };
            self.apply(id, kill_request, now_ms, effects);
        }
    }
}

//! Handles watch events: tasks that are added, changed and deleted.

use std::collections::BTreeSet;

use stoa_manifests::kinds::RestartPolicy;
use stoa_manifests::lifecycle::TaskState;
use stoa_runtime::{ExitCause, RunId, RunSpec, StopReason};

use super::{ABANDON_GRACE_MS, Effect, TaskManager, TaskManagerSettings};
use crate::task::observed::ObservedTask;
use crate::task::run::{RunEvent, RunState};
use crate::task::run_entry::RunEntry;
use crate::task::status::RunNote;

impl TaskManager {
    pub(super) fn on_synced(
        &mut self,
        all: &[ObservedTask],
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let present: BTreeSet<&str> = all.iter().map(|observed| observed.id.uid()).collect();
        let known: BTreeSet<String> = self.runs.keys().map(|id| id.uid().to_owned()).collect();
        for uid in known.iter().filter(|uid| !present.contains(uid.as_str())) {
            self.on_deleted(uid, now_ms, effects);
        }
        for observed in all {
            self.on_observed(observed, now_ms, effects);
        }
        self.executors.on_synced();
        self.awaits_list = false;
        self.is_list_restored = false;
    }

    pub(super) fn on_observed(
        &mut self,
        observed: &ObservedTask,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        if observed.agent.as_deref() != Some(self.settings.agent.as_str()) {
            self.on_deleted(observed.id.uid(), now_ms, effects);
            return;
        }
        for id in self.runs_of(observed.id.uid()) {
            let is_later = id.attempt() > observed.id.attempt();
            if id.attempt() < observed.id.attempt() || is_later && self.is_foreign(&id) {
                self.abandon(&id, now_ms, effects);
            } else if is_later {
                return; // A stale version that refers to an earlier attempt.
            }
        }
        self.observe_default_executor(observed, now_ms);
        match self.runs.get_mut(&observed.id) {
            Some(entry) if entry.lacks_checkpoint() && !observed.state.is_terminal() => {
                self.on_lost_checkpoint(observed, effects);
            }
            Some(entry) => {
                if entry.observe(observed) {
                    self.extend_run(observed, effects);
                    self.update_pod(observed, effects);
                    self.update_pilot(observed, now_ms, effects);
                    self.reconcile(observed, now_ms, effects);
                }
            }
            None => self.on_new_task(observed, effects),
        }
        self.observe_group_task(observed, now_ms);
    }

    /// Reconciles a known run with its task's stored state.
    fn reconcile(&mut self, observed: &ObservedTask, now_ms: u64, effects: &mut Vec<Effect>) {
        let id = &observed.id;
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if observed.state.is_terminal() {
            // A stored terminal state is final, since another run of the task may already have
            // started on another agent.
            if entry.run.is_over() {
                self.apply(id, RunEvent::Acknowledged, now_ms, effects);
            } else {
                self.abandon(id, now_ms, effects);
            }
            return;
        }
        (entry.is_abandoned, entry.is_deleted_pod, entry.gc_at_ms) = (false, false, None);
        self.unsorted.remove(id);
        if matches!(entry.run, RunState::Reported { .. }) {
            // The servers had stored the run's terminal status, but lost it in a restore from a
            // snapshot.
            self.apply(id, RunEvent::Reopened, now_ms, effects);
            return;
        }
        let run_event = if let Some(stop) = observed.stop {
            RunEvent::Kill {
                grace_ms: observed.grace_ms,
                stop,
            }
        } else if self.is_shutting_down {
            return;
        } else {
            let needs_fetch = entry.spec.needs_fetch();
            RunEvent::Confirmed { needs_fetch }
        };
        self.apply(id, run_event, now_ms, effects);
    }

    /// Handles a task whose run is not known yet.
    fn on_new_task(&mut self, observed: &ObservedTask, effects: &mut Vec<Effect>) {
        let pod = observed.task.spec.pod.as_ref();
        // It may have been deleted since the snapshot, and its successor may run on another agent.
        let is_outdated = self.is_list_restored && pod.is_some_and(|pod| pod.replaced_by.is_some());
        match observed.state {
            TaskState::Staging | TaskState::Unreachable if is_outdated => {
                self.refuse(observed, ExitCause::Forgotten, effects);
            }
            TaskState::Staging => self.accept(observed, effects),
            // The task was bound to this agent while the agent was unreachable, and has never
            // started.
            TaskState::Unreachable if !observed.has_started => self.accept(observed, effects),
            TaskState::Starting
            | TaskState::Running
            | TaskState::Killing
            | TaskState::Unreachable
            | TaskState::Unknown => self.refuse(observed, ExitCause::Forgotten, effects),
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
        self.mark_dirty(&observed.id);
    }

    /// Handles a run whose checkpoint was lost in a power cut. It may have started, so only a Pod
    /// that restarts its containers gets a new one.
    fn on_lost_checkpoint(&mut self, observed: &ObservedTask, effects: &mut Vec<Effect>) {
        let pod = observed.task.spec.pod.as_ref();
        let restarts = pod.is_some_and(|pod| pod.restart_policy != RestartPolicy::Never);
        if restarts && observed.stop.is_none() {
            self.accept(observed, effects);
        } else {
            self.refuse(observed, ExitCause::AgentRebooted, effects);
        }
    }

    fn accept(&mut self, observed: &ObservedTask, effects: &mut Vec<Effect>) {
        if self.is_shutting_down {
            return;
        }
        if let Some(stop) = observed.stop {
            return self.refuse(observed, ExitCause::KilledBeforeStart { stop }, effects);
        }
        let sandbox = self.settings.sandboxes.join(observed.id.to_string());
        let TaskManagerSettings {
            agent, pids_max, ..
        } = &self.settings;
        match RunSpec::new(&observed.task, &observed.id, agent, &sandbox, *pids_max) {
            Ok(mut spec) => {
                let mesos = &self.settings.mesos;
                mesos.add_to(&mut spec.env, &observed.task, &observed.id, agent);
                spec.complete_mesos_env(&observed.task);
                let waiting = RunState::Waiting {
                    checkpointed: false,
                };
                self.insert_run(observed, waiting, spec);
                self.enqueue(&observed.id);
            }
            Err(message) => self.refuse(observed, ExitCause::Invalid { message }, effects),
        }
    }

    /// Registers a run that will never start. The refusal is written to disk before it is reported
    /// to the servers.
    fn refuse(&mut self, observed: &ObservedTask, cause: ExitCause, effects: &mut Vec<Effect>) {
        let spec = RunSpec::empty(&observed.task);
        let stop = observed.stop.unwrap_or_default();
        self.insert_run(observed, RunState::Aborting { stop }, spec.clone());
        if cause == ExitCause::Forgotten {
            self.explain_forgotten(&observed.id);
        }
        effects.push(Effect::Abort(observed.id.clone(), spec, cause));
    }

    fn explain_forgotten(&mut self, id: &RunId) {
        let agent = &self.settings.agent;
        let cause = self.empty_records.remove(id).map(|file| {
            format!(
                ": {} was empty or missing when it started again; check that host's disk",
                file.display()
            )
        });
        let cause = cause.unwrap_or_default();
        let message = format!("the agent {agent} has no record of this run{cause}");
        if let Some(entry) = self.runs.get_mut(id) {
            entry.notes.apply(RunNote::Failure(message));
        }
    }

    fn insert_run(&mut self, observed: &ObservedTask, run: RunState, spec: RunSpec) {
        let mut entry = RunEntry::new(run, spec);
        entry.observe(observed);
        self.runs.insert(observed.id.clone(), entry);
    }

    pub(super) fn on_deleted(&mut self, uid: &str, now_ms: u64, effects: &mut Vec<Effect>) {
        self.executors.on_deleted(uid);
        for id in self.runs_of(uid) {
            if let Some(entry) = self.runs.get_mut(&id) {
                entry.is_deleted_pod = entry.is_pod();
                self.unsorted.insert(id.clone());
            }
            self.abandon(&id, now_ms, effects);
        }
    }

    /// Stops a run that the servers no longer want, and reports nothing more about it.
    pub(super) fn abandon(&mut self, id: &RunId, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if entry.is_abandoned {
            return;
        }
        entry.is_abandoned = true;
        if entry.run.is_over() {
            self.apply(id, RunEvent::Acknowledged, now_ms, effects);
            self.schedule_gc(id, now_ms);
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

//! Ties the tasks of Mesos task groups to their default executor. The executor starts before its
//! tasks and stops after them, because they use its network and volumes.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::kinds::Task;
use stoa_runtime::exit::ToleratedInterruptions;
use stoa_runtime::stop::KillStage;
use stoa_runtime::{ExitCause, RunId, StopReason};

use super::{Effect, TaskManager};
use crate::task::observed::ObservedTask;
use crate::task::run::{RunEvent, RunState};
use crate::task::run_entry::RunEntry;
use crate::task::status::RunNote;

/// How long an executor waits for its first task, and a task for its executor. One write binds
/// both, but the watch delivers them one by one.
const ARRIVAL_TIMEOUT_MS: u64 = 10_000;

/// The default executors of this agent. The task list rebuilds this state after a restart.
#[derive(Debug, Default)]
pub(super) struct DefaultExecutors {
    by_name: BTreeMap<ExecutorName, RunId>,
    by_run: BTreeMap<RunId, DefaultExecutor>,
    /// Tasks whose executor has not been observed yet, each with the deadline for its arrival.
    unmatched: BTreeMap<RunId, (ExecutorName, u64)>,
    /// The executors to reconcile after the current event.
    changed: BTreeSet<RunId>,
}

/// How a task refers to its executor. It cannot name one of another namespace or framework.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ExecutorName {
    namespace: Option<String>,
    framework: String,
    name: String,
}

#[derive(Debug, Default)]
struct DefaultExecutor {
    /// The runs of its tasks that have not ended.
    tasks: BTreeSet<RunId>,
    /// Set while its first task may still arrive.
    first_task_deadline_ms: Option<u64>,
    /// A stop that waits for the tasks to end, with its grace period.
    stop: Option<(StopReason, u64)>,
    /// An eviction, unlike SHUTDOWN, leaves each task its own grace period.
    is_evicted: bool,
    /// A preemption bounds those grace periods.
    is_preempted: bool,
}

impl ExecutorName {
    fn new(task: &Task, name: &str) -> Self {
        Self {
            namespace: task.metadata.namespace.clone(),
            framework: task.spec.framework.clone(),
            name: name.to_owned(),
        }
    }
}

impl DefaultExecutors {
    /// Handles a complete task list, which leaves no task in transit.
    pub(super) fn on_synced(&mut self) {
        for executor in self.by_run.values_mut() {
            executor.first_task_deadline_ms = None;
        }
    }

    pub(super) fn on_deleted(&mut self, uid: &str) {
        self.by_name.retain(|_, run| run.uid() != uid);
    }

    /// Notes an event of a run. Returns true for the stop of an executor, which is deferred until
    /// its tasks have ended.
    pub(super) fn defers(&mut self, id: &RunId, entry: &RunEntry, event: &RunEvent) -> bool {
        self.changed.extend(entry.spec.parent_run());
        let Some(executor) = self.by_run.get_mut(id) else {
            return false;
        };
        self.changed.insert(id.clone());
        let RunEvent::Kill { grace_ms, stop } = *event else {
            return false;
        };
        executor.stop = Some((stop, grace_ms));
        true
    }

    fn add_task(&mut self, executor: RunId, task: RunId) {
        let known = self.by_run.entry(executor.clone()).or_default();
        known.tasks.insert(task);
        known.first_task_deadline_ms = None;
        self.changed.insert(executor);
    }
}

impl TaskManager {
    /// Registers a default executor. Call it before its run is created or stopped.
    pub(super) fn observe_default_executor(&mut self, observed: &ObservedTask, now_ms: u64) {
        let id = &observed.id;
        let task = &observed.task;
        if !task.spec.is_default_executor() {
            return;
        }
        let name = ExecutorName::new(task, task.metadata.name.as_deref().unwrap_or_default());
        self.executors.by_name.insert(name, id.clone());
        let executor = self.executors.by_run.entry(id.clone()).or_insert_with(|| {
            let deadline_ms = now_ms + ARRIVAL_TIMEOUT_MS;
            self.timers.insert((deadline_ms, id.clone()));
            DefaultExecutor {
                first_task_deadline_ms: Some(deadline_ms),
                ..DefaultExecutor::default()
            }
        });
        let eviction = task.status.as_ref().and_then(|now| now.eviction.as_ref());
        executor.is_evicted = eviction.is_some();
        executor.is_preempted = task.is_preempted();
        self.executors.changed.insert(id.clone());
    }

    /// Registers a task of a task group. Call it after its run is created.
    pub(super) fn observe_group_task(&mut self, observed: &ObservedTask, now_ms: u64) {
        let id = &observed.id;
        let task = &observed.task;
        let Some(parent) = task.spec.mesos_parent() else {
            return;
        };
        let Some(entry) = self.runs.get(id) else {
            return;
        };
        if let Some(executor) = entry.spec.parent_run() {
            self.executors.add_task(executor, id.clone());
        } else if !observed.state.is_terminal() && !self.executors.unmatched.contains_key(id) {
            let deadline_ms = now_ms + ARRIVAL_TIMEOUT_MS;
            self.timers.insert((deadline_ms, id.clone()));
            let waiting = (ExecutorName::new(task, parent), deadline_ms);
            self.executors.unmatched.insert(id.clone(), waiting);
        }
    }

    /// Starts and stops default executors and their tasks, as their current states require.
    pub(super) fn reconcile_groups(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        for (id, (name, deadline_ms)) in std::mem::take(&mut self.executors.unmatched) {
            match self.executors.by_name.get(&name).cloned() {
                Some(executor) => self.match_task(id, executor, effects),
                None if now_ms >= deadline_ms => self.refuse_waiting(&id, dropped(), effects),
                None => _ = self.executors.unmatched.insert(id, (name, deadline_ms)),
            }
        }
        while let Some(id) = self.executors.changed.pop_first() {
            // While it is out of the map, a stop of the executor is not deferred.
            let Some(mut executor) = self.executors.by_run.remove(&id) else {
                continue;
            };
            self.reconcile_group(&id, &mut executor, now_ms, effects);
            if !executor.tasks.is_empty() || self.is_active(&id) {
                self.executors.by_run.insert(id.clone(), executor);
            }
            self.executors.changed.remove(&id);
        }
    }

    fn is_active(&self, id: &RunId) -> bool {
        self.run(id).is_some_and(|run| !run.is_over())
    }

    fn match_task(&mut self, id: RunId, executor: RunId, effects: &mut Vec<Effect>) {
        let parent = self.runs.get(&executor).map(|entry| entry.spec.clone());
        let entry = self.runs.get_mut(&id);
        if let Some(entry) = entry.filter(|entry| entry.awaits_parent) {
            match parent.map(|parent| entry.spec.join_parent(&executor, &parent)) {
                Some(Ok(())) => {}
                Some(Err(message)) => {
                    self.refuse_waiting(&id, ExitCause::Invalid { message }, effects);
                }
                None => self.refuse_waiting(&id, dropped(), effects),
            }
        }
        // The spec of a refused run names no parent, so the executor would not notice its end.
        let joined = self.runs.get(&id).and_then(|entry| entry.spec.parent_run());
        if joined.is_some() {
            self.executors.add_task(executor, id);
        }
    }

    fn reconcile_group(
        &mut self,
        id: &RunId,
        executor: &mut DefaultExecutor,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        executor.tasks.retain(|task| self.is_active(task));
        if executor.tasks.is_empty() {
            let deadline_ms = executor.first_task_deadline_ms;
            let is_idle = deadline_ms.is_none_or(|at_ms| at_ms <= now_ms);
            let idle = is_idle.then_some((StopReason::Requested, IDLE_GRACE_MS));
            if let Some((stop, grace_ms)) = executor.stop.or(idle) {
                self.ensure_stopped(id, stop, grace_ms, now_ms, effects);
            }
            return;
        }
        for task in &executor.tasks {
            match (self.run(id), executor.stop) {
                (None | Some(RunState::Reported { .. } | RunState::Ended { .. }), _)
                | (Some(RunState::Killing { .. } | RunState::Aborting { .. }), _) => {
                    self.end_without_executor(task, id, now_ms, effects);
                }
                (Some(_), Some((stop, grace_ms))) => {
                    let is_limited = !executor.is_evicted && stop != StopReason::AgentStopped;
                    let grace_max_ms = if is_limited {
                        Some(grace_ms)
                    } else if executor.is_preempted {
                        self.runs.get(task).map(RunEntry::bounded_grace_ms)
                    } else {
                        None
                    };
                    self.stop_with_executor(task, stop, grace_max_ms, now_ms, effects);
                }
                (Some(RunState::Running { .. }), None) => self.admit(task),
                // The executor is starting.
                (Some(_), None) => {}
            }
        }
    }

    fn admit(&mut self, task: &RunId) {
        let entry = self.runs.get_mut(task);
        if entry.is_some_and(|entry| std::mem::take(&mut entry.awaits_parent)) {
            self.enqueue(task);
        }
    }

    /// Stops a task because its executor must stop. A task that has its own stop request keeps
    /// its whole grace period.
    fn stop_with_executor(
        &mut self,
        task: &RunId,
        stop: StopReason,
        grace_max_ms: Option<u64>,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let entry = self.runs.get(task);
        let Some(entry) = entry.filter(|entry| entry.stored_stop().is_none()) else {
            return;
        };
        let grace_ms = entry.grace_ms.min(grace_max_ms.unwrap_or(u64::MAX));
        let stop = if stop == StopReason::AgentStopped {
            stop
        } else {
            StopReason::Requested
        };
        self.ensure_stopped(task, stop, grace_ms, now_ms, effects);
    }

    /// Ends a task whose executor has ended or is about to.
    fn end_without_executor(
        &mut self,
        task: &RunId,
        executor: &RunId,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let exit = self.run(executor).and_then(|run| {
            let (RunState::Ended { end, killed }
            | RunState::Reported {
                end: Some(end),
                killed,
            }) = run
            else {
                return None;
            };
            let how = end
                .terminal_status(*killed, ToleratedInterruptions::default())
                .message?;
            Some((end.started_us.is_none() && end.stop_reason().is_none(), how))
        });
        let Some(entry) = self.runs.get_mut(task) else {
            return;
        };
        if entry.awaits_parent {
            let failed = exit.filter(|(has_failed_to_start, _)| *has_failed_to_start);
            let cause = failed.map_or_else(dropped, |(_, how)| ExitCause::NotPrepared {
                message: format!("its executor could not start: {how}"),
            });
            return self.refuse_waiting(task, cause, effects);
        }
        if let Some((_, how)) = exit {
            let message = format!("its executor has ended: {how}");
            entry.notes.apply(RunNote::Failure(message));
        }
        self.ensure_stopped(task, StopReason::ExecutorTerminated, 0, now_ms, effects);
    }

    /// Stops a run, unless it is being killed already. Another stop would repeat SIGKILL at once.
    fn ensure_stopped(
        &mut self,
        id: &RunId,
        stop: StopReason,
        grace_ms: u64,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        let is_forced = matches!(
            self.run(id),
            Some(
                RunState::Launching { kill: Some(_), .. }
                    | RunState::Killing {
                        stage: KillStage::Forced | KillStage::TooLate,
                        ..
                    }
            )
        );
        if !is_forced {
            self.apply(id, RunEvent::Kill { grace_ms, stop }, now_ms, effects);
        }
    }

    /// Ends a run that still waits for its executor.
    fn refuse_waiting(&mut self, id: &RunId, cause: ExitCause, effects: &mut Vec<Effect>) {
        let entry = self.runs.get_mut(id);
        let is_waiting = |entry: &&mut RunEntry| matches!(entry.run, RunState::Waiting { .. });
        if let Some(entry) = entry.filter(|entry| entry.awaits_parent && is_waiting(entry)) {
            let stop = StopReason::ExecutorTerminated;
            entry.run = RunState::Aborting { stop };
            effects.push(Effect::Abort(id.clone(), entry.spec.clone(), cause));
        }
    }
}

/// The grace period of an executor without tasks, which has nothing to clean up.
const IDLE_GRACE_MS: u64 = 1_000;

/// The end of a task that found no running executor. Its framework may launch it again.
const fn dropped() -> ExitCause {
    let stop = StopReason::ExecutorTerminated;
    ExitCause::KilledBeforeStart { stop }
}

//! `TaskManager`: the state machine for all runs of this agent. It takes events and returns
//! effects.

mod collect;
mod groups;
mod intake;
mod inventory;
mod launch_queue;
mod pilots;
mod pods;
mod reports;
mod shutdown;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::path::PathBuf;

use stoa_runtime::{ExitCause, Kill, RunDiskState, RunId, RunSpec, ShutdownSchedule, StopReason};

use self::groups::DefaultExecutors;
pub(crate) use self::launch_queue::LAUNCHES_MAX;
use self::launch_queue::LaunchQueue;
use super::mesos::MesosEnvironment;
use super::observed::ObservedTask;
use super::recover::recover;
use super::run::{RunAction, RunEvent, RunState};
use super::run_entry::{ReportResponse, RunEntry, StatusReport};
use super::status::{RunNote, RunNotes, STARTING_AFTER_MS};

/// Settings that apply to every run of this agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskManagerSettings {
    /// Name of the agent.
    pub agent: String,
    /// The directory that holds the sandboxes.
    pub sandboxes: PathBuf,
    /// Maximum number of processes and threads per run.
    pub pids_max: u64,
    /// How long a run's files are kept after its task is deleted, in milliseconds.
    pub retention_ms: u64,
    /// The agent's part of the environment of Mesos tasks.
    pub mesos: MesosEnvironment,
}

/// An input from the servers, a run, or a timer.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The complete list of tasks bound to this agent.
    Synced(Vec<ObservedTask>),
    /// A task was added or changed.
    Observed(Box<ObservedTask>),
    /// The task with this uid was deleted or is no longer bound to this agent.
    Deleted(String),
    /// No row names this one of [`TaskManager::deleted_runs`].
    HasNoRows(RunId),
    /// Rows name this one of [`TaskManager::deleted_runs`], and its files are now kept for them.
    Kept(RunId),
    /// A lifecycle event of a run.
    Run(RunId, RunEvent),
    /// A status detail of a run that does not change its state.
    Note(RunId, RunNote),
    /// A run must be stopped because of a failure, such as a failed probe.
    Failing(RunId, RunFailure),
    /// A run's checkpoint has been written. The strings describe the limits that this host does not
    /// enforce.
    Prepared(RunId, Vec<String>),
    /// The host cannot write the checkpoint of a Pod that waits for it instead of failing.
    CheckpointDeferred {
        /// The Pod's run.
        id: RunId,
        /// The text for `status.message`.
        message: String,
        /// The time of the attempt, in Unix microseconds.
        at_us: i64,
    },
    /// The servers' responses to the last batch of reports.
    ReportResponses(Vec<(StatusReport, ReportResponse)>),
    /// The time returned by [`TaskManager::wake_ms`] has been reached.
    Tick,
    /// Stop all runs, because the agent is shutting down without leaving tasks behind. Holds the
    /// longest grace period, in milliseconds.
    KillAll(u64),
}

/// Why the agent stops a run on its own initiative.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunFailure {
    /// The stop reason. It counts as a failure, or is `AgentStopped` for a Pod that starts again.
    pub stop: StopReason,
    /// The text for `status.message`.
    pub message: String,
    /// The grace period in milliseconds, if it differs from the task's grace period.
    pub grace_ms: Option<u64>,
}

/// An action for the I/O layer.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Create the directories and cgroups, and write the checkpoint. Reply with `Prepared`, or with
    /// `CheckpointDeferred` or `Ended` on failure.
    Checkpoint(RunId, RunSpec),
    /// Fetch the files of a plain command. Reply with `Fetched`, or with `Ended` on failure.
    Fetch(RunId),
    /// Prepare what a run lacks, and manage its containers until it ends. Reply with `Fetched` once
    /// a container can start and with `Started` once one has, or with `Ended` on failure.
    ManageContainers(RunId),
    /// Apply the changeable parts of this spec to a run that is being managed.
    UpdateSpec(RunId, Box<RunSpec>),
    /// Start the supervisor. Reply with `Started` and later `Ended`.
    Spawn(RunId),
    /// Cancel any fetch, and record on disk that the run has ended without starting. Reply with
    /// `Ended`.
    Abort(RunId, RunSpec, ExitCause),
    /// Record the kill on disk, then send every process its stop signal. Reply with `TooLate` if
    /// the command has already exited.
    Terminate(RunId, Kill),
    /// Kill every process of the run. If the run has no processes, kill its supervisor.
    Destroy(RunId, StopReason),
    /// Record on disk that the servers have the terminal status.
    MarkReported(RunId),
    /// Remove the run's files.
    Remove(RunId),
    /// Remove the files of the deleted Pod with this namespace and name, except its output.
    KeepOutput(RunId, String, String),
}

impl Effect {
    /// Returns the run that the effect concerns.
    #[must_use]
    pub const fn run(&self) -> &RunId {
        match self {
            Self::Checkpoint(id, _)
            | Self::Fetch(id)
            | Self::ManageContainers(id)
            | Self::UpdateSpec(id, _)
            | Self::Spawn(id)
            | Self::Abort(id, ..)
            | Self::Terminate(id, _)
            | Self::Destroy(id, _)
            | Self::MarkReported(id)
            | Self::Remove(id)
            | Self::KeepOutput(id, ..) => id,
        }
    }
}

/// All runs of this agent.
#[derive(Debug)]
pub struct TaskManager {
    settings: TaskManagerSettings,
    runs: BTreeMap<RunId, RunEntry>,
    /// The files of the runs that were found on disk without records.
    empty_records: BTreeMap<RunId, PathBuf>,
    timers: BTreeSet<(u64, RunId)>,
    /// The latest runs whose removal was scheduled, with its time, by namespace.
    retained: BTreeMap<String, VecDeque<(u64, RunId)>>,
    /// The runs whose task has gone, until the servers have said whether rows name them.
    unsorted: BTreeSet<RunId>,
    launch_queue: LaunchQueue,
    executors: DefaultExecutors,
    /// Runs that may have something to report.
    dirty: VecDeque<RunId>,
    in_flight: bool,
    /// Whether the batch in flight was sent before the inventory.
    is_batch_outdated: bool,
    /// Whether the inventory was taken after the last list of tasks.
    awaits_list: bool,
    /// Whether the next list of tasks is a snapshot's.
    is_list_restored: bool,
    /// During a burst of launches, no batch of reports is sent before this time.
    next_batch_ms: u64,
    /// Until this time, the next run is expected to be short.
    short_runs_until_ms: u64,
    /// Whether the agent is shutting down, so that nothing new is started.
    is_shutting_down: bool,
    /// Set during the first phase of a shutdown.
    shutdown: Option<ShutdownSchedule>,
}

impl TaskManager {
    /// Creates a manager without runs.
    #[must_use]
    pub fn new(settings: TaskManagerSettings) -> Self {
        Self {
            settings,
            runs: BTreeMap::new(),
            empty_records: BTreeMap::new(),
            timers: BTreeSet::new(),
            retained: BTreeMap::new(),
            unsorted: BTreeSet::new(),
            launch_queue: LaunchQueue::default(),
            executors: DefaultExecutors::default(),
            dirty: VecDeque::new(),
            in_flight: false,
            is_batch_outdated: false,
            awaits_list: false,
            is_list_restored: false,
            next_batch_ms: 0,
            short_runs_until_ms: 0,
            is_shutting_down: false,
            shutdown: None,
        }
    }

    /// Remembers the files to name if the servers say that one of these runs has started.
    pub(crate) fn note_empty_records(&mut self, files: BTreeMap<RunId, PathBuf>) {
        self.empty_records = files;
    }

    /// Adopts a run found on disk. If the run was claimed by a supervisor and has not ended, that
    /// supervisor is alive, and the I/O layer watches it from now on.
    pub(crate) fn adopt(
        &mut self,
        id: &RunId,
        spec: RunSpec,
        disk_state: RunDiskState,
        now_ms: u64,
    ) -> Vec<Effect> {
        let (run, actions) = recover(disk_state, now_ms);
        self.runs.insert(id.clone(), RunEntry::new(run, spec));
        let mut effects = Vec::new();
        self.adopt_containers(id, &mut effects);
        self.push_effects(id, actions, &mut effects);
        effects
    }

    /// Handles one event and returns its effects.
    pub fn handle(&mut self, event: Event, now_ms: u64) -> Vec<Effect> {
        let mut effects = Vec::new();
        match event {
            Event::Synced(all) => self.on_synced(&all, now_ms, &mut effects),
            Event::Observed(observed) => self.on_observed(&observed, now_ms, &mut effects),
            Event::Deleted(uid) => self.on_deleted(&uid, now_ms, &mut effects),
            Event::HasNoRows(id) => self.on_no_rows(&id, now_ms),
            Event::Kept(id) => self.on_kept(&id),
            Event::Run(id, RunEvent::Interrupted) => self.resume_pod(&id, now_ms, &mut effects),
            Event::Run(id, run_event) => self.apply(&id, run_event, now_ms, &mut effects),
            Event::Note(id, note) => {
                if let Some(entry) = self.runs.get_mut(&id) {
                    entry.notes.apply(note);
                    self.mark_dirty(&id);
                }
            }
            Event::Failing(id, failure) => self.fail(&id, failure, now_ms, &mut effects),
            Event::Prepared(id, not_enforced) => {
                let mut needs_fetch = false;
                if let Some(entry) = self.runs.get_mut(&id) {
                    entry.notes = RunNotes::new(not_enforced);
                    needs_fetch = entry.spec.needs_fetch();
                    if self.is_shutting_down && shutdown::is_accepted_pod(entry) {
                        entry.run = RunState::Held;
                    }
                }
                let checkpointed = RunEvent::Checkpointed { needs_fetch };
                self.apply(&id, checkpointed, now_ms, &mut effects);
            }
            Event::CheckpointDeferred { id, message, at_us } => {
                self.defer_checkpoint(&id, message, at_us, now_ms, &mut effects);
            }
            Event::ReportResponses(responses) => self.on_responses(responses, now_ms, &mut effects),
            Event::Tick => self.tick(now_ms, &mut effects),
            Event::KillAll(grace_max_ms) => self.kill_all(grace_max_ms, now_ms, &mut effects),
        }
        self.reconcile_groups(now_ms, &mut effects);
        self.advance_shutdown(now_ms, &mut effects);
        self.fill_launch_slots(now_ms, &mut effects);
        effects
    }

    /// Returns the time of the next [`Event::Tick`], in milliseconds.
    #[must_use]
    pub fn wake_ms(&self) -> Option<u64> {
        let timer_ms = self.timers.first().map(|(at_ms, _)| *at_ms);
        let phase_ms = self.shutdown.map(|schedule| schedule.second_phase_by_ms);
        timer_ms.into_iter().chain(phase_ms).min()
    }

    /// Returns the state of a run.
    #[must_use]
    pub fn run(&self, id: &RunId) -> Option<&RunState> {
        self.runs.get(id).map(|entry| &entry.run)
    }

    /// Returns the namespace and the name of a run's task.
    pub(crate) fn task_name(&self, id: &RunId) -> Option<(&str, &str)> {
        let spec = &self.runs.get(id)?.spec;
        Some((&spec.namespace, &spec.name))
    }

    fn runs_of(&self, uid: &str) -> Vec<RunId> {
        let bounds = (RunId::new(uid, 0), RunId::new(uid, u32::MAX));
        let (Some(first), Some(last)) = bounds else {
            return vec![];
        };
        self.runs
            .range(first..=last)
            .map(|(id, _)| id.clone())
            .collect()
    }

    fn apply(&mut self, id: &RunId, event: RunEvent, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        if self.executors.defers(id, entry, &event) {
            return;
        }
        let event = pods::with_kill_margin(entry, event);
        let kill_before = if matches!(event, RunEvent::Kill { .. }) {
            pods::supervised_kill(entry)
        } else {
            None
        };
        let before = mem::replace(&mut entry.run, RunState::Held);
        let kind = mem::discriminant(&before);
        let was_over = before.is_over();
        let (after, actions) = before.step(event, now_ms);
        let has_changed = mem::discriminant(&after) != kind;
        let is_given_up = entry.is_abandoned && after.is_over() && !was_over;
        entry.run = after;
        // A supervisor that keeps the grace period itself must learn of a shorter one.
        if let Some((before, kill)) = kill_before.zip(pods::supervised_kill(entry))
            && before != kill
        {
            effects.push(Effect::Terminate(id.clone(), kill));
        }
        if has_changed {
            entry.notes.apply(RunNote::Message(None));
            // Call `on_transition` before applying the actions. It cancels the launch timer, and an
            // action may set a new timer for the same time.
            self.on_transition(id, was_over, now_ms);
        }
        self.push_effects(id, actions, effects);
        self.mark_dirty(id);
        if is_given_up {
            self.apply(id, RunEvent::Acknowledged, now_ms, effects);
            self.schedule_gc(id, now_ms);
        }
    }

    /// Stops a run because of a failure, unless the run is already stopping or has ended.
    fn fail(&mut self, id: &RunId, failure: RunFailure, now_ms: u64, effects: &mut Vec<Effect>) {
        let Some(entry) = self.runs.get_mut(id) else {
            return;
        };
        let is_overdue = failure.stop == StopReason::DeadlineExceeded;
        let grace_ms = failure.grace_ms.unwrap_or(if is_overdue {
            entry.bounded_grace_ms()
        } else {
            entry.grace_ms
        });
        // The time limit, and an eviction without a grace period, also shorten a stop in progress.
        if let RunState::Killing { kill, .. } = entry.run
            && (is_overdue || (failure.stop, grace_ms) == (StopReason::Evicted, 0))
        {
            let stop = kill.stop;
            return self.apply(id, RunEvent::Kill { grace_ms, stop }, now_ms, effects);
        }
        // A fast probe may fail before the manager learns that the command has started.
        let has_command = matches!(
            entry.run,
            RunState::Running { .. } | RunState::Launching { kill: None, .. }
        );
        if !has_command && !pods::is_preparing_pod(entry) {
            return;
        }
        entry.notes.apply(RunNote::Failure(failure.message));
        let kill_request = RunEvent::Kill {
            grace_ms,
            stop: failure.stop,
        };
        self.apply(id, kill_request, now_ms, effects);
    }

    /// Handles the side effects of a state change.
    fn on_transition(&mut self, id: &RunId, was_over: bool, now_ms: u64) {
        if matches!(
            self.run(id),
            Some(RunState::Launching { .. } | RunState::Fetching { .. })
        ) {
            self.timers.insert((now_ms + STARTING_AFTER_MS, id.clone()));
        }
        self.defer_start_report(id, now_ms);
        self.update_launch_queue(id, was_over);
    }

    fn push_effects(&mut self, id: &RunId, actions: Vec<RunAction>, effects: &mut Vec<Effect>) {
        for action in actions {
            let id = id.clone();
            let spec = || {
                self.runs
                    .get(&id)
                    .map(|entry| entry.spec.clone())
                    .unwrap_or_default()
            };
            match action {
                RunAction::Checkpoint => effects.push(Effect::Checkpoint(id.clone(), spec())),
                RunAction::Fetch if self.has_containers(&id) => {
                    self.manage_containers(&id, effects)
                }
                RunAction::Fetch => effects.push(Effect::Fetch(id)),
                RunAction::Spawn => effects.push(Effect::Spawn(id)),
                RunAction::Abort(cause) => effects.push(Effect::Abort(id.clone(), spec(), cause)),
                RunAction::Terminate(kill) => effects.push(Effect::Terminate(id, kill)),
                RunAction::Destroy(stop) => effects.push(Effect::Destroy(id, stop)),
                RunAction::WakeAt(at_ms) => _ = self.timers.insert((at_ms, id)),
                RunAction::MarkReported => effects.push(Effect::MarkReported(id)),
            }
        }
    }

    fn tick(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let mut due = BTreeSet::new();
        while self
            .timers
            .first()
            .is_some_and(|(at_ms, _)| *at_ms <= now_ms)
        {
            due.extend(self.timers.pop_first().map(|(_, id)| id));
        }
        for id in due {
            let Some(entry) = self.runs.get(&id) else {
                continue;
            };
            if entry.gc_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
                effects.extend(self.collect(id));
            } else if entry.notes.is_checkpoint_deferred(&entry.run) {
                self.enqueue(&id);
            } else {
                self.apply(&id, RunEvent::Tick, now_ms, effects);
            }
        }
    }
}

/// The grace period for a run that the servers no longer want: the Mesos default.
const ABANDON_GRACE_MS: u64 = 3_000;

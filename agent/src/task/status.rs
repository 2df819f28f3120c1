//! Builds the merge patch with which the agent reports a task's status.

use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use serde_json::{Value, json};
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::{RemovedFiles, RestartPolicy, TaskStatus};
use stoa_manifests::lifecycle::{self, TaskEvent, TaskState};
use stoa_runtime::exit::{TerminalStatus, ToleratedInterruptions};
use stoa_runtime::pilot::JournalUpdate;
use stoa_runtime::stop::KillStage;
use stoa_runtime::{ExitCause, RunExit, StartBlocker, StopReason};

use super::containers_report::ContainersReport;
use super::pilot::PilotProgress;
use super::run::RunState;

/// How long a launch or fetch may take before the agent reports the state Starting. Most runs reach
/// Running sooner and skip that report. Saving this one write per task doubles the servers' task
/// throughput.
pub(super) const STARTING_AFTER_MS: u64 = 200;

/// A status detail of a run that does not change its state.
#[derive(Clone, Debug, PartialEq)]
pub enum RunNote {
    /// A message about the run's current state. It is cleared when the state changes.
    Message(Option<String>),
    /// Why the run cannot start yet, with a message. A state change or the next `Message` note
    /// clears this note.
    Blocked(StartBlocker, String),
    /// A condition, such as health or progress. It lasts until the next condition of the same type.
    Condition(Condition),
    /// The status of the run's containers. It lasts until the next `Containers` note.
    Containers(Arc<ContainersReport>),
    /// Why the agent itself is stopping the run. It is never cleared.
    Failure(String),
    /// Why the agent has frozen the run, or `None` once the run is thawed.
    Paused(Option<String>),
    /// The number of consecutive failures of the Mesos health check. 0 means healthy.
    HealthFailures(u32),
    /// The result of the Mesos check, if it has one.
    CheckResult(Option<i32>),
    /// The agent has removed files of the run. It lasts until the next removal of the same kind.
    FilesRemoved(RemovedFiles),
    /// What a pilot's journal has after this number of rows.
    Journal(u32, JournalUpdate),
    /// Why the rest of a pilot's journal cannot be read or synced. It is never cleared.
    JournalFault(String),
}

/// The details of a run that are reported along with its state.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct RunNotes {
    not_enforced: Vec<String>,
    message: Option<String>,
    blocker: Option<StartBlocker>,
    conditions: Vec<Condition>,
    pub(super) containers: Option<Arc<ContainersReport>>,
    pub(super) failure: Option<String>,
    paused: Option<String>,
    /// Whether the run is a Pod whose containers have stopped for a shutdown.
    pub(super) is_suspended: bool,
    pub(super) removed_files: Vec<RemovedFiles>,
    checks: CheckNotes,
    /// Why the rest of a pilot's journal is unknown.
    pub(super) journal_fault: Option<String>,
    /// Set for a pilot whose journal has been read.
    pub(super) pilot: Option<Box<PilotProgress>>,
}

/// The results of a Mesos task's checks. Those that this agent process has not determined yet are
/// `None`, and stay in the task's status as they are.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct CheckNotes {
    health_failures: Option<u32>,
    result: Option<Option<i32>>,
}

impl RunNotes {
    pub(super) fn new(not_enforced: Vec<String>) -> Self {
        Self {
            not_enforced,
            ..Self::default()
        }
    }

    /// Whether a container has exited and restarts.
    fn has_restart(&self) -> bool {
        let mut containers = self.containers.iter().flat_map(|all| &all.containers);
        containers.any(|container| container.last_state.is_some())
    }

    /// Whether the run waits for its next attempt to write its checkpoint.
    pub(super) const fn is_checkpoint_deferred(&self, run: &RunState) -> bool {
        self.blocker.is_some()
            && matches!(
                run,
                RunState::Waiting {
                    checkpointed: false
                }
            )
    }

    pub(super) fn apply(&mut self, note: RunNote) {
        match note {
            RunNote::Message(message) => (self.message, self.blocker) = (message, None),
            RunNote::Blocked(blocker, message) => {
                (self.message, self.blocker) = (Some(message), Some(blocker));
            }
            RunNote::Condition(condition) => _ = condition::set(&mut self.conditions, condition),
            RunNote::Containers(containers_report) => self.containers = Some(containers_report),
            RunNote::Failure(fault) => self.failure = Some(fault),
            RunNote::Paused(paused) => self.paused = paused,
            RunNote::HealthFailures(count) => self.checks.health_failures = Some(count),
            RunNote::CheckResult(result) => self.checks.result = Some(result),
            RunNote::FilesRemoved(removal) => {
                self.removed_files
                    .retain(|earlier| earlier.kind != removal.kind);
                self.removed_files.push(removal);
            }
            RunNote::Journal(first_row, update) => {
                self.pilot.get_or_insert_default().extend(first_row, update);
            }
            RunNote::JournalFault(message) => self.journal_fault = Some(message),
        }
    }
}

/// The part of a task's stored status that limits what the agent may report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct StoredTaskState {
    pub(super) state: TaskState,
    /// Why the run must be stopped, according to the stored task.
    pub(super) stop: Option<StopReason>,
    /// The Pod's restart policy, if the task runs a Pod.
    pub(super) pod_policy: Option<RestartPolicy>,
    pub(super) tolerated: ToleratedInterruptions,
    /// Whether a run that cannot start is dropped, so that the task goes to another agent.
    pub(super) may_move: bool,
}

/// Everything that the agent reports about a run.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ObservedStatus {
    summary: TerminalStatus,
    started_us: Option<i64>,
    finished_us: Option<i64>,
    peak_memory_bytes: Option<i64>,
    cpu_us: Option<u64>,
    not_enforced: Vec<String>,
    conditions: Vec<Condition>,
    containers: Option<Arc<ContainersReport>>,
    checks: CheckNotes,
}

impl ObservedStatus {
    /// Returns `None` while there is nothing to report.
    pub(super) fn from_run(
        run: &RunState,
        notes: &RunNotes,
        stored: StoredTaskState,
        now_ms: u64,
    ) -> Option<Self> {
        let (started_us, end) = match run {
            RunState::Running { started } | RunState::Killing { started, .. } => {
                (Some(started.at_us), None)
            }
            RunState::Ended { end, .. } => (end.started_us, Some(end)),
            RunState::Waiting { .. }
            | RunState::Accepted { .. }
            | RunState::Held
            | RunState::Fetching { .. }
            | RunState::Launching { .. }
            | RunState::Aborting { .. }
            | RunState::Reported { .. } => (None, None),
        };
        Some(Self {
            summary: summarize(run, notes, stored, now_ms)?,
            started_us,
            finished_us: end.map(|end| end.finished_us),
            peak_memory_bytes: end.and_then(|end| end.peak_memory_bytes),
            cpu_us: end.and_then(|end| end.cpu_us),
            not_enforced: notes.not_enforced.clone(),
            conditions: notes.conditions.clone(),
            containers: match (&notes.containers, &notes.paused) {
                (Some(report), Some(_)) => Some(Arc::new(report.unready())),
                (report, _) => report.clone(),
            },
            checks: notes.checks,
        })
    }

    pub(super) const fn state(&self) -> TaskState {
        self.summary.state
    }

    /// Returns the terminal status and its time in Unix microseconds, if the run has ended.
    pub(super) fn end(&self) -> Option<(&TerminalStatus, i64)> {
        Some((&self.summary, self.finished_us?))
    }

    fn is_frozen(&self) -> bool {
        self.summary.reason == Some(PAUSED)
    }

    /// Returns the task's conditions as they will be after this report. A merge patch replaces
    /// whole lists, so the result includes conditions set by other writers.
    pub(super) fn conditions(&self, present: &[Condition]) -> Vec<Condition> {
        let mut conditions = present.to_vec();
        conditions.retain(|condition| self.is_frozen() || !is_of_freeze(condition));
        for noted in &self.conditions {
            condition::set(&mut conditions, noted.clone());
        }
        let containers_report = self.containers.as_ref();
        let frozen = self.is_frozen().then(|| Condition {
            kind: "Ready".to_owned(),
            status: "False".to_owned(),
            reason: Some(PAUSED.to_owned()),
            message: self.summary.message.clone(),
            last_transition_time: None,
        });
        if let Some(ready) = frozen.or_else(|| containers_report?.condition(self.finished_us)) {
            condition::set(&mut conditions, ready);
        }
        if let Some(started_us) = self.started_us {
            let started = Condition {
                kind: "Started".to_owned(),
                status: "True".to_owned(),
                reason: None,
                message: None,
                last_transition_time: timestamp(started_us).map(Time),
            };
            condition::set(&mut conditions, started);
        }
        if let Some(finished_us) = self.finished_us {
            let at = timestamp(finished_us).map(Time);
            let TerminalStatus {
                state,
                reason,
                message,
                ..
            } = &self.summary;
            for outcome in
                lifecycle::terminal_conditions(*state, *reason, message.as_deref(), at.as_ref())
            {
                condition::set(&mut conditions, outcome);
            }
        }
        conditions
    }

    /// Returns the merge patch of `status`. Unset fields are null in the patch. This clears values
    /// left by other writers, such as a controller that marked the agent unreachable.
    pub(super) fn patch(&self, agent: &str, present: &[Condition]) -> Value {
        let micros = |at: Option<i64>| at.and_then(timestamp).map(MicroTime);
        let limits = if self.not_enforced.is_empty() {
            Value::Null
        } else {
            json!(self.not_enforced)
        };
        let pod_since_us = self.containers.as_ref().and_then(|all| all.pod_since_us);
        let mut patch = json!({
            "state": self.summary.state,
            "source": "Agent",
            "agent": agent,
            "reason": self.summary.reason,
            "message": self.summary.message,
            "exitCode": self.summary.exit_code,
            "signal": self.summary.signal,
            "startedAt": micros(pod_since_us.or(self.started_us)),
            "finishedAt": micros(self.finished_us),
            "notEnforced": limits,
            "conditions": self.conditions(present),
        });
        if present.iter().any(is_of_freeze) {
            patch["ready"] = Value::Null;
        }
        if let Some(containers_report) = &self.containers
            && let Some(fields) = patch.as_object_mut()
        {
            fields.extend(containers_report.fields(self.finished_us));
        }
        if self.is_frozen() {
            patch["ready"] = json!(false);
        }
        if let Some(count) = self.checks.health_failures {
            (patch["healthy"], patch["healthFailures"]) = (json!(count == 0), json!(count));
        }
        if let Some(bytes) = self.peak_memory_bytes {
            patch["peakMemoryBytes"] = json!(bytes);
        }
        if let Some(us) = self.cpu_us {
            patch["cpuMilliseconds"] = json!(us / 1_000);
        }
        if let Some(result) = self.checks.result {
            patch["checkResult"] = json!(result);
        }
        patch
    }

    /// Whether a Mesos check has another result than in the last report. Frameworks expect an update
    /// for each.
    pub(super) fn has_new_checks(&self, reported: Option<&Self>) -> bool {
        self.checks != reported.map(|last| last.checks).unwrap_or_default()
    }

    /// Whether the run has containers, and all of them have exited.
    pub(super) fn have_containers_exited(&self) -> bool {
        let all = self
            .containers
            .as_ref()
            .map_or(&[][..], |report| &report.containers);
        let mut states = all.iter().map(|container| container.state.as_ref());
        !all.is_empty() && states.all(|state| state.is_some_and(|state| state.terminated.is_some()))
    }

    /// Whether the patch would leave this status unchanged.
    pub(super) fn is_reflected_in(&self, status: &TaskStatus, agent: &str) -> bool {
        let patch = self.patch(agent, &status.conditions);
        let stored = serde_json::to_value(status).unwrap_or_default();
        let is_stored =
            |(field, value): (&String, &Value)| stored.get(field).unwrap_or(&Value::Null) == value;
        patch
            .as_object()
            .is_some_and(|patch| patch.iter().all(is_stored))
    }
}

/// Returns the state with its reason and message, or `None` while there is nothing to report.
fn summarize(
    run: &RunState,
    notes: &RunNotes,
    stored: StoredTaskState,
    now_ms: u64,
) -> Option<TerminalStatus> {
    let is_resumable = stored.pod_policy.is_some_and(|p| p != RestartPolicy::Never);
    let (state, reason, message) = match run {
        // A Pod that starts again after a reboot stays Running.
        RunState::Launching { .. } | RunState::Fetching { .. }
            if is_resumable && (stored.state == TaskState::Running || notes.has_restart()) =>
        {
            (TaskState::Running, None, None)
        }
        RunState::Waiting { .. } if notes.is_checkpoint_deferred(run) => {
            if stored.state == TaskState::Running || notes.has_restart() {
                (TaskState::Running, None, None)
            } else {
                let reason = notes.blocker.map(StartBlocker::reason);
                (TaskState::Starting, reason, None)
            }
        }
        // Without a checkpoint, the next agent process could not continue a task that is Starting.
        RunState::Accepted { .. }
            if notes.message.is_some() && stored.state == TaskState::Staging =>
        {
            (TaskState::Staging, None, None)
        }
        // The next agent process starts this Pod again.
        RunState::Killing { kill, .. } if is_resumable && kill.stop == StopReason::AgentStopped => {
            (
                TaskState::Running,
                Some(kill.stop.reason()),
                notes.failure.clone(),
            )
        }
        RunState::Held if notes.is_suspended && stored.state == TaskState::Running => {
            (TaskState::Running, Some(lifecycle::AGENT_STOPPED), None)
        }
        RunState::Launching { since_ms, .. } | RunState::Fetching { since_ms }
            if now_ms >= since_ms + STARTING_AFTER_MS =>
        {
            let reason = notes.blocker.map(StartBlocker::reason);
            (TaskState::Starting, reason, None)
        }
        RunState::Running { .. } => {
            let paused = notes.paused.clone();
            (TaskState::Running, paused.as_ref().map(|_| PAUSED), paused)
        }
        // No user requested this stop, so report Running. The servers would treat a task in Killing
        // as killed, not failed.
        RunState::Killing { kill, .. } if kill.stop.is_failure() => {
            let message = notes.failure.clone();
            (TaskState::Running, Some(kill.stop.reason()), message)
        }
        RunState::Killing { kill, stage, .. } => {
            let message = (*stage == KillStage::Forced).then(|| FORCED_MESSAGE.to_owned());
            (TaskState::Killing, Some(kill.stop.reason()), message)
        }
        RunState::Ended { end, killed } => return Some(final_status(end, *killed, notes, stored)),
        RunState::Launching { .. }
        | RunState::Fetching { .. }
        | RunState::Waiting { .. }
        | RunState::Accepted { .. }
        | RunState::Held
        | RunState::Aborting { .. }
        | RunState::Reported { .. } => return None,
    };
    Some(TerminalStatus {
        state,
        reason,
        message: notes.message.clone().or(message),
        ..TerminalStatus::default()
    })
}

/// Returns a terminal status that is a valid transition from the stored state.
fn final_status(
    end: &RunExit,
    killed: Option<StopReason>,
    notes: &RunNotes,
    stored: StoredTaskState,
) -> TerminalStatus {
    // A stored state of Killing shows that the run was being stopped. The agent may have no record
    // of the stop, because the agent died or its disk was full. If no user requested the stop, its
    // cause was an agent shutdown.
    let is_killing = stored.state == TaskState::Killing;
    let is_known = is_killing && (killed.is_some() || !end.is_success());
    let stored_reason = is_known.then(|| stored.stop.unwrap_or(StopReason::AgentStopped));
    // Killing also shows that a request has followed any stop for a fault. The request is final.
    let local_reason = killed.filter(|stop| !(is_killing && stop.is_failure()));
    let stop_reason = local_reason.or(stored_reason);
    let status = end.terminal_status(stop_reason, stored.tolerated);
    if notes.journal_fault.is_some() {
        let is_finished = status.state == TaskState::Finished;
        return TerminalStatus {
            state: if is_finished {
                TaskState::Failed
            } else {
                status.state
            },
            reason: Some(JOURNAL_FAILED),
            message: notes.journal_fault.clone(),
            ..TerminalStatus::default()
        };
    }
    let cause = end.effective_stop(stop_reason);
    let is_forgotten = end.cause == ExitCause::Forgotten && status.state == TaskState::Lost;
    if (is_forgotten || cause.is_some_and(StopReason::is_failure))
        && let Some(fault) = &notes.failure
    {
        let message = Some(fault.clone());
        return TerminalStatus { message, ..status };
    }
    if killed.is_none() && is_dropped(end, stored) {
        let state = TaskState::Dropped;
        return TerminalStatus { state, ..status };
    }
    // A Pod that ends with its host has failed, since nobody requested the stop.
    let is_unrequested = !is_killing && stored.stop.is_none();
    if stored.pod_policy.is_some() && is_unrequested && status.state == TaskState::Killed {
        let state = TaskState::Failed;
        return TerminalStatus { state, ..status };
    }
    status
}

/// Whether the run has not started, and another run takes its place without using an attempt.
fn is_dropped(end: &RunExit, stored: StoredTaskState) -> bool {
    if end.is_refusal() && stored.state == TaskState::Staging {
        return true;
    }
    let has_not_started = end.started_us.is_none()
        && lifecycle::next_state(stored.state, &TaskEvent::Refused) == Ok(TaskState::Dropped);
    let may_start_elsewhere = stored.may_move && end.cause.start_failure().is_some();
    has_not_started && (end.cause.is_host_fault() || may_start_elsewhere)
}

/// The `status.reason` of a pilot that may have started indexes for which it has no row.
const JOURNAL_FAILED: &str = "JournalFailed";

/// The `status.reason` of a run that the agent has frozen.
const PAUSED: &str = "Paused";

fn is_of_freeze(condition: &Condition) -> bool {
    condition.kind == "Ready" && condition.reason.as_deref() == Some(PAUSED)
}

/// The `status.message` of a run that has survived SIGKILL for a second, and so is stuck in the
/// kernel.
const FORCED_MESSAGE: &str = "outlived its grace period, and SIGKILL has not ended it yet";

fn timestamp(at_us: i64) -> Option<Timestamp> {
    Timestamp::from_microsecond(at_us).ok()
}

//! `RunEntry`: one run, its task's stored status, and the timing of its status reports.

mod pilot;

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_manifests::kinds::{RemovedFiles, RestartPolicy, TaskStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::restore::PodOrigin;
use stoa_runtime::container_spec::pilot_head;
use stoa_runtime::exit::ToleratedInterruptions;
use stoa_runtime::{DEFAULT_GRACE_MS, RunId, RunSpec, StopReason};

use self::pilot::PilotReports;
use super::containers_report::ContainersReport;
use super::observed::ObservedTask;
use super::pilot::PilotPosition;
use super::run::RunState;
use super::status::{ObservedStatus, RunNotes, StoredTaskState};

/// A status patch for the servers.
#[derive(Clone, Debug, PartialEq)]
pub struct StatusReport {
    /// The run.
    pub id: RunId,
    /// Namespace of the task.
    pub namespace: String,
    /// Name of the task.
    pub name: String,
    /// The resourceVersion that the report is based on. It is a precondition, so that this run's
    /// status cannot overwrite the next run's. See [`Self::precondition`] for the exception.
    pub version: u64,
    /// The merge patch of `status`.
    pub status: Value,
    /// What the patch encodes.
    pub(super) content: ReportContent,
}

/// The subject of a report.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ReportContent {
    /// The run's state, with its details.
    Status(Box<ObservedStatus>),
    /// The files that were removed, which may be long after the run's end. The task stays in this
    /// state.
    RemovedFiles(TaskState, Vec<RemovedFiles>),
    /// The progress of a pilot. The task stays in this state.
    PilotProgress(TaskState),
}

impl StatusReport {
    /// Returns the task's state after the report.
    #[must_use]
    pub fn state(&self) -> TaskState {
        match &self.content {
            ReportContent::Status(observed) => observed.state(),
            ReportContent::RemovedFiles(state, _) | ReportContent::PilotProgress(state) => *state,
        }
    }

    /// Returns the resourceVersion that the task must have. The progress of a pilot needs none.
    #[must_use]
    pub const fn precondition(&self) -> Option<u64> {
        match self.content {
            ReportContent::Status(_) | ReportContent::RemovedFiles(..) => Some(self.version),
            ReportContent::PilotProgress(_) => None,
        }
    }

    /// Whether this is the report of the run's terminal status.
    #[must_use]
    pub fn announces_end(&self) -> bool {
        matches!(self.content, ReportContent::Status(_)) && self.state().is_terminal()
    }
}

/// The servers' response to a report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReportResponse {
    /// The report was stored.
    Stored {
        /// The new resourceVersion.
        version: u64,
    },
    /// Conflict: the Task object has changed. The agent reconsiders the report when it sees the
    /// next version of the object.
    Stale,
    /// The object no longer exists.
    Gone,
    /// The write failed for another reason, and is retried later.
    Refused {
        /// The servers' error message.
        message: String,
    },
}

/// Whether and when a run has something to report.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum ReportDue {
    Nothing,
    /// A report is due at this time, in milliseconds.
    Later(u64),
    Now(Box<StatusReport>),
}

/// The task's stored status, as last seen by the agent.
#[derive(Clone, Debug)]
struct StoredStatus {
    version: u64,
    status: TaskStatus,
    /// The stop reason, if the run must be stopped.
    stop: Option<StopReason>,
    is_pod: bool,
    tolerated: ToleratedInterruptions,
}

/// One run, and its task's stored status.
#[derive(Clone, Debug)]
pub(super) struct RunEntry {
    pub(super) run: RunState,
    pub(super) spec: RunSpec,
    pub(super) notes: RunNotes,
    /// Whether the servers no longer need this run.
    pub(super) is_abandoned: bool,
    /// Whether the run is that of a Pod which no longer exists.
    pub(super) is_deleted_pod: bool,
    /// For a pilot: the name of the RunHistory that gets its rows.
    pub(super) pilot_head: Option<String>,
    /// The last resourceVersion at which the task was seen not to have ended, or 0.
    pub(super) live_version: u64,
    /// The time from which the run's files may be deleted by garbage collection, in milliseconds.
    pub(super) gc_at_ms: Option<u64>,
    /// The grace period, from the latest version of the task.
    pub(super) grace_ms: u64,
    /// Whether the run is queued to be checked for a status report.
    pub(super) is_dirty: bool,
    /// Whether the run was reported to a previous cluster, and the agent's current cluster has not
    /// listed the run's task yet.
    pub(super) is_foreign: bool,
    /// Whether the run must wait for its default executor to start.
    pub(super) awaits_parent: bool,
    /// The run is not reported as running before this time, in milliseconds.
    pub(super) start_due_ms: u64,
    stored: Option<StoredStatus>,
    /// The last status that this agent process reported and the servers stored.
    reported: Option<ObservedStatus>,
    /// The time at which to report a pending change to status fields other than the state, in
    /// milliseconds.
    detail_due_ms: Option<u64>,
    backoff: Option<ReportBackoff>,
    /// Consecutive failed reports.
    failures: u32,
    pilot: PilotReports,
}

/// Backoff after a failed report. Before `until_ms`, the agent does not report the same `state`
/// again for the same resourceVersion.
#[derive(Clone, Copy, Debug)]
struct ReportBackoff {
    version: u64,
    state: TaskState,
    until_ms: u64,
}

/// Debounce interval for changes to status fields other than the state. It limits a task whose
/// progress changes constantly to one write per second. A Pod has none until it ends, because
/// its phase and readiness are such fields.
const DETAIL_DEBOUNCE_MS: u64 = 1_000;

/// Backoff after the first failed report. It doubles with each further failure.
const BACKOFF_MS: u64 = 1_000;

/// The maximum backoff, so that a recovered cluster gets the status within a minute.
const BACKOFF_MAX_MS: u64 = 60_000;

impl RunEntry {
    pub(super) fn new(run: RunState, spec: RunSpec) -> Self {
        Self {
            run,
            notes: RunNotes::new(spec.not_enforced.clone()),
            awaits_parent: spec
                .parent
                .as_ref()
                .is_some_and(|parent| parent.run.is_none()),
            grace_ms: spec.grace_ms.unwrap_or(DEFAULT_GRACE_MS),
            pilot_head: spec
                .container_spec
                .as_ref()
                .and_then(|run| run.pilot_head.clone()),
            live_version: 0,
            spec,
            is_abandoned: false,
            is_deleted_pod: false,
            gc_at_ms: None,
            is_dirty: false,
            is_foreign: false,
            start_due_ms: 0,
            stored: None,
            reported: None,
            detail_due_ms: None,
            backoff: None,
            failures: 0,
            pilot: PilotReports::default(),
        }
    }

    /// Returns the grace period at the time limit or in a preemption.
    pub(super) fn bounded_grace_ms(&self) -> u64 {
        self.grace_ms
            .min(self.spec.grace_max_ms.unwrap_or(u64::MAX))
    }

    /// Whether the run was found on disk with neither a checkpoint nor an exit.
    pub(super) fn lacks_checkpoint(&self) -> bool {
        self.run == RunState::Held && self.spec.name.is_empty()
    }

    /// Records a version of the task. Returns false if it is not newer than the last recorded
    /// version.
    pub(super) fn observe(&mut self, observed: &ObservedTask) -> bool {
        if self
            .stored
            .as_ref()
            .is_some_and(|stored| observed.version <= stored.version)
        {
            return false;
        }
        if self.spec.name.is_empty() {
            // The checkpoint was lost in a power failure. A report only needs the task's name.
            self.spec = RunSpec::empty(&observed.task);
        }
        // A workload can adopt a Pod that runs already.
        if self.spec.origin.is_none() {
            self.spec.origin = PodOrigin::of(&observed.task);
        }
        self.grace_ms = observed.grace_ms;
        self.is_foreign = false;
        self.pilot_head = pilot_head(&observed.task);
        if !observed.state.is_terminal() {
            self.live_version = observed.version;
        }
        // No report depends on the Mesos updates, which would be a third of a retained run.
        let mut status = TaskStatus {
            updates: Vec::new(),
            ..observed.task.status.clone().unwrap_or_default()
        };
        if let Some(pilot) = &observed.task.spec.pilot {
            self.pilot.stored = PilotPosition::of(&status.pilot.take().unwrap_or_default());
            self.pilot.recorded_rows = pilot.recorded_rows;
        }
        self.stored = Some(StoredStatus {
            version: observed.version,
            status,
            stop: observed.stop,
            tolerated: ToleratedInterruptions::of(&observed.task.spec),
            is_pod: observed.task.spec.pod.is_some(),
        });
        true
    }

    /// Forgets the stored status after the agent has moved to another cluster, because that
    /// cluster's resourceVersions may be lower.
    pub(super) fn reset_for_new_cluster(&mut self) {
        self.is_foreign = true;
        self.live_version = 0;
        (self.stored, self.reported) = (None, None);
        (self.backoff, self.failures) = (None, 0);
        self.pilot = PilotReports::default();
    }

    /// Whether the servers have yet to store a status of this run that the agent has, or is about to have.
    pub(super) const fn has_unsent_status(&self) -> bool {
        let is_aborting = matches!(self.run, RunState::Aborting { .. });
        let is_retried = self.backoff.is_some() && self.detail_due_ms.is_some();
        !self.is_abandoned
            && !matches!(self.run, RunState::Reported { .. })
            && self.reported.is_none()
            && (self.is_dirty || is_aborting || is_retried)
    }

    /// Records that the servers stored a report, which gave the task this resourceVersion.
    pub(super) fn on_stored(&mut self, version: u64, content: ReportContent) {
        (self.backoff, self.failures) = (None, 0);
        if matches!(content, ReportContent::PilotProgress(_)) {
            self.pilot.awaited_version = version;
            return;
        }
        // The watch may already have shown a later version.
        if let Some(stored) = &mut self.stored
            && stored.version <= version
        {
            stored.version = version;
            match &content {
                ReportContent::Status(observed) => {
                    stored.status.state = observed.state();
                    stored.status.conditions = observed.conditions(&stored.status.conditions);
                    self.pilot.stored = self.pilot.sent.unwrap_or(self.pilot.stored);
                }
                ReportContent::RemovedFiles(_, all) => stored.status.removed_files.clone_from(all),
                ReportContent::PilotProgress(_) => {}
            }
        }
        if let ReportContent::Status(observed) = content {
            self.reported = Some(*observed);
        }
    }

    /// Records a failed report of `state`, and backs off exponentially.
    pub(super) fn on_failed(&mut self, version: u64, state: TaskState, now_ms: u64) {
        let backoff_ms = (BACKOFF_MS << self.failures.min(6)).min(BACKOFF_MAX_MS);
        self.failures = self.failures.saturating_add(1);
        self.backoff = Some(ReportBackoff {
            version,
            state,
            until_ms: now_ms.saturating_add(backoff_ms),
        });
    }

    /// Returns why the run must be stopped, according to the stored task.
    pub(super) fn stored_stop(&self) -> Option<StopReason> {
        self.stored.as_ref()?.stop
    }

    /// Whether the task is a Pod's. The spec of a run that was refused does not show that.
    pub(super) fn is_pod(&self) -> bool {
        self.spec.pod().is_some() || self.stored.as_ref().is_some_and(|stored| stored.is_pod)
    }

    /// Notes that the containers in the stored status do not run, unless more is known about them.
    pub(super) fn note_stopped_containers(&mut self, message: &str, at_us: i64) {
        if self.notes.containers.is_none()
            && let Some(stored) = &self.stored
        {
            let report = ContainersReport::stopped(&stored.status, message, at_us);
            self.notes.containers = Some(Arc::new(report));
        }
    }

    /// Returns the stored state.
    pub(super) fn stored_state(&self) -> Option<TaskState> {
        self.stored.as_ref().map(|stored| stored.status.state)
    }

    /// Returns the report that is due, if any.
    pub(super) fn next_report(&mut self, id: &RunId, agent: &str, now_ms: u64) -> ReportDue {
        if let Some(progress) = &mut self.notes.pilot {
            progress.drop_recorded(self.pilot.recorded_rows);
        }
        let stored = self.stored.as_ref();
        let awaits_watch = stored.is_some_and(|stored| stored.version < self.pilot.awaited_version);
        if self.is_abandoned || awaits_watch {
            return ReportDue::Nothing;
        }

        let due = match self.status_report(id, agent, now_ms) {
            ReportDue::Nothing => self.removal_report(id, now_ms),
            due @ (ReportDue::Later(_) | ReportDue::Now(_)) => due,
        };
        if matches!(due, ReportDue::Now(_)) {
            return due;
        }
        // Progress does not wait for a detail. The response to its report brings the run here again.
        match self.progress_report(id, now_ms) {
            ReportDue::Nothing => due,
            progress @ (ReportDue::Later(_) | ReportDue::Now(_)) => progress,
        }
    }

    fn removal_report(&self, id: &RunId, now_ms: u64) -> ReportDue {
        let Some(stored) = &self.stored else {
            return ReportDue::Nothing;
        };
        let removed = &self.notes.removed_files;
        if removed.is_empty() || *removed == stored.status.removed_files {
            return ReportDue::Nothing;
        }
        if let Some(until_ms) = self.backoff_until_ms(stored.version, stored.status.state, now_ms) {
            return ReportDue::Later(until_ms);
        }

        ReportDue::Now(Box::new(StatusReport {
            id: id.clone(),
            namespace: self.spec.namespace.clone(),
            name: self.spec.name.clone(),
            version: stored.version,
            status: json!({"removedFiles": removed}),
            content: ReportContent::RemovedFiles(stored.status.state, removed.clone()),
        }))
    }

    /// Returns the end of the backoff, if one holds back a report of `state` for this version.
    fn backoff_until_ms(&self, version: u64, state: TaskState, now_ms: u64) -> Option<u64> {
        let backoff = self.backoff?;
        (version <= backoff.version && backoff.state == state && now_ms < backoff.until_ms)
            .then_some(backoff.until_ms)
    }

    /// A state change is reported at once, unless it is a deferred start. Other changes are reported after
    /// [`DETAIL_DEBOUNCE_MS`], with the values at that time.
    fn status_report(&mut self, id: &RunId, agent: &str, now_ms: u64) -> ReportDue {
        let Some(stored) = &self.stored else {
            return ReportDue::Nothing;
        };
        if now_ms < self.start_due_ms && matches!(self.run, RunState::Running { .. }) {
            return ReportDue::Later(self.start_due_ms);
        }
        let stored_state = StoredTaskState {
            state: stored.status.state,
            stop: stored.stop,
            tolerated: stored.tolerated,
            // The controller of an array moves its pilots itself.
            may_move: self.spec.has_other_agent && !self.spec.is_pilot(),
            pod_policy: self.spec.pod().map(|pod| pod.restart_policy),
        };
        let Some(observed) = ObservedStatus::from_run(&self.run, &self.notes, stored_state, now_ms)
        else {
            return ReportDue::Nothing;
        };
        let state = observed.state();
        if state == stored.status.state {
            // If another writer changes the stored status, the agent restores only the state, since
            // other fields may legitimately have other writers.
            let is_reported = match &self.reported {
                Some(reported) => *reported == observed,
                None => observed.is_reflected_in(&stored.status, agent),
            };
            if is_reported {
                self.detail_due_ms = None;
                return ReportDue::Nothing;
            }
        }
        let is_urgent = match self.spec.pod() {
            // The final state follows as soon as the Pod's resources are released.
            Some(pod) => {
                state.is_terminal()
                    || pod.restart_policy != RestartPolicy::Never
                    || !observed.have_containers_exited()
            }
            None => state != stored.status.state || observed.has_new_checks(self.reported.as_ref()),
        };
        let at_ms = *self
            .detail_due_ms
            .get_or_insert(now_ms + DETAIL_DEBOUNCE_MS);
        if now_ms < at_ms && !is_urgent {
            return ReportDue::Later(at_ms);
        }
        if let Some(until_ms) = self.backoff_until_ms(stored.version, state, now_ms) {
            return ReportDue::Later(until_ms);
        }
        self.detail_due_ms = None;
        let mut status = observed.patch(agent, &stored.status.conditions);
        if let Some(parent) = self.spec.parent_run() {
            status["parentContainerId"] = format!("{}-{}", parent.uid(), parent.attempt()).into();
        }
        let version = stored.version;
        if let Some(pilot) = self.pilot_patch(Some(&observed)) {
            status["pilot"] = pilot;
        }
        ReportDue::Now(Box::new(StatusReport {
            id: id.clone(),
            namespace: self.spec.namespace.clone(),
            name: self.spec.name.clone(),
            version,
            status,
            content: ReportContent::Status(Box::new(observed)),
        }))
    }
}

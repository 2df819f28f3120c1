//! Converts a task's status to the Mesos `TaskStatus` message.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use serde_json::{Value, json};
use stoa_manifests::kinds::{AgentPhase, AgentStatus, Task, TaskStatus};
use stoa_manifests::lifecycle::TaskState;

use crate::message::{FrameworkInfo, MesosContainerStatus, MesosId, MesosTaskStatus};

/// The `reason` of status updates that are sent in response to RECONCILE.
pub(crate) const RECONCILIATION: &str = "REASON_RECONCILIATION";

/// The capabilities declared in a `FrameworkInfo`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an independent Mesos capability"
)]
pub struct FrameworkCapabilities {
    /// `PARTITION_AWARE`: the framework can distinguish `TASK_UNREACHABLE` from `TASK_GONE`.
    pub partition_aware: bool,
    /// `TASK_KILLING_STATE`.
    pub killing_state: bool,
    /// `MULTI_ROLE`.
    pub multi_role: bool,
    /// `RESERVATION_REFINEMENT`.
    pub reservation_refinement: bool,
    /// `SHARED_RESOURCES`.
    pub shared_resources: bool,
    /// `REVOCABLE_RESOURCES`.
    pub revocable_resources: bool,
}

impl FrameworkCapabilities {
    /// Returns the format in which the framework expects reservations.
    #[must_use]
    pub const fn resource_format(self) -> crate::resource::ResourceFormat {
        if self.reservation_refinement {
            crate::resource::ResourceFormat::Stack
        } else {
            crate::resource::ResourceFormat::Role
        }
    }

    /// Reads the capabilities of a `FrameworkInfo`.
    #[must_use]
    pub fn from_info(info: &FrameworkInfo) -> Self {
        let types = || info.capabilities.iter().flat_map(|one| &one.type_);
        let has = |name: &str| types().any(|own| own == name);
        Self {
            partition_aware: has("PARTITION_AWARE"),
            killing_state: has("TASK_KILLING_STATE"),
            multi_role: has("MULTI_ROLE"),
            reservation_refinement: has("RESERVATION_REFINEMENT"),
            shared_resources: has("SHARED_RESOURCES"),
            revocable_resources: has("REVOCABLE_RESOURCES"),
        }
    }
}

/// Returns the Mesos name of a state.
#[must_use]
pub const fn state(state: TaskState) -> &'static str {
    match state {
        TaskState::Pending | TaskState::Staging => "TASK_STAGING",
        TaskState::Starting => "TASK_STARTING",
        TaskState::Running => "TASK_RUNNING",
        TaskState::Killing => "TASK_KILLING",
        TaskState::Finished => "TASK_FINISHED",
        TaskState::Failed => "TASK_FAILED",
        TaskState::Killed => "TASK_KILLED",
        TaskState::Error => "TASK_ERROR",
        TaskState::Lost => "TASK_LOST",
        TaskState::Dropped => "TASK_DROPPED",
        TaskState::Unreachable => "TASK_UNREACHABLE",
        TaskState::Gone => "TASK_GONE",
        TaskState::GoneByOperator => "TASK_GONE_BY_OPERATOR",
        TaskState::Unknown => "TASK_UNKNOWN",
    }
}

/// Returns the state that a task's framework knows. During a mass partition, that is the last one
/// before it.
#[must_use]
pub fn reported_state(status: &TaskStatus) -> TaskState {
    let is_withheld = status.state == TaskState::Unreachable
        && status.reason.as_deref() == Some(stoa_manifests::lifecycle::MOST_AGENTS_SILENT);
    match (is_withheld, &status.started_at) {
        (false, _) => status.state,
        (true, Some(_)) => TaskState::Running,
        (true, None) => TaskState::Staging,
    }
}

/// Parses a state reported by an executor. Returns `None` for states that executors may not report.
#[must_use]
pub fn parse_executor_state(state: &str) -> Option<TaskState> {
    Some(match state {
        "TASK_STARTING" => TaskState::Starting,
        "TASK_RUNNING" => TaskState::Running,
        "TASK_KILLING" => TaskState::Killing,
        "TASK_FINISHED" => TaskState::Finished,
        "TASK_FAILED" => TaskState::Failed,
        "TASK_KILLED" => TaskState::Killed,
        "TASK_ERROR" => TaskState::Error,
        "TASK_LOST" => TaskState::Lost,
        "TASK_DROPPED" => TaskState::Dropped,
        "TASK_GONE" => TaskState::Gone,
        _ => return None,
    })
}

/// Returns true for a terminal state.
#[must_use]
pub fn is_terminal(state: &str) -> bool {
    matches!(
        state,
        "TASK_FINISHED"
            | "TASK_FAILED"
            | "TASK_KILLED"
            | "TASK_ERROR"
            | "TASK_LOST"
            | "TASK_DROPPED"
            | "TASK_GONE"
            | "TASK_GONE_BY_OPERATOR"
    )
}

/// Returns a task's current status, without a uuid. `id` is its Mesos task id.
#[must_use]
pub fn from_task(task: &Task, id: &str) -> MesosTaskStatus {
    let none = TaskStatus::default();
    let uid = task.metadata.uid.as_deref().unwrap_or_default();
    let info = task.spec.mesos.as_ref().and_then(|own| own.task.as_ref());
    let from = task.status.as_ref().unwrap_or(&none);
    let mut status = from_status(from, id, uid, info);
    if let Some(mesos) = &task.spec.mesos {
        crate::network_status::add(&mut status, from, mesos);
    }
    status
}

/// Like [`from_task`], but takes the parts of a Task separately: its status, its uid and its
/// `TaskInfo`, if any.
#[must_use]
pub fn from_status(
    from: &TaskStatus,
    id: &str,
    uid: &str,
    info: Option<&Value>,
) -> MesosTaskStatus {
    // Clients cannot acknowledge an update that has no agent id.
    let requested = || info?.pointer("/agent_id/value")?.as_str();
    let executor = info.and_then(|info| info.pointer("/executor/executor_id/value")?.as_str());
    let container = from.agent.as_ref().map(|_| {
        let id = format!("{uid}-{}", from.attempt);
        MesosContainerStatus {
            container_id: match &from.parent_container_id {
                Some(parent) => json!({"value": id, "parent": {"value": parent}}),
                None => json!({"value": id}),
            },
            ..MesosContainerStatus::default()
        }
    });
    let reason = eviction_reason(from).or_else(|| from.reason.as_deref().and_then(mesos_reason));
    let reported = reported_state(from);
    let lost_at = if reported == TaskState::Unreachable {
        last_change_time(from)
    } else {
        None
    };
    let mut status = MesosTaskStatus {
        task_id: Some(id.into()),
        agent_id: from.agent.as_deref().or_else(requested).map(MesosId::from),
        executor_id: Some(executor.unwrap_or(id).into()),
        state: state(reported).to_owned(),
        source: source(from).to_owned(),
        reason: reason.map(str::to_owned),
        message: from.message.clone(),
        timestamp: last_change_time(from).map(unix_seconds),
        unreachable_time: lost_at.map(|at| time_info(at.0.as_microsecond())),
        container_status: container,
        ..MesosTaskStatus::default()
    };
    if let Some(info) = info {
        crate::check_status::add(&mut status, from, info);
    }
    // Copy additional fields from the last status update that the executor sent.
    if let Some(report) = from.report.clone().map(MesosTaskStatus::from) {
        status.data = report.data;
        status.labels = report.labels;
        status.healthy = report.healthy.or(status.healthy);
        status.check_status = report.check_status.or(status.check_status);
        status.container_status = report.container_status.or(status.container_status);
    }
    status
}

fn source(from: &TaskStatus) -> &'static str {
    match (from.source.as_deref(), from.state) {
        (Some("Agent"), TaskState::Dropped | TaskState::Lost | TaskState::Error) => "SOURCE_AGENT",
        // No executor can report that it failed to start, or that it has ended.
        (Some("Agent"), _) if from.reason.as_deref().is_some_and(is_executor_failure) => {
            "SOURCE_AGENT"
        }
        (Some("Agent"), _) => "SOURCE_EXECUTOR",
        (_, _) => "SOURCE_MASTER",
    }
}

fn is_executor_failure(reason: &str) -> bool {
    matches!(
        reason,
        "LaunchFailed" | "FetchFailed" | "ExecutorTerminated" | "ExecutorRegistrationTimeout"
    )
}

/// Returns the Mesos reason for an eviction.
fn eviction_reason(from: &TaskStatus) -> Option<&'static str> {
    let eviction = from.eviction.as_ref()?;
    let stopped = matches!(from.state, TaskState::Killing | TaskState::Killed);
    if !stopped || eviction.attempt != from.attempt {
        return None;
    }
    match eviction.reason.as_str() {
        "Drained" | "Moved" => Some("REASON_AGENT_DRAINING"),
        "Preempted" | "Reclaimed" => Some("REASON_CONTAINER_PREEMPTED"),
        _ => None,
    }
}

/// Maps a Stoa reason to a Mesos reason, if there is one.
fn mesos_reason(stoa_reason: &str) -> Option<&'static str> {
    Some(match stoa_reason {
        "CommandFailed" | "CommandSignaled" => "REASON_COMMAND_EXECUTOR_FAILED",
        "LaunchFailed" | "FetchFailed" | "HostFailed" => "REASON_CONTAINER_LAUNCH_FAILED",
        "DeadlineExceeded" => "REASON_MAX_COMPLETION_TIME_REACHED",
        "MemoryLimit" => "REASON_CONTAINER_LIMITATION_MEMORY",
        "MachineOutOfMemory" | "ProcessLimit" => "REASON_CONTAINER_LIMITATION",
        "DiskFull" | "DiskLimit" => "REASON_CONTAINER_LIMITATION_DISK",
        "TaskInvalid" => "REASON_TASK_INVALID",
        "TaskUnknown" => "REASON_TASK_UNKNOWN",
        "SupervisorLost" | "ExecutorTerminated" => "REASON_EXECUTOR_TERMINATED",
        "AgentStopped" | "AgentRebooted" | "AgentRestarted" => "REASON_AGENT_RESTARTED",
        "AgentReregistered" => "REASON_AGENT_REREGISTERED",
        "ExecutorRegistrationTimeout" => "REASON_EXECUTOR_REGISTRATION_TIMEOUT",
        "AgentSilent" => "REASON_AGENT_DISCONNECTED",
        "AgentUnreachable" | "AgentGone" | "AgentLost" => "REASON_AGENT_REMOVED",
        "AgentRemoved" => "REASON_AGENT_REMOVED_BY_OPERATOR",
        "FrameworkEnded" => "REASON_FRAMEWORK_REMOVED",
        _ => return None,
    })
}

fn last_change_time(from: &TaskStatus) -> Option<&MicroTime> {
    let finished = from.finished_at.as_ref();
    finished
        .or(from.updated_at.as_ref())
        .or(from.started_at.as_ref())
        .or(from.bound_at.as_ref())
}

/// Takes microseconds, the precision of stored times, so that a time is always reported the same.
fn time_info(unix_us: i64) -> Value {
    json!({"nanoseconds": unix_us.saturating_mul(1_000)})
}

/// Converts a time to Unix seconds, the format of Mesos timestamps.
#[must_use]
pub fn unix_seconds(at: &MicroTime) -> f64 {
    #[expect(
        clippy::cast_precision_loss,
        reason = "an f64 represents current Unix times in microseconds exactly"
    )]
    let micros = at.0.as_microsecond() as f64;
    micros / 1.0e6
}

/// Adapts a status to a framework's capabilities. Returns `None` if the status must not be sent to
/// this framework. The caller then acknowledges the update on the framework's behalf.
#[must_use]
pub fn for_framework(
    mut status: MesosTaskStatus,
    capabilities: FrameworkCapabilities,
) -> Option<MesosTaskStatus> {
    match status.state.as_str() {
        "TASK_KILLING" if !capabilities.killing_state => return None,
        "TASK_DROPPED"
        | "TASK_UNREACHABLE"
        | "TASK_GONE"
        | "TASK_GONE_BY_OPERATOR"
        | "TASK_UNKNOWN"
            if !capabilities.partition_aware =>
        {
            status.state = "TASK_LOST".to_owned();
        }
        _ => {}
    }
    Some(status)
}

/// Returns the RECONCILE response for an unknown task. `agent` is the agent that the call names, and
/// `known` is the status of that agent, if it exists.
#[must_use]
pub fn unknown(
    id: &str,
    agent: Option<&str>,
    known: Option<&AgentStatus>,
    now_s: f64,
) -> MesosTaskStatus {
    let lost = known.filter(|known| known.phase == AgentPhase::Unreachable);
    let (state, message) = match (known, lost) {
        (_, Some(_)) => ("TASK_UNREACHABLE", "Reconciliation: Task is unreachable"),
        (Some(_), None) => ("TASK_GONE", "Reconciliation: Task is unknown to the agent"),
        (None, None) => ("TASK_UNKNOWN", "Reconciliation: Task is unknown"),
    };
    let since = lost.and_then(|lost| lost.since.as_ref());
    MesosTaskStatus {
        unreachable_time: since.map(|since| time_info(since.0.as_microsecond())),
        ..from_master((id, agent), state, RECONCILIATION, message, now_s)
    }
}

/// Returns a status that the master generates for a task that has no object.
#[must_use]
pub fn from_master(
    (id, agent): (&str, Option<&str>),
    state: &str,
    reason: &str,
    message: &str,
    now_s: f64,
) -> MesosTaskStatus {
    MesosTaskStatus {
        task_id: Some(id.into()),
        agent_id: agent.map(MesosId::from),
        state: state.to_owned(),
        source: "SOURCE_MASTER".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        timestamp: Some(now_s),
        ..MesosTaskStatus::default()
    }
}

/// Returns the RECONCILE response for a known task.
#[must_use]
pub fn reconciled(status: MesosTaskStatus, now_s: f64) -> MesosTaskStatus {
    MesosTaskStatus {
        uuid: None,
        data: None,
        timestamp: Some(now_s),
        reason: Some(RECONCILIATION.to_owned()),
        source: "SOURCE_MASTER".to_owned(),
        message: Some("Reconciliation: Latest task state".to_owned()),
        ..status
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_has_agent_reason_and_state() {
        let task: Task = serde_json::from_value(json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": {"name": "f.0", "uid": "u"},
            "spec": {"framework": "f", "mesos": {"task": {"executor": {"executor_id": {"value": "E"}}}}},
            "status": {"state": "Failed", "source": "Agent", "agent": "a1", "attempt": 0, "reason": "MemoryLimit",
                "message": "used too much", "finishedAt": "2026-01-01T00:00:00.500000Z"},
        }))
        .unwrap();
        let status = Value::from(from_task(&task, "0"));
        for (field, wanted) in [
            ("task_id", json!({"value": "0"})),
            ("agent_id", json!({"value": "a1"})),
            ("executor_id", json!({"value": "E"})),
            ("state", json!("TASK_FAILED")),
            ("reason", json!("REASON_CONTAINER_LIMITATION_MEMORY")),
            ("timestamp", json!(1_767_225_600.5)),
        ] {
            assert_eq!(status[field], wanted, "{field}");
        }
        assert!(status.get("uuid").is_none());
    }

    #[test]
    fn an_evicted_task_has_the_mesos_reason() {
        for (reason, attempt, reported) in [
            ("Drained", 2, json!("REASON_AGENT_DRAINING")),
            ("Preempted", 2, json!("REASON_CONTAINER_PREEMPTED")),
            ("Preempted", 1, Value::Null),
        ] {
            let status: TaskStatus = serde_json::from_value(json!({
                "state": "Killed", "reason": "KillRequested", "attempt": 2,
                "eviction": {"reason": reason, "attempt": attempt},
            }))
            .unwrap();
            assert_eq!(
                Value::from(from_status(&status, "0", "u", None))["reason"],
                reported,
                "{reason}"
            );
        }
    }

    #[test]
    fn an_unbound_task_reports_the_requested_agent() {
        let info = json!({"agent_id": {"value": "a1"}});
        let status = Value::from(from_status(&TaskStatus::default(), "0", "u", Some(&info)));
        assert_eq!(status["agent_id"]["value"], "a1");
        assert!(status.get("container_status").is_none());
    }

    #[test]
    fn frameworks_get_only_states_that_they_support() {
        let all = FrameworkCapabilities {
            partition_aware: true,
            killing_state: true,
            ..FrameworkCapabilities::default()
        };
        for (state, plain, aware) in [
            ("TASK_RUNNING", Some("TASK_RUNNING"), Some("TASK_RUNNING")),
            ("TASK_KILLING", None, Some("TASK_KILLING")),
            ("TASK_GONE", Some("TASK_LOST"), Some("TASK_GONE")),
            (
                "TASK_UNREACHABLE",
                Some("TASK_LOST"),
                Some("TASK_UNREACHABLE"),
            ),
        ] {
            let reported = |capabilities| {
                for_framework(json!({"state": state}).into(), capabilities)
                    .map(|s| Value::from(s.state))
            };
            assert_eq!(
                reported(FrameworkCapabilities::default()),
                plain.map(Value::from),
                "{state}"
            );
            assert_eq!(reported(all), aware.map(Value::from), "{state}");
        }
    }

    #[test]
    fn an_unknown_task_is_reported_as_gone_or_unknown() {
        let agent = |phase| AgentStatus {
            phase,
            ..AgentStatus::default()
        };
        for (known, wanted) in [
            (Some(agent(AgentPhase::Ready)), "TASK_GONE"),
            (Some(agent(AgentPhase::Unreachable)), "TASK_UNREACHABLE"),
            (None, "TASK_UNKNOWN"),
        ] {
            assert_eq!(unknown("1", Some("a"), known.as_ref(), 1.0).state, wanted);
        }
    }
}

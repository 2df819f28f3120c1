//! The few fields of a Task that most writes need. Reading them costs much less than decoding the
//! Task.

use serde::de::IgnoredAny;
use serde_json::Value;
use stoa_manifests::kinds::{Task, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_objects::{partial, partial_structs};

use crate::field::field;

/// Finalizer that keeps a bound task until its agent has stopped it.
pub(crate) const AGENT_FINALIZER: &str = "stoa.dev/agent";

partial_structs! {
    pub struct TaskFields<'a> {
        #[serde(borrow)]
        spec: TaskSpecFields<'a>,
        status: TaskStatusFields<'a>,
    }

    pub struct TaskSpecFields<'a> {
        agent: Option<&'a str>,
        group: Option<&'a str>,
        restart_policy: Option<&'a str>,
        namespace_user: bool,
        containers: Vec<IgnoredAny>,
        mesos: MesosTaskFields<'a>,
        pod: Option<PodSettingsFields<'a>>,
    }

    pub struct MesosTaskFields<'a> {
        parent: Option<&'a str>,
    }

    pub struct PodSettingsFields<'a> {
        uid: &'a str,
        active_deadline: Option<IgnoredAny>,
    }

    pub struct TaskStatusFields<'a> {
        state: TaskState,
        attempt: u64,
        bound_at: &'a str,
        eviction: Option<IgnoredAny>,
        conditions: Vec<TaskConditionFields<'a>>,
        process: TaskProcessFields,
    }

    pub struct TaskConditionFields<'a> {
        reason: &'a str,
    }

    pub struct TaskProcessFields {
        claims: Value,
    }
}

impl<'a> TaskFields<'a> {
    /// Reads them from a task.
    #[must_use]
    pub fn of(task: &'a Value) -> Self {
        partial::read(task)
    }
}

/// Returns true if the object is the Task of a Pod.
#[must_use]
pub fn is_pod_task(task: &Value) -> bool {
    field!(Task, spec.pod?).has_key(task)
}

/// The annotation of a pilot with the SHA-256 of the submission that it was admitted for.
pub(crate) const SUBMISSION_DIGEST_ANNOTATION: &str = "stoa.dev/submission-digest";

/// Returns true if the object is a pilot of an array.
pub(crate) fn is_pilot(task: &Value) -> bool {
    field!(Task, spec.pilot?).is_set(task)
}

/// Returns true if a Mesos framework has launched the task, and a limit has not let it start yet.
pub(crate) fn is_waiting_launch(task: &Value) -> bool {
    field!(Task, spec.mesos?).is_set(task)
        && field!(Task, status?.choice?).is_set(task)
        && TaskFields::of(task).status.state == TaskState::Pending
}

/// Decodes the whole spec of a task, or of a group's entry. Validation rejects one that fails.
pub fn decode_spec(task: &Value) -> Option<TaskSpec> {
    field!(Task, spec).get(task)
}

/// Decodes the whole status of a task. Validation rejects one that fails.
pub(crate) fn decode_status(task: &Value) -> Option<TaskStatus> {
    field!(Task, status?).get(task)
}

//! `MesosTaskVersion`: one version of a Task that belongs to a Mesos framework or runs in an
//! executor.

use std::sync::{Arc, LazyLock};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use stoa_manifests::kinds::{Task, TaskStatus};
use stoa_manifests::lifecycle::TaskState;
use stoa_runtime::RunId;

/// A task's namespace and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct MesosTaskKey {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// One version of a Task object.
#[derive(Clone, Debug)]
pub(crate) struct MesosTaskVersion {
    pub(crate) run: RunId,
    /// The resourceVersion.
    pub(crate) version: u64,
    pub(crate) task: Arc<Task>,
}

/// The place of a task in a task group of a custom executor.
#[derive(Clone, Copy, Debug)]
pub(super) struct TaskGroupPosition<'a> {
    pub(super) group: &'a str,
    pub(super) index: usize,
    pub(super) size: usize,
}

/// The annotation in which the master writes that place, as `GROUP/INDEX/SIZE`.
const GROUP_ANNOTATION: &str = "mesos.stoa.dev/group-position";

/// The default for a task that has no status.
static DEFAULT_STATUS: LazyLock<TaskStatus> = LazyLock::new(TaskStatus::default);

impl MesosTaskVersion {
    /// Returns `None` if the object lacks a uid or resourceVersion. Stored objects have both.
    pub(crate) fn new(task: Arc<Task>) -> Option<Self> {
        let attempt = task.status.as_ref().map_or(0, |status| status.attempt);
        Some(Self {
            run: RunId::new(task.metadata.uid.as_deref()?, attempt)?,
            version: task.metadata.resource_version.as_deref()?.parse().ok()?,
            task,
        })
    }

    /// Wraps a task from the watch. Terminal tasks are retained for a long time, so the `data` of
    /// their `TaskInfo` and statuses is dropped.
    pub(crate) fn from_watch(mut task: Task) -> Option<Self> {
        let status = task.status.get_or_insert_default();
        if status.state.is_terminal() {
            let info = task
                .spec
                .mesos
                .as_mut()
                .and_then(|mesos| mesos.task.as_mut());
            let updates = status.updates.iter_mut().chain(&mut status.report);
            for fields in updates.chain(info).filter_map(Value::as_object_mut) {
                fields.remove("data");
            }
        }
        Self::new(Arc::new(task))
    }

    /// Whether the `executor` module tracks the task.
    pub(crate) fn is_relevant(task: &Task) -> bool {
        task.spec.mesos.is_some() || Self::runs_in_executor(task)
    }

    /// Whether the task runs in an executor and so has no process of its own.
    pub(crate) const fn runs_in_executor(task: &Task) -> bool {
        task.spec.executor.is_some()
    }

    pub(crate) fn key(&self) -> MesosTaskKey {
        MesosTaskKey {
            namespace: self.namespace().to_owned(),
            name: self.name().to_owned(),
        }
    }

    /// Returns the key of the executor that the task runs in.
    pub(crate) fn executor_key(&self) -> Option<MesosTaskKey> {
        Some(MesosTaskKey {
            namespace: self.namespace().to_owned(),
            name: self.task.spec.executor.clone()?,
        })
    }

    /// Returns the key of the custom or default executor that the task belongs to.
    pub(crate) fn owner_key(&self) -> Option<MesosTaskKey> {
        self.executor_key().or_else(|| {
            Some(MesosTaskKey {
                namespace: self.namespace().to_owned(),
                name: self.task.spec.mesos_parent()?.to_owned(),
            })
        })
    }

    pub(super) fn group_member(&self) -> Option<TaskGroupPosition<'_>> {
        let annotations = self.task.metadata.annotations.as_ref()?;
        let mut parts = annotations.get(GROUP_ANNOTATION)?.split('/');
        Some(TaskGroupPosition {
            group: parts.next()?,
            index: parts.next()?.parse().ok()?,
            size: parts.next()?.parse().ok()?,
        })
    }

    pub(crate) fn namespace(&self) -> &str {
        self.task.metadata.namespace.as_deref().unwrap_or_default()
    }

    pub(crate) fn name(&self) -> &str {
        self.task.metadata.name.as_deref().unwrap_or_default()
    }

    /// Returns the Mesos framework ID.
    pub(crate) fn framework(&self) -> &str {
        stoa_mesos_types::names::framework_id(&self.task)
    }

    pub(crate) fn status(&self) -> &TaskStatus {
        self.task.status.as_ref().unwrap_or(&DEFAULT_STATUS)
    }

    pub(crate) fn state(&self) -> TaskState {
        self.status().state
    }

    /// Returns the `TaskInfo`, if a Mesos framework launched the task.
    pub(crate) fn task_info(&self) -> Option<&Value> {
        self.task.spec.mesos.as_ref()?.task.as_ref()
    }

    /// Returns the `ExecutorInfo`, if the task is an executor.
    pub(crate) fn executor_info(&self) -> Option<&Value> {
        self.task.spec.mesos.as_ref()?.executor.as_ref()
    }

    /// Returns the Mesos task ID. A native Stoa task in an executor uses its name.
    pub(crate) fn task_id(&self) -> &str {
        let id = self
            .task_info()
            .and_then(|info| info.pointer("/task_id/value"));
        id.and_then(Value::as_str).unwrap_or_else(|| self.name())
    }

    /// Returns the Mesos executor ID.
    pub(crate) fn executor_id(&self) -> &str {
        let id = self
            .executor_info()
            .and_then(|info| info.pointer("/executor_id/value"));
        id.and_then(Value::as_str).unwrap_or_default()
    }

    /// Returns the run's container ID, as the master reports it.
    pub(crate) fn container_id(&self) -> String {
        format!("{}-{}", self.run.uid(), self.run.attempt())
    }

    /// Whether the task has been killed or is being deleted.
    pub(crate) fn should_stop(&self) -> bool {
        self.task.spec.killed || self.task.metadata.deletion_timestamp.is_some()
    }

    /// Whether the servers have lost contact with the task's agent.
    pub(crate) fn is_unreachable(&self) -> bool {
        matches!(self.state(), TaskState::Unreachable | TaskState::Unknown)
    }

    /// Whether the stored status shows that an executor has reported on the task.
    pub(crate) fn has_started(&self) -> bool {
        match self.state() {
            TaskState::Pending | TaskState::Staging => false,
            TaskState::Unreachable | TaskState::Unknown => self.status().started_at.is_some(),
            TaskState::Starting
            | TaskState::Running
            | TaskState::Killing
            | TaskState::Finished
            | TaskState::Failed
            | TaskState::Killed
            | TaskState::Error
            | TaskState::Lost
            | TaskState::Dropped
            | TaskState::Gone
            | TaskState::GoneByOperator => true,
        }
    }
}

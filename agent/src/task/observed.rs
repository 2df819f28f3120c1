//! `ObservedTask`: a Task object, with the fields that the agent's decisions use.

use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::{TaskState, is_outdated};
use stoa_runtime::{RunId, StopReason};

/// One version of a task, from the watch.
#[derive(Clone, Debug, PartialEq)]
pub struct ObservedTask {
    /// The task's current run.
    pub id: RunId,
    /// The resourceVersion.
    pub version: u64,
    /// The agent that the task is bound to.
    pub agent: Option<String>,
    /// The task's state, as stored by the servers.
    pub state: TaskState,
    /// Whether the stored status says that the current run's command has started.
    pub has_started: bool,
    /// Why the run must be stopped, if it must: the task was killed or deleted, or its spec changed
    /// in a way that needs a restart.
    pub stop: Option<StopReason>,
    /// The grace period, in milliseconds.
    pub grace_ms: u64,
    /// The task itself.
    pub task: Box<Task>,
}

impl ObservedTask {
    /// Returns `None` if the object lacks a uid or resourceVersion. Stored objects have both.
    #[must_use]
    pub fn new(task: Task) -> Option<Self> {
        let status = task.status.clone().unwrap_or_default();
        let id = RunId::new(task.metadata.uid.as_deref()?, status.attempt)?;
        let is_killed = task.spec.killed || task.metadata.deletion_timestamp.is_some();
        let stop = if is_killed {
            Some(StopReason::Requested)
        } else {
            is_outdated(&task.spec, &status).then_some(StopReason::SpecChanged)
        };
        Some(Self {
            id,
            version: task.metadata.resource_version.as_deref()?.parse().ok()?,
            agent: task.spec.agent.clone(),
            state: status.state,
            // A retry clears `startedAt`, so a value always belongs to the current run. Comparing
            // it with `boundAt` would not work, because the two times come from different clocks.
            has_started: status.started_at.is_some(),
            stop,
            grace_ms: task.grace_period().ms(),
            task: Box::new(task),
        })
    }
}

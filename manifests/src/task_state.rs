//! The states of a task. `lifecycle` has the moves between them.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a task. The states are the same as in Mesos.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
)]
pub enum TaskState {
    /// Waiting for resources, or for its retry backoff.
    #[default]
    Pending,
    /// Bound to an agent that has not reported on it yet.
    Staging,
    /// The agent is preparing the task.
    Starting,
    /// The command is running.
    Running,
    /// The command is being stopped and has not exited yet.
    Killing,
    /// The command succeeded.
    Finished,
    /// The command failed.
    Failed,
    /// Stopped on request.
    Killed,
    /// The task cannot be launched as specified; a retry would not help.
    Error,
    /// Its agent lost track of it or was unreachable for too long. It may or may not have run.
    Lost,
    /// It never started, so it is safe to start it elsewhere.
    Dropped,
    /// Its agent is unreachable. It may still be running.
    Unreachable,
    /// Its agent is known to be gone, so the task is no longer running.
    Gone,
    /// An operator marked its agent as permanently gone.
    GoneByOperator,
    /// The task is not known to the cluster.
    Unknown,
}

impl TaskState {
    /// All states, in lifecycle order.
    pub const ALL: [Self; 15] = [
        Self::Pending,
        Self::Staging,
        Self::Starting,
        Self::Running,
        Self::Killing,
        Self::Finished,
        Self::Failed,
        Self::Killed,
        Self::Error,
        Self::Lost,
        Self::Dropped,
        Self::Unreachable,
        Self::Gone,
        Self::GoneByOperator,
        Self::Unknown,
    ];

    /// Returns true if the run is over. Only a retry leaves such a state.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        match self {
            Self::Finished
            | Self::Failed
            | Self::Killed
            | Self::Error
            | Self::Lost
            | Self::Dropped
            | Self::Gone
            | Self::GoneByOperator => true,
            Self::Pending
            | Self::Staging
            | Self::Starting
            | Self::Running
            | Self::Killing
            | Self::Unreachable
            | Self::Unknown => false,
        }
    }

    /// Returns true while the task holds resources on an agent.
    #[must_use]
    pub const fn is_active(self) -> bool {
        match self {
            Self::Staging | Self::Starting | Self::Running | Self::Killing | Self::Unreachable => {
                true
            }
            Self::Pending
            | Self::Finished
            | Self::Failed
            | Self::Killed
            | Self::Error
            | Self::Lost
            | Self::Dropped
            | Self::Gone
            | Self::GoneByOperator
            | Self::Unknown => false,
        }
    }

    /// Returns the name used in the API.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "Pending",
            Self::Staging => "Staging",
            Self::Starting => "Starting",
            Self::Running => "Running",
            Self::Killing => "Killing",
            Self::Finished => "Finished",
            Self::Failed => "Failed",
            Self::Killed => "Killed",
            Self::Error => "Error",
            Self::Lost => "Lost",
            Self::Dropped => "Dropped",
            Self::Unreachable => "Unreachable",
            Self::Gone => "Gone",
            Self::GoneByOperator => "GoneByOperator",
            Self::Unknown => "Unknown",
        }
    }
}

impl fmt::Display for TaskState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

//! Why and how a run is stopped before it exits on its own.

use serde::{Deserialize, Serialize};
use stoa_manifests::lifecycle::{
    AGENT_REBOOTED, AGENT_STOPPED, KILL_REQUESTED, REQUEUED, SPEC_CHANGED,
};

/// The default grace period, as in Mesos.
pub const DEFAULT_GRACE_MS: u64 = stoa_manifests::kinds::DEFAULT_GRACE.ms();

/// The most that the second phase adds to a shutdown: the default grace period of a Pod.
const SECOND_PHASE_MAX_MS: u64 = 30_000;

/// The two phases of a shutdown, on the monotonic clock. As under a kubelet, Pods with a system
/// priority stop last, because the other runs need their storage and network until they have exited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownSchedule {
    grace_max_ms: u64,
    /// The second phase starts at this time even if a run of the first is stuck.
    pub second_phase_by_ms: u64,
    /// No grace period lasts beyond this time.
    pub end_ms: u64,
}

impl ShutdownSchedule {
    /// Plans a shutdown that starts now, and in which no run gets more than `grace_max_ms`.
    #[must_use]
    pub fn new(grace_max_ms: u64, now_ms: u64) -> Self {
        let second_phase_by_ms = now_ms.saturating_add(grace_max_ms);
        // A short maximum means that the host has little time.
        let added_ms = SECOND_PHASE_MAX_MS.min(grace_max_ms / 4);
        Self {
            grace_max_ms,
            second_phase_by_ms,
            end_ms: second_phase_by_ms.saturating_add(added_ms),
        }
    }

    /// Returns the longest grace period of a run that is stopped now.
    #[must_use]
    pub fn grace_max_ms(self, now_ms: u64) -> u64 {
        self.grace_max_ms.min(self.end_ms.saturating_sub(now_ms))
    }
}

/// Why a run is stopped. If several reasons apply, the earliest variant is reported. A user's
/// request comes first because it is final, while the other reasons allow the task to run again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum StopReason {
    /// A user killed or deleted the task, or the servers no longer want the run.
    #[default]
    Requested,
    /// The task's spec changed and needs a new process, or the servers have evicted the run.
    SpecChanged,
    /// The run's script has called `scontrol requeue`.
    Requeued,
    /// The agent is shutting down and stopping its tasks.
    AgentStopped,
    /// The host rebooted.
    AgentRebooted,
    /// A probe reached its failure threshold.
    Unhealthy,
    /// The run exceeded its `maxRunTime`.
    DeadlineExceeded,
    /// The run was evicted under resource pressure.
    Evicted,
    /// The files of a run that is no Pod exceeded its disk limit.
    DiskLimit,
    /// The default executor of the run's task group has ended.
    ExecutorTerminated,
}

/// The `status.reason` of a run whose probe failed. Kubernetes uses the same name for its probe
/// failure event.
const UNHEALTHY: &str = "Unhealthy";

/// The `status.reason` of a run that exceeded its deadline. Pods and Jobs use the same value.
const DEADLINE_EXCEEDED: &str = "DeadlineExceeded";

/// The `status.reason` of an evicted run. Pods use the same value.
const EVICTED: &str = "Evicted";

impl StopReason {
    /// Whether the stop is the run's own fault. The run then fails whatever its exit code, and the
    /// restart policy applies.
    #[must_use]
    pub const fn is_failure(self) -> bool {
        match self {
            Self::Unhealthy
            | Self::DeadlineExceeded
            | Self::Evicted
            | Self::DiskLimit
            | Self::ExecutorTerminated => true,
            Self::Requested
            | Self::SpecChanged
            | Self::Requeued
            | Self::AgentStopped
            | Self::AgentRebooted => false,
        }
    }

    /// Returns the value for `status.reason`.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Requested => KILL_REQUESTED,
            Self::SpecChanged => SPEC_CHANGED,
            Self::Requeued => REQUEUED,
            Self::AgentStopped => AGENT_STOPPED,
            Self::AgentRebooted => AGENT_REBOOTED,
            Self::Unhealthy => UNHEALTHY,
            Self::DeadlineExceeded => DEADLINE_EXCEEDED,
            Self::Evicted => EVICTED,
            Self::DiskLimit => "DiskLimit",
            Self::ExecutorTerminated => "ExecutorTerminated",
        }
    }

    /// Returns `status.message` for a run that had started.
    pub const fn message(self) -> &'static str {
        match self {
            Self::Requested => "stopped on request",
            Self::SpecChanged => "stopped because the task was changed or evicted",
            Self::Requeued => "the script has requeued itself",
            Self::AgentStopped => "stopped together with its agent",
            Self::AgentRebooted => "the host restarted during the run",
            Self::Unhealthy => "stopped because one of its probes failed",
            Self::DeadlineExceeded => "stopped because it ran longer than maxRunTime allows",
            Self::DiskLimit => "stopped because its files exceeded its disk limit",
            Self::Evicted => "evicted because it used more of the host's resources than allowed",
            Self::ExecutorTerminated => "stopped because its executor has ended",
        }
    }

    /// Returns `status.message` for a run that had not started.
    pub(crate) const fn message_before_start(self) -> &'static str {
        match self {
            Self::Requested => "stopped on request before its command was started",
            Self::SpecChanged => "the task was changed or evicted before its command was started",
            Self::Requeued => self.message(),
            Self::AgentStopped => "its agent was stopped before the command was started",
            Self::AgentRebooted => "the host restarted before the command was started",
            Self::Unhealthy => "one of its probes failed before the command was started",
            Self::DeadlineExceeded => "its maxRunTime expired before the command was started",
            Self::Evicted | Self::DiskLimit => {
                "it used more of the host's resources than allowed before the command was started"
            }
            Self::ExecutorTerminated => "its executor has ended, or does not run on this agent",
        }
    }
}

/// How much later than its supervisor the agent kills the processes of a Pod. The supervisor may
/// exceed the grace period by two seconds, as the kubelet does.
pub(crate) const POD_KILL_MARGIN_MS: u64 = 3_000;

/// A kill in progress: the content of a run's `killing` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kill {
    /// When the grace period ends and SIGKILL is sent, in milliseconds on the agent's monotonic
    /// clock.
    pub deadline_ms: u64,
    /// The reason.
    pub stop: StopReason,
}

impl Kill {
    /// Merges a second kill into this one. As in Mesos, the second kill can shorten the grace
    /// period but never extend it.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            deadline_ms: self.deadline_ms.min(other.deadline_ms),
            stop: self.stop.min(other.stop),
        }
    }
}

/// The progress of a kill.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KillStage {
    /// The command was sent its stop signal.
    Signaled,
    /// The command exited before it could be signalled, and its exit is being recorded.
    TooLate,
    /// The command was sent SIGKILL.
    Forced,
}

impl KillStage {
    /// Returns the stage after SIGKILL has been sent. SIGKILL is sent even if the command has
    /// exited, because the command may have left processes behind.
    pub const fn forced(self) -> Self {
        match self {
            Self::Signaled | Self::Forced => Self::Forced,
            Self::TooLate => Self::TooLate,
        }
    }
}

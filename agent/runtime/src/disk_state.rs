//! What a run's files show after an agent restart, and how a run ended that nobody observed.

use serde::{Deserialize, Serialize};

use super::exit::{ExitCause, RunExit};
use super::stop::{Kill, StopReason};

/// A started command: the content of a run's `pid` file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Started {
    /// The command's PID, which is also its session and process group ID.
    pub pid: i32,
    /// The process's start time in clock ticks since boot, to detect PID reuse.
    pub ticks: u64,
    /// When the command started, in Unix microseconds.
    pub at_us: i64,
}

/// What a run's files show.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RunDiskState {
    /// Whether the run has been claimed: either by a supervisor, or by the agent to prevent the run
    /// from starting.
    pub claimed: bool,
    /// Set if the command was started.
    pub started: Option<Started>,
    /// Set if the run has ended.
    pub end: Option<RunExit>,
    /// The kill that was in progress.
    pub kill: Option<Kill>,
    /// Whether the servers have the terminal status.
    pub reported: bool,
}

/// What happened to the host while the agent was down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DowntimeCause {
    /// Only the agent died, as far as is known.
    Crashed,
    /// The agent shut down cleanly, possibly along with all processes of its service.
    Stopped,
    /// The agent's container was restarted. No process survived, but the files are intact.
    Restarted,
    /// The host rebooted. Files that were not fsynced may be corrupt.
    Rebooted,
}

/// Builds the exit record of a run whose supervisor died without writing one.
#[must_use]
pub fn lost_exit(downtime: DowntimeCause, started: Option<Started>, now_us: i64) -> RunExit {
    let (cause, stopped) = match downtime {
        DowntimeCause::Crashed => (ExitCause::SupervisorLost, None),
        DowntimeCause::Stopped => (ExitCause::SupervisorLost, Some(StopReason::AgentStopped)),
        DowntimeCause::Restarted | DowntimeCause::Rebooted => (ExitCause::AgentRebooted, None),
    };
    let started_us = started.map(|started| started.at_us);
    RunExit {
        stopped,
        ..RunExit::new(cause, started_us, now_us)
    }
}

/// The signals that a host or service shutdown sends.
const SHUTDOWN_SIGNALS: [i32; 2] = [9, 15];

/// Reinterprets an exit record that was written while the agent was down. A run killed by a
/// shutdown counts as stopped, not failed.
#[must_use]
pub fn reinterpret_exit(end: RunExit, downtime: DowntimeCause) -> RunExit {
    let is_stopped = end.stopped.is_some()
        || matches!(end.cause, ExitCause::Signaled { signal, out_of_memory: false }
            if SHUTDOWN_SIGNALS.contains(&signal) && !end.host_out_of_memory);
    let stopped = match downtime {
        DowntimeCause::Crashed => end.stopped,
        DowntimeCause::Stopped => is_stopped.then_some(StopReason::AgentStopped),
        DowntimeCause::Restarted | DowntimeCause::Rebooted => {
            is_stopped.then_some(StopReason::AgentRebooted)
        }
    };
    RunExit { stopped, ..end }
}

//! State entry helpers: each returns a state and the actions that entering it requires.

use stoa_runtime::stop::KillStage;
use stoa_runtime::{ExitCause, Kill, StopReason};

use super::{RunAction, RunState, Started};

/// A launch normally takes milliseconds. After this long it counts as hung, for example on an
/// unresponsive file system.
pub(in crate::task) const LAUNCH_TIMEOUT_MS: u64 = 5_000;

/// Interval between SIGKILLs. A process that survives a SIGKILL is stuck in the kernel, so retrying
/// sooner is pointless.
const KILL_RETRY_MS: u64 = 1_000;

pub(super) fn fetch(now_ms: u64) -> (RunState, Vec<RunAction>) {
    (
        RunState::Fetching { since_ms: now_ms },
        vec![RunAction::Fetch],
    )
}

pub(super) fn launch(now_ms: u64) -> (RunState, Vec<RunAction>) {
    (
        RunState::Launching {
            since_ms: now_ms,
            kill: None,
        },
        vec![RunAction::Spawn],
    )
}

pub(super) fn abort(stop: StopReason) -> (RunState, Vec<RunAction>) {
    let cause = ExitCause::KilledBeforeStart { stop };
    (RunState::Aborting { stop }, vec![RunAction::Abort(cause)])
}

pub(super) fn terminate(started: Started, kill: Kill) -> (RunState, Vec<RunAction>) {
    let run = RunState::Killing {
        started,
        kill,
        stage: KillStage::Signaled,
    };
    let actions = vec![
        RunAction::Terminate(kill),
        RunAction::WakeAt(kill.deadline_ms),
    ];
    (run, actions)
}

/// Sends SIGKILL now and schedules the next attempt.
pub(super) fn force_kill(kill: Kill, now_ms: u64) -> (Kill, Vec<RunAction>) {
    let deadline_ms = now_ms.saturating_add(KILL_RETRY_MS);
    let actions = vec![
        RunAction::Destroy(kill.stop),
        RunAction::WakeAt(deadline_ms),
    ];
    (
        Kill {
            deadline_ms,
            ..kill
        },
        actions,
    )
}

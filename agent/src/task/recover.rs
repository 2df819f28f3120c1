//! Recovers a run's state from its files after an agent restart.

use stoa_runtime::RunDiskState;
use stoa_runtime::stop::KillStage;

use super::run::{LAUNCH_TIMEOUT_MS, RunAction, RunState};

/// Returns the run's recovered state and the actions to take at once. A claimed run that has not
/// ended must have a live supervisor. If the supervisor is dead, the I/O layer first writes the
/// exit record that `lost_exit` builds.
#[must_use]
pub fn recover(disk_state: RunDiskState, now_ms: u64) -> (RunState, Vec<RunAction>) {
    let RunDiskState {
        claimed,
        started,
        end,
        kill,
        reported,
    } = disk_state;
    let killed = kill.map(|kill| kill.stop);
    if reported {
        return (RunState::Reported { end, killed }, vec![]);
    }
    if let Some(end) = end {
        return (RunState::Ended { end, killed }, vec![]);
    }
    match (claimed, started, kill) {
        (true, Some(started), Some(kill)) => {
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
        (true, Some(started), None) => (RunState::Running { started }, vec![]),
        (true, None, kill) => {
            let run = RunState::Launching {
                since_ms: now_ms,
                kill,
            };
            (run, vec![RunAction::WakeAt(now_ms + LAUNCH_TIMEOUT_MS)])
        }
        (false, Some(_) | None, Some(_) | None) => (RunState::Held, vec![]),
    }
}

//! The transitions into and out of `Reported`. A run leaves that state if the servers lose its
//! terminal status in a restore from a snapshot.

use stoa_runtime::ExitCause;

use super::{RunAction, RunState};

impl RunState {
    pub(super) fn on_acknowledged(self) -> (Self, Vec<RunAction>) {
        match self {
            // Ended → Reported
            Self::Ended { end, killed } => {
                let end = Some(end);
                (
                    Self::Reported { end, killed },
                    vec![RunAction::MarkReported],
                )
            }
            // Only an ended run can be acknowledged.
            Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    pub(super) fn on_reopened(self) -> (Self, Vec<RunAction>) {
        match self {
            // Reported → Ended
            Self::Reported {
                end: Some(end),
                killed,
            } => (Self::Ended { end, killed }, vec![]),
            // Reported → Aborting: an exit record must be on disk before it can be reported.
            Self::Reported { end: None, killed } => {
                let stop = killed.unwrap_or_default();
                let abort = RunAction::Abort(ExitCause::Forgotten);
                (Self::Aborting { stop }, vec![abort])
            }
            // No terminal status has been reported.
            Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Ended { .. } => (self, vec![]),
        }
    }
}

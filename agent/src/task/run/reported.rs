//! The transitions into and out of `Reported`. The servers may lose a terminal status in a restore.

use super::{RunAction, RunState};
use crate::task::exit::ExitCause;

impl RunState {
    pub(super) fn acknowledged(self) -> (Self, Vec<RunAction>) {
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
            | Self::Settling { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }

    pub(super) fn reopened(self) -> (Self, Vec<RunAction>) {
        match self {
            // Reported → Ended
            Self::Reported {
                end: Some(end),
                killed,
            } => (Self::Ended { end, killed }, vec![]),
            // Reported → Settling: an exit must be on disk before it is reported.
            Self::Reported { end: None, killed } => {
                let stop = killed.unwrap_or_default();
                let settle = RunAction::Settle(ExitCause::Forgotten);
                (Self::Settling { stop }, vec![settle])
            }
            // No terminal status has been reported.
            Self::Waiting { .. }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Settling { .. }
            | Self::Running { .. }
            | Self::Killing { .. }
            | Self::Ended { .. } => (self, vec![]),
        }
    }
}

//! The transition of a Pod that has lost its processes and may start again.

use super::{RunAction, RunState};

impl RunState {
    pub(super) fn on_interrupted(self) -> (Self, Vec<RunAction>) {
        match self {
            // → Held
            Self::Waiting { checkpointed: true }
            | Self::Fetching { .. }
            | Self::Launching { .. }
            | Self::Aborting { .. }
            | Self::Running { .. }
            | Self::Killing { .. } => (Self::Held, vec![]),
            // The run has no checkpoint to start from, or it has ended.
            Self::Waiting {
                checkpointed: false,
            }
            | Self::Accepted { .. }
            | Self::Held
            | Self::Ended { .. }
            | Self::Reported { .. } => (self, vec![]),
        }
    }
}

//! `AgentContact`: until when the links to most agents are known to have worked.
//!
//! A partition is noticed only after two intervals between heartbeats. A timeout that ends meanwhile
//! must not take effect, so a decision that rests on silence waits for heartbeats after its deadline.

/// The delay before a deadline that waits for heartbeats is checked again.
const RETRY_DELAY_MS: u64 = 250;

/// The evidence that a silence is not that of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AgentContact {
    /// A preview or a replay, which has no regular reports of heartbeats.
    #[default]
    NotExpected,
    /// Most agents have been heard at this time or later.
    Until(u64),
}

impl AgentContact {
    /// Returns when a timeout may take effect, or must be checked again.
    pub(crate) const fn confirmed_ms(self, deadline_ms: u64, now_ms: u64) -> u64 {
        match self {
            Self::Until(heard_ms) if heard_ms < deadline_ms && deadline_ms <= now_ms => {
                now_ms + RETRY_DELAY_MS
            }
            Self::Until(_) | Self::NotExpected => deadline_ms,
        }
    }
}

//! `AgentContact`: until when the links to most agents are known to have worked.
//!
//! A partition is noticed only after two intervals between heartbeats. A timeout that ends meanwhile
//! must not take effect, so a decision that rests on silence waits for heartbeats after its deadline.

use stoa_manifests::duration::Span;

use crate::time::UnixMillis;

/// The delay before a deadline that waits for heartbeats is checked again.
const RETRY_DELAY: Span = Span::from_ms(250);

/// The evidence that a silence is not that of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AgentContact {
    /// A preview or a replay, which has no regular reports of heartbeats.
    #[default]
    NotExpected,
    /// Most agents have been heard at this time or later.
    Until(UnixMillis),
}

impl AgentContact {
    /// Returns when a timeout may take effect, or must be checked again.
    pub(crate) fn confirmed_at(self, deadline: UnixMillis, now: UnixMillis) -> UnixMillis {
        match self {
            Self::Until(heard_at) if heard_at < deadline && deadline <= now => now + RETRY_DELAY,
            Self::Until(_) | Self::NotExpected => deadline,
        }
    }
}

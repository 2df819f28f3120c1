//! Failback: decides when an agent that has failed over to another server tries to reconnect to its
//! preferred server.
//!
//! The preferred server may have been down or may have just joined the cluster. Thousands of agents
//! can be waiting to fail back at once, so each agent waits a random time to avoid a thundering
//! herd.

/// The minimum wait before a failback attempt, so that agents do not keep returning to a flapping
/// server.
const WAIT_MIN_MS: u64 = 60_000;

/// The range of the random jitter.
const JITTER_MS: u64 = 240_000;

/// The timer for the next failback attempt.
#[derive(Debug)]
pub(crate) struct FailbackTimer {
    due_ms: Option<u64>,
}

impl FailbackTimer {
    /// Creates the timer of an agent that has just started. It fires as soon as the agent knows the
    /// list of servers, so that agents started with the same server address spread out over all
    /// servers.
    pub(crate) const fn at_start() -> Self {
        Self { due_ms: Some(0) }
    }

    /// Whether the agent should try to fail back now. `random` is any random number.
    pub(crate) fn is_due(&mut self, is_failed_over: bool, now_ms: u64, random: u64) -> bool {
        if !is_failed_over {
            self.due_ms = None;
            return false;
        }
        let wait_ms = WAIT_MIN_MS + random % JITTER_MS;
        let due_ms = *self.due_ms.get_or_insert(now_ms.saturating_add(wait_ms));
        let is_due = now_ms >= due_ms;
        if is_due {
            self.due_ms = Some(now_ms.saturating_add(wait_ms));
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failback_is_immediate_at_startup_and_delayed_afterwards() {
        let mut failback = FailbackTimer::at_start();
        let dice = JITTER_MS + 5_000;
        for (is_away, now_ms, is_due) in [
            (true, 1_000, true),
            // The preferred server was unavailable.
            (true, 1_001, false),
            (true, 65_999, false),
            (true, 66_000, true),
            // The agent is on its preferred server, until that is lost.
            (false, 70_000, false),
            (true, 200_000, false),
            (true, 264_999, false),
            (true, 265_000, true),
        ] {
            let found = failback.is_due(is_away, now_ms, dice);
            assert_eq!(found, is_due, "{is_away} {now_ms}");
        }
    }
}

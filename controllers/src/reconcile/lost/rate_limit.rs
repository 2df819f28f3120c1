//! `ReplacementRateLimiter`: limits how fast the tasks of lost hosts are replaced.

use stoa_manifests::duration::Span;

use crate::time::UnixMillis;

/// Number of tasks that may be replaced at once, without delay. It covers the tasks of one large
/// host, since losing a single host is the usual case.
const BURST: u64 = 200;

/// Interval between task replacements once the burst is used up, which gives 600 tasks per minute.
///
/// At this rate the tasks of a rack are replaced within minutes, without saturating the other hosts
/// with image pulls and starts. Agents that return meanwhile keep most of their tasks. Deleting the
/// agents bypasses the limit.
const TIME_PER_TASK: Span = Span::from_ms(100);

/// A first-come, first-served rate limiter for task replacement.
#[derive(Debug, Default)]
pub(super) struct ReplacementRateLimiter {
    /// The time at which all reserved replacements would be complete if no burst were allowed.
    reserved_until: UnixMillis,
}

impl ReplacementRateLimiter {
    /// Reserves slots for replacing this many tasks. Returns the time at which their replacement
    /// may start.
    pub(super) fn reserve(&mut self, tasks: usize, now: UnixMillis) -> UnixMillis {
        let from = self.reserved_until.max(now);
        let tasks = u64::try_from(tasks).unwrap_or(u64::MAX);
        self.reserved_until = from.saturating_add(TIME_PER_TASK.saturating_mul(tasks));
        from.saturating_sub(TIME_PER_TASK * BURST).max(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_host_is_replaced_at_once_and_a_rack_gradually() {
        let mut pace = ReplacementRateLimiter::default();
        let turns = [5_000, 100, 100, 100, 200]
            .map(|tasks| pace.reserve(tasks, UnixMillis::from_ms(1_000_000)));
        // The first request is never delayed, however large; later ones wait for it.
        let waits = turns.map(|turn| (turn.ms() - 1_000_000) / 1_000);
        assert_eq!(waits, [0, 480, 490, 500, 510]);
        assert_eq!(
            pace.reserve(1, UnixMillis::from_ms(9_000_000)),
            UnixMillis::from_ms(9_000_000),
            "long after"
        );
    }
}

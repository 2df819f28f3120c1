//! `RoundTimer`: when a driver makes its next round.

use std::time::Duration;

use tokio::time::Instant;

/// The time between a change and its round, in which more changes arrive.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// The same for the end of a task, whose resources are idle until that round.
const TASK_END_DELAY: Duration = Duration::from_millis(1);

/// The longest time between two rounds. A backoff ends without a change.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(super) struct RoundTimer {
    due: Instant,
    /// After a round, the watches get as much time as it took.
    not_before: Instant,
    last_task_end: Option<Instant>,
}

impl RoundTimer {
    /// The first round is due at once.
    pub(super) const fn new(now: Instant) -> Self {
        Self {
            due: now,
            not_before: now,
            last_task_end: None,
        }
    }

    pub(super) fn due(&self) -> Instant {
        self.due.max(self.not_before)
    }

    pub(super) fn on_change(&mut self, now: Instant) {
        self.due = self.due.min(now + BATCH_DELAY);
    }

    pub(super) fn on_task_end(&mut self, now: Instant) {
        self.due = self.due.min(now + TASK_END_DELAY);
        self.last_task_end = Some(now);
    }

    /// `took` is the time that the round needed to decide, without its requests.
    pub(super) fn on_round(&mut self, started: Instant, took: Duration, now: Instant) {
        self.due = now + ROUND_INTERVAL;
        self.not_before = now + took.min(ROUND_INTERVAL);

        // The allocator learns of an end from its own watch, so an early round may have had old scores.
        let last_task_end = self.last_task_end.take();
        if last_task_end.is_some_and(|ended| started < ended + BATCH_DELAY) {
            self.on_change(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_end_gets_an_early_round_and_one_more() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut timer = RoundTimer::new(start);
        timer.on_round(at(0), Duration::ZERO, at(0));
        timer.on_change(at(100));
        assert_eq!(timer.due(), at(120));
        timer.on_task_end(at(105));
        assert_eq!(timer.due(), at(106));

        timer.on_round(at(106), Duration::ZERO, at(110));
        assert_eq!(timer.due(), at(130));
        timer.on_round(at(130), Duration::ZERO, at(130));
        assert_eq!(timer.due(), at(630));
    }

    #[test]
    fn the_watches_catch_up_after_a_long_round() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut timer = RoundTimer::new(start);
        timer.on_round(at(0), Duration::from_millis(200), at(200));
        timer.on_task_end(at(200));
        assert_eq!(timer.due(), at(400));

        timer.on_round(at(400), Duration::from_secs(9), at(9_400));
        timer.on_change(at(9_400));
        assert_eq!(timer.due(), at(9_900));
    }
}

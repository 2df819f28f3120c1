//! Keeps the pilots of an array steady while its parents release its indexes a few at a time.
//!
//! Such an array runs out of work, and gets more, several times a second. Without these rules it would
//! create and end pilots at that rate.

use jiff::SignedDuration;
use stoa_manifests::lifecycle::TaskState;

use super::ArraySync;
use crate::array::pilot::PilotDraft;

/// A parent that has released nothing for so long is not worth an idle pilot.
const RELEASE_GAP_MAX: SignedDuration = SignedDuration::from_secs(5);

/// A further pilot needs this much work that the others have not taken.
const PILOT_WORK_MIN: SignedDuration = SignedDuration::from_secs(1);

impl ArraySync<'_> {
    /// Whether the parents are likely to release further indexes soon. If so, looks again when that ends.
    pub(super) fn is_trailing(&mut self) -> bool {
        let Some(since) = self.released_at else {
            return false;
        };
        let end = since + RELEASE_GAP_MAX;
        if !(since..end).contains(&self.context.now)
            || !self.parents.may_release(&self.recorder.results.remaining())
        {
            return false;
        }
        self.plan.requeue(end);
        true
    }

    /// Returns how many of these free indexes of a trailing array justify a new pilot each.
    pub(super) fn worth_new_pilots(&mut self, free: usize, mean: Option<SignedDuration>) -> usize {
        let now = self.context.now;
        let is_slow = |pilot: &PilotDraft<'_>| {
            let key = pilot.running().map(|running| (running.index, running.run));
            let since = key.and_then(|key| self.pacing.running_since.get(&key));
            since.is_some_and(|since| now.duration_since(*since) >= PILOT_WORK_MIN)
        };
        let will_take_more = |pilot: &PilotDraft<'_>| {
            pilot.takes_ranges() && pilot.state() == TaskState::Running && !is_slow(pilot)
        };
        let Some(mean) = mean else {
            return free;
        };
        if free == 0 || !self.pilots.iter().any(will_take_more) {
            return free;
        }

        // That pilot may turn out to be slow.
        self.plan.requeue(now + PILOT_WORK_MIN);
        let work = mean.saturating_mul(i32::try_from(free).unwrap_or(i32::MAX));
        let count = work.as_micros() / PILOT_WORK_MIN.as_micros();
        free.min(usize::try_from(count).unwrap_or(free))
    }
}

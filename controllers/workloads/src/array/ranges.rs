//! `RangePlanner`: which pilot gets which indexes, which gives some back, and which ends.
//!
//! One index at a time would leave a pilot idle for a round trip after each. An equal share for each
//! pilot would leave most of them idle while one works through the slow indexes. So a range is about a
//! second of work, a pilot has its next range before it needs it, and a pilot that falls behind gives
//! back what it has not started.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::workload::IndexSet;

use super::pilot::PilotDraft;
use super::results::IndexResults;
use super::template::PilotTemplate;
use crate::controller::SyncContext;
use crate::object::ApiObject;

/// The work in one range. An index that takes longer is worth a round trip of its own.
const RANGE_WORK: SignedDuration = SignedDuration::from_secs(1);

/// The writes of a range cost as much CPU time as several short commands. If a second of work has this
/// many indexes, a smaller range near the end would cost more than the idle time that it saves.
const SHORT_RANGE_MIN: usize = 12;

/// A pilot's report has the rows of a range.
const RANGE_SIZE_MAX: usize = 1_000;

/// A range is at most so many times the indexes that a pilot has ended, since the first may be untypical.
const RANGE_GROWTH: usize = 32;

/// A range closes when its last index starts. If that takes this long, the next range arrives in time.
const ROUND_TRIP_MAX: SignedDuration = SignedDuration::from_millis(400);

/// With less work than this, a pilot is done about as soon as others could have taken it over.
const SPARE_WORK_MIN: SignedDuration = SignedDuration::from_millis(750);

/// So many indexes after a slow one, or two for each pilot, are handed out singly. If all were, a few
/// slow indexes in each hundred would cost every index a round trip.
const SINGLES_MIN: usize = 32;

/// A pilot's age at which the allocator decides again who gets its capacity.
const LIFETIME: SignedDuration = SignedDuration::from_secs(30);

/// The same while other work waits, from the end of the pilot's start.
const CONTENDED_LIFETIME: SignedDuration = SignedDuration::from_secs(5);

/// The numbers of indexes that wait for a pilot.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct FreeCounts {
    /// Those that any pilot can run.
    pub plain: usize,
    /// Those that need a pilot which avoids failing GPUs.
    pub retries: usize,
}

#[derive(Debug)]
pub(super) struct RangePlanner<'a> {
    pub context: &'a SyncContext<'a>,
    pub template: &'a PilotTemplate,
    pub running_since: &'a BTreeMap<(i32, u32), Timestamp>,
    pub mean: Option<SignedDuration>,
    pub parallelism: usize,
    pub max_failures: Option<i32>,
    pub do_others_wait: bool,
    /// Whether a pilot that has worked stays while it is idle, because parents release further indexes.
    pub keeps_idle_pilots: bool,
}

impl RangePlanner<'_> {
    /// Returns the mean duration, if pilots get their next range before they are idle.
    pub(super) fn prefetch_mean(&self) -> Option<SignedDuration> {
        if self.template.counts_disruptions || self.template.needs_pilot_per_index {
            return None;
        }
        self.mean.filter(|mean| *mean < RANGE_WORK)
    }

    /// Changes the selected pilots. Returns the number of indexes that remain free.
    pub(super) fn plan(
        &self,
        pilots: &mut [PilotDraft<'_>],
        results: &mut IndexResults<'_>,
        free: &IndexSet,
    ) -> FreeCounts {
        let pilot_count = pilots.iter().filter(|pilot| pilot.is_bound()).count();
        for pilot in selected(pilots) {
            self.end_if_due(pilot);
            if self.is_slow(pilot) && pilot.open_range_count() > 0 {
                pilot.withdraw();
                let held = pilot.held();
                let following = held.iter().take(SINGLES_MIN.max(2 * pilot_count));
                results.singles = results.singles.with(following);
            }
        }

        let is_throttled = self.throttle(pilots);
        let mut retries = IndexSet::default();
        if self.template.has_gpus {
            retries = results.retried().intersection(free);
        }
        let mut left = FreeCounts {
            plain: 0,
            retries: count_of(&retries),
        };
        if !is_throttled {
            left.retries -= self.hand_out_retries(pilots, results, &retries);
        }
        left.plain = self.hand_out(pilots, results, &free.without(&retries), is_throttled);
        // An idle pilot that may not run the remaining retries makes way for one that may.
        if left.plain == 0 {
            self.share_or_end(pilots);
        }
        left
    }

    /// Gives one index to each idle pilot that was created for a retry. Returns their number.
    fn hand_out_retries(
        &self,
        pilots: &mut [PilotDraft<'_>],
        results: &IndexResults<'_>,
        retries: &IndexSet,
    ) -> usize {
        let takers = selected(pilots)
            .filter(|pilot| pilot.is_for_retry() && self.wants_range(pilot, 0, results));
        let mut count = 0;
        for (index, pilot) in retries.iter().zip(takers) {
            let indexes = IndexSet::default().with(std::iter::once(index));
            pilot.add_range(indexes, results.runs(index));
            pilot.is_ending = true;
            count += 1;
        }
        count
    }

    /// Returns when the first pilot that has indexes to give back will count as slow.
    pub(super) fn next_check(&self, pilots: &[PilotDraft<'_>]) -> Option<Timestamp> {
        let holders = pilots.iter().filter(|pilot| pilot.open_range_count() > 0);
        let times = holders.filter_map(|pilot| self.slow_at(pilot));
        times.filter(|at| *at > self.context.now).min()
    }

    fn slow_at(&self, pilot: &PilotDraft<'_>) -> Option<Timestamp> {
        let running = pilot.running()?;
        let since = self.running_since.get(&(running.index, running.run))?;
        let expected = self.mean.unwrap_or_default().min(RANGE_WORK);
        Some(*since + RANGE_WORK.max(expected * 2))
    }

    fn is_slow(&self, pilot: &PilotDraft<'_>) -> bool {
        self.slow_at(pilot).is_some_and(|at| at <= self.context.now)
    }

    /// An age needs no timer, because it matters only when the pilot would get another range.
    fn end_if_due(&self, pilot: &mut PilotDraft<'_>) {
        let cached = pilot.cached;
        let is_stale = cached.spec.template_hash != self.template.hash;
        if is_stale || cached.status.eviction.is_some() || pilot.task.is_terminating() {
            pilot.withdraw();
            pilot.is_ending = true;
        }
        // Each pilot gets an index, or an array could replace its pilots for ever without running one.
        if pilot.is_ending || pilot.last_serial == 0 {
            return;
        }

        let bound_at = cached.status.bound_at.as_ref();
        let since = bound_at.map_or(pilot.task.created(), |at| at.0);
        let mut lifetime = LIFETIME;
        if self.do_others_wait {
            // After a slow start, such as a large fetch, the pilot would otherwise run only one index.
            let started_at = cached.status.started_at.as_ref();
            let startup = started_at
                .map_or(self.context.now, |at| at.0)
                .duration_since(since);
            lifetime = (CONTENDED_LIFETIME + startup).clamp(CONTENDED_LIFETIME, LIFETIME);
        }
        // Up to a fifth less, so that pilots which started together do not end together.
        let spread = pilot.task.name().bytes().map(i32::from).sum::<i32>() % 16;
        let is_old = self.context.now.duration_since(since) > lifetime - lifetime * spread / 80;
        pilot.is_ending = is_old
            || self
                .template
                .is_agent_closed(pilot.task, self.context.cache);
    }

    /// Ends idle pilots while more than `parallelism` may run an index. Returns whether too many remain.
    fn throttle(&self, pilots: &mut [PilotDraft<'_>]) -> bool {
        let may_run = |pilot: &&PilotDraft<'_>| pilot.takes_ranges() || !pilot.is_idle();
        let mut excess = pilots
            .iter()
            .filter(may_run)
            .count()
            .saturating_sub(self.parallelism);
        for pilot in selected(pilots) {
            if excess > 0 && pilot.takes_ranges() && pilot.is_idle() {
                pilot.is_ending = true;
                excess -= 1;
            }
        }
        if excess > 0 {
            selected(pilots).for_each(PilotDraft::withdraw);
        }
        excess > 0
    }

    /// Serves the idle pilots first, then those without an open range, and then those with one.
    fn hand_out(
        &self,
        pilots: &mut [PilotDraft<'_>],
        results: &IndexResults<'_>,
        free: &IndexSet,
        is_throttled: bool,
    ) -> usize {
        let mut left = count_of(free);
        let singles = results.singles.intersection(free);
        let others = free.without(&singles);
        let mut singles = singles.iter().peekable();
        let mut others = others.iter().peekable();
        let live = pilots
            .iter()
            .filter(|pilot| pilot.is_bound() || pilot.is_pending());
        let live = live.count().max(1);
        let ended = count_of(&results.succeeded) + count_of(&results.failed);
        let ended_per_pilot = ended / live;
        // The pilots run their ranges before the controller sees the failures in them.
        let size_max = self.until_failure_limit(results, ended).div_ceil(2 * live);

        for round in 0..=2 {
            // A single index may be slow, so it must not wait behind other work. The pilots become
            // idle for it.
            if is_throttled || (round > 0 && singles.peek().is_some()) {
                break;
            }
            for pilot in selected(pilots).filter(|pilot| self.wants_range(pilot, round, results)) {
                let single = singles.next();
                let Some(first) = single.or_else(|| others.next()) else {
                    return 0;
                };
                let size = if single.is_some() {
                    1
                } else {
                    self.range_size(pilot, ended_per_pilot, left / (2 * live))
                        .min(size_max)
                };
                let run = results.runs(first);
                let rest =
                    std::iter::from_fn(|| others.next_if(|index| results.runs(*index) == run));
                let indexes =
                    IndexSet::default().with([first].into_iter().chain(rest.take(size - 1)));
                left -= count_of(&indexes);
                pilot.add_range(indexes, run);
                pilot.is_ending = self.template.needs_pilot_per_index;
            }
        }
        left
    }

    /// Returns after how many more indexes the array stops for its failures, at their rate so far.
    fn until_failure_limit(&self, results: &IndexResults<'_>, ended: usize) -> usize {
        let failures = results.counted_failures;
        let Some(limit) = self.max_failures.filter(|_| failures > 0) else {
            return usize::MAX;
        };
        let allowed = usize::try_from(limit - failures).unwrap_or(0);
        let ended_per_failure = ended / failures.unsigned_abs() as usize;
        (allowed + 1).saturating_mul(ended_per_failure.max(1))
    }

    fn wants_range(&self, pilot: &PilotDraft<'_>, round: u32, results: &IndexResults<'_>) -> bool {
        if !pilot.takes_ranges() {
            return false;
        }
        // A pilot may have been bound to a host that is already down. If it were lost with an index,
        // nobody could tell that the index had not started, so it would fail.
        if self.template.counts_disruptions && pilot.state() != TaskState::Running {
            return false;
        }
        if round == 0 {
            return pilot.is_idle();
        }
        let Some(mean) = self.prefetch_mean() else {
            return false;
        };
        let open_max = if mean < ROUND_TRIP_MAX { 2 } else { 1 };
        // A pilot that has not reported may pull its image for minutes.
        pilot.report().is_some()
            && pilot.open_range_count() < round.min(open_max)
            && !pilot.is_withdrawing()
            && !self.is_slow(pilot)
            && pilot.held().intersection(&results.singles).is_empty()
    }

    /// `share` is half of the pilot's part of the free indexes, so that all pilots finish together.
    fn range_size(&self, pilot: &PilotDraft<'_>, ended_per_pilot: usize, share: usize) -> usize {
        let Some(mean) = self.prefetch_mean().filter(|_| pilot.report().is_some()) else {
            return 1;
        };
        let by_time =
            usize::try_from(RANGE_WORK.as_micros() / mean.as_micros().max(1)).unwrap_or(1);
        let by_growth = RANGE_GROWTH * ended_per_pilot.max(pilot.recorded_rows as usize);
        let by_share = if by_time >= SHORT_RANGE_MIN {
            share.max(SHORT_RANGE_MIN.min(by_time / 2))
        } else {
            share
        };
        by_time
            .min(by_growth)
            .min(by_share)
            .clamp(1, RANGE_SIZE_MAX)
    }

    /// Nothing is free. Takes back work for the idle pilots, and ends them once none can come back.
    fn share_or_end(&self, pilots: &mut [PilotDraft<'_>]) {
        let is_waiting = |pilot: &PilotDraft<'_>| pilot.takes_ranges() && pilot.is_idle();
        if !pilots.iter().any(is_waiting) {
            return;
        }
        let has_spare = |pilot: &PilotDraft<'_>| {
            pilot.state() == TaskState::Running
                && pilot.running().is_some()
                && pilot.unstarted_count() > 0
        };
        // A pilot that has just got several indexes has not reported the start of one yet.
        let may_come_back = pilots.iter().any(|pilot| {
            has_spare(pilot) || (pilot.state() == TaskState::Running && pilot.unstarted_count() > 1)
        });
        for pilot in selected(pilots) {
            let spare = self
                .mean
                .unwrap_or_default()
                .saturating_mul(pilot.unstarted_count());
            if has_spare(pilot) && spare >= SPARE_WORK_MIN {
                pilot.withdraw();
            } else if is_waiting(pilot) && !may_come_back {
                pilot.is_ending = !self.keeps_idle_pilots || pilot.last_serial == 0;
            }
        }
    }
}

/// Returns the bound pilots that the plan may change.
fn selected<'a, 'b>(
    pilots: &'a mut [PilotDraft<'b>],
) -> impl Iterator<Item = &'a mut PilotDraft<'b>> {
    pilots
        .iter_mut()
        .filter(|pilot| pilot.is_selected && pilot.is_bound())
}

fn count_of(indexes: &IndexSet) -> usize {
    indexes.count().unsigned_abs() as usize
}

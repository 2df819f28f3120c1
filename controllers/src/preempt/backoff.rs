//! Backoff for task classes whose victim search failed, and the reason, which `stoa why` shows.

use stoa_manifests::duration::Span;

use super::{NoVictims, PreemptionContext, Preemptor, ReadyNomination};
use crate::model::ObjectKey;
use crate::queue::TaskClass;
use crate::time::UnixMillis;

/// Initial backoff for a task class whose search found no eligible victims. The backoff doubles
/// after each failed search.
pub(super) const BACKOFF: Span = Span::from_secs(1);

/// Maximum backoff. It is added to the time that a pool may wait for its guarantee.
const BACKOFF_MAX: Span = Span::from_secs(4);

/// Maximum backoff after the unit did not fit although its victims were evicted. Each further
/// attempt costs more tasks their runs.
const WASTED_BACKOFF_MAX: Span = Span::from_mins(1);

/// Backoff state after a search that found no victims.
#[derive(Debug)]
pub(super) struct FailedSearch {
    /// The values of `Ledger::stamp`, `ObjectCache::task_churn` and `policy_changes` when the search
    /// failed, and the time of the last overrun, or of the search if there were offers. While they are unchanged, a new search would fail
    /// too.
    fingerprint: [u64; 4],
    until: UnixMillis,
    backoff: Span,
    reason: NoVictims,
}

impl PreemptionContext<'_> {
    /// Returns what a failed search depends on. See `FailedSearch::fingerprint`.
    pub(super) fn fingerprint(&self, policy_changes: u64) -> [u64; 4] {
        let last_overrun = self.cache.overrun_tasks(self.now).last();
        // Whether an offer may be rescinded changes with time.
        let time = if self.offers.is_empty() {
            last_overrun.map_or(UnixMillis::EPOCH, |(at, _)| at)
        } else {
            self.now
        };
        let churn = self.cache.task_churn();
        [self.ledger.stamp(), churn, policy_changes, time.ms()]
    }
}

impl Preemptor {
    /// Whether to search for victims for this class. False if nothing has changed since the last
    /// failed search, or if the backoff after that search has not expired. `is_urgent` skips the backoff,
    /// unless tasks were evicted in vain.
    pub(super) fn should_search(
        &mut self,
        id: &(ObjectKey, TaskClass),
        fingerprint: [u64; 4],
        is_urgent: bool,
        now: UnixMillis,
    ) -> bool {
        let Some(failed_search) = self.failed.get(id) else {
            return true;
        };
        let is_unchanged = failed_search.fingerprint == fingerprint;
        let until = match failed_search.reason {
            NoVictims::MinimumRunTime(end) if is_unchanged => end,
            _ if is_unchanged => return false,
            NoVictims::DidNotFit => failed_search.until,
            NoVictims::NotEnabled
            | NoVictims::NoneEligible
            | NoVictims::NotEnough
            | NoVictims::MinimumRunTime(_)
            | NoVictims::Budget(_) => {
                if is_urgent {
                    now
                } else {
                    failed_search.until
                }
            }
        };
        if now < until {
            self.wake_at(until);
        }
        now >= until
    }

    /// Backs off preemption for the class, because its unit did not fit in the freed capacity after
    /// all.
    pub(crate) fn record_failed_nomination(
        &mut self,
        nomination: &ReadyNomination,
        now: UnixMillis,
    ) {
        let id = (nomination.framework.clone(), nomination.unit.class.clone());
        self.back_off(id, [0; 4], NoVictims::DidNotFit, now);
    }

    /// Records a failed search.
    pub(super) fn back_off(
        &mut self,
        id: (ObjectKey, TaskClass),
        fingerprint: [u64; 4],
        reason: NoVictims,
        now: UnixMillis,
    ) {
        // Finding that a unit may not preempt at all costs no search.
        let last = self
            .failed
            .get(&id)
            .filter(|last| last.reason != NoVictims::NotEnabled);
        let max = if reason == NoVictims::DidNotFit {
            WASTED_BACKOFF_MAX
        } else {
            BACKOFF_MAX
        };
        let backoff = last.map_or(BACKOFF, |last| (last.backoff * 2).min(max));
        self.has_new_failure |= self.failure_of(&id) != Some(&reason);
        if let NoVictims::MinimumRunTime(end) = reason {
            self.wake_at(end);
        }
        let failed_search = FailedSearch {
            fingerprint,
            until: now + backoff,
            backoff,
            reason,
        };
        self.failed.insert(id, failed_search);
    }

    /// Searches again for the class when its backoff ends, or at `at` if that is earlier.
    pub(super) fn retry_by(&mut self, id: &(ObjectKey, TaskClass), at: Option<UnixMillis>) {
        if let Some(last) = self.failed.get_mut(id) {
            let until = at.map_or(last.until, |at| at.min(last.until));
            last.until = until;
            self.wake_at(until);
        }
    }

    /// Whether the class backs off because its last nomination was in vain.
    pub(super) fn is_backing_off(&self, id: &(ObjectKey, TaskClass), now: UnixMillis) -> bool {
        self.failed
            .get(id)
            .is_some_and(|last| last.reason == NoVictims::DidNotFit && now < last.until)
    }

    /// Lets the next pass search again for the framework, whose placeholders have changed.
    pub(crate) fn forget_failures(&mut self, framework: &ObjectKey) {
        let first = (framework.clone(), TaskClass::Shape((0, i32::MIN)));
        let own = self
            .failed
            .range_mut(first..)
            .take_while(|((of, _), _)| of == framework);
        own.for_each(|(_, last)| last.fingerprint = [0; 4]);
    }

    /// Whether [`Self::failure_of`] has changed for some class since the last call.
    pub(crate) fn take_new_failure(&mut self) -> bool {
        std::mem::take(&mut self.has_new_failure)
    }

    /// Returns why the last search for this class found no victims.
    #[must_use]
    pub(crate) fn failure_of(&self, id: &(ObjectKey, TaskClass)) -> Option<&NoVictims> {
        self.failed.get(id).map(|failed| &failed.reason)
    }
}

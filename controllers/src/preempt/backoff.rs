//! Backoff for task classes whose victim search failed, and the reason, which `stoa why` shows.

use super::{NoVictims, Preemptor, ReadyNomination};
use crate::model::ObjectKey;
use crate::queue::TaskClass;

/// Initial backoff for a task class whose search found no eligible victims. The backoff doubles
/// after each failed search.
pub(super) const BACKOFF_MS: u64 = 1_000;

/// Maximum backoff. It is added to the time that a pool may wait for its guarantee.
const BACKOFF_MAX_MS: u64 = 4_000;

/// Maximum backoff after the unit did not fit although its victims were evicted. Each further
/// attempt costs more tasks their runs.
const WASTED_BACKOFF_MAX_MS: u64 = 60_000;

/// Backoff state after a search that found no victims.
#[derive(Debug)]
pub(super) struct FailedSearch {
    /// The values of `Ledger::stamp`, `ObjectCache::task_churn` and `policy_changes` when the search
    /// failed. While they are unchanged, a new search would fail too.
    fingerprint: [u64; 3],
    until_ms: u64,
    backoff_ms: u64,
    reason: NoVictims,
}

impl Preemptor {
    /// Whether to search for victims for this class. False if nothing has changed since the last
    /// failed search, or if the backoff after that search has not expired.
    pub(super) fn should_search(
        &mut self,
        id: &(ObjectKey, TaskClass),
        fingerprint: [u64; 3],
        now_ms: u64,
    ) -> bool {
        let Some(failed_search) = self.failed.get(id) else {
            return true;
        };
        if failed_search.fingerprint == fingerprint {
            return false;
        }
        let until_ms = failed_search.until_ms;
        if now_ms < until_ms {
            self.wake_at(until_ms);
        }
        now_ms >= until_ms
    }

    /// Backs off preemption for the class, because its unit did not fit in the freed capacity after
    /// all.
    pub(crate) fn record_failed_nomination(&mut self, nomination: &ReadyNomination, now_ms: u64) {
        let id = (nomination.framework.clone(), nomination.unit.class.clone());
        self.back_off(id, [0; 3], NoVictims::DidNotFit, now_ms);
    }

    pub(super) fn back_off(
        &mut self,
        id: (ObjectKey, TaskClass),
        fingerprint: [u64; 3],
        reason: NoVictims,
        now_ms: u64,
    ) {
        // Finding that a unit may not preempt at all costs no search.
        let last = self
            .failed
            .get(&id)
            .filter(|last| last.reason != NoVictims::NotEnabled);
        let max_ms = if reason == NoVictims::DidNotFit {
            WASTED_BACKOFF_MAX_MS
        } else {
            BACKOFF_MAX_MS
        };
        let backoff_ms = last.map_or(BACKOFF_MS, |last| (last.backoff_ms * 2).min(max_ms));
        self.has_new_failure |= self.failure_of(&id) != Some(&reason);
        let failed_search = FailedSearch {
            fingerprint,
            until_ms: now_ms + backoff_ms,
            backoff_ms,
            reason,
        };
        self.failed.insert(id, failed_search);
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

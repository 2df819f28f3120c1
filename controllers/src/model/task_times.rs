//! How long a task holds its resources: by its estimate, by its limits, or until it is evicted.

use manifests::duration::Span;
use manifests::kinds::{DEFAULT_GRACE, Eviction, RunTime};

use super::CachedTask;

/// The time that a stop takes besides the grace period: the eviction's write, and the agent's report.
const STOP_LATENCY_MS: u64 = 1_000;

/// How far an agent's clock may be behind the leader's when it reports a start.
const CLOCK_SKEW_MS: u64 = 60_000;

/// How long before a reservation starts its resources are no longer offered.
pub(crate) const OFFER_LEAD_MS: u64 = 30_000;

/// How long before a reservation starts its resources are closed to tasks without a known end. Most such
/// tasks end within a day. One that entered earlier and still runs at the start is evicted.
pub(crate) const BOOKING_LEAD_MS: u64 = 24 * 3_600_000;

/// Returns how long offered resources must stay clear of reservations.
///
/// The tasks that will use an offer are not known yet. Most frameworks can choose tasks that end
/// before a reservation starts, so a short lead is enough. Tasks that cannot set a time limit, such
/// as those of Mesos, need the whole run time that their pool gives them.
pub(crate) fn offer_stay_ms(is_unlimited: bool, pool: RunTime) -> u64 {
    if !is_unlimited {
        return OFFER_LEAD_MS;
    }
    let run_ms = pool.default.map_or(BOOKING_LEAD_MS, Span::ms);
    let run_ms = run_ms.min(pool.max.map_or(u64::MAX, Span::ms));
    run_ms.saturating_add(2 * OFFER_LEAD_MS)
}

/// Returns the time limit that every task launched from an offer will have. It is known only for
/// Mesos, whose tasks cannot set a limit and so get their pool's.
pub(crate) fn offer_limit_ms(is_mesos: bool, pool: RunTime) -> Option<u64> {
    if !is_mesos {
        return None;
    }
    let limits = pool.default.into_iter().chain(pool.max);
    limits.min().map(Span::ms)
}

impl CachedTask {
    /// Whether a dependency of the task is not met.
    #[must_use]
    pub fn awaits_parents(&self) -> bool {
        self.dependant
            .as_ref()
            .is_some_and(|dependant| dependant.is_blocked)
    }

    /// Returns how long the task is expected to hold its resources, if that is known.
    #[must_use]
    pub(crate) fn run_ms(&self) -> Option<u64> {
        self.run_ms_in(RunTime::default())
    }

    /// Like [`Self::run_ms`], for a pending task in a pool with these limits.
    #[must_use]
    pub(crate) fn run_ms_in(&self, pool: RunTime) -> Option<u64> {
        if self.is_service {
            return None;
        }
        let ends = self.expected_ms.into_iter().chain(self.limit_ms_in(pool));
        ends.min()
    }

    /// Returns the time limit that the pending task would get in such a pool.
    #[must_use]
    pub(crate) fn limit_ms_in(&self, pool: RunTime) -> Option<u64> {
        let pool = pool.for_job(self.pod.as_ref().and_then(|pod| pod.job_deadline));
        let Some(imposed) = pool.imposed(self.max_run_ms.map(Span::from_ms), self.is_service)
        else {
            return self.max_run_ms;
        };

        // A placeholder represents a reservation, which no time limit applies to, or tasks that a
        // framework has not created yet, whose limit may exceed the pool's default. So do not assume
        // the pool's limit. Otherwise backfill could give it capacity that is needed sooner.
        if self.key.placeholder_owner().is_some() {
            return self.max_run_ms;
        }

        Some(imposed.ms().min(self.max_run_ms.unwrap_or(u64::MAX)))
    }

    /// Returns the time from a preemption or the time limit until the running task's resources are free.
    #[must_use]
    pub(crate) fn stop_ms(&self) -> u64 {
        let grace_ms = self.grace_max_ms().or(self.grace_ms);
        grace_ms
            .unwrap_or(DEFAULT_GRACE.ms())
            .saturating_add(STOP_LATENCY_MS)
    }

    /// Like [`Self::stop_ms`], for a pending task in a pool with these limits.
    #[must_use]
    pub(crate) fn stop_ms_in(&self, pool: RunTime) -> u64 {
        let bound_ms = pool.grace_bound().ms().saturating_add(STOP_LATENCY_MS);
        self.stop_ms().min(bound_ms)
    }

    fn grace_max_ms(&self) -> Option<u64> {
        self.terms.as_ref()?.grace_max_ms
    }

    /// Whether a preemption would shorten the grace period that the run has now.
    #[must_use]
    pub(crate) fn has_excess_grace(&self) -> bool {
        let own_ms = self.grace_ms.unwrap_or(DEFAULT_GRACE.ms());
        let is_longer = self.grace_max_ms().is_some_and(|ms| ms < own_ms);
        // An executor may take any time to stop one of its tasks.
        let is_unbounded = self.is_in_executor() || is_longer;
        is_unbounded && !self.is_preempted()
    }

    /// Whether the task belongs to a Mesos executor.
    #[must_use]
    pub(crate) fn is_in_executor(&self) -> bool {
        self.executor.is_some() && !self.is_executor()
    }

    /// Whether other work waits for the capacity of the current run.
    #[must_use]
    pub(crate) fn is_preempted(&self) -> bool {
        self.is_evicting() && self.eviction.as_ref().is_some_and(Eviction::is_preemption)
    }

    /// Whether the run is stopping within the bound of its grace period. One that was deleted or drained
    /// with a longer period keeps its resources until it is preempted, like one that runs.
    #[must_use]
    pub fn is_stopping_promptly(&self) -> bool {
        self.is_stopping() && !self.has_excess_grace()
    }

    /// Returns when the agent stops the running task for its time limit.
    #[must_use]
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        Some(self.started_ms.saturating_add(self.max_run_ms?))
    }

    /// Whether the task may be preempted for any task that is not revocable.
    #[must_use]
    pub(crate) fn is_revocable(&self) -> bool {
        self.shape
            .rules
            .as_ref()
            .is_some_and(|rules| rules.revocable)
    }

    /// Whether the task is a service that starts again elsewhere if it is evicted.
    #[must_use]
    pub(crate) fn is_movable_service(&self) -> bool {
        let is_replaced = self
            .pod
            .as_ref()
            .is_none_or(|pod| pod.replaced_by.is_some());
        let has_volumes =
            (self.shape.rules.as_ref()).is_some_and(|rules| !rules.volumes.is_empty());
        self.is_service && is_replaced && !has_volumes && self.claims.is_empty()
    }

    /// Returns how long the task must be able to run before a reservation may evict it, or `None` if it
    /// should not start unless it can finish.
    fn evictable_after_ms(&self, pool: RunTime) -> Option<u64> {
        if self.is_revocable() || self.is_movable_service() {
            return Some(pool.min.map_or(0, Span::ms));
        }
        // A pool's maximum says nothing about how long this task takes.
        let declared_ms = self.run_ms_in(RunTime { max: None, ..pool });
        declared_ms.is_none().then_some(BOOKING_LEAD_MS)
    }

    /// Returns the shortest time from the task's binding until a reservation could have its resources.
    /// With `by_eviction`, a task that the reservation may evict does not have to finish first.
    #[must_use]
    pub(crate) fn stay_ms(&self, pool: RunTime, by_eviction: bool) -> Option<u64> {
        if let Some((kind, _)) = self.key.placeholder_owner() {
            return (kind == "framework").then(|| offer_stay_ms(self.mesos.is_some(), pool));
        }

        let min_ms = if by_eviction {
            self.evictable_after_ms(pool)
        } else {
            None
        };
        let run_ms = self.run_ms_in(pool).into_iter().chain(min_ms).min()?;
        // Starting the task takes time too. Allow the same latency as for stopping it.
        Some(run_ms.saturating_add(self.stop_ms_in(pool).saturating_add(STOP_LATENCY_MS)))
    }

    /// Whether the run entered capacity that was held for other work.
    #[must_use]
    pub(crate) fn is_backfill(&self) -> bool {
        (self.terms.as_ref()).is_some_and(|terms| terms.backfill_until_ms.is_some())
    }

    /// Returns when a backfilled run should have ended. It got held capacity only because it was
    /// expected to end by then.
    #[must_use]
    pub(crate) fn overrun_ms(&self) -> Option<u64> {
        let until_ms = self.terms.as_ref()?.backfill_until_ms?;
        if self.is_service {
            // A later time is the start of a reservation, which evicts the service itself.
            return (until_ms <= self.started_ms + CLOCK_SKEW_MS).then_some(until_ms);
        }
        let own_ms = self.run_ms().map(|ms| self.started_ms.saturating_add(ms));
        // A task may take exactly as long as it declared, and the report of its end arrives later.
        // Allow for that latency, or a punctual task would count as overrun.
        Some(own_ms.map_or(until_ms, |ms| {
            ms.saturating_add(STOP_LATENCY_MS).min(until_ms)
        }))
    }

    /// Whether a backfilled run has not ended in time.
    #[must_use]
    pub(crate) fn has_overrun(&self, now_ms: u64) -> bool {
        self.overrun_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }
}

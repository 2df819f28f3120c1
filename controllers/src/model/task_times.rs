//! How long a task holds its resources: by its estimate, by its limits, or until it is evicted.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{DEFAULT_GRACE, Eviction, RunTime};

use super::{CachedTask, ObjectKeyExt};
use crate::time::UnixMillis;

/// The time that a stop takes besides the grace period: the eviction's write, and the agent's report.
const STOP_LATENCY: Span = Span::from_secs(1);

/// How far an agent's clock may be behind the leader's when it reports a start.
const CLOCK_SKEW: Span = Span::from_mins(1);

/// How long after its own start a pilot may still start an index.
const PILOT_STARTS_WITHIN: Span = Span::from_secs(35);

/// How long before a reservation starts its resources are no longer offered.
pub(crate) const OFFER_LEAD: Span = Span::from_secs(30);

/// How long before a reservation starts its resources are closed to tasks without a known end. Most such
/// tasks end within a day. One that entered earlier and still runs at the start is evicted.
pub(crate) const BOOKING_LEAD: Span = Span::from_hours(24);

/// A job is not started only to be evicted sooner than this.
pub(crate) const EVICTED_RUN_MIN: Span = Span::from_hours(1);

/// Returns how long offered resources must stay clear of reservations.
///
/// The tasks that will use an offer are not known yet. Most frameworks can choose tasks that end
/// before a reservation starts, so a short lead is enough. Tasks that cannot set a time limit, such
/// as those of Mesos, need the whole run time that their pool gives them.
pub(crate) fn offer_stay(is_unlimited: bool, pool: RunTime) -> Span {
    if !is_unlimited {
        return OFFER_LEAD;
    }
    let run_duration = pool.default.unwrap_or(BOOKING_LEAD);
    let run_duration = run_duration.min(pool.max.unwrap_or(Span::MAX));
    run_duration.saturating_add(OFFER_LEAD * 2)
}

/// Returns the time limit that every task launched from an offer will have. It is known only for
/// Mesos, whose tasks cannot set a limit and so get their pool's.
pub(crate) fn offer_limit(is_mesos: bool, pool: RunTime) -> Option<Span> {
    if !is_mesos {
        return None;
    }
    let limits = pool.default.into_iter().chain(pool.max);
    limits.min()
}

impl CachedTask {
    /// Whether a dependency of the task is not met.
    #[must_use]
    pub fn awaits_parents(&self) -> bool {
        self.dependant
            .as_ref()
            .is_some_and(|dependant| dependant.is_blocked)
    }

    /// Returns how long the task runs if its command takes this long. A pilot runs several commands.
    #[must_use]
    pub(crate) fn whole_run(&self, command: Span) -> Span {
        if self.is_pilot {
            command.saturating_add(PILOT_STARTS_WITHIN)
        } else {
            command
        }
    }

    /// Returns how long the task is expected to hold its resources, if that is known.
    #[must_use]
    pub(crate) fn run_duration(&self) -> Option<Span> {
        self.run_duration_in(RunTime::default())
    }

    /// Like [`Self::run_duration`], for a pending task in a pool with these limits.
    #[must_use]
    pub(crate) fn run_duration_in(&self, pool: RunTime) -> Option<Span> {
        if self.is_service {
            return None;
        }
        let expected = self.expected_duration.map(|span| self.whole_run(span));
        expected.into_iter().chain(self.limit_in(pool)).min()
    }

    /// Returns how long the pending task could run in such a pool.
    #[must_use]
    pub(crate) fn limit_in(&self, pool: RunTime) -> Option<Span> {
        Some(self.whole_run(self.command_limit_in(pool)?))
    }

    fn command_limit_in(&self, pool: RunTime) -> Option<Span> {
        let pool = pool.for_job(self.pod.as_ref().and_then(|pod| pod.job_deadline));
        let Some(imposed) = pool.imposed(self.max_run_time, self.is_service) else {
            return self.max_run_time;
        };

        // A placeholder represents a reservation, which no time limit applies to, or tasks that a
        // framework has not created yet, whose limit may exceed the pool's default. So do not assume
        // the pool's limit. Otherwise backfill could give it capacity that is needed sooner.
        if self.key.placeholder_owner().is_some() {
            return self.max_run_time;
        }

        Some(imposed.min(self.max_run_time.unwrap_or(Span::MAX)))
    }

    /// Returns the time from a preemption or the time limit until the running task's resources are free.
    #[must_use]
    pub(crate) fn stop_duration(&self) -> Span {
        let grace = self.grace_max().or(self.grace);
        grace.unwrap_or(DEFAULT_GRACE).saturating_add(STOP_LATENCY)
    }

    /// Like [`Self::stop_duration`], for a pending task in a pool with these limits.
    #[must_use]
    pub(crate) fn stop_duration_in(&self, pool: RunTime) -> Span {
        let bound = pool.grace_bound().saturating_add(STOP_LATENCY);
        self.stop_duration().min(bound)
    }

    fn grace_max(&self) -> Option<Span> {
        self.terms.as_ref()?.grace_max
    }

    /// Whether a preemption would shorten the grace period that the run has now.
    #[must_use]
    pub(crate) fn has_excess_grace(&self) -> bool {
        let own = self.grace.unwrap_or(DEFAULT_GRACE);
        let is_longer = self.grace_max().is_some_and(|max| max < own);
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
    pub(crate) fn deadline(&self) -> Option<UnixMillis> {
        let limit = self.whole_run(self.max_run_time?);
        Some(self.started_at.saturating_add(limit))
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

    /// Whether the task is a job that runs again if it is evicted.
    #[must_use]
    pub(crate) fn is_requeued_job(&self) -> bool {
        // The members of a job with `--nodes` have ranks.
        let pod = self.pod.as_ref();
        !self.is_service && pod.map_or(self.restarts, |pod| pod.rank.is_some())
    }

    /// Returns how long the task must be able to run before a reservation may evict it, or `None` if it
    /// should not start unless it can finish.
    fn evictable_after(&self, pool: RunTime) -> Option<Span> {
        if self.is_revocable() || self.is_movable_service() {
            return Some(pool.min.unwrap_or(Span::ZERO));
        }
        // A pool's maximum says nothing about how long this task takes.
        let declared_at = self.run_duration_in(RunTime { max: None, ..pool });
        if declared_at.is_some() {
            return None;
        }
        // An eviction only delays such a job, as in the hold of a starved unit. It would end any other
        // task permanently.
        if self.is_requeued_job() {
            let protected = pool.min.unwrap_or(Span::ZERO);
            return Some(protected.clamp(EVICTED_RUN_MIN, BOOKING_LEAD));
        }
        Some(BOOKING_LEAD)
    }

    /// Returns the shortest time from the task's binding until a reservation could have its resources.
    /// With `by_eviction`, a task that the reservation may evict does not have to finish first.
    #[must_use]
    pub(crate) fn stay(&self, pool: RunTime, by_eviction: bool) -> Option<Span> {
        if let Some((kind, _)) = self.key.placeholder_owner() {
            return (kind == "framework").then(|| offer_stay(self.mesos.is_some(), pool));
        }

        let min = if by_eviction {
            self.evictable_after(pool)
        } else {
            None
        };
        let run_duration = self.run_duration_in(pool).into_iter().chain(min).min()?;
        // Starting the task takes time too. Allow the same latency as for stopping it.
        Some(run_duration.saturating_add(self.stop_duration_in(pool).saturating_add(STOP_LATENCY)))
    }

    /// Whether the run entered capacity that was held for other work.
    #[must_use]
    pub(crate) fn is_backfill(&self) -> bool {
        (self.terms.as_ref()).is_some_and(|terms| terms.backfill_until.is_some())
    }

    /// Returns when a backfilled run should have ended. It got held capacity only because it was
    /// expected to end by then.
    #[must_use]
    pub(crate) fn overrun_at(&self) -> Option<UnixMillis> {
        let until = self.terms.as_ref()?.backfill_until?;
        if self.is_service {
            // A later time is the start of a reservation, which evicts the service itself.
            return (until <= self.started_at + CLOCK_SKEW).then_some(until);
        }
        let own = self
            .run_duration()
            .map(|duration| self.started_at.saturating_add(duration));
        // A task may take exactly as long as it declared, and the report of its end arrives later.
        // Allow for that latency, or a punctual task would count as overrun.
        Some(own.map_or(until, |end| end.saturating_add(STOP_LATENCY).min(until)))
    }

    /// Whether a backfilled run has not ended in time.
    #[must_use]
    pub(crate) fn has_overrun(&self, now: UnixMillis) -> bool {
        self.overrun_at().is_some_and(|at| at <= now)
    }
}

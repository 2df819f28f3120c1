//! The time limits that a pool sets for the runs of its tasks, and the terms of one run.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Eviction, Process, Task, TaskSpec};
use crate::duration::Span;

/// The grace period of a task without one, as in Mesos.
pub const DEFAULT_GRACE: Span = Span::from_secs(3);

/// The same for a Mesos executor, which must stop its tasks first.
const EXECUTOR_GRACE: Span = Span::from_secs(5);

/// The bound of a pool without `maxGracePeriod`. A host's shutdown allows as much.
const GRACE_BOUND_DEFAULT: Span = Span::from_secs(300);

/// A short `max` lowers that bound, but not below the default grace period of a Pod.
const GRACE_BOUND_MIN: Span = Span::from_secs(30);

/// Time limits for each run of a task. The time that a task waits does not count.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RunTime {
    /// The limit of a task without `maxRunTime`, or a Pod without `activeDeadlineSeconds`. It does not
    /// apply to those with `restartPolicy: Always`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default: Option<Span>,
    /// The longest that any task runs. A task with a longer limit of its own is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<Span>,
    /// How long a task runs before it can be preempted by priority or for a fair share.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<Span>,
    /// The longest grace period of a task that a time limit, a preemption or a reservation stops.
    /// Default 5m, or `max` if that is shorter, but at least 30s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_grace_period: Option<Span>,
}

impl RunTime {
    /// Combines the limits of a pool with those of an ancestor. The nearer default and minimum apply,
    /// and the shorter maximums.
    #[must_use]
    pub fn within(self, ancestor: Self) -> Self {
        let graces = [self.max_grace_period, ancestor.max_grace_period];
        Self {
            default: self.default.or(ancestor.default),
            max: self.max.into_iter().chain(ancestor.max).min(),
            min: self.min.or(ancestor.min),
            max_grace_period: graces.into_iter().flatten().min(),
        }
    }

    /// Returns the limits for a Pod whose Job has this deadline. The Job controller enforces the deadline,
    /// so a pool without a default adds no limit.
    #[must_use]
    pub fn for_job(self, deadline: Option<Span>) -> Self {
        Self {
            default: self.default.and(self.default.max(deadline)),
            ..self
        }
    }

    /// Returns `maxGracePeriod`, or its default.
    #[must_use]
    pub fn grace_bound(self) -> Span {
        let of_max = self
            .max
            .map(|max| max.clamp(GRACE_BOUND_MIN, GRACE_BOUND_DEFAULT));
        self.max_grace_period
            .or(of_max)
            .unwrap_or(GRACE_BOUND_DEFAULT)
    }

    /// Whether a binding needs these limits to record the terms of a run.
    #[must_use]
    pub const fn sets_terms(self) -> bool {
        self.is_limited() || self.max_grace_period.is_some()
    }

    /// Returns the limit that the pool imposes on a run, or `None` if it leaves the task's `own` limit
    /// as it is. `is_service` says that the task restarts whenever it ends.
    #[must_use]
    pub fn imposed(self, own: Option<Span>, is_service: bool) -> Option<Span> {
        let default = if own.is_none() && !is_service {
            self.default
        } else {
            None
        };
        let shortest = default.into_iter().chain(self.max).min();
        shortest.filter(|limit| own.is_none_or(|own| *limit < own))
    }

    /// Whether any run gets a limit.
    #[must_use]
    pub const fn is_limited(self) -> bool {
        self.default.is_some() || self.max.is_some()
    }
}

/// The terms on which a task is bound to an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunTerms {
    /// The time limits of its pool.
    pub run_time: Option<RunTime>,
    /// See [`Process::backfill_until`].
    pub backfill_until: Option<MicroTime>,
    /// See [`Process::price_millionths`].
    pub price_millionths: Option<i64>,
    /// See [`Process::peers`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// See [`Process::has_other_agent`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_agent: bool,
}

impl RunTerms {
    /// Records the terms in the status of the task's new run.
    pub fn record(&self, spec: &TaskSpec, process: &mut Process) {
        let pool = self
            .run_time
            .unwrap_or_default()
            .for_job(spec.job_deadline());
        let imposed = pool.imposed(spec.own_time_limit(), spec.is_service());
        // The deadline of a Pod can never be raised, so no extension needs a record of it.
        let own = if spec.pod.is_some() {
            None
        } else {
            spec.own_time_limit()
        };
        process.max_run_time = imposed.or(own);
        // Other work is planned around this grace period, so the task cannot raise it later.
        process.max_grace_period = Some(spec.grace_period().min(pool.grace_bound()));
        process.backfill_until.clone_from(&self.backfill_until);
        process.price_millionths = self.price_millionths;
        process.peers.clone_from(&self.peers);
        process.has_other_agent = self.has_other_agent;
    }
}

impl TaskSpec {
    /// Returns the deadline of the Job that the task's Pod belongs to.
    #[must_use]
    pub fn job_deadline(&self) -> Option<Span> {
        self.pod.as_ref()?.job_deadline
    }

    /// Returns `killPolicy.gracePeriod`, or its default.
    #[must_use]
    pub fn grace_period(&self) -> Span {
        let is_executor = self.mesos.as_ref().is_some_and(|it| it.executor.is_some());
        let own = self.kill_policy.as_ref().and_then(|it| it.grace_period);
        own.unwrap_or(if is_executor {
            EXECUTOR_GRACE
        } else {
            DEFAULT_GRACE
        })
    }
}

impl Task {
    /// Returns [`Process::max_grace_period`], or `None` if the task was never bound.
    #[must_use]
    pub fn max_grace_period(&self) -> Option<Span> {
        self.status.as_ref()?.process.as_ref()?.max_grace_period
    }

    /// Whether other work waits for the capacity of the current run.
    #[must_use]
    pub fn is_preempted(&self) -> bool {
        self.status.as_ref().is_some_and(|status| {
            let eviction = status.eviction.as_ref();
            eviction.is_some_and(|it| it.attempt == status.attempt && it.is_preemption())
        })
    }

    /// Returns the grace period of a stop that the servers request now.
    #[must_use]
    pub fn grace_period(&self) -> Span {
        let own = self.spec.grace_period();
        if self.is_preempted()
            && let Some(bound) = self.max_grace_period()
        {
            return own.min(bound);
        }
        own
    }
}

impl Eviction {
    /// Whether the run is stopped for a task, a guarantee or a reservation, and not drained or moved.
    #[must_use]
    pub fn is_preemption(&self) -> bool {
        matches!(&*self.reason, "Preempted" | "Reclaimed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limits(default: Option<u64>, max: Option<u64>) -> RunTime {
        RunTime {
            default: default.map(Span::from_secs),
            max: max.map(Span::from_secs),
            ..RunTime::default()
        }
    }

    #[test]
    fn a_pool_only_shortens_a_run() {
        for (pool, own, is_service, expected) in [
            (limits(None, None), None, false, None),
            (limits(Some(5), Some(9)), None, false, Some(5)),
            (limits(Some(5), Some(9)), None, true, Some(9)),
            (limits(Some(5), None), None, true, None),
            (limits(Some(5), Some(9)), Some(7), false, None),
            (limits(Some(5), Some(9)), Some(20), false, Some(9)),
            (limits(None, Some(9)), None, false, Some(9)),
        ] {
            let imposed = pool.imposed(own.map(Span::from_secs), is_service);
            assert_eq!(imposed, expected.map(Span::from_secs), "{pool:?} {own:?}");
        }
    }

    #[test]
    fn a_jobs_deadline_replaces_only_a_shorter_default() {
        for (pool, expected) in [
            (limits(None, None), None),
            (limits(Some(5), None), Some(60)),
            (limits(Some(5), Some(9)), Some(9)),
            (limits(Some(90), None), Some(90)),
        ] {
            let imposed = pool.for_job(Some(Span::from_secs(60))).imposed(None, false);
            assert_eq!(imposed, expected.map(Span::from_secs), "{pool:?}");
        }
    }

    #[test]
    fn a_child_cannot_exceed_its_ancestors_maximum() {
        let both = limits(Some(50), Some(90)).within(limits(Some(5), Some(9)));
        assert_eq!(both, limits(Some(50), Some(9)));
        assert_eq!(both.imposed(None, false), Some(Span::from_secs(9)));
    }
}

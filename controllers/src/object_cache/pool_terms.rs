//! The terms that a pool sets for its tasks: their time limits, and what their bids cost.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use stoa_manifests::kinds::{QueuePolicy, RunTerms, RunTime};

use super::ObjectCache;
use crate::model::{CachedFramework, CachedPool, CachedTask, ObjectName, self_and_ancestors};
use crate::time::UnixMillis;

impl ObjectCache {
    /// Returns the time limits of the pool, with what it inherits.
    #[must_use]
    pub(crate) fn run_time_of(&self, pool: &str) -> RunTime {
        let levels = self_and_ancestors(pool).filter_map(|level| self.pools.get(level));
        levels.fold(RunTime::default(), |run_time, level| {
            run_time.within(level.run_time)
        })
    }

    /// Returns from when a running task may be preempted by priority or for a fair share.
    #[must_use]
    pub(crate) fn preemptible_at(&self, task: &CachedTask) -> Option<UnixMillis> {
        let min = self.run_time_of(self.charged_pool(task)?).min?;
        Some(task.started_at.saturating_add(min))
    }

    /// Returns the terms of a run of the task in the pool. `needed_at` is when other work needs its capacity.
    pub(crate) fn run_terms(
        &self,
        pool: &CachedPool,
        task: &CachedTask,
        needed_at: Option<UnixMillis>,
    ) -> RunTerms {
        let needed =
            needed_at.and_then(|at| Timestamp::from_millisecond(at.ms().try_into().ok()?).ok());
        let bid_max = self.bid_max(pool, &task.key.namespace);
        RunTerms {
            run_time: Some(self.run_time_of(&pool.name)).filter(|run_time| run_time.sets_terms()),
            backfill_until: needed.map(MicroTime),
            price_millionths: bid_max.map(|max| bid_millionths(pool, task).min(max)),
            ..RunTerms::default()
        }
    }

    /// Returns the highest bid that counts for the namespace, in millionths, or `None` if the pool has no
    /// budget.
    #[must_use]
    pub(crate) fn bid_max(&self, pool: &CachedPool, namespace: &ObjectName) -> Option<i64> {
        let is_empty = pool.budget?.amount <= 0.0;
        let account = (pool.name.clone(), namespace.clone());
        Some(if is_empty || self.spent_budgets.contains(&account) {
            to_millionths(pool.reserve_price)
        } else {
            i64::MAX
        })
    }
}

/// Returns the task's bid. One that cannot state any bids the reserve price.
fn bid_millionths(pool: &CachedPool, task: &CachedTask) -> i64 {
    if task.mesos.is_some() || task.is_placeholder() {
        to_millionths(task.bid.max(pool.reserve_price))
    } else {
        to_millionths(task.bid)
    }
}

/// Whether the task's bid admits it to the pool.
pub(crate) fn meets_price(
    framework: &CachedFramework,
    pool: &CachedPool,
    task: &CachedTask,
) -> bool {
    let is_priced =
        [framework.policy, Some(pool.policy)].contains(&Some(QueuePolicy::LimitedPrice));
    !is_priced
        || framework.is_reservation()
        || bid_millionths(pool, task) >= to_millionths(pool.reserve_price)
}

/// Converts a price to an integer number of millionths, because integers are totally ordered and
/// floats are not. NaN becomes zero, large values saturate, and any positive bid rounds up to at
/// least 1.
#[must_use]
pub fn to_millionths(price: f64) -> i64 {
    #[expect(
        clippy::cast_possible_truncation,
        reason = "a float cast saturates, and converts NaN to zero"
    )]
    let whole = (price * 1_000_000.0).ceil() as i64;
    whole.max(0)
}

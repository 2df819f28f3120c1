//! The status of a pool: its allocation and counts, and the sums that change with time.

use serde_json::json;
use stoa_manifests::condition;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::ResourcePoolStatus;

use super::guaranteed::UnmetGuarantees;
use super::offered::OfferedSums;
use super::{CountsReconciler, StatusTarget};
use crate::model::CachedPool;
use crate::object_cache::ObjectCache;
use crate::reconcile::{ReconcileContext, ReconcileWrite};
use crate::time::UnixMillis;
use crate::txn::{self, merge_patch};

/// A pool's past usage is written with every other change of its status, and by itself at most this
/// often.
const USAGE_INTERVAL: Span = Span::from_mins(1);

/// The same for its spending and its weight. A new leader does not charge what was not written.
const ACCRUAL_INTERVAL: Span = Span::from_secs(10);

impl CountsReconciler {
    /// Marks the pools with a budget or a range of weights, if that is due.
    pub(super) fn mark_accruing_pools(&mut self, cache: &ObjectCache, now: UnixMillis) {
        if self.accrual_at.take_if(|at| *at <= now).is_some() {
            for pool in cache.pools.iter().filter(|pool| accrues(pool)) {
                self.mark(StatusTarget::Pool(pool.name.clone()));
            }
        }
    }

    pub(super) fn pool_status_write(
        &mut self,
        cluster: &ReconcileContext<'_>,
        unmet: &UnmetGuarantees,
        offered: &OfferedSums,
        pool: &CachedPool,
        now: UnixMillis,
    ) -> Option<ReconcileWrite> {
        let shares = cluster.shares;
        let stored = &pool.status;
        let counts = self.task_counts.pool(&pool.name);
        let mut conditions = stored.conditions.clone();
        let guaranteed = unmet.condition(cluster, pool, counts.waiting, now);
        let changed =
            guaranteed.is_some_and(|guaranteed| condition::set(&mut conditions, guaranteed));
        let status = ResourcePoolStatus {
            allocated: shares.subtree_allocation(&pool.name).to_list(),
            offered: offered.of(cluster, &pool.name),
            dominant_share: Some(shares.share(&pool.name).to_string()),
            running: counts.running,
            waiting: counts.waiting,
            conditions,
            ..stored.clone()
        };
        let weight = pool.weight_range_milli.map(|_| {
            let milli = u32::try_from(shares.weight_milli(&pool.name));
            f64::from(milli.unwrap_or(u32::MAX)) / 1_000.0
        });
        let spending = (pool.budget).map(|budget| cluster.spending.status(&pool.name, budget, now));
        let has_accrued = (weight, &spending) != (stored.weight, &stored.spending);
        if has_accrued || accrues(pool) && counts.running > 0 {
            self.accrual_at.get_or_insert(now + ACCRUAL_INTERVAL);
        }
        let is_recent = match &stored.past_usage {
            Some(usage) => {
                let interval = if has_accrued {
                    ACCRUAL_INTERVAL
                } else {
                    USAGE_INTERVAL
                };
                usage.at.0 > txn::timestamp(now.saturating_sub(interval))
            }
            None => !has_accrued,
        };
        if status == *stored && is_recent {
            return None;
        }
        let mut patch = json!({
            "allocated": merge_patch(&stored.allocated, &status.allocated),
            "dominantShare": status.dominant_share,
            "running": status.running,
            "waiting": status.waiting,
            "pastUsage": shares.past_usage(&pool.name),
        });
        if status.offered != stored.offered {
            patch["offered"] = merge_patch(&stored.offered, &status.offered);
        }
        if has_accrued {
            patch["weight"] = json!(weight);
            patch["spending"] = merge_patch(&stored.spending, &spending);
        }
        if changed {
            patch["conditions"] = json!(status.conditions);
            return Some(ReconcileWrite::status_if_unchanged(pool, &patch));
        }
        Some(ReconcileWrite::status(pool, &patch))
    }
}

const fn accrues(pool: &CachedPool) -> bool {
    pool.budget.is_some() || pool.weight_range_milli.is_some()
}

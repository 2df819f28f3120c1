//! The order of a framework's pending tasks. A rank is computed once, on enqueue, and does not
//! depend on the current time, so the queue is never re-sorted. Ageing works because later tasks
//! have a later creation time.
//!
//! | policy | lowest goes first |
//! |---|---|
//! | `Fifo` | creation |
//! | `Priority` | negated priority; then creation |
//! | `Priority` with ageing A | creation − priority × A: one priority level is worth A of waiting |
//! | `ShortestJobFirst` | expected duration, unspecified last; then creation |
//! | `ShortestJobFirst` with ageing A | creation + min(expected duration, A): a task that has waited A precedes all new ones |
//! | `LimitedPrice` | R/B, zero bids last; then negated priority; then creation |
//!
//! Creation is the task's `status.queuedAt`, so every leader computes the same order. Ties, as
//! between the members of a group, go to the task that was enqueued first.
//!
//! For `LimitedPrice`, B is the bid and R is the task's dominant share of the cluster, which makes
//! different resources comparable, as in DRF. Tasks of one class have the same R, so within a class
//! the higher bid goes first. R is needed only to compare the first tasks of classes, so a change
//! of the cluster size reorders classes, not tasks. Ties are broken by the urgency P/(C − ΣR),
//! where P is the priority and the denominator is the target pool's headroom. Tasks of one
//! framework share the same pools, so the higher P wins.

use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{Preemption, QueuePolicy, Scheduler};
use stoa_manifests::resources::{Ratio, Resources};

use crate::model::{CachedPool, CachedTask, ObjectKey, TaskShape};
use crate::object_cache::{ObjectCache, to_millionths};

/// The ordering policy of a framework's queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct QueueOrder {
    policy: QueuePolicy,
    ageing: Option<Span>,
    /// Whether one of the framework's pools preempts by priority.
    preempts: bool,
    /// Whether the framework has an external scheduler.
    is_external: bool,
    /// If its pool has a budget: the highest bid that counts, in millionths.
    bid_max: Option<i64>,
}

/// A task's sort key within its class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TaskRank {
    /// The policy's primary key. For bidding tasks, the negated bid.
    primary: i64,
    secondary: i64,
    queued_us: i64,
    /// Unique tie-breaker.
    arrival: u64,
}

/// A class's sort key among classes, derived from its first task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClassRank {
    is_zero_bid: bool,
    /// The first task's dominant share divided by its bid, or zero if the policy has no bids.
    price: Ratio,
    rank: TaskRank,
}

impl TaskRank {
    /// The minimum rank.
    pub(super) const MIN: Self = Self {
        primary: i64::MIN,
        secondary: i64::MIN,
        queued_us: i64::MIN,
        arrival: 0,
    };
}

impl QueueOrder {
    /// Returns the queue order of a framework. The policy is the framework's own, or else that of
    /// its default pool. The ageing period comes from the pool; a period of zero disables ageing.
    pub(super) fn for_framework(cache: &ObjectCache, framework: &ObjectKey) -> Self {
        let namespace = &framework.namespace;
        let framework = cache.queued_framework(framework);
        let pool = framework.and_then(|framework| cache.pools.get(&framework.pool));
        let own = framework.and_then(|framework| framework.policy);
        let mut pools = framework
            .into_iter()
            .flat_map(|framework| framework.all_pools());
        let preempts = |pool: &Arc<CachedPool>| pool.preemption == Preemption::LowerPriority;
        Self {
            bid_max: pool.and_then(|pool| cache.bid_max(pool, namespace)),
            is_external: framework
                .is_some_and(|framework| framework.scheduler == Scheduler::External),
            preempts: pools.any(|pool| cache.pools.get(pool).is_some_and(preempts)),
            policy: own.or(pool.map(|pool| pool.policy)).unwrap_or_default(),
            ageing: pool
                .and_then(|pool| pool.ageing)
                .filter(|ageing| *ageing > Span::ZERO),
        }
    }

    /// Whether tasks are ordered by bid.
    pub(super) fn is_priced(self) -> bool {
        self.policy == QueuePolicy::LimitedPrice
    }

    /// Returns the task's bid in millionths, as far as it counts.
    fn bid(self, task: &CachedTask) -> i64 {
        to_millionths(task.bid).min(self.bid_max.unwrap_or(i64::MAX))
    }

    /// Returns what the tasks bid together against other frameworks, if their pool has a budget.
    pub(super) fn total_bid(self, tasks: &[Arc<CachedTask>]) -> Option<i64> {
        let is_unknown = self.is_external && tasks.iter().any(|task| task.is_placeholder());
        if is_unknown || self.bid_max.is_none() {
            return None;
        }
        let bids = tasks.iter().map(|task| self.bid(task));
        Some(bids.fold(0, i64::saturating_add))
    }

    /// Whether the framework has an external scheduler.
    pub(super) fn is_external(self) -> bool {
        self.is_external
    }

    /// Whether tasks may preempt those of lower priority.
    pub(super) fn preempts(self) -> bool {
        self.preempts
    }

    /// Returns the task's rank within its class. The arithmetic saturates; if that makes two ranks
    /// tie, the later fields of `TaskRank` decide.
    pub(super) fn rank(self, task: &CachedTask, arrival: u64) -> TaskRank {
        let created = task.queued_us / 1_000;
        let priority = i64::from(task.priority);
        let duration = task.expected_duration.map_or(i64::MAX, signed);
        let (primary, secondary) = match (self.policy, self.ageing) {
            (QueuePolicy::Fifo, _) => (0, 0),
            (QueuePolicy::Priority, None) => (-priority, 0),
            (QueuePolicy::Priority, Some(ageing)) => {
                let ahead = priority.saturating_mul(signed(ageing));
                (created.saturating_sub(ahead), -priority)
            }
            (QueuePolicy::ShortestJobFirst, None) => (duration, 0),
            (QueuePolicy::ShortestJobFirst, Some(ageing)) => (
                created.saturating_add(duration.min(signed(ageing))),
                duration,
            ),
            (QueuePolicy::LimitedPrice, _) => (-self.bid(task), -priority),
        };
        TaskRank {
            primary,
            secondary,
            queued_us: task.queued_us,
            arrival,
        }
    }

    /// Returns the shape's dominant share of the cluster if tasks are ordered by bid, and zero
    /// otherwise.
    pub(super) fn share(self, shape: &TaskShape, total: &Resources) -> Ratio {
        let dominant = self
            .is_priced()
            .then(|| shape.resources.dominant_share(total));
        dominant.flatten().map_or(Ratio::ZERO, |(_, share)| share)
    }

    /// Returns a class's rank among classes, given its first task.
    pub(super) fn class_rank(self, rank: TaskRank, share: Ratio) -> ClassRank {
        if !self.is_priced() {
            return ClassRank {
                is_zero_bid: false,
                price: Ratio::ZERO,
                rank,
            };
        }
        let bid = rank.primary.unsigned_abs();
        let price = if bid == 0 {
            Ratio::ZERO
        } else {
            // Compute share / bid by treating the bid as a weight. Bids and weights use different
            // units, but that scales all prices equally.
            share.per_weight(bid)
        };
        ClassRank {
            is_zero_bid: bid == 0,
            price,
            rank: TaskRank { primary: 0, ..rank },
        }
    }
}

fn signed(span: Span) -> i64 {
    i64::try_from(span.ms()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_manifests::resources::Milli;

    use super::*;
    use crate::model::Cacheable;
    use crate::time::UnixMillis;

    fn task() -> CachedTask {
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": { "name": "t", "namespace": "n" },
            "spec": { "framework": "f", "command": ["true"] },
        });
        CachedTask::parse(serde_json::from_value(task).unwrap(), UnixMillis::EPOCH)
    }

    /// Ranks are unique for any input, and a larger request never ranks earlier.
    #[test]
    fn extreme_values_rank_consistently() {
        let age = |queued_us| CachedTask {
            queued_us,
            ..task()
        };
        let priority = |priority| CachedTask { priority, ..task() };
        let duration = |expected_duration| CachedTask {
            expected_duration,
            ..task()
        };
        let bid = |bid| CachedTask { bid, ..task() };
        let minute = Some(Span::from_mins(1));
        let ever = Some(Span::MAX);
        let priorities = || [i32::MAX, i32::MAX - 1, 1, 0, -1, i32::MIN].map(priority);
        let durations = || {
            [Some(0), Some(1), Some(60_000), None]
                .map(|ms| ms.map(Span::from_ms))
                .map(duration)
        };
        let bids = [f64::INFINITY, 1e300, 2.0, 1e-9, 0.0, -1.0, f64::NAN].map(bid);
        for (policy, ageing, tasks) in [
            (QueuePolicy::Fifo, None, [0, 1, i64::MAX].map(age).to_vec()),
            (QueuePolicy::Priority, None, priorities().to_vec()),
            (QueuePolicy::Priority, minute, priorities().to_vec()),
            (QueuePolicy::Priority, ever, priorities().to_vec()),
            (QueuePolicy::ShortestJobFirst, None, durations().to_vec()),
            (QueuePolicy::ShortestJobFirst, minute, durations().to_vec()),
            (QueuePolicy::ShortestJobFirst, ever, durations().to_vec()),
            (QueuePolicy::LimitedPrice, None, bids.to_vec()),
        ] {
            let order = QueueOrder {
                policy,
                ageing,
                ..QueueOrder::default()
            };
            let half = Ratio::new(1, 2).unwrap();
            let places = tasks.iter().zip(1..);
            let places = places.map(|(task, arrival)| order.rank(task, arrival));
            let places: Vec<_> = places
                .map(|rank| (rank, order.class_rank(rank, half)))
                .collect();
            for pair in places.windows(2) {
                let [(rank, head), (next_rank, next_head)] = pair else {
                    unreachable!("windows of two")
                };
                assert!(rank < next_rank, "{order:?}: {rank:?} {next_rank:?}");
                assert!(head < next_head, "{order:?}: {head:?} {next_head:?}");
            }
        }
    }

    #[test]
    fn amounts_of_different_resources_are_compared_as_shares() {
        let order = QueueOrder {
            policy: QueuePolicy::LimitedPrice,
            ..QueueOrder::default()
        };
        let all = |cpus, gpus| {
            let amounts = [("cpus", cpus), ("gpus", gpus)];
            Resources::new(amounts.map(|(name, amount)| (name, Milli::from_units(amount).unwrap())))
        };
        let shape = |resources| TaskShape {
            resources,
            ..(*task().shape).clone()
        };
        let total = all(100, 4);
        for (requested, expected) in [
            (all(10, 0), Ratio::new(1, 10)),
            (all(10, 1), Ratio::new(1, 4)),
            (all(0, 0), Ratio::new(0, 1)),
        ] {
            assert_eq!(Some(order.share(&shape(requested), &total)), expected);
        }
    }
}

//! Computes a pending task's position in its framework's queue. Reproduces the scheduler's order
//! (`controllers/src/queue`) from API objects.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{Framework, QueuePolicy, ResourcePool, Task};
use stoa_manifests::resources::{Ratio, Resources};

use crate::finding::{Finding, ObjectName, Phrase, finding, phrase};

/// The order of a framework's queue.
#[derive(Clone, Debug, Default)]
pub(crate) struct ExplainedQueueOrder {
    policy: QueuePolicy,
    ageing_ms: i64,
    /// Total resources of all agents. Used only by the `LimitedPrice` policy.
    total: Resources,
    /// The most that a bid counts, if the namespace has spent its budget.
    bid_limit: Option<f64>,
}

/// The rank under the policy, its tie-breaker, and the time of queueing in microseconds. The lowest
/// key is scheduled first.
pub(crate) type QueueSortKey = (i64, i64, i64);

impl ExplainedQueueOrder {
    /// Uses the framework's policy, or else its pool's.
    pub(crate) fn new(framework: &Framework, pool: &ResourcePool, total: Resources) -> Self {
        let ageing_ms = pool
            .spec
            .ageing
            .map_or(0, |ageing| saturating_i64(Span::ms(ageing)));
        Self {
            policy: policy(framework, pool),
            ageing_ms,
            total,
            bid_limit: None,
        }
    }

    pub(crate) fn with_bid_limit(self, bid_limit: Option<f64>) -> Self {
        Self { bid_limit, ..self }
    }

    /// Returns a finding such as `3rd of 214 in the queue of framework f, by priority`, or `None` if
    /// the task is not in `waiting`.
    pub(crate) fn position(&self, task: &Task, waiting: &[Task]) -> Option<Finding> {
        let name = task.metadata.name.as_deref()?;
        let rank = (self.sort_key(task), name);
        let before = |other: &&Task| {
            let name = other.metadata.name.as_deref().unwrap_or_default();
            (self.sort_key(other), name) < rank
        };
        let is_there = |other: &Task| other.metadata.name.as_deref() == Some(name);
        if !waiting.iter().any(is_there) {
            return None;
        }

        let position = waiting.iter().filter(before).count() + 1;
        Some(finding!(
            QueuePosition,
            "{position} of {waiting} in the queue of {framework}, {order}",
            position = ordinal(position),
            waiting = waiting.len(),
            framework = ObjectName::framework(&task.spec.framework),
            order = self.policy_description()
        ))
    }

    fn policy_description(&self) -> Phrase {
        match self.policy {
            QueuePolicy::Fifo => phrase!("oldest first"),
            QueuePolicy::Priority => phrase!("by priority"),
            QueuePolicy::ShortestJobFirst => phrase!("shortest first"),
            QueuePolicy::LimitedPrice => phrase!("by price"),
        }
    }

    /// Returns the task's bid, as far as it counts.
    pub(crate) fn counted_bid(&self, task: &Task) -> f64 {
        counted_bid(task, self.bid_limit)
    }

    pub(crate) fn sort_key(&self, task: &Task) -> QueueSortKey {
        let queued_us = task.queued_us();
        let created = queued_us / 1_000;
        let priority = i64::from(task.spec.priority);
        let duration = task.spec.expected_duration;
        let duration = duration.map_or(i64::MAX, |duration| saturating_i64(Span::ms(duration)));

        // With ageing, a priority or a short duration only shifts a task's time of arrival by a
        // bounded amount. A task that has waited long enough thus gets ahead of new ones.
        let (first, second) = match (self.policy, self.ageing_ms) {
            (QueuePolicy::Fifo, _) => (0, 0),
            (QueuePolicy::Priority, 0) => (-priority, 0),
            (QueuePolicy::Priority, ageing) => {
                let ahead = priority.saturating_mul(ageing);
                (created.saturating_sub(ahead), -priority)
            }
            (QueuePolicy::ShortestJobFirst, 0) => (duration, 0),
            (QueuePolicy::ShortestJobFirst, ageing) => {
                (created.saturating_add(duration.min(ageing)), duration)
            }
            (QueuePolicy::LimitedPrice, _) => {
                let Price { dominant, bid, .. } = Price::new(task, &self.total, self.bid_limit);
                // If the cluster's total is unknown, give every task a share of 1, so that the bids
                // alone decide. Otherwise a task without a dominant resource has a share of 0.
                let default_share = if self.total.is_zero() { 1.0 } else { 0.0 };
                let share = dominant.map_or(default_share, |(_, share)| share.to_f64());
                // Non-negative floats sort in the same order as their bit patterns.
                let price = (bid > 0.0).then(|| (share / bid).to_bits());
                (price.map_or(i64::MAX, saturating_i64), -priority)
            }
        };
        (first, second, queued_us)
    }
}

/// Returns the queue policy that applies to the framework's tasks.
pub(crate) fn policy(framework: &Framework, pool: &ResourcePool) -> QueuePolicy {
    framework.spec.policy.unwrap_or(pool.spec.policy)
}

/// A task's bid, relative to its resource request.
#[derive(Clone, Debug)]
pub(crate) struct Price {
    /// The task's dominant resource and its share of the cluster, R.
    pub(crate) dominant: Option<(String, Ratio)>,
    /// The bid, B.
    pub(crate) bid: f64,
    /// R/B, or `None` without a bid.
    share_per_bid: Option<f64>,
}

fn counted_bid(task: &Task, limit: Option<f64>) -> f64 {
    let bid = task.spec.bid.unwrap_or_default();
    limit.map_or(bid, |limit| bid.min(limit))
}

impl Price {
    /// Computes the price in a cluster with `total` resources. A higher bid counts as `bid_limit`.
    pub(crate) fn new(task: &Task, total: &Resources, bid_limit: Option<f64>) -> Self {
        let requested = task.spec.resources.exact().unwrap_or_default();
        let dominant = requested.dominant_share(total);
        let bid = counted_bid(task, bid_limit);
        let share = dominant.map_or(0.0, |(_, share)| share.to_f64());
        Self {
            dominant: dominant.map(|(name, share)| (name.to_owned(), share)),
            bid,
            share_per_bid: (bid > 0.0).then(|| share / bid),
        }
    }

    /// Returns a finding such as `bids B = 10 for R = 0.500 of the cluster's cpus: R/B = 0.05; the
    /// lowest is scheduled first`.
    pub(crate) fn describe(&self) -> Finding {
        let Self {
            dominant,
            bid,
            share_per_bid,
        } = self;
        let dominant = dominant.as_ref();
        let requested = dominant.map_or_else(
            || phrase!("R = 0"),
            |(name, share)| phrase!("R = {share} of the cluster's {name}", share, name),
        );
        match share_per_bid {
            Some(share_per_bid) => {
                finding!(
                    Price,
                    "bids B = {bid} for {requested}: R/B = {share_per_bid}; the lowest is \
                     scheduled first",
                    bid,
                    requested,
                    share_per_bid = format!("{share_per_bid:.6}")
                )
            }
            None => finding!(
                Price,
                "has no bid for {requested}: tasks with a bid are scheduled first",
                requested
            ),
        }
    }
}

fn saturating_i64(ms: u64) -> i64 {
    i64::try_from(ms).unwrap_or(i64::MAX)
}

/// `1st`, `2nd`, `11th`
fn ordinal(n: usize) -> String {
    let suffix = if (11..=13).contains(&(n % 100)) {
        "th"
    } else {
        match n % 10 {
            1 => "st",
            2 => "nd",
            3 => "rd",
            _ => "th",
        }
    };
    format!("{n}{suffix}")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn task(name: &str, second: u32, spec: &Value) -> Task {
        let mut object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "spec": spec,
            "metadata": { "name": name, "creationTimestamp": format!("2026-01-01T00:00:{second:02}Z") },
        });
        object["spec"]["framework"] = "f".into();
        serde_json::from_value(object).unwrap()
    }

    fn order(policy: &str, ageing: Option<&str>) -> ExplainedQueueOrder {
        let pool = json!({
            "apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": { "name": "p" },
            "spec": { "policy": policy, "ageing": ageing },
        });
        let framework = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Framework", "metadata": { "name": "f" },
            "spec": { "pool": "p" },
        });
        let total: stoa_manifests::resources::ResourceList = "cpus=10".parse().unwrap();
        ExplainedQueueOrder::new(
            &serde_json::from_value(framework).unwrap(),
            &serde_json::from_value(pool).unwrap(),
            total.exact().unwrap(),
        )
    }

    #[test]
    fn each_policy_has_its_order() {
        let tasks = [
            json!({ "priority": 1, "bid": 10.0, "expectedDuration": "9s", "resources": { "cpus": "5" } }),
            json!({ "priority": 2, "bid": 15.0, "expectedDuration": "3s", "resources": { "cpus": "3" } }),
            json!({ "priority": 0 }),
        ];
        let tasks: Vec<Task> = (1..)
            .zip(&tasks)
            .map(|(n, spec)| task(&format!("t{n}"), n * 2, spec))
            .collect();
        for (policy, ageing, expected) in [
            ("Fifo", None, ["1st", "2nd", "3rd"]),
            ("Priority", None, ["2nd", "1st", "3rd"]),
            ("Priority", Some("1s"), ["1st", "2nd", "3rd"]),
            ("ShortestJobFirst", None, ["2nd", "1st", "3rd"]),
            ("ShortestJobFirst", Some("1s"), ["1st", "2nd", "3rd"]),
            ("LimitedPrice", None, ["2nd", "1st", "3rd"]),
        ] {
            let order = order(policy, ageing);
            let places = tasks.iter().map(|task| {
                let place = order.position(task, &tasks).unwrap();
                place.text().split(' ').next().unwrap().to_owned()
            });
            assert_eq!(places.collect::<Vec<_>>(), expected, "{policy} {ageing:?}");
        }
        let stranger = task("other", 0, &json!({}));
        assert_eq!(order("Fifo", None).position(&stranger, &tasks), None);
    }

    #[test]
    fn price_shows_bid_share_and_ratio() {
        let total: stoa_manifests::resources::ResourceList = "cpus=10".parse().unwrap();
        let total = total.exact().unwrap();
        let bidder = json!({ "bid": 10.0, "resources": { "cpus": "5" } });
        for (spec, expected) in [
            (
                bidder,
                "bids B = 10 for R = 0.500 of the cluster's cpus: R/B = 0.050000; the lowest is \
                 scheduled first",
            ),
            (
                json!({}),
                "has no bid for R = 0: tasks with a bid are scheduled first",
            ),
        ] {
            assert_eq!(
                Price::new(&task("t", 0, &spec), &total, None).describe(),
                expected
            );
        }
    }

    #[test]
    fn ordinals() {
        let all = [1, 2, 3, 4, 11, 12, 13, 21, 112].map(ordinal);
        let expected = [
            "1st", "2nd", "3rd", "4th", "11th", "12th", "13th", "21st", "112th",
        ];
        assert_eq!(all, expected);
    }
}

//! Maintains the task counts and conditions in the status of pools and frameworks. They track every
//! task change, and are written at most once a second, only if they differ. A change touches only
//! the task's framework and its pool's ancestors.

mod offer_checks;
mod task_counts;

use manifests::condition::{self, Condition};
use manifests::kinds::ResourcePoolStatus;
use manifests::resources::{ResourceList, Resources};
use serde_json::{Value, json};

use offer_checks::OfferCheckQueue;
use task_counts::{TaskCountIndex, TaskCounts};

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue};
use crate::effect::WriteOutcome;
use crate::explain::offered;
use crate::ledger::lineage;
use crate::model::{CachedAgent, CachedFramework, CachedPool, ObjectKey, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta};
use crate::ops;

/// Minimum interval between status writes. The counts are informational.
const EVERY_MS: u64 = 1_000;

/// Maximum objects per pass. A new agent changes the share of every pool.
const OBJECTS_MAX: usize = 1_000;

/// Pool condition that is False while the pool has pending tasks and is below its guarantee.
const GUARANTEED: &str = "Guaranteed";

/// An object whose status may be outdated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StatusTarget {
    Framework(ObjectKey),
    Pool(ObjectName),
}

/// Reconciles the task counts and conditions of pools and frameworks.
#[derive(Debug, Default)]
pub(super) struct CountsReconciler {
    tallies: TaskCountIndex,
    offers: OfferCheckQueue,
    agenda: WorkQueue<StatusTarget>,
    /// Whether the cluster's total resources changed.
    resized: bool,
    /// Whether the pools that namespaces may use changed.
    access_changed: bool,
    /// Whether anything is marked.
    dirty: bool,
    next_ms: u64,
}

impl Reconciler for CountsReconciler {
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "no count depends on the other kinds"
    )]
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now_ms: u64) {
        if change.alters_pool_access() {
            (self.access_changed, self.dirty) = (true, true);
        }
        match change {
            CacheChange::Task(delta) => {
                let changed = self.tallies.count(delta);
                if changed.is_empty() {
                    return;
                }
                for (framework, pool) in changed {
                    self.mark(StatusTarget::Framework(framework));
                    self.mark_with_ancestors(pool.as_deref());
                }
                self.offers.mark_all();
            }
            CacheChange::Offer(delta) => {
                let offer = delta.latest();
                self.offers.mark(&offer.framework);
                self.mark(StatusTarget::Framework(offer.framework.clone()));
                self.mark_with_ancestors(Some(&offer.pool));
                self.offers.mark_all();
            }
            CacheChange::Framework(delta) => self.observe_framework(delta),
            CacheChange::Pool(delta) => self.observe_pool(delta),
            CacheChange::Agent(delta) => {
                self.resized |= is_resized(delta);
                self.dirty = true;
                self.offers.mark_all();
            }
            _ => {}
        }
    }

    /// Writes the statuses that are outdated.
    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now_ms: u64) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let again = self.agenda.next_ms();
        self.dirty |= again.is_some_and(|at| at <= now_ms);
        if !self.dirty {
            result.wake_ms = again;
            return result;
        }
        if now_ms < self.next_ms {
            result.wake_ms = Some(self.next_ms);
            return result;
        }
        (self.next_ms, self.dirty) = (now_ms + EVERY_MS, false);
        let cache = cluster.cache;
        if std::mem::take(&mut self.resized) {
            for pool in cache.pools.iter() {
                self.agenda.mark(StatusTarget::Pool(pool.name.clone()));
            }
        }
        if std::mem::take(&mut self.access_changed) {
            for framework in cache.frameworks.iter() {
                self.offers.mark(&framework.key);
                self.agenda
                    .mark(StatusTarget::Framework(framework.key.clone()));
            }
        }
        let mut to_check = self.offers.take(cache.agents.len());
        for framework in &to_check {
            self.agenda.mark(StatusTarget::Framework(framework.clone()));
        }
        for (looks, mark) in self.agenda.take(now_ms).into_iter().enumerate() {
            if looks >= OBJECTS_MAX {
                self.mark(mark);
                continue;
            }
            let write = match &mark {
                StatusTarget::Framework(key) => cache.frameworks.get(key).and_then(|of| {
                    let offered = to_check.remove(key);
                    self.framework(&cluster, of, offered, now_ms)
                }),
                StatusTarget::Pool(name) => {
                    let pool = cache.pools.get(name);
                    pool.and_then(|pool| self.pool(&cluster, pool, now_ms))
                }
            };
            if let Some(write) = write {
                self.agenda.sent(mark);
                result.writes.push(write);
            }
        }
        // Frameworks with a status write in flight are checked later.
        for framework in &to_check {
            self.offers.mark(framework);
        }
        self.dirty |= self.offers.has_work();
        let next = self.dirty.then_some(self.next_ms);
        result.wake_ms = next.or(self.agenda.next_ms());
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now_ms: u64) {
        let mark = if about.resource_type.namespaced {
            StatusTarget::Framework(about.key.clone())
        } else {
            StatusTarget::Pool(about.key.name.clone())
        };
        self.agenda.settled(&mark, outcome.is_ok(), now_ms);
        // Objects that were marked during the write can now be processed.
        self.dirty = true;
    }
}

impl CountsReconciler {
    fn mark(&mut self, mark: StatusTarget) {
        self.agenda.mark(mark);
        self.dirty = true;
    }

    /// Marks the pool and its ancestors.
    fn mark_with_ancestors(&mut self, pool: Option<&str>) {
        for name in pool.into_iter().flat_map(lineage) {
            self.mark(StatusTarget::Pool(name.into()));
        }
    }

    fn observe_framework(&mut self, delta: &ObjectDelta<CachedFramework>) {
        let of = delta.latest();
        let home = delta.new.as_ref().map(|of| &of.pool);
        for pool in self.tallies.set_default_pool(&of.key, home) {
            self.mark_with_ancestors(Some(&pool));
        }
        self.offers.observe(delta);
        self.mark(StatusTarget::Framework(of.key.clone()));
    }

    fn observe_pool(&mut self, delta: &ObjectDelta<CachedPool>) {
        let name = &delta.latest().name;
        if delta.old.is_some() && delta.new.is_some() {
            self.mark(StatusTarget::Pool(name.clone()));
            return;
        }
        self.mark_with_ancestors(Some(name));
        for framework in self.offers.users(name) {
            self.offers.mark(&framework);
            self.mark(StatusTarget::Framework(framework));
        }
    }

    /// Returns the framework's status write, if needed. With `offered_too`, also recomputes the
    /// `Offered` condition.
    fn framework(
        &self,
        cluster: &ReconcileContext<'_>,
        of: &CachedFramework,
        offered_too: bool,
        now_ms: u64,
    ) -> Option<ReconcileWrite> {
        let tally = self.tallies.framework(&of.key);
        let cache = cluster.cache;
        let mut conditions = of.status.conditions.clone();
        let mut turned = condition::set(&mut conditions, ready(cache, of, now_ms));
        let offered =
            offered_too.then(|| offered(cache, cluster.ledger, cluster.filters, of, now_ms));
        if let Some(offered) = offered.flatten() {
            turned |= condition::set(&mut conditions, offered);
        }
        let since = self.tallies.since_ms(&of.key).map(ops::moment);
        let used = self.tallies.used(&of.key).to_list();
        let mut status = json!({
            "running": tally.running,
            "waiting": tally.waiting,
            "waitingSince": since,
            "used": in_place_of(&of.status.used, &used),
        });
        if turned {
            // A merge patch replaces the whole list, so guard against overwriting another writer's
            // condition.
            status["conditions"] = json!(conditions);
            return Some(ReconcileWrite::status_if_unchanged(of, &status));
        }
        let counted = TaskCounts {
            running: of.status.running,
            waiting: of.status.waiting,
        };
        let same = tally == counted && since == of.status.waiting_since && used == of.status.used;
        (!same).then(|| ReconcileWrite::status(of, &status))
    }

    fn pool(
        &self,
        cluster: &ReconcileContext<'_>,
        of: &CachedPool,
        now_ms: u64,
    ) -> Option<ReconcileWrite> {
        let allocated = cluster.usage.subtree(&of.name);
        let share = cluster.usage.share(&of.name).to_string();
        let tally = self.tallies.pool(&of.name);
        let mut conditions = of.status.conditions.clone();
        let guaranteed = guaranteed(of, &allocated, tally.waiting, now_ms);
        let turned = guaranteed.is_some_and(|it| condition::set(&mut conditions, it));
        let status = ResourcePoolStatus {
            allocated: allocated.to_list(),
            dominant_share: Some(share),
            running: tally.running,
            waiting: tally.waiting,
            conditions,
        };
        if status == of.status {
            return None;
        }
        let mut patch = json!({
            "allocated": in_place_of(&of.status.allocated, &status.allocated),
            "dominantShare": status.dominant_share,
            "running": status.running,
            "waiting": status.waiting,
        });
        if turned {
            patch["conditions"] = json!(status.conditions);
            return Some(ReconcileWrite::status_if_unchanged(of, &patch));
        }
        Some(ReconcileWrite::status(of, &patch))
    }
}

/// Returns the merge patch from `before` to `after`. Removed resources are set to null, since
/// omitted keys would be kept.
fn in_place_of(before: &ResourceList, after: &ResourceList) -> Value {
    let mut list = json!(after);
    for (gone, _) in before.iter() {
        if after.get(gone).is_none() {
            list[gone] = Value::Null;
        }
    }
    list
}

/// Whether an agent was added, removed or resized.
fn is_resized(delta: &ObjectDelta<CachedAgent>) -> bool {
    let size = |agent: Option<&CachedAgent>| agent.map(|agent| agent.allocatable.clone());
    size(delta.old.as_deref()) != size(delta.new.as_deref())
}

fn ready(cache: &ObjectCache, of: &CachedFramework, now_ms: u64) -> Condition {
    let missing = of.all_pools().find(|pool| cache.pools.get(*pool).is_none());
    let mut pools = of.all_pools();
    let denied = pools.find_map(|pool| cache.pool_denied(&of.key.namespace, pool));
    let (status, reason, message) = match (denied, missing) {
        (Some(denied), _) => ("False", "PoolForbidden", Some(denied.to_string())),
        (None, Some(pool)) => (
            "False",
            "NoPool",
            Some(format!("pool {pool} does not exist")),
        ),
        (None, None) => ("True", "PoolExists", None),
    };
    Condition {
        kind: "Ready".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: serde_json::from_value(Value::String(ops::time(now_ms))).ok(),
    }
}

/// Returns the pool's `Guaranteed` condition, or `None` if it has no guarantee and never had one.
fn guaranteed(of: &CachedPool, has: &Resources, waiting: i64, now_ms: u64) -> Option<Condition> {
    let mut known = of.status.conditions.iter();
    if of.guarantees.is_zero() && !known.any(|condition| condition.kind == GUARANTEED) {
        return None;
    }
    let missing = of.guarantees.saturating_sub(has);
    // A pool that has all of one guaranteed resource, such as CPU, is waiting for more than its
    // guarantee, however much memory is left.
    let mut promised = of.guarantees.scalars();
    let lacks_all = promised.all(|(name, _)| !missing.get(name).is_zero());
    let is_short = waiting > 0 && !missing.is_zero() && lacks_all;
    let (status, reason) = if is_short {
        ("False", "Unmet")
    } else {
        ("True", "Met")
    };
    let message = is_short.then(|| {
        let promised = &of.guarantees;
        format!("it is guaranteed {promised}, and lacks {missing} of that while {waiting} of its tasks wait")
    });
    Some(Condition {
        kind: GUARANTEED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: serde_json::from_value(Value::String(ops::time(now_ms))).ok(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::model::Cacheable;

    #[test]
    fn a_guarantee_is_unmet_only_while_it_would_help_those_who_wait() {
        let pool = json!({
            "apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": { "name": "p" },
            "spec": { "quota": { "guarantees": { "cpus": "2", "mem": "8Gi" } } },
        });
        let pool = CachedPool::parse(from_value(pool).unwrap(), 0);
        for (has, waiting, expected) in [
            ("cpus=1", 1, "Unmet"),
            ("cpus=1", 0, "Met"),
            ("cpus=2;mem=1Gi", 1, "Met"),
        ] {
            let list: ResourceList = has.parse().unwrap();
            let reported = guaranteed(&pool, &list.exact().unwrap(), waiting, 0).unwrap();
            assert_eq!(
                reported.reason.as_deref(),
                Some(expected),
                "{has}, {waiting} wait"
            );
        }
    }
}

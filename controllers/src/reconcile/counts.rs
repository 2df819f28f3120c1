//! Maintains the task counts and conditions in the status of pools and frameworks. The counts
//! follow every task change. They are written at most once a second, and only if they differ from
//! the stored status. A task change affects only the task's framework, its pool and that pool's
//! ancestors.

mod guaranteed;
mod offer_checks;
mod offered;
mod pool_status;
mod task_counts;

use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::DemandStatus;
use stoa_manifests::kinds::framework::SCHEDULER_LEASE_PREFIX;

use guaranteed::UnmetGuarantees;
use offer_checks::OfferCheckQueue;
use offered::OfferedSums;
use task_counts::{TaskCountIndex, TaskCounts};

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler, WorkQueue};
use crate::effect::WriteOutcome;
use crate::explain::{offered_condition, update_withheld_condition};
use crate::ledger::self_and_ancestors;
use crate::model::{CachedAgent, CachedFramework, CachedPool, ObjectKey, ObjectName, ObjectRef};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta};
use crate::time::UnixMillis;
use crate::txn::{self, merge_patch};

/// Minimum interval between status writes. The counts are informational.
const WRITE_INTERVAL: Span = Span::from_secs(1);

/// Maximum number of statuses updated per pass. The limit is needed because one new agent changes
/// the share of every pool.
const OBJECTS_MAX: usize = 1_000;

/// Minimum interval between writes that only update the last offers of a framework.
const LAST_OFFERS_INTERVAL: Span = Span::from_secs(10);

/// Maximum number of such writes per pass.
const LAST_OFFERS_WRITES_MAX: usize = 10;

/// An object whose status may be outdated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum StatusTarget {
    Framework(ObjectKey),
    Pool(ObjectName),
}

/// Reconciles the task counts and conditions of pools and frameworks.
#[derive(Debug, Default)]
pub(super) struct CountsReconciler {
    task_counts: TaskCountIndex,
    offers: OfferCheckQueue,
    work_queue: WorkQueue<StatusTarget>,
    /// Whether the cluster's total resources changed.
    resized: bool,
    /// Whether there was a change to which pools a namespace may use.
    access_changed: bool,
    /// Whether any pool or framework is marked for a status update.
    dirty: bool,
    next_at: UnixMillis,
    /// When the pools are marked whose spending or weight changes with time.
    accrual_at: Option<UnixMillis>,
}

impl Reconciler for CountsReconciler {
    #[allow(
        clippy::wildcard_enum_match_arm,
        reason = "no count depends on the other kinds"
    )]
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if change.alters_pool_access() {
            (self.access_changed, self.dirty) = (true, true);
        }
        match change {
            CacheChange::Task(delta) => {
                let changed = self.task_counts.observe(delta);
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
            CacheChange::Quota(_) => {
                self.dirty = true;
                self.offers.mark_all();
            }
            CacheChange::Agent(delta) => {
                self.resized |= is_resized(delta);
                self.dirty = true;
                self.offers.mark_all();
            }
            CacheChange::Reservation(delta) => self.mark_with_ancestors(Some(&delta.latest().pool)),
            _ => {}
        }
    }

    fn observe_demand(&mut self, owner: &ObjectKey, cache: &ObjectCache) {
        self.offers.mark(owner);
        self.mark(StatusTarget::Framework(owner.clone()));
        for pool in cache
            .queued_framework(owner)
            .into_iter()
            .flat_map(|framework| framework.all_pools())
        {
            self.mark_with_ancestors(Some(pool));
        }
    }

    /// Writes the statuses that are outdated.
    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        self.mark_accruing_pools(cluster.cache, now);
        let again = self.work_queue.next_wake();
        self.dirty |= again.is_some_and(|at| at <= now);
        if !self.dirty {
            result.wake_at = again.into_iter().chain(self.accrual_at).min();
            return result;
        }
        if now < self.next_at {
            result.wake_at = Some(self.next_at);
            return result;
        }
        (self.next_at, self.dirty) = (now + WRITE_INTERVAL, false);
        let cache = cluster.cache;
        self.mark_after_cluster_changes(cache);
        let mut to_check = self.offers.take(cache.agents.len());
        for framework in &to_check {
            self.work_queue
                .mark(StatusTarget::Framework(framework.clone()));
        }
        let unmet = UnmetGuarantees::default();
        let sums = OfferedSums::default();
        let mut offer_writes = LAST_OFFERS_WRITES_MAX;
        for (visited, mark) in self.work_queue.take_due(now).into_iter().enumerate() {
            if visited >= OBJECTS_MAX {
                self.mark(mark);
                continue;
            }
            let write = match &mark {
                StatusTarget::Framework(key) => cache.frameworks.get(key).and_then(|of| {
                    let offered = to_check.remove(key);
                    let demand = demand_status(&cluster, of, &mut offer_writes, now);
                    // Nothing else may change before the deferred offers are due.
                    if demand
                        .iter()
                        .any(|demand| demand.last_offers != cluster.demands.last_offers(key))
                    {
                        self.mark(mark.clone());
                    }
                    self.framework_status_write(&cluster, of, offered, demand.as_ref(), now)
                }),
                StatusTarget::Pool(name) => {
                    let pool = cache.pools.get(name);
                    pool.and_then(|pool| self.pool_status_write(&cluster, &unmet, &sums, pool, now))
                }
            };
            if let Some(write) = write {
                self.work_queue.hold(mark);
                result.writes.push(write);
            }
        }
        // The remaining frameworks were not checked, for example because a status write is in
        // flight. Mark them for a later pass.
        for framework in &to_check {
            self.offers.mark(framework);
        }
        self.dirty |= self.offers.has_work();
        let next = self.dirty.then_some(self.next_at);
        let next = next.or(self.work_queue.next_wake());
        result.wake_at = next.into_iter().chain(self.accrual_at).min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        let mark = if about.resource_type.namespaced {
            StatusTarget::Framework(about.key.clone())
        } else {
            StatusTarget::Pool(about.key.name.clone())
        };
        self.work_queue.write_completed(&mark, outcome.is_ok(), now);
        // Objects that were marked during the write can now be processed.
        self.dirty = true;
    }
}

impl CountsReconciler {
    fn mark(&mut self, mark: StatusTarget) {
        self.work_queue.mark(mark);
        self.dirty = true;
    }

    fn mark_after_cluster_changes(&mut self, cache: &ObjectCache) {
        if std::mem::take(&mut self.resized) {
            for pool in cache.pools.iter() {
                self.work_queue.mark(StatusTarget::Pool(pool.name.clone()));
            }
        }
        if std::mem::take(&mut self.access_changed) {
            for framework in cache.frameworks.iter() {
                self.offers.mark(&framework.key);
                self.work_queue
                    .mark(StatusTarget::Framework(framework.key.clone()));
            }
        }
    }

    /// Marks the pool and its ancestors for a status update.
    fn mark_with_ancestors(&mut self, pool: Option<&str>) {
        for name in pool.into_iter().flat_map(self_and_ancestors) {
            self.mark(StatusTarget::Pool(name.into()));
        }
    }

    fn observe_framework(&mut self, delta: &ObjectDelta<CachedFramework>) {
        let latest = delta.latest();
        let default_pool = delta.new.as_ref().map(|latest| &latest.pool);
        for pool in self.task_counts.set_default_pool(&latest.key, default_pool) {
            self.mark_with_ancestors(Some(&pool));
        }
        self.offers.observe(delta);
        self.mark(StatusTarget::Framework(latest.key.clone()));
    }

    fn observe_pool(&mut self, delta: &ObjectDelta<CachedPool>) {
        let name = &delta.latest().name;
        if delta.old.is_some() && delta.new.is_some() {
            self.mark(StatusTarget::Pool(name.clone()));
            return;
        }
        self.mark_with_ancestors(Some(name));
        for framework in self.offers.frameworks_in(name) {
            self.offers.mark(&framework);
            self.mark(StatusTarget::Framework(framework));
        }
    }

    /// Returns the framework's status write, if needed. With `check_offered`, also recomputes the
    /// `Offered` condition.
    fn framework_status_write(
        &self,
        cluster: &ReconcileContext<'_>,
        framework: &CachedFramework,
        check_offered: bool,
        demand: Option<&DemandStatus>,
        now: UnixMillis,
    ) -> Option<ReconcileWrite> {
        let counts = self.task_counts.framework(&framework.key);
        let cache = cluster.cache;
        let mut conditions = framework.status.conditions.clone();
        let mut changed = condition::set(&mut conditions, ready_condition(cache, framework, now));
        let offered = check_offered.then(|| {
            offered_condition(
                cache,
                cluster.ledger,
                cluster.shares,
                cluster.filters,
                cluster.demands,
                framework,
                now,
            )
        });
        if let Some(offered) = offered.flatten() {
            changed |= condition::set(&mut conditions, offered);
            let state = (cluster.cache, &*cluster.ledger);
            changed |= update_withheld_condition(
                &mut conditions,
                state,
                cluster.externals,
                framework,
                now,
            );
        }
        let since = self
            .task_counts
            .pending_since(&framework.key)
            .map(txn::condition_time);
        let used = self.task_counts.used(&framework.key).to_list();
        let mut status = json!({
            "running": counts.running,
            "waiting": counts.waiting,
            "waitingSince": since,
            "used": merge_patch(&framework.status.used, &used),
        });
        if demand != framework.status.demand.as_ref() {
            status["demand"] = merge_patch(&framework.status.demand, &demand);
        }
        if changed {
            // A merge patch replaces the whole list, so guard against overwriting another writer's
            // condition.
            status["conditions"] = json!(conditions);
            return Some(ReconcileWrite::status_if_unchanged(framework, &status));
        }
        let counted = TaskCounts {
            running: framework.status.running,
            waiting: framework.status.waiting,
        };
        let same = counts == counted
            && since == framework.status.waiting_since
            && used == framework.status.used
            && demand == framework.status.demand.as_ref();
        (!same).then(|| ReconcileWrite::status(framework, &status))
    }
}

/// Returns the framework's new `status.demand`. Offers alone change it only every few seconds, and
/// only while `offer_writes` are left.
fn demand_status(
    cluster: &ReconcileContext<'_>,
    framework: &CachedFramework,
    offer_writes: &mut usize,
    now: UnixMillis,
) -> Option<DemandStatus> {
    let mut demand = cluster.demands.status(&framework.key, now)?;
    let stored = framework.status.demand.clone().unwrap_or_default();
    let recent = txn::timestamp(now.saturating_sub(LAST_OFFERS_INTERVAL));
    let is_recent = stored
        .last_offers
        .last()
        .is_some_and(|last| last.at.0 > recent);
    demand.last_offers.clone_from(&stored.last_offers);
    if demand != stored || !is_recent && *offer_writes > 0 {
        demand.last_offers = cluster.demands.last_offers(&framework.key);
        *offer_writes = offer_writes.saturating_sub(usize::from(demand != stored));
    }
    // A new leader takes a missing status to mean that no request has been served.
    (demand != DemandStatus::default() || framework.demand.requested.is_some()).then_some(demand)
}

/// Whether an agent was added, removed or resized.
fn is_resized(delta: &ObjectDelta<CachedAgent>) -> bool {
    let size = |agent: Option<&CachedAgent>| agent.map(|agent| agent.allocatable.clone());
    size(delta.old.as_deref()) != size(delta.new.as_deref())
}

fn ready_condition(cache: &ObjectCache, framework: &CachedFramework, now: UnixMillis) -> Condition {
    let missing = framework
        .all_pools()
        .find(|pool| cache.pools.get(*pool).is_none());
    let mut pools = framework.all_pools();
    let denied = pools.find_map(|pool| cache.pool_denied(&framework.key.namespace, pool));
    let connection = framework.status.connection.as_ref();
    let is_disconnected = connection.is_some_and(|connection| !connection.connected);
    let (status, reason, message) = match (denied, missing) {
        _ if framework.has_ended() => ("False", "Ended", None),
        (Some(denied), _) => ("False", "PoolForbidden", Some(denied.to_string())),
        (None, Some(pool)) => (
            "False",
            "NoPool",
            Some(format!("pool {pool} does not exist")),
        ),
        (None, None) if framework.has_dead_scheduler() => {
            let name = &framework.key.name;
            let state = match framework.release {
                Some(_) => "was released, and no successor has taken it",
                None => "has expired",
            };
            let text = format!("the Lease {SCHEDULER_LEASE_PREFIX}{name} {state}");
            ("False", "SchedulerLost", Some(text))
        }
        (None, None) if is_disconnected => {
            let text = "its scheduler must subscribe again within its failover timeout, or its tasks are stopped";
            ("False", "Disconnected", Some(text.to_owned()))
        }
        (None, None) => ("True", "PoolExists", None),
    };
    Condition {
        kind: "Ready".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: codec::from_value(&Value::String(txn::format_time(now))).ok(),
    }
}

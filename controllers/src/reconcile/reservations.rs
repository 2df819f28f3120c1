//! Binds each reservation to the requested number of agents with enough capacity, or reports why
//! that is not possible.
//!
//! An exclusive reservation with `drain` may take an agent that runs tasks of pools outside the
//! reservation's pool. No new tasks of those pools start on that agent, and the running ones are
//! evicted within their disruption budgets. A nested reservation (`spec.from`) takes its resources
//! from its parent. An expired reservation is deleted.
//!
//! `choice.rs` chooses the agents, `agent_fit.rs` checks one agent, `nested.rs` handles nested
//! reservations, `advance.rs` those that start later, and `headroom.rs` checks pool limits.

mod choice;

mod advance;

mod nested;

mod enlarged;

mod expiry;

mod headroom;

mod report;
mod status;

mod agent_fit;

mod obstacle;

mod pass_scope;

use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::ReservationStatus;

pub(super) use self::advance::displaced_start;
use self::enlarged::EnlargedReservations;
use self::pass_scope::PassScope;
use super::pending_evictions::PendingEvictions;
use super::{ReconcileContext, ReconcileResult, Reconciler, WorkQueue};
use crate::budgets::DisruptionBudgets;
use crate::effect::{EventRecord, WriteOutcome};
use crate::evict::{EvictionCause, evicted_together, restarts_elsewhere};
use crate::ledger::{Booking, Ledger};
use crate::model::{
    BOOKING_LEAD, CachedReservation, CachedTask, ObjectKey, ObjectKeyExt, ObjectName, ObjectRef,
};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;

/// Maximum passes per second while a reservation waits for capacity. Each pass checks every agent,
/// and any allocator activity may trigger one.
const PASSES_MAX: usize = 20;

/// Maximum agent checks per second. Large clusters get fewer passes, to bound the leader's load.
const AGENT_CHECKS_MAX: usize = 100_000;

/// Interval between attempts to evict a task from a reserved agent while a disruption budget blocks
/// the eviction.
const RETRY_DELAY: Span = Span::from_secs(2);

/// Delay of the pass that follows a change of tasks while a reservation has yet to start.
const ADVANCE_DELAY: Span = Span::from_ms(500);

/// Reconciles all reservations together, because they compete for the same agents. No reconcile
/// pass runs while a write is in flight, since the ledger learns which agents were chosen only when
/// the watch reports the write.
#[derive(Debug, Default)]
pub(super) struct ReservationReconciler {
    work_queue: WorkQueue<()>,
    scope: PassScope,
    enlarged: EnlargedReservations,
    /// The current time in whole seconds, and the number of reconcile passes in that second.
    passes: (UnixMillis, usize),
    /// The ledger's stamp at the last reconcile pass. While the stamp is unchanged, no capacity has
    /// been freed.
    stamp: Option<u64>,
    /// Evictions from exclusively reserved agents.
    evictions: PendingEvictions,
    /// The next time at which a reservation's expiry needs handling or a blocked eviction is
    /// retried.
    next_at: Option<UnixMillis>,
    /// Whether the last pass saw a reservation that has yet to start, or to clear its planned agents.
    has_advance: bool,
    /// Bookings that are in the ledger since their write was sent, so that no task gets in between.
    assumed: Vec<AssumedBookings>,
}

/// The agents that a write plans for a reservation.
#[derive(Debug)]
struct AssumedBookings {
    /// The version that the write changes.
    reservation: Arc<CachedReservation>,
    agents: Vec<ObjectName>,
    has_failed: bool,
}

impl Reconciler for ReservationReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, now: UnixMillis) {
        if let CacheChange::Task(delta) = change {
            self.evictions.observe(delta);
            if self.has_advance {
                self.wake_by(Some(now + ADVANCE_DELAY));
            }
        }
        let is_limited = matches!(change, CacheChange::Pool(delta)
            if delta.old.as_ref().map(|pool| (&pool.limits, &pool.guarantees))
                != delta.new.as_ref().map(|pool| (&pool.limits, &pool.guarantees)));
        if is_limited
            || change.alters_pool_access()
            || matches!(change, CacheChange::Reservation(_) | CacheChange::Agent(_))
            || self.has_advance && matches!(change, CacheChange::AgentGroup(_))
        {
            self.work_queue.mark(());
            self.scope.observe(change);
            self.enlarged.observe(change);
        } else if matches!(change, CacheChange::Pool(_)) {
            self.scope = PassScope::All;
        }
    }

    fn observe_demand(&mut self, owner: &ObjectKey, _cache: &ObjectCache) {
        if owner.placeholder_owner().is_some() {
            self.work_queue.mark(());
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let mut result = ReconcileResult::default();
        let cache = cluster.cache;
        let stamp = cluster.ledger.stamp();
        let waits = |r: &Arc<CachedReservation>| {
            r.status.phase.as_deref() != Some("Bound") && !r.status.is_ahead()
        };
        let waiting = self.stamp != Some(stamp) && cache.reservations.iter().any(waits);
        // After a rejection, wait for the retry delay.
        let resume_at = self
            .work_queue
            .next_wake()
            .or_else(|| self.throttled_until(waiting, cache.agents.len(), now));
        // Clear an expired timer. The next pass sets it again, but that pass may first have to wait
        // for the response to a write.
        let due = self.next_at.take_if(|at| *at <= now).is_some();
        if due || self.has_advance {
            self.scope = PassScope::All;
        }
        if due || waiting && resume_at.is_none() {
            self.work_queue.mark(());
        }
        if !self.work_queue.take_due(now).is_empty() {
            self.stamp = Some(stamp);
            self.next_at = cache
                .reservations
                .iter()
                .filter_map(|reservation| expiry::next_wake(reservation, &cache.recovery, now))
                .min();
            self.forget_assumed(cache, cluster.ledger);
            self.enlarged.shrink(&cluster, &mut result, now);
            let changed = if result.writes.is_empty() {
                reconcile_all(&cluster, &self.scope, &mut result, now)
            } else {
                None
            };
            if result.writes.is_empty() {
                self.scope.clear();
            }
            result.writes.iter().for_each(|_| self.work_queue.hold(()));
            if let Some((reservation, status)) = changed.filter(|(_, status)| status.is_ahead()) {
                self.assume(cluster.ledger, reservation, &status);
            }
            self.evict_foreign_tasks(cache, &mut result, now);
            self.prepare_starts(&cluster, &mut result, now);
        }
        let times = [self.work_queue.next_wake().or(resume_at), self.next_at];
        result.wake_at = times.into_iter().flatten().min();
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, now: UnixMillis) {
        if about.resource_type.plural == "tasks" {
            // An eviction or a handover.
            if outcome.is_err() {
                self.evictions.forget(&about.key);
                let delay = if self.has_advance {
                    ADVANCE_DELAY
                } else {
                    RETRY_DELAY
                };
                self.wake_by(Some(now.saturating_add(delay)));
            }
            return;
        }
        for assumed in &mut self.assumed {
            assumed.has_failed |= outcome.is_err() && assumed.reservation.key == about.key;
        }
        self.work_queue.write_completed(&(), outcome.is_ok(), now);
        if outcome.is_ok() {
            self.work_queue.mark(());
        }
    }
}

impl ReservationReconciler {
    fn wake_by(&mut self, at: Option<UnixMillis>) {
        self.next_at = self.next_at.into_iter().chain(at).min();
    }

    /// Books the agents that a write plans for a reservation.
    fn assume(
        &mut self,
        ledger: &mut Ledger,
        reservation: &Arc<CachedReservation>,
        status: &ReservationStatus,
    ) {
        let agents: Vec<ObjectName> = status
            .planned
            .iter()
            .map(|agent| (&*agent.name).into())
            .collect();
        for agent in &agents {
            ledger.set_booking(agent, &reservation.key, Some(Booking::of(reservation)));
        }
        self.assumed.push(AssumedBookings {
            reservation: Arc::clone(reservation),
            agents,
            has_failed: false,
        });
    }

    /// Drops the assumed bookings whose write has failed or is visible, unless the cache has them too.
    fn forget_assumed(&mut self, cache: &ObjectCache, ledger: &mut Ledger) {
        self.assumed.retain(|assumed| {
            let key = &assumed.reservation.key;
            let now = cache.reservations.get(key);
            let is_pending = !assumed.has_failed
                && now.is_some_and(|reservation| {
                    reservation.meta.version == assumed.reservation.meta.version
                });
            if is_pending {
                return true;
            }

            for agent in &assumed.agents {
                if !now.is_some_and(|reservation| {
                    reservation.booked_agents().any(|name| *name == **agent)
                }) {
                    ledger.set_booking(agent, key, None);
                }
            }
            false
        });
    }

    /// Clears the planned agents of the reservations that start soon, and sets their timers.
    fn prepare_starts(
        &mut self,
        cluster: &ReconcileContext<'_>,
        result: &mut ReconcileResult,
        now: UnixMillis,
    ) {
        self.has_advance = false;
        let all = cluster.cache.reservations.iter();
        for reservation in
            all.filter(|reservation| reservation.starts_at.is_some() && !reservation.meta.deleting)
        {
            self.has_advance |=
                reservation.starts_at > Some(now) || !reservation.status.planned.is_empty();
            let lead = reservation
                .starts_at
                .map(|start| start.saturating_sub(BOOKING_LEAD));
            let times = [
                reservation.starts_at,
                lead,
                advance::growth_at(cluster.cache, reservation),
            ];
            self.wake_by(times.into_iter().flatten().filter(|at| *at > now).min());
            let outputs = (&mut self.evictions, &mut *result);
            let due_at =
                advance::eviction::clear_planned_agents(cluster, reservation, outputs, now);
            self.wake_by(due_at);
        }
    }

    /// Returns the earliest time of the next reconcile pass if this second's limit on passes is
    /// reached, and `None` otherwise.
    fn throttled_until(
        &mut self,
        waiting: bool,
        agents: usize,
        now: UnixMillis,
    ) -> Option<UnixMillis> {
        let second = now.whole_second();
        if self.passes.0 != second {
            self.passes = (second, 0);
        }
        self.passes.1 += usize::from(waiting);
        let max = (AGENT_CHECKS_MAX / agents.max(1)).clamp(1, PASSES_MAX);
        (self.passes.1 > max).then_some(second + Span::from_secs(1))
    }

    /// Evicts the tasks that run on an exclusively reserved agent but are outside the reservation's
    /// pool.
    fn evict_foreign_tasks(
        &mut self,
        cache: &ObjectCache,
        result: &mut ReconcileResult,
        now: UnixMillis,
    ) {
        let mut budgets: Option<DisruptionBudgets> = None;
        let mut is_blocked = false;
        let reservations = cache.reservations.iter();
        for reservation in reservations.filter(|reservation| {
            reservation.exclusive && reservation.drain && !reservation.meta.deleting
        }) {
            let agents = reservation.status.agents.iter();
            let there =
                agents.flat_map(|agent| agent_fit::foreign_tasks(cache, reservation, agent));
            for task in there.filter(|task| restarts_elsewhere(task) && !task.is_stopping()) {
                let together = evicted_together(cache, task);
                let group: Vec<&CachedTask> = together.iter().map(|task| &***task).collect();
                if self.evictions.contains(&task.key)
                    || !group.iter().all(|task| restarts_elsewhere(task))
                {
                    continue;
                }
                let budgets = budgets.get_or_insert_with(|| DisruptionBudgets::from_cache(cache));
                if self.evictions.is_full() || budgets.may_stop_all(&group).is_err() {
                    is_blocked = true;
                    continue;
                }
                group.iter().for_each(|task| budgets.record_eviction(task));
                let agent = task.agent.as_deref().unwrap_or_default();
                let reason = if reservation.key.namespace == task.key.namespace {
                    format!(
                        "agent {agent} is reserved for pool {} by {}",
                        reservation.pool, reservation.key
                    )
                } else {
                    format!("agent {agent} is held by a reservation of another namespace")
                };
                self.evictions.request_eviction(
                    &together,
                    EvictionCause::Moved,
                    &reason,
                    now,
                    result,
                );
            }
        }
        if is_blocked {
            self.wake_by(Some(now.saturating_add(RETRY_DELAY)));
        }
    }
}

/// Writes outdated reservation statuses, and deletes expired reservations. Returns the reservation whose
/// agents or end change, if any, with its new status.
fn reconcile_all<'a>(
    cluster: &ReconcileContext<'a>,
    scope: &PassScope,
    result: &mut ReconcileResult,
    now: UnixMillis,
) -> Option<(&'a Arc<CachedReservation>, ReservationStatus)> {
    let reservations = cluster.cache.reservations.iter();
    let mut all = Vec::from_iter(reservations.filter(|reservation| scope.includes(reservation)));
    // If several reservations together exceed a limit, shrink only the one that changed last.
    // Terminating reservations are candidates too, because a finalizer may delay their removal.
    let excessive = all
        .iter()
        .copied()
        .filter(|reservation| choice::holds_too_much(cluster, reservation, now));
    if let Some(reservation) = excessive.max_by_key(|reservation| reservation.meta.version) {
        let status = status::compute_status(cluster, reservation, now);
        if status.agents != reservation.status.agents
            || status.planned != reservation.status.planned
        {
            result.records.extend(report::events(reservation, &status));
            result.writes.push(report::write(reservation, &status));
            return Some((reservation, status));
        }
    }
    all.retain(|reservation| !reservation.meta.deleting);
    // Of those with a start, the older gets its agents first.
    all.sort_by_key(|reservation| reservation.starts_at.map(|_| reservation.meta.created_at));
    for reservation in all {
        if let Some((write, record)) =
            expiry::delete_if_expired(reservation, &cluster.cache.recovery, now)
        {
            result.writes.push(write);
            result.records.push(record);
            continue;
        }
        let status = status::compute_status(cluster, reservation, now);
        if status == reservation.status {
            continue;
        }
        result.records.extend(report::events(reservation, &status));
        result.writes.push(report::write(reservation, &status));
        // The ledger does not know the new agents or end yet, so the next reservation must wait
        // for a later pass.
        if status.agents != reservation.status.agents
            || status.planned != reservation.status.planned
            || status.ends_at != reservation.status.ends_at
        {
            return Some((reservation, status));
        }
    }
    None
}

/// Builds an Event about the reservation.
fn reservation_event(
    reservation: &CachedReservation,
    warning: bool,
    reason: &'static str,
    message: String,
) -> EventRecord {
    EventRecord {
        kind: "Reservation",
        namespace: reservation.key.namespace.to_string(),
        name: reservation.key.name.to_string(),
        uid: reservation.meta.uid.clone(),
        framework: None,
        warning,
        reason,
        message,
    }
}

#[cfg(test)]
mod tests;

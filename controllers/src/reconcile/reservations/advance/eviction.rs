//! Clears a planned agent for a reservation's start: evicts the tasks that are in the way, each as late
//! as its grace period allows, and rescinds the agent's offers.
//!
//! Disruption budgets do not apply. These tasks entered the capacity after it was booked.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{AgentPhase, PlannedAgent, Scheduler};
use stoa_manifests::resources::Resources;

use super::fit::BookingFit;
use super::handover::StayingTask;
use crate::evict::{EvictionCause, evicted_together};
use crate::model::{
    CachedAgent, CachedReservation, CachedTask, OFFER_LEAD, ObjectKey, ObjectKeyExt, Period,
    sum_scalars,
};
use crate::object_cache::VictimRank;
use crate::reconcile::pending_evictions::PendingEvictions;
use crate::reconcile::reservations::agent_fit::is_foreign;
use crate::reconcile::{ReconcileContext, ReconcileResult};
use crate::time::UnixMillis;
use crate::txn;

/// How long after its time an eviction still counts as punctual.
const EVICTION_DELAY: Span = Span::from_secs(1);

/// Hands over, evicts and rescinds what is due on the reservation's agents. Returns when more is due.
pub(in crate::reconcile::reservations) fn clear_planned_agents(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    (evictions, result): (&mut PendingEvictions, &mut ReconcileResult),
    now: UnixMillis,
) -> Option<UnixMillis> {
    let cache = cluster.cache;
    let start = reservation.starts_at?;
    let fit = BookingFit::at_start(cluster, reservation, now);
    if reservation.period().overlaps(Period::instant(now)) {
        result.writes.extend(fit.handovers());
    }
    let last_offer = start.saturating_sub(OFFER_LEAD);
    let mut due = vec![last_offer];
    for planned in &reservation.status.planned {
        let agent = cache.agents.get(&*planned.name);
        let Some(agent) = agent.filter(|agent| agent.phase == AgentPhase::Ready) else {
            continue;
        };
        if last_offer < now {
            let account = cluster.ledger.account(&agent.name);
            let booked = account.booked(Some(start.saturating_add(Span::from_ms(1))));
            let lacking = booked.saturating_sub(&account.free(&None));
            let offers = cluster.offers.on_agent(&agent.name);
            let in_the_way =
                offers.filter(|offer| !Resources::min(&offer.charged, &lacking).is_zero());
            result
                .rescinded
                .extend(in_the_way.map(|offer| offer.key.clone()));
        }
        for task in in_the_way(&fit, agent, planned) {
            let evict_at = start.saturating_sub(task.stop_duration());
            due.push(evict_at);
            if evict_at <= now && !task.is_stopping_promptly() && !evictions.contains(&task.key) {
                let message = format!(
                    "stopped for {}, which starts at {}",
                    reservation.key.describe("reservation", &task.key.namespace),
                    txn::format_time(start)
                );
                let tasks = evicted_together(cache, task);
                let cause = EvictionCause::Reserved;
                evictions.request_eviction(&tasks, cause, &message, now, result);
            }
        }
    }
    due.into_iter()
        .filter(|at| *at >= now)
        .map(|at| at.max(now + Span::from_ms(1)))
        .min()
}

/// Returns the tasks without which the reservation fits on the agent, those that lose least first.
fn in_the_way<'a>(
    fit: &BookingFit<'a>,
    agent: &CachedAgent,
    planned: &PlannedAgent,
) -> Vec<&'a Arc<CachedTask>> {
    let cache = fit.cluster.cache;
    let reservation = fit.reservation;
    let mut tasks = fit.staying(agent);
    tasks.retain(|StayingTask { task, .. }| task.is_active() && !fit.ends_in_time(task));
    let reserved = fit.reserved_at_start(agent);
    let reserved = reserved.iter().map(|booking| &booking.resources);
    let needed = sum_scalars(reserved.chain(tasks.iter().map(|staying| &staying.unreserved)));
    let shortage = needed.saturating_sub(&fit.capacity(agent));
    tasks.sort_by_key(|StayingTask { task, .. }| {
        let framework = cache.frameworks.get(&task.framework);
        let is_external =
            framework.is_some_and(|framework| framework.scheduler == Scheduler::External);
        let was_warned = task.is_backfill() || is_external;
        (
            is_too_late(fit, task),
            !task.is_stopping(),
            !task.is_revocable(),
            !was_warned,
            !task.is_movable_service(),
            Reverse(task.started_at),
        )
    });
    let select = |order: &[&StayingTask<'a>]| {
        let mut shortage = shortage.clone();
        let mut victims = Vec::new();
        for staying in order {
            let task = staying.task;
            let less = shortage.saturating_sub(&staying.unreserved);
            let ports = staying.unreserved.ports();
            let taken_ports = ports.intersection(reservation.resources.ports());
            let is_victim = fit.may_evict(task, planned)
                && (less != shortage
                    || !taken_ports.is_empty()
                    || reservation.exclusive && is_foreign(cache, reservation, task));
            if is_victim {
                shortage = less;
                victims.push(task);
            }
        }
        victims
    };

    let mut order = Vec::from_iter(&tasks);
    let mut victims = select(&order);
    let frameworks: BTreeSet<ObjectKey> = victims
        .iter()
        .map(|task| task.framework.clone())
        .filter(|framework| cache.has_preemption_costs(framework))
        .collect();
    for framework in frameworks {
        let exchanged = by_preemption_cost(fit, &order, &framework);
        let other = select(&exchanged);
        // A framework's costs must not make another framework lose a task.
        let is_victim = |task: &CachedTask| victims.iter().any(|victim| victim.key == task.key);
        if other
            .iter()
            .all(|task| task.framework == framework || is_victim(task))
        {
            order = exchanged;
            victims = other;
        }
    }
    victims
}

/// Lets the framework's tasks of equal priority exchange their places, so that the cheapest come first.
fn by_preemption_cost<'s, 'a>(
    fit: &BookingFit<'_>,
    order: &[&'s StayingTask<'a>],
    framework: &ObjectKey,
) -> Vec<&'s StayingTask<'a>> {
    let mut places = BTreeMap::<_, Vec<usize>>::new();
    for (place, StayingTask { task, .. }) in order.iter().enumerate() {
        if task.framework == *framework && !task.is_stopping() {
            let class = (is_too_late(fit, task), VictimRank::from_task(task));
            places.entry(class).or_default().push(place);
        }
    }

    let gang_cost = |task: &Arc<CachedTask>| {
        let gang = evicted_together(fit.cluster.cache, task);
        gang.iter().map(|member| member.preemption_cost).max()
    };
    let mut exchanged = order.to_vec();
    for places in places.values() {
        let mut tasks: Vec<_> = places.iter().map(|place| order[*place]).collect();
        tasks.sort_by_cached_key(|staying| gang_cost(staying.task));
        for (place, staying) in places.iter().zip(tasks) {
            exchanged[*place] = staying;
        }
    }
    exchanged
}

/// Whether the task's grace period may last beyond the start, so that a quicker task should go instead.
fn is_too_late(fit: &BookingFit<'_>, task: &CachedTask) -> bool {
    let evicted = if task.is_preempted()
        && let Some(eviction) = &task.eviction
        && let Some(at) = &eviction.at
    {
        UnixMillis::checked_from_timestamp(at.0)
    } else {
        None
    };
    let gone_at = evicted
        .unwrap_or(fit.now)
        .saturating_add(task.stop_duration());
    // Once the reservation has started, every task would be too late. Count none as late then, so
    // that tasks that are already stopping, and will end soonest, are not passed over.
    fit.now < fit.period.start && fit.period.start + EVICTION_DELAY < gone_at
}

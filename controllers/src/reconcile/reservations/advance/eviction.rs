//! Clears a planned agent for a reservation's start: evicts the tasks that are in the way, each as late
//! as its grace period allows, and rescinds the agent's offers.
//!
//! Disruption budgets do not apply. These tasks entered the capacity after it was booked.

use std::cmp::Reverse;
use std::sync::Arc;

use manifests::kinds::{AgentPhase, PlannedAgent, Scheduler};
use manifests::resources::Resources;

use super::fit::{BookingFit, holds_and_bookings};
use crate::evict::{EvictionCause, evicted_together};
use crate::model::{CachedAgent, CachedReservation, CachedTask, OFFER_LEAD_MS, Period};
use crate::reconcile::pending_evictions::PendingEvictions;
use crate::reconcile::reservations::agent_fit::is_foreign;
use crate::reconcile::{ReconcileContext, ReconcileResult};
use crate::txn;

/// Evicts and rescinds what is due on the reservation's planned agents. Returns when more is due.
pub(in crate::reconcile::reservations) fn clear_planned_agents(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    (evictions, result): (&mut PendingEvictions, &mut ReconcileResult),
    now_ms: u64,
) -> Option<u64> {
    let (cache, start_ms) = (cluster.cache, reservation.starts_ms?);
    let fit = BookingFit {
        cluster,
        reservation,
        period: Period::instant(start_ms.max(now_ms)),
        may_grow: false,
        now_ms,
    };
    let last_offer_ms = start_ms.saturating_sub(OFFER_LEAD_MS);
    let mut due = vec![last_offer_ms];
    for planned in &reservation.status.planned {
        let agent = cache.agents.get(&*planned.name);
        let Some(agent) = agent.filter(|it| it.phase == AgentPhase::Ready) else {
            continue;
        };
        if last_offer_ms < now_ms {
            let account = cluster.ledger.account(&agent.name);
            let booked = account.booked(Some(start_ms.saturating_add(1)));
            let lacking = booked.saturating_sub(&account.free(&None));
            let offers = cluster.offers.on_agent(&agent.name);
            let in_the_way = offers.filter(|it| !Resources::min(&it.charged, &lacking).is_zero());
            result.rescinded.extend(in_the_way.map(|it| it.key.clone()));
        }
        for task in in_the_way(&fit, agent, planned) {
            let evict_ms = start_ms.saturating_sub(task.stop_ms());
            due.push(evict_ms);
            if evict_ms <= now_ms && !evictions.contains(&task.key) {
                let message = format!(
                    "stopped for {}, which starts at {}",
                    reservation.key.describe("reservation", &task.key.namespace),
                    txn::format_time(start_ms)
                );
                let (tasks, cause) = (evicted_together(cache, task), EvictionCause::Reserved);
                evictions.request_eviction(&tasks, cause, &message, now_ms, result);
            }
        }
    }
    due.into_iter()
        .filter(|at_ms| *at_ms >= now_ms)
        .map(|at_ms| at_ms.max(now_ms + 1))
        .min()
}

/// Returns the tasks without which the reservation fits on the agent, those that lose least first.
fn in_the_way<'a>(
    fit: &BookingFit<'a>,
    agent: &CachedAgent,
    planned: &PlannedAgent,
) -> Vec<&'a Arc<CachedTask>> {
    let (cache, reservation) = (fit.cluster.cache, fit.reservation);
    let ends_in_time = |task: &CachedTask| {
        let is_ahead = task.deadline_ms().is_some_and(|ms| fit.now_ms < ms) && !task.is_service;
        let gone_ms = task
            .deadline_ms()
            .map(|ms| ms.saturating_add(task.stop_ms()));
        is_ahead && gone_ms <= Some(fit.period.start_ms)
    };
    let tasks = fit
        .staying(agent)
        .filter(|it| it.is_active() && !it.is_stopping_promptly());
    let mut tasks: Vec<_> = tasks.filter(|it| !ends_in_time(it)).collect();
    let mut reserved = holds_and_bookings(cache, fit.cluster.ledger.account(&agent.name));
    reserved.retain(|it| it.reservation != reservation.key);
    let others = fit
        .period
        .peak(reserved.iter().map(|it| (it.period, &it.resources)));
    let mut needed = others.saturating_add(&reservation.resources);
    for task in &tasks {
        needed = needed.saturating_add(task.charged_resources());
    }
    let mut shortage = needed.saturating_sub(&fit.capacity(agent));
    let taken_ports = |task: &CachedTask| {
        let ports = task.charged_resources().ports();
        !ports.intersection(reservation.resources.ports()).is_empty()
    };
    tasks.sort_by_key(|task| {
        let framework = cache.frameworks.get(&task.framework);
        let is_external = framework.is_some_and(|it| it.scheduler == Scheduler::External);
        let was_warned = task.is_backfill() || is_external;
        (
            !task.is_revocable(),
            !was_warned,
            !task.is_movable_service(),
            Reverse(task.started_ms),
        )
    });
    tasks.retain(|task| {
        let less = shortage.saturating_sub(&task.charged_resources().without_ports());
        let is_victim = fit.may_evict(task, planned)
            && (less.without_ports() != shortage.without_ports()
                || taken_ports(task)
                || reservation.exclusive && is_foreign(cache, reservation, task));
        if is_victim {
            shortage = less;
        }
        is_victim
    });
    tasks
}

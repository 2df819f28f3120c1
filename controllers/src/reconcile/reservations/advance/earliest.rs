//! Looks for the earliest later start at which a reservation would be confirmed.

use std::collections::BTreeSet;

use manifests::kinds::AgentPhase;
use manifests::resources::Resources;

use super::fit::{BookingFit, maintenance_periods};
use super::quota::BookingQuota;
use crate::model::CachedAgent;
use crate::reconcile::reservations::choice::candidates;

/// The number of suitable agents that are considered, besides the reservation's count.
const AGENTS_MAX: usize = 128;

/// The number of ends of tasks that are tried, and of reservations and maintenance windows.
const TRIES_MAX: usize = 16;

/// Returns a start at which the reservation fits for as long, or `None` if none is known. Something must
/// end for that, so only such times are tried.
pub(super) fn start_ms(fit: &BookingFit<'_>) -> Option<u64> {
    let cache = fit.cluster.cache;
    let count = fit.reservation.count;
    let agents = candidates(cache, fit.reservation).map(|agent| &**agent);
    let agents = agents
        .filter(|agent| agent.phase == AgentPhase::Ready && fit.check_suitable(agent).is_ok());
    let agents: Vec<&CachedAgent> = agents.take(count + AGENTS_MAX).collect();
    let at = |start_ms| BookingFit {
        period: fit.period.starting_at(start_ms),
        ..*fit
    };
    let tasks = agents.iter().flat_map(|agent| cache.tasks_on(&agent.name));
    let task_ends = later_seconds(fit, tasks.filter_map(|task| fit.gone_ms(task)));
    let windows = agents.iter().flat_map(|agent| maintenance_periods(agent));
    let periods = cache
        .reservations
        .iter()
        .map(|reservation| reservation.period())
        .chain(windows);
    let other_ends = later_seconds(fit, periods.map(|period| period.end_ms));
    // As far as tasks go, a later start is never worse.
    let is_too_early = |start_ms: &u64| {
        let later = at(*start_ms);
        let none = Resources::default();
        let free = agents
            .iter()
            .filter(|agent| later.check_tasks(agent, &none).is_ok());
        free.take(count).count() < count
    };
    let tries = [&task_ends, &other_ends].into_iter().flat_map(|ends| {
        let possible = &ends[ends.partition_point(is_too_early)..];
        possible.iter().take(TRIES_MAX).chain(possible.last())
    });
    let tries: BTreeSet<u64> = tries.copied().collect();
    tries.into_iter().find(|start_ms| {
        let later = at(*start_ms);
        let mut quota = BookingQuota::new(&later);
        let free = agents.iter().filter(|agent| later.check_new(agent).is_ok());
        let admitted = free.filter(|agent| quota.add(&agent.name).is_ok());
        admitted.take(count).count() == count
    })
}

/// Returns the times after the reservation's start, in order. A start is a whole second.
fn later_seconds(fit: &BookingFit<'_>, times: impl Iterator<Item = u64>) -> Vec<u64> {
    let seconds = times.filter_map(|ms| ms.checked_next_multiple_of(1_000));
    let later: BTreeSet<u64> = seconds.filter(|ms| *ms > fit.period.start_ms).collect();
    Vec::from_iter(later)
}

//! Looks for the earliest later start at which a reservation would be confirmed.

use std::collections::BTreeSet;

use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::resources::Resources;

use super::fit::{BookingFit, maintenance_periods};
use super::quota::BookingQuota;
use crate::model::CachedAgent;
use crate::reconcile::reservations::choice::candidates;
use crate::time::UnixMillis;

/// The number of suitable agents that are considered, besides the reservation's count.
const AGENTS_MAX: usize = 128;

/// The number of ends of tasks that are tried, and of reservations and maintenance windows.
const TRIES_MAX: usize = 16;

/// Returns a start at which the reservation fits for as long, or `None` if none is known. Something must
/// end for that, so only such times are tried.
pub(super) fn start(fit: &BookingFit<'_>) -> Option<UnixMillis> {
    let cache = fit.cluster.cache;
    let count = fit.reservation.count;
    let agents = candidates(cache, fit.reservation).map(|agent| &**agent);
    let agents = agents
        .filter(|agent| agent.phase == AgentPhase::Ready && fit.check_suitable(agent).is_ok());
    let agents: Vec<&CachedAgent> = agents.take(count + AGENTS_MAX).collect();
    let at = |start| BookingFit {
        period: fit.period.starting_at(start),
        ..*fit
    };
    let tasks = agents.iter().flat_map(|agent| cache.tasks_on(&agent.name));
    let task_ends = later_seconds(fit, tasks.filter_map(|task| fit.gone_at(task)));
    let windows = agents.iter().flat_map(|agent| maintenance_periods(agent));
    let periods = cache
        .reservations
        .iter()
        .map(|reservation| reservation.period())
        .chain(windows);
    let other_ends = later_seconds(fit, periods.map(|period| period.end));
    // As far as tasks go, a later start is never worse.
    let is_too_early = |start: &UnixMillis| {
        let later = at(*start);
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
    let tries: BTreeSet<UnixMillis> = tries.copied().collect();
    tries.into_iter().find(|start| {
        let later = at(*start);
        let mut quota = BookingQuota::new(&later);
        let free = agents.iter().filter(|agent| later.check_new(agent).is_ok());
        let admitted = free.filter(|agent| quota.add(&agent.name).is_ok());
        admitted.take(count).count() == count
    })
}

/// Returns the times after the reservation's start, in order. A start is a whole second.
fn later_seconds(fit: &BookingFit<'_>, times: impl Iterator<Item = UnixMillis>) -> Vec<UnixMillis> {
    let seconds = times.filter_map(|at| {
        at.ms()
            .checked_next_multiple_of(1_000)
            .map(UnixMillis::from_ms)
    });
    let later: BTreeSet<UnixMillis> = seconds.filter(|at| *at > fit.period.start).collect();
    Vec::from_iter(later)
}

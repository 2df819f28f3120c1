//! Checks whether a reservation's pool may have its resources: beside other reservations, and beside the
//! tasks of its own namespace.

use std::collections::BTreeSet;

use stoa_manifests::resources::Resources;

use super::fit::BookingFit;
use crate::demand::{GuaranteeHeadroom, ReservedPeaks, reserved_during, reserved_on};
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{CachedPool, CachedReservation, CachedTask, ObjectName, Period, sum_scalars};
use crate::reconcile::reservations::headroom::check_limits;
use crate::reconcile::reservations::obstacle::ReservationObstacle;

/// Admits agents for one reservation, one at a time, within its pools' limits and the guarantees of
/// others. Only reservations count here, since nobody knows what will run then.
pub(super) struct BookingQuota<'a> {
    fit: &'a BookingFit<'a>,
    levels: Vec<LimitedLevel<'a>>,
    /// It is read when the first agent is added.
    guarantees: Option<GuaranteeHeadroom<'a>>,
    /// What the agents so far take.
    admitted: Resources,
}

/// An enclosing pool that has limits.
struct LimitedLevel<'a> {
    pool: &'a CachedPool,
    others: ReservedPeaks<'a>,
    /// The total of `others`, with the agents so far.
    used: Resources,
}

impl<'a> BookingQuota<'a> {
    pub(super) fn new(fit: &'a BookingFit<'a>) -> Self {
        let levels = limited_pools(fit).into_iter().map(|pool| {
            let counts = |other: &CachedReservation| {
                other.key != fit.reservation.key && is_within(&other.pool, &pool.name)
            };
            let others = ReservedPeaks::new(fit.cluster.cache, fit.cluster.ledger, counts);
            LimitedLevel {
                pool,
                used: others.total(),
                others,
            }
        });
        Self {
            fit,
            levels: levels.collect(),
            guarantees: None,
            admitted: Resources::default(),
        }
    }

    /// Admits an agent that is planned already, unless a limit has been lowered below the reservation.
    pub(super) fn keep(&mut self, agent: &str) -> Result<(), ReservationObstacle> {
        let more = reserved_on(self.fit.cluster.ledger, self.fit.reservation, agent);
        for level in &self.levels {
            check_limits(level.pool, &self.admitted, &more).map_err(ReservationObstacle::Limit)?;
        }
        self.count(agent);
        Ok(())
    }

    /// Admits a further agent.
    pub(super) fn add(&mut self, agent: &str) -> Result<(), ReservationObstacle> {
        let BookingFit {
            cluster,
            reservation,
            period,
            ..
        } = *self.fit;
        for level in &self.levels {
            let more = level
                .others
                .growth(cluster.ledger, (reservation, period), agent);
            check_limits(level.pool, &level.used, &more).map_err(ReservationObstacle::Limit)?;
        }
        let read =
            move || GuaranteeHeadroom::new(cluster.cache, cluster.ledger, reservation, period);
        if !self.guarantees.get_or_insert_with(read).admit(agent) {
            return Err(ReservationObstacle::Guaranteed);
        }
        // Other reservations may have the agent although a lowered limit no longer allows it.
        self.keep(agent)
    }

    fn count(&mut self, agent: &str) {
        let BookingFit {
            cluster,
            reservation,
            period,
            ..
        } = *self.fit;
        for level in &mut self.levels {
            let more = level
                .others
                .growth(cluster.ledger, (reservation, period), agent);
            level.used = level.used.saturating_add(&more);
        }
        let more = reserved_on(cluster.ledger, reservation, agent);
        self.admitted = self.admitted.saturating_add(&more);
    }
}

fn limited_pools<'a>(fit: &BookingFit<'a>) -> Vec<&'a CachedPool> {
    let cache = fit.cluster.cache;
    let pools = self_and_ancestors(&fit.reservation.pool).filter_map(|name| cache.pools.get(name));
    pools
        .map(|pool| &**pool)
        .filter(|pool| !pool.limits.is_empty())
        .collect()
}

/// Returns those of `agents` that a limit does not allow beside what the reservation's namespace still
/// runs at the start. A tenant would otherwise have its limit twice. Other namespaces do not count, or
/// they could take a confirmed reservation away.
pub(super) fn beyond_limits(
    fit: &BookingFit<'_>,
    agents: &[String],
) -> Vec<(ObjectName, ReservationObstacle)> {
    let BookingFit {
        cluster,
        reservation,
        ..
    } = *fit;
    let amount = |agent: &String| reserved_on(cluster.ledger, reservation, agent);
    let amounts: Vec<Resources> = agents.iter().map(amount).collect();
    let mut beyond: Vec<(ObjectName, ReservationObstacle)> = Vec::new();
    for pool in limited_pools(fit) {
        let counts = |other: &CachedReservation| {
            other.key != reservation.key
                && is_within(&other.pool, &pool.name)
                && (other.starts_at.is_some() || other.key.namespace == reservation.key.namespace)
        };
        let start = Period::instant(fit.period.start);
        let reserved = reserved_during(cluster.cache, cluster.ledger, start, counts);
        // The tasks need not be read if all of them would fit.
        let most = reserved.saturating_add(&cluster.shares.subtree_allocation(&pool.name));
        if check_limits(pool, &most, &sum_scalars(&amounts)).is_ok() {
            continue;
        }
        let mut used = reserved.saturating_add(&unreserved_use(fit, &pool.name, agents));
        for (agent, more) in agents.iter().zip(&amounts) {
            if beyond.iter().any(|(name, _)| **name == **agent) {
                continue;
            }
            match check_limits(pool, &used, more) {
                Err(limit) if !reservation.is_on(agent) => {
                    beyond.push((agent.as_str().into(), ReservationObstacle::Limit(limit)));
                }
                Ok(()) | Err(_) => used = used.saturating_add(more),
            }
        }
    }
    beyond
}

/// Returns what the tasks of the reservation's namespace may use of the pool at the start, outside
/// reservations.
fn unreserved_use(fit: &BookingFit<'_>, pool: &str, chosen: &[String]) -> Resources {
    let cache = fit.cluster.cache;
    let namespace = &fit.reservation.key.namespace;
    let counts = |task: &CachedTask| {
        task.key.namespace == *namespace
            && task.is_active()
            && !task.is_stopping_promptly()
            && (task.is_service || !fit.reaches_limit(task))
            && cache
                .charged_pool(task)
                .is_some_and(|charged| is_within(charged, pool))
    };
    let first = fit.reservation.key.sibling("");
    let tasks = cache.tasks.iter_from(&first);
    let tasks = tasks.take_while(|task| task.key.namespace == *namespace);
    let names: BTreeSet<&str> = tasks
        .filter(|task| counts(task))
        .filter_map(|task| task.agent.as_deref())
        .collect();
    let mut sum = Resources::default();
    for agent in names.into_iter().filter_map(|name| cache.agents.get(name)) {
        let staying = fit.staying(agent);
        let own = staying.iter().filter(|staying| counts(staying.task));
        let mut used = sum_scalars(own.map(|staying| &staying.unreserved));
        // What does not fit beside the reservation is evicted.
        if chosen.iter().any(|name| **name == *agent.name) {
            let taken = reserved_on(fit.cluster.ledger, fit.reservation, &agent.name);
            used = Resources::min(&used, &fit.capacity(agent).saturating_sub(&taken));
        }
        sum = sum.saturating_add(&used);
    }
    sum
}

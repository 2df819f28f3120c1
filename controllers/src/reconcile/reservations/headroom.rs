//! `ReservationHeadroom`: checks a reservation against the limits of its pool and that pool's
//! ancestors.

use stoa_manifests::resources::{Milli, Resources};

use super::agent_fit::foreign_tasks;
use super::obstacle::ReservationObstacle;
use crate::demand::reserved_during;
use crate::fairness::LimitExceeded;
use crate::ledger::{AgentAccount, is_within, self_and_ancestors};
use crate::model::{CachedPool, CachedReservation, ObjectName, Period, ReservationHold};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileContext;

/// Admits agents for one reservation, one at a time, within the pool limits.
pub(super) struct ReservationHeadroom<'a> {
    cluster: &'a ReconcileContext<'a>,
    reservation: &'a CachedReservation,
    /// Each enclosing pool that has limits, with the sum of its used and reserved resources. The
    /// reservation being checked contributes only its resources on the agents admitted so far.
    levels: Vec<(&'a CachedPool, Resources)>,
}

impl<'a> ReservationHeadroom<'a> {
    pub(super) fn new(
        cluster: &'a ReconcileContext<'a>,
        reservation: &'a CachedReservation,
    ) -> Self {
        let pools =
            self_and_ancestors(&reservation.pool).filter_map(|name| cluster.cache.pools.get(name));
        let levels = pools.filter(|pool| !pool.limits.is_empty()).map(|pool| {
            // It was promised its resources whatever others would run in the pool at its start.
            if let Some(start) = reservation.starts_at {
                let counts = |other: &CachedReservation| {
                    other.key != reservation.key
                        && other.starts_at.is_some()
                        && is_within(&other.pool, &pool.name)
                };
                let period = Period::instant(start);
                let others = reserved_during(cluster.cache, cluster.ledger, period, counts);
                return (&**pool, others);
            }
            let unused = cluster.ledger.unused_reserved(&pool.name);
            let mut unused = unused.cloned().unwrap_or_default();
            for agent in &reservation.status.agents {
                let Some(account) = cluster.ledger.get(agent) else {
                    continue;
                };
                let others = account_without(cluster, reservation, account, agent)
                    .unused_reserved(&pool.name);
                unused = unused
                    .saturating_sub(&account.unused_reserved(&pool.name))
                    .saturating_add(&others);
            }
            (
                &**pool,
                cluster
                    .shares
                    .subtree_allocation(&pool.name)
                    .saturating_add(&unused),
            )
        });
        Self {
            cluster,
            reservation,
            levels: levels.collect(),
        }
    }

    /// Counts the reservation's resources on the agent against the pool limits. For an exclusive
    /// reservation, the whole agent is counted.
    ///
    /// # Errors
    /// Returns the limit that would be exceeded. Nothing is counted in that case.
    pub(super) fn admit(&mut self, agent: &str) -> Result<(), ReservationObstacle> {
        if self.levels.is_empty() {
            return Ok(());
        }

        let cache = self.cluster.cache;
        let reservation = self.reservation;
        let Some(account) = self.cluster.ledger.get(agent) else {
            return Ok(());
        };
        let before = account_without(self.cluster, reservation, account, agent);
        let held = cache.hold_on(reservation, agent);
        let after = resize_parent(&before, reservation, |parent| {
            parent.saturating_sub(&reservation.resources)
        });
        let after = after.with_hold(&reservation.key, Some(held));
        // An exclusive reservation also takes over the resources of tasks from outside its pool,
        // once those tasks end.
        let mut leaving = Resources::default();
        if reservation.exclusive {
            for task in foreign_tasks(cache, reservation, agent) {
                leaving = leaving.saturating_add(&task.charged_resources().without_ports());
            }
        }
        let mut sums = Vec::new();
        for (pool, has) in &self.levels {
            let more = after.unused_reserved(&pool.name).saturating_add(&leaving);
            let more = more.saturating_sub(&before.unused_reserved(&pool.name));
            // An offer may have been made while the agent was chosen. The allocator rescinds it.
            let without_offers = |limit| {
                if !reservation.mesos.is_empty() || reservation.is_on(agent) {
                    check_limits(
                        pool,
                        &has.saturating_sub(&offered_to(cache, &pool.name, reservation)),
                        &more,
                    )
                } else {
                    Err(limit)
                }
            };
            let within = check_limits(pool, has, &more).or_else(without_offers);
            within.map_err(ReservationObstacle::Limit)?;
            sums.push((*pool, has.saturating_add(&more)));
        }
        self.levels = sums;
        Ok(())
    }
}

/// Returns the unreserved resources in offers to the pool and its descendants. A reservation of the
/// Mesos API takes its resources from those, so they must not count against it. What is offered on an
/// exclusively reserved agent counts as reserved.
fn offered_to(cache: &ObjectCache, pool: &str, reservation: &CachedReservation) -> Resources {
    let offers = cache
        .offers
        .iter()
        .filter(|offer| is_within(&offer.pool, pool))
        .filter(|offer| !(reservation.exclusive && reservation.is_on(&offer.agent)));
    offers.fold(Resources::default(), |sum, offer| {
        let reserved = offer.reserved.values();
        let rest = reserved.fold(offer.resources.clone(), |rest, part| {
            rest.saturating_sub(part)
        });
        sum.saturating_add(&rest.without_ports())
    })
}

/// Returns the agent's account without this reservation.
fn account_without(
    cluster: &ReconcileContext<'_>,
    reservation: &CachedReservation,
    account: &AgentAccount,
    agent: &str,
) -> AgentAccount {
    let parent = reservation
        .parent
        .as_ref()
        .and_then(|from| cluster.cache.reservations.get(from));
    let rest = account.with_hold(&reservation.key, None);
    match parent {
        // A nested reservation's resources return to its parent.
        Some(parent) if reservation.is_on(agent) => resize_parent(&rest, reservation, |held| {
            Resources::min(
                &held.saturating_add(&reservation.resources),
                &parent.resources,
            )
        }),
        Some(_) | None => rest,
    }
}

/// Returns a copy of the agent's account in which `resize` is applied to the resources that the
/// parent reservation holds. The copy is unchanged if the parent holds nothing on this agent.
fn resize_parent(
    account: &AgentAccount,
    reservation: &CachedReservation,
    resize: impl Fn(&Resources) -> Resources,
) -> AgentAccount {
    let parent = reservation
        .parent
        .as_ref()
        .and_then(|from| account.holds().get_key_value(from));
    let Some((key, held)) = parent else {
        return account.clone();
    };
    let held = ReservationHold {
        framework: None,
        resources: resize(&held.resources),
        ..held.clone()
    };
    account.with_hold(key, Some(held))
}

pub(super) fn check_limits(
    pool: &CachedPool,
    used: &Resources,
    requested: &Resources,
) -> Result<(), LimitExceeded> {
    for (resource, limit) in &pool.limits {
        let limit = Milli::new(*limit).unwrap_or_default();
        let used = used.get(resource);
        let requested = requested.get(resource);
        if !requested.is_zero() && used.as_u128() + requested.as_u128() > limit.as_u128() {
            return Err(LimitExceeded {
                pool: ObjectName::clone(&pool.name),
                resource: resource.clone(),
                limit,
                used,
                requested,
            });
        }
    }
    Ok(())
}

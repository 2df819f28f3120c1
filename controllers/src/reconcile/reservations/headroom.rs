//! `ReservationHeadroom`: checks a reservation against the limits of its pool and that pool's
//! ancestors.

use manifests::resources::{Milli, Resources};

use super::agent_fit::{ReservationObstacle, foreign_tasks};
use crate::fairness::LimitExceeded;
use crate::ledger::{AgentAccount, lineage};
use crate::model::{CachedPool, CachedReservation, ObjectName, ReservationHold, plus};
use crate::reconcile::ReconcileContext;

/// Admits agents for one reservation, one at a time, within the pool limits.
pub(super) struct ReservationHeadroom<'a> {
    cluster: &'a ReconcileContext<'a>,
    of: &'a CachedReservation,
    /// Each pool with limits, and its used plus reserved resources. For this reservation, only
    /// admitted agents count.
    levels: Vec<(&'a CachedPool, Resources)>,
}

impl<'a> ReservationHeadroom<'a> {
    pub(super) fn new(cluster: &'a ReconcileContext<'a>, of: &'a CachedReservation) -> Self {
        let pools = lineage(&of.pool).filter_map(|name| cluster.cache.pools.get(name));
        let levels = pools.filter(|pool| !pool.limits.is_empty()).map(|pool| {
            let unused = cluster.ledger.unused_reserved(&pool.name);
            let mut unused = unused.cloned().unwrap_or_default();
            for agent in &of.status.agents {
                let Some(account) = cluster.ledger.get(agent) else {
                    continue;
                };
                let others = without(cluster, of, account, agent).unused_reserved(&pool.name);
                unused = plus(
                    &unused.saturating_sub(&account.unused_reserved(&pool.name)),
                    &others,
                );
            }
            (&**pool, plus(&cluster.usage.subtree(&pool.name), &unused))
        });
        Self {
            cluster,
            of,
            levels: levels.collect(),
        }
    }

    /// Counts the reservation's resources on the agent, or the whole agent if it is exclusive.
    ///
    /// # Errors
    /// Returns the limit that would be exceeded. Nothing is counted in that case.
    pub(super) fn admit(&mut self, agent: &str) -> Result<(), ReservationObstacle> {
        let (cache, of) = (self.cluster.cache, self.of);
        let account = self.cluster.ledger.get(agent);
        let Some(account) = account.filter(|_| !self.levels.is_empty()) else {
            return Ok(());
        };
        let before = without(self.cluster, of, account, agent);
        let held = cache.held(of, agent);
        let after = resize_outer(&before, of, |outer| outer.saturating_sub(&of.resources));
        let after = after.holding(&of.key, Some(held));
        // Resources of other pools' tasks pass to the reservation when those tasks end.
        let leaving = foreign_tasks(cache, of, agent).filter(|_| of.exclusive);
        let leaving = leaving.fold(Resources::default(), |sum, task| {
            plus(&sum, &task.charged_resources().without_ports())
        });
        let mut sums = Vec::new();
        for (pool, has) in &self.levels {
            let more = plus(&after.unused_reserved(&pool.name), &leaving);
            let more = more.saturating_sub(&before.unused_reserved(&pool.name));
            check(pool, has, &more).map_err(ReservationObstacle::Limit)?;
            sums.push((*pool, plus(has, &more)));
        }
        self.levels = sums;
        Ok(())
    }
}

/// Returns the agent's account without this reservation.
fn without(
    cluster: &ReconcileContext<'_>,
    of: &CachedReservation,
    account: &AgentAccount,
    agent: &str,
) -> AgentAccount {
    let outer = of
        .from
        .as_ref()
        .and_then(|from| cluster.cache.reservations.get(from));
    let rest = account.holding(&of.key, None);
    match outer.filter(|_| of.is_on(agent)) {
        // A nested reservation's resources return to its parent.
        Some(outer) => resize_outer(&rest, of, |held| {
            Resources::min(&plus(held, &of.resources), &outer.resources)
        }),
        None => rest,
    }
}

/// Returns the account with the parent reservation's hold resized, if it has one on this agent.
fn resize_outer(
    account: &AgentAccount,
    of: &CachedReservation,
    resize: impl Fn(&Resources) -> Resources,
) -> AgentAccount {
    let outer = of
        .from
        .as_ref()
        .and_then(|from| account.holds().get_key_value(from));
    let Some((key, held)) = outer else {
        return account.clone();
    };
    let held = ReservationHold {
        resources: resize(&held.resources),
        ..held.clone()
    };
    account.holding(key, Some(held))
}

fn check(pool: &CachedPool, has: &Resources, more: &Resources) -> Result<(), LimitExceeded> {
    for (resource, limit) in &pool.limits {
        let limit = Milli::new(*limit).unwrap_or_default();
        let (has, more) = (has.get(resource), more.get(resource));
        if !more.is_zero() && has.wide() + more.wide() > limit.wide() {
            return Err(LimitExceeded {
                pool: ObjectName::clone(&pool.name),
                resource: resource.clone(),
                limit,
                has,
                more,
            });
        }
    }
    Ok(())
}

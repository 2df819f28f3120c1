//! `Headroom`: what the limits of a reservation's pool, and of those above it, leave for the reservation.

use manifests::resources::{Milli, Resources};

use super::room::{Obstacle, foreigners};
use crate::fairness::LimitHit;
use crate::ledger::{Account, lineage};
use crate::model::{Held, Name, Pool, Reservation, plus};
use crate::reconcile::Cluster;

/// Admits agents for one reservation, one after the other.
pub(super) struct Headroom<'a> {
    cluster: &'a Cluster<'a>,
    of: &'a Reservation,
    /// Each pool with limits, and what it uses or reserves. Of this reservation, only the admitted agents count.
    levels: Vec<(&'a Pool, Resources)>,
}

impl<'a> Headroom<'a> {
    pub(super) fn new(cluster: &'a Cluster<'a>, of: &'a Reservation) -> Self {
        let pools = lineage(&of.pool).filter_map(|name| cluster.world.pools.get(name));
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

    /// Counts what the reservation takes of the agent: its resources, or all of the agent if it is exclusive.
    ///
    /// # Errors
    /// The limit that would be passed. Nothing is counted then.
    pub(super) fn admit(&mut self, agent: &str) -> Result<(), Obstacle> {
        let (world, of) = (self.cluster.world, self.of);
        let account = self.cluster.ledger.get(agent);
        let Some(account) = account.filter(|_| !self.levels.is_empty()) else {
            return Ok(());
        };
        let before = without(self.cluster, of, account, agent);
        let held = world.held(of, agent);
        let after = resize_outer(&before, of, |outer| outer.saturating_sub(&of.resources));
        let after = after.holding(&of.key, Some(held));
        // What tasks of other pools use becomes the reservation's when they end.
        let leaving = foreigners(world, of, agent).filter(|_| of.exclusive);
        let leaving = leaving.fold(Resources::default(), |sum, task| {
            plus(&sum, &task.taken().without_ports())
        });
        let mut sums = Vec::new();
        for (pool, has) in &self.levels {
            let more = plus(&after.unused_reserved(&pool.name), &leaving);
            let more = more.saturating_sub(&before.unused_reserved(&pool.name));
            check(pool, has, &more).map_err(Obstacle::Limit)?;
            sums.push((*pool, plus(has, &more)));
        }
        self.levels = sums;
        Ok(())
    }
}

/// The agent's account if the reservation were not there.
fn without(cluster: &Cluster<'_>, of: &Reservation, account: &Account, agent: &str) -> Account {
    let outer = of
        .from
        .as_ref()
        .and_then(|from| cluster.world.reservations.get(from));
    let rest = account.holding(&of.key, None);
    match outer.filter(|_| of.is_on(agent)) {
        // The part returns to the reservation out of which it is cut.
        Some(outer) => resize_outer(&rest, of, |held| {
            Resources::min(&plus(held, &of.resources), &outer.resources)
        }),
        None => rest,
    }
}

/// The account with another amount for the reservation out of which this one is cut, if that is there.
fn resize_outer(
    account: &Account,
    of: &Reservation,
    resize: impl Fn(&Resources) -> Resources,
) -> Account {
    let outer = of
        .from
        .as_ref()
        .and_then(|from| account.holds().get_key_value(from));
    let Some((key, held)) = outer else {
        return account.clone();
    };
    let held = Held {
        resources: resize(&held.resources),
        ..held.clone()
    };
    account.holding(key, Some(held))
}

fn check(pool: &Pool, has: &Resources, more: &Resources) -> Result<(), LimitHit> {
    for (resource, limit) in &pool.limits {
        let limit = Milli::new(*limit).unwrap_or_default();
        let (has, more) = (has.get(resource), more.get(resource));
        if !more.is_zero() && has.wide() + more.wide() > limit.wide() {
            return Err(LimitHit {
                pool: Name::clone(&pool.name),
                resource: resource.clone(),
                limit,
                has,
                more,
            });
        }
    }
    Ok(())
}

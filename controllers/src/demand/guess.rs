//! Guesses the size of the next task of a framework that has launched none. An offer of at least
//! the true size is enough, so the guess is the most that the framework is entitled to on one agent.

use stoa_manifests::kinds::DemandSource;
use stoa_manifests::resources::{CPUS, MEM, Milli, Resources};

use super::context::DemandView;
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{CachedFramework, CachedPool, sum_scalars, with_cpus};
use crate::placement::may_offer;
use crate::preempt::may_preempt;

/// Number of agents that are examined for a suitable one, least loaded first.
const AGENTS_MAX: usize = 256;

/// Number of suitable agents that are compared.
const SUITABLE_MAX: usize = 8;

/// Number of the framework's pools that are considered.
const POOLS_MAX: usize = 4;

/// Returns the guess of this kind, or `None` if the framework's pools have no share left.
/// `offered` is the total of its outstanding offers.
pub(super) fn size(
    view: &DemandView<'_>,
    framework: &CachedFramework,
    pools: &[&CachedPool],
    offered: &Resources,
    source: DemandSource,
) -> Option<Resources> {
    pools.iter().take(POOLS_MAX).find_map(|pool| {
        let is_share = source == DemandSource::Share;
        let evicts = is_share && may_preempt(view.cache, &pool.name);
        let agent = largest_agent(view, framework, pool, evicts);
        let mut size = if is_share {
            share(view, pool, offered, &agent)?
        } else {
            with_cpus(&agent, agent.get(CPUS))
        };
        let headroom = view
            .shares
            .clamp_to_limits(view.ledger, &pool.name, None, &size);
        let levels = self_and_ancestors(&pool.name).filter_map(|level| view.cache.pools.get(level));
        let limits = levels
            .flat_map(|level| &level.limits)
            .filter_map(|(name, limit)| Some((name.as_str(), Milli::new(*limit)?)));
        let headroom = sum_scalars([&headroom, offered]);
        let total = framework.demand.requirements.total.iter();
        for (name, max) in limits
            .chain(headroom.scalars())
            .chain(total.flat_map(Resources::scalars))
        {
            size.set(name, size.get(name).min(max));
        }
        // At a full quota the guess keeps its size, so that its explanation names the quota.
        let allowed =
            (view.cache).clamp_to_quota(&framework.key, size.clone(), &Resources::default());
        let is_lost = |name: &str| allowed.get(name).is_zero() && !size.get(name).is_zero();
        Some(if is_lost(CPUS) || is_lost(MEM) {
            size
        } else {
            allowed
        })
    })
}

/// Returns the unused guarantee of the pool, or else its unused fair share, up to `agent`.
fn share(
    view: &DemandView<'_>,
    pool: &CachedPool,
    offered: &Resources,
    agent: &Resources,
) -> Option<Resources> {
    let unused = |level: &str, due: &Resources| {
        let used = view
            .shares
            .subtree_allocation(level)
            .saturating_sub(offered);
        Resources::min(&due.saturating_sub(&used), agent)
    };
    let mut levels = self_and_ancestors(&pool.name).filter_map(|level| view.cache.pools.get(level));
    let guaranteed = levels.find_map(|level| {
        let left = unused(&level.name, &level.guarantees);
        let is_used_up = |name| !level.guarantees.get(name).is_zero() && left.get(name).is_zero();
        let is_usable = !left.is_zero() && !is_used_up(CPUS) && !is_used_up(MEM);
        // A task needs memory, whether or not that is guaranteed.
        is_usable.then(|| {
            if left.get(MEM).is_zero() {
                Resources::max(&left, &with_cpus(agent, left.get(CPUS)))
            } else {
                left
            }
        })
    });
    guaranteed.or_else(|| {
        let left = unused(&pool.name, &view.fair_shares.of(view.shares, &pool.name));
        // The rest of a CPU would take one more task from another pool than its share allows.
        let cpus =
            Milli::new(left.get(CPUS).get() / 1_000 * 1_000).filter(|cpus| !cpus.is_zero())?;
        Some(Resources::min(
            &with_cpus(agent, cpus),
            &with_cpus(&left, left.get(CPUS)),
        ))
    })
}

/// Returns the most that a suitable agent could have free for the pool. Unless tasks may be
/// evicted, those that never end are subtracted.
fn largest_agent(
    view: &DemandView<'_>,
    framework: &CachedFramework,
    pool: &CachedPool,
    evicts: bool,
) -> Resources {
    let agents = view
        .ledger
        .by_load()
        .take(AGENTS_MAX)
        .filter_map(|(_, name)| {
            let agent = view.cache.agents.get(name)?;
            let account = view.ledger.account(name);
            if !may_offer(framework, pool, agent, view.now)
                || account.excluding_reservation(&pool.name).is_some()
            {
                return None;
            }
            let reserved = account.holds().iter().filter(|(key, held)| {
                let expires = view
                    .cache
                    .reservations
                    .get(*key)
                    .is_some_and(|reservation| reservation.expires_at.is_some());
                let is_barred = !is_within(&pool.name, &held.pool) || held.task.is_some();
                !held.pool.is_empty() && is_barred && !expires
            });
            let staying = view.cache.tasks_on(name).filter(|task| {
                task.reservation.is_none()
                    && (task.shape.is_critical() || task.is_service && !evicts)
            });
            let taken = reserved
                .map(|(_, held)| &held.resources)
                .chain(staying.map(|task| task.charged_resources()));
            Some(
                account
                    .total()
                    .without_ports()
                    .saturating_sub(&sum_scalars(taken)),
            )
        });
    let largest = agents
        .take(SUITABLE_MAX)
        .max_by_key(|free| (free.get(CPUS), free.get(MEM)));
    largest.unwrap_or_default()
}

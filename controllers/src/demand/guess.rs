//! Guesses the size of the next task of a framework that has launched none. An offer of at least
//! the true size is enough, so the guess is the most that the framework is entitled to on one agent.

use manifests::kinds::DemandSource;
use manifests::resources::{CPUS, MEM, Milli, Resources};

use super::placeholders::DemandView;
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::{CachedFramework, CachedPool, sum_scalars};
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
        let mut size = match is_share {
            true => share(view, pool, offered, &agent)?,
            false => scaled(&agent, agent.get(CPUS)),
        };
        let headroom = view
            .shares
            .clamp_to_limits(view.ledger, &pool.name, None, &size);
        let caps = [
            Some(sum_scalars([&headroom, offered])),
            framework.demand.requirements.total.clone(),
        ];
        for cap in caps.iter().flatten() {
            for (name, max) in cap.scalars() {
                size.set(name, size.get(name).min(max));
            }
        }
        Some(size)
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
        (!left.is_zero() && !is_used_up(CPUS) && !is_used_up(MEM)).then_some(left)
    });
    guaranteed.or_else(|| {
        let left = unused(&pool.name, &view.fair_shares.of(view.shares, &pool.name));
        // The rest of a CPU would take one more task from another pool than its share allows.
        let cpus =
            Milli::new(left.get(CPUS).get() / 1_000 * 1_000).filter(|cpus| !cpus.is_zero())?;
        Some(Resources::min(&scaled(agent, cpus), &left))
    })
}

/// Returns these CPUs, and the same fraction of the agent's memory in whole mebibytes.
fn scaled(agent: &Resources, cpus: Milli) -> Resources {
    const MEBIBYTE: u128 = 1_000 << 20;
    let mem = (agent.get(MEM).as_u128() * cpus.as_u128()).checked_div(agent.get(CPUS).as_u128());
    let mem = mem.and_then(|mem| Milli::new(i64::try_from(mem / MEBIBYTE * MEBIBYTE).ok()?));
    Resources::new([(CPUS, cpus), (MEM, mem.unwrap_or_default())])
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
            let (agent, account) = (view.cache.agents.get(name)?, view.ledger.account(name));
            if !may_offer(framework, pool, agent, view.now_ms)
                || account.excluding_reservation(&pool.name).is_some()
            {
                return None;
            }
            let reserved = account
                .holds()
                .values()
                .filter(|held| !held.pool.is_empty() && !is_within(&pool.name, &held.pool));
            let staying = view.cache.tasks_on(name).filter(|task| {
                task.reservation.is_none()
                    && (task.shape.is_critical() || task.is_service && !evicts)
            });
            let taken = reserved
                .map(|held| &held.resources)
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

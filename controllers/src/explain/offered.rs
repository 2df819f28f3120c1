//! Computes a framework's `Offered` condition: why an external framework receives no offers. `stoa
//! why` prints it.

use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Scheduler;

use super::quota::explain_count_limit;
use crate::allocator::DeclineFilters;
use crate::count_limits::limit_on_offers;
use crate::demand::Demands;
use crate::fairness::Shares;
use crate::ledger::Ledger;
use crate::model::{CachedFramework, ObjectName, OfferRequirements};
use crate::object_cache::ObjectCache;
use crate::placement::may_offer;
use crate::time::UnixMillis;
use crate::txn;

/// Type of the condition.
const OFFERED: &str = "Offered";

/// Decline filters that expire sooner than this are not reported.
const LONG_FILTER: Span = Span::from_secs(10);

/// Returns the `Offered` condition: whether the framework receives offers, and if not, why. Returns
/// `None` for a built-in framework, whose tasks carry their own explanations.
#[must_use]
pub(crate) fn offered_condition(
    cache: &ObjectCache,
    ledger: &Ledger,
    shares: &Shares,
    filters: &DeclineFilters,
    demands: &Demands,
    framework: &CachedFramework,
    now: UnixMillis,
) -> Option<Condition> {
    if framework.scheduler != Scheduler::External {
        return None;
    }
    let obstacle = obstacle(framework)
        .or_else(|| all_pools_closed(cache, framework))
        .or_else(|| limit_reached(cache, shares, framework))
        .or_else(|| {
            Some((
                "Waiting",
                demands.explanation(&framework.key)?.summary.clone(),
            ))
        })
        .or_else(|| chooses_agents(framework))
        .or_else(|| all_declined(cache, ledger, filters, framework, now));
    let (status, reason, message) = match obstacle {
        Some((reason, message)) => ("False", reason, Some(message)),
        None => ("True", "Open", describe_closed_pools(cache, framework)),
    };
    Some(Condition {
        kind: OFFERED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: codec::from_value(&Value::String(txn::format_time(now))).ok(),
    })
}

/// The reason and message of a condition.
type ReasonAndMessage = (&'static str, String);

/// Returns the obstacle that blocks offers in all pools, if any.
fn obstacle(framework: &CachedFramework) -> Option<ReasonAndMessage> {
    if framework.has_ended() {
        let text = "the framework has terminated and is kept only as history";
        return Some(("Ended", text.to_owned()));
    }
    if !framework.can_receive_offers() {
        let text = "its scheduler is not connected";
        return Some(("Disconnected", text.to_owned()));
    }
    let OfferRequirements { minimum, total, .. } = &framework.demand.requirements;
    let mut sizes = framework
        .demand
        .tasks
        .iter()
        .map(|tasks| &tasks.size)
        .chain([minimum]);
    if let Some(total) = total
        && let Some(size) =
            sizes.find(|size| total.scalars().any(|(name, max)| size.get(name) > max))
    {
        let text = format!(
            "`spec.demand.total` ({total}) allows no offer of the size that it needs ({size})"
        );
        return Some(("TotalTooSmall", text));
    }
    let demand = &framework.demand;
    (demand.suppressed && !demand.chooses_agents).then(|| {
        let text = "it has suppressed offers (`spec.demand.suppressed`)";
        ("Suppressed", text.to_owned())
    })
}

fn chooses_agents(framework: &CachedFramework) -> Option<ReasonAndMessage> {
    let text = "it has suppressed offers, because its scheduler chooses among all agents";
    let chooses = framework.demand.chooses_agents;
    chooses.then(|| ("Suppressed", text.to_owned()))
}

/// Returns the first pool's limit, if a Mesos framework has reached one in each of its pools.
fn limit_reached(
    cache: &ObjectCache,
    shares: &Shares,
    framework: &CachedFramework,
) -> Option<ReasonAndMessage> {
    let pools = framework.unsuppressed_pools();
    let limits: Option<Vec<_>> = pools
        .map(|pool| limit_on_offers(cache, shares, framework, pool))
        .collect();
    Some((
        "LimitReached",
        explain_count_limit(*limits?.first()?).summary,
    ))
}

/// Describes the pools for which the framework receives no offers.
fn describe_closed_pools(cache: &ObjectCache, framework: &CachedFramework) -> Option<String> {
    let explanation = |pool: &ObjectName| {
        if let Some(denied) = cache.pool_denied(&framework.key.namespace, pool) {
            return Some(denied.to_string());
        }
        if cache.pools.get(pool).is_none() {
            return Some(format!("pool {pool} does not exist"));
        }
        let suppressed = framework.demand.suppressed_pools.contains(pool);
        suppressed.then(|| format!("it has suppressed offers for pool {pool}"))
    };
    let closed: Vec<String> = framework.all_pools().filter_map(explanation).collect();
    (!closed.is_empty()).then(|| closed.join("; "))
}

fn all_pools_closed(cache: &ObjectCache, framework: &CachedFramework) -> Option<ReasonAndMessage> {
    let mut open = framework.unsuppressed_pools();
    let none = open.all(|pool| cache.usable_pool(framework, pool).is_none());
    let is_denied = |pool: &ObjectName| cache.pool_denied(&framework.key.namespace, pool).is_some();
    let reason = if framework
        .all_pools()
        .any(|pool| cache.usable_pool(framework, pool).is_some())
    {
        "Suppressed"
    } else if framework.all_pools().any(is_denied) {
        "PoolForbidden"
    } else {
        "NoPool"
    };
    none.then(|| {
        (
            reason,
            describe_closed_pools(cache, framework).unwrap_or_default(),
        )
    })
}

/// Returns the reason and message if the framework's long-lived decline filters cover all free
/// resources.
fn all_declined(
    cache: &ObjectCache,
    ledger: &Ledger,
    filters: &DeclineFilters,
    framework: &CachedFramework,
    now: UnixMillis,
) -> Option<ReasonAndMessage> {
    let then = now.saturating_add(LONG_FILTER);
    // Fast path: most frameworks have no long-lived filter, so skip the scan of the agents.
    if !filters.any_lasts_beyond(&framework.key, then) {
        return None;
    }
    let mut any = false;
    for agent in cache.agents.iter() {
        let open = ledger.get(&agent.name).filter(|account| account.is_open());
        let Some(free) = open.map(|account| account.free(&None)) else {
            continue;
        };
        if free.scalars().next().is_none() {
            continue;
        }
        let mut pools = framework.unsuppressed_pools().filter(|pool| {
            cache
                .pools
                .get(*pool)
                .is_some_and(|pool| may_offer(framework, pool, agent, now))
        });
        let blocked = |pool: &ObjectName| {
            let to = (framework.key.clone(), pool.clone(), agent.name.clone());
            filters.blocks(&to, &free, then)
        };
        if !pools.all(blocked) {
            return None;
        }
        any = true;
    }
    let cause = filters.describe_backoff(&framework.key).unwrap_or_else(|| {
        "it has declined all free resources; they are offered again when its filters expire \
         (`refuseSeconds`)"
            .to_owned()
    });
    let text = format!("{cause} or when it revives offers (`spec.demand.revived`)");
    any.then_some(("Declined", text))
}

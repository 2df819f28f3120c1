//! Computes a framework's `Offered` condition: why an external framework receives no offers. `stoa
//! why` prints it.

use manifests::condition::Condition;
use manifests::kinds::Scheduler;
use serde_json::Value;

use crate::ledger::Ledger;
use crate::model::{CachedFramework, ObjectName};
use crate::object_cache::ObjectCache;
use crate::offers::DeclineFilters;
use crate::ops;

/// Type of the condition.
const OFFERED: &str = "Offered";

/// Decline filters that expire sooner than this are not reported.
const LONG_MS: u64 = 10_000;

/// Returns the `Offered` condition: whether the framework receives offers, and if not, why. Returns
/// `None` for a built-in framework, whose tasks carry their own explanations.
#[must_use]
pub(crate) fn offered(
    cache: &ObjectCache,
    ledger: &Ledger,
    filters: &DeclineFilters,
    of: &CachedFramework,
    now_ms: u64,
) -> Option<Condition> {
    if of.scheduler != Scheduler::External {
        return None;
    }
    let obstacle = obstacle(of)
        .or_else(|| all_closed(cache, of))
        .or_else(|| declined(cache, ledger, filters, of, now_ms));
    let (status, reason, message) = match obstacle {
        Some((reason, message)) => ("False", reason, Some(message)),
        None => ("True", "Open", closed(cache, of)),
    };
    Some(Condition {
        kind: OFFERED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: serde_json::from_value(Value::String(ops::time(now_ms))).ok(),
    })
}

/// The reason and message of a condition.
type ReasonAndMessage = (&'static str, String);

/// Returns the obstacle that blocks offers in all pools, if any.
fn obstacle(of: &CachedFramework) -> Option<ReasonAndMessage> {
    if of.has_ended() {
        let text = "the framework has terminated and is kept only as history";
        return Some(("Ended", text.to_owned()));
    }
    if !of.can_receive_offers() {
        let text = "its scheduler is not connected";
        return Some(("Disconnected", text.to_owned()));
    }
    of.demand.suppressed.then(|| {
        let text = "it has suppressed offers (`spec.demand.suppressed`)";
        ("Suppressed", text.to_owned())
    })
}

/// Describes the pools for which the framework receives no offers.
fn closed(cache: &ObjectCache, of: &CachedFramework) -> Option<String> {
    let why = |pool: &ObjectName| {
        if let Some(denied) = cache.pool_denied(&of.key.namespace, pool) {
            return Some(denied.to_string());
        }
        if cache.pools.get(pool).is_none() {
            return Some(format!("pool {pool} does not exist"));
        }
        let suppressed = of.demand.suppressed_pools.contains(pool);
        suppressed.then(|| format!("it has suppressed offers for pool {pool}"))
    };
    let closed: Vec<String> = of.all_pools().filter_map(why).collect();
    (!closed.is_empty()).then(|| closed.join("; "))
}

fn all_closed(cache: &ObjectCache, of: &CachedFramework) -> Option<ReasonAndMessage> {
    let mut open = of.open_pools();
    let none = open.all(|pool| cache.usable_pool(of, pool).is_none());
    let is_denied = |pool: &ObjectName| cache.pool_denied(&of.key.namespace, pool).is_some();
    let reason = if of
        .all_pools()
        .any(|pool| cache.usable_pool(of, pool).is_some())
    {
        "Suppressed"
    } else if of.all_pools().any(is_denied) {
        "PoolForbidden"
    } else {
        "NoPool"
    };
    none.then(|| (reason, closed(cache, of).unwrap_or_default()))
}

/// Reports a framework whose long-lived decline filters cover all free resources.
fn declined(
    cache: &ObjectCache,
    ledger: &Ledger,
    filters: &DeclineFilters,
    of: &CachedFramework,
    now_ms: u64,
) -> Option<ReasonAndMessage> {
    let then_ms = now_ms.saturating_add(LONG_MS);
    // Fast path: most frameworks have no long-lived filter, so skip the scan of the agents.
    if !filters.outlast(&of.key, then_ms) {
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
        let mut pools = of.open_pools().filter(|pool| of.accepts_agent(agent, pool));
        let blocked = |pool: &ObjectName| {
            let to = (of.key.clone(), pool.clone(), agent.name.clone());
            filters.blocks(&to, &free, then_ms)
        };
        if !pools.all(blocked) {
            return None;
        }
        any = true;
    }
    let text = "it has declined all free resources; they are offered again when its filters expire \
         (`refuseSeconds`) or when it revives offers (`spec.demand.revived`)";
    any.then(|| ("Declined", text.to_owned()))
}

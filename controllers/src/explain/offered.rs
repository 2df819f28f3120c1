//! Why an external framework is offered nothing: a condition of the framework, which `stoa why` prints.

use manifests::condition::Condition;
use manifests::kinds::Scheduler;
use serde_json::Value;

use crate::ledger::Ledger;
use crate::model::{Framework, Name};
use crate::offers::Filters;
use crate::ops;
use crate::world::World;

/// Type of the condition.
const OFFERED: &str = "Offered";

/// What was declined for less than this is about to be offered again, and not worth a word.
const LONG_MS: u64 = 10_000;

/// Whether offers are made to the framework, and if not, why. `None` for a built-in one, whose tasks say what
/// they wait for.
#[must_use]
pub fn offered(
    world: &World,
    ledger: &Ledger,
    filters: &Filters,
    of: &Framework,
    now_ms: u64,
) -> Option<Condition> {
    if of.scheduler != Scheduler::External {
        return None;
    }
    let obstacle = obstacle(of)
        .or_else(|| all_closed(world, of))
        .or_else(|| declined(world, ledger, filters, of, now_ms));
    let (status, reason, message) = match obstacle {
        Some((reason, message)) => ("False", reason, Some(message)),
        None => ("True", "Open", closed(world, of)),
    };
    Some(Condition {
        kind: OFFERED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message,
        last_transition_time: serde_json::from_value(Value::String(ops::time(now_ms))).ok(),
    })
}

/// A word and a sentence.
type Why = (&'static str, String);

/// What is in the way of every offer, whatever the pool.
fn obstacle(of: &Framework) -> Option<Why> {
    if of.has_ended() {
        let text = "the framework has ended, and is kept only to be remembered";
        return Some(("Ended", text.to_owned()));
    }
    if !of.listens() {
        let text = "its scheduler is not connected: nobody could answer an offer";
        return Some(("Disconnected", text.to_owned()));
    }
    of.appetite.suppressed.then(|| {
        let text = "it asks for no offers (`spec.demand.suppressed`)";
        ("Suppressed", text.to_owned())
    })
}

/// The pools for which no offers are made.
fn closed(world: &World, of: &Framework) -> Option<String> {
    let why = |pool: &Name| {
        if let Some(denied) = world.pool_denied(&of.key.namespace, pool) {
            return Some(denied.to_string());
        }
        if world.pools.get(pool).is_none() {
            return Some(format!("pool {pool} does not exist"));
        }
        let suppressed = of.appetite.suppressed_pools.contains(pool);
        suppressed.then(|| format!("it asks for no offers for pool {pool}"))
    };
    let closed: Vec<String> = of.all_pools().filter_map(why).collect();
    (!closed.is_empty()).then(|| closed.join("; "))
}

fn all_closed(world: &World, of: &Framework) -> Option<Why> {
    let mut open = of.open_pools();
    let none = open.all(|pool| world.usable_pool(of, pool).is_none());
    let is_denied = |pool: &Name| world.pool_denied(&of.key.namespace, pool).is_some();
    let reason = if of
        .all_pools()
        .any(|pool| world.usable_pool(of, pool).is_some())
    {
        "Suppressed"
    } else if of.all_pools().any(is_denied) {
        "PoolForbidden"
    } else {
        "NoPool"
    };
    none.then(|| (reason, closed(world, of).unwrap_or_default()))
}

/// For a framework that has declined, for a while yet, whatever is free.
fn declined(
    world: &World,
    ledger: &Ledger,
    filters: &Filters,
    of: &Framework,
    now_ms: u64,
) -> Option<Why> {
    let then_ms = now_ms.saturating_add(LONG_MS);
    // Most have declined nothing for long, and cost no look at the agents.
    if !filters.outlast(&of.key, then_ms) {
        return None;
    }
    let mut any = false;
    for agent in world.agents.iter() {
        let open = ledger.get(&agent.name).filter(|account| account.is_open());
        let Some(free) = open.map(|account| account.free(&None)) else {
            continue;
        };
        if free.scalars().next().is_none() {
            continue;
        }
        let mut pools = of.open_pools().filter(|pool| of.fancies(agent, pool));
        let blocked = |pool: &Name| {
            let to = (of.key.clone(), pool.clone(), agent.name.clone());
            filters.blocks(&to, &free, then_ms)
        };
        if !pools.all(blocked) {
            return None;
        }
        any = true;
    }
    let text = "it has declined all that is free, and is offered it again when the time that it named is over \
                (`refuseSeconds`), or when it asks anew (`spec.demand.revived`)";
    any.then(|| ("Declined", text.to_owned()))
}

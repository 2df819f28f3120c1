//! The promises of `docs/use/scheduling.md`, as properties of random clusters.
//!
//! A property acts as a user does. It writes objects and reads objects, and uses none of the
//! allocator's code. Each seed checks one property, and a failure lists the steps that led to it.

mod cluster;
mod fairness;
mod gangs;
mod generate;
mod guarantees;
mod placement;
mod why;

use crate::allocator::rng::ScenarioRng;
use cluster::{PromiseCluster, PromiseResult};

type PromiseCheck = fn(&mut PromiseCluster, &mut ScenarioRng) -> PromiseResult;

const PROMISES: [(&str, PromiseCheck); 14] = [
    ("a guarantee comes back", guarantees::comes_back),
    (
        "a guarantee takes no more than itself",
        guarantees::takes_no_more,
    ),
    (
        "a guarantee that is not lent stays usable",
        guarantees::stays_usable,
    ),
    (
        "a sibling does not starve a pool",
        fairness::siblings_do_not_count,
    ),
    ("pools take turns", fairness::pools_take_turns),
    (
        "a pool can preempt down to fair shares",
        fairness::preempts_to_fair_share,
    ),
    ("no task starves", fairness::no_task_starves),
    ("a gang that fits is placed", gangs::fitting_gang_is_placed),
    (
        "a gang is evicted and returns as a whole",
        gangs::gang_stays_whole,
    ),
    (
        "preemption takes the least important",
        gangs::least_important_are_preempted,
    ),
    ("preemption comes to an end", gangs::preemption_ends),
    ("order is kept", placement::order_is_kept),
    (
        "placement rules are honoured",
        placement::rules_are_honoured,
    ),
    ("`why` is true", why::remedy_works),
];

/// Checks the property of a seed.
///
/// # Errors
/// Returns the property, how it was violated, and the steps of the scenario.
pub fn check(seed: u64) -> Result<(), String> {
    let at = usize::try_from(seed % PROMISES.len() as u64).unwrap_or_default();
    let (promise, property) = PROMISES[at];
    let mut cluster = PromiseCluster::default();
    property(&mut cluster, &mut ScenarioRng(seed))
        .map_err(|violation| format!("{promise}: {violation}\n{}", cluster.steps.join("\n")))
}

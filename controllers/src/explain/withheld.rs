//! Computes a framework's `AgentsWithheld` condition: the agents that it is not offered because its last
//! dropped launch would be dropped there again. `stoa why` prints it.

use stoa_manifests::condition::{self, Condition};

use super::notes;
use crate::allocator::ExternalFrameworks;
use crate::ledger::Ledger;
use crate::model::CachedFramework;
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;
use crate::txn;

/// Type of the condition.
const AGENTS_WITHHELD: &str = "AgentsWithheld";

/// Sets the condition, or removes it if no agent is withheld. Returns whether that is a change.
pub(crate) fn update_withheld_condition(
    conditions: &mut Vec<Condition>,
    state: (&ObjectCache, &Ledger),
    externals: &ExternalFrameworks,
    framework: &CachedFramework,
    now: UnixMillis,
) -> bool {
    let Some(message) = describe_withheld(state, externals, framework, now) else {
        let before = conditions.len();
        conditions.retain(|condition| condition.kind != AGENTS_WITHHELD);
        return conditions.len() < before;
    };
    let withheld = Condition {
        kind: AGENTS_WITHHELD.to_owned(),
        status: "True".to_owned(),
        reason: Some("LaunchDropped".to_owned()),
        message: Some(message),
        last_transition_time: Some(txn::condition_time(now)),
    };
    condition::set(conditions, withheld)
}

fn describe_withheld(
    state: (&ObjectCache, &Ledger),
    externals: &ExternalFrameworks,
    framework: &CachedFramework,
    now: UnixMillis,
) -> Option<String> {
    let (agents, until) = externals.withheld_agents(state, framework, now)?;
    let (first, obstacle) = agents.first()?;
    let names = notes::list(agents.iter().map(|(name, _)| name.to_string()).collect());
    Some(format!(
        "it gets no offers from {names} until {}, because its last dropped launch would be dropped \
         there again: on {first}, {}",
        txn::format_time(until),
        obstacle.message()?
    ))
}

//! Scores an agent that fits: `PreferNoSchedule` taints, preferred affinity, soft topology spread,
//! recent failures, faults of its network, and whether the task would keep a host running.

use k8s_openapi::api::core::v1::PreferredSchedulingTerm;
use stoa_manifests::kinds::agent::{
    ADDRESS_UNAVAILABLE, NETWORK_DEGRADED, NETWORK_POLICY_UNENFORCED, NETWORK_UNAVAILABLE,
};
use stoa_manifests::selector::tolerates;

use super::PlacementRequest;
use crate::ledger::{AgentAccount, Ledger};
use crate::model::{CachedAgent, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::matches_agent;
use crate::time::UnixMillis;

/// The taint effect that only lowers an agent's score.
const PREFER_NO_SCHEDULE: &str = "PreferNoSchedule";

/// Penalty for each untolerated `PreferNoSchedule` taint. It equals the maximum affinity weight.
const TAINT_WEIGHT: i64 = 100;

/// Penalty for an agent of another cluster. It outweighs every preference of a task.
const BORROWED_WEIGHT: i64 = 1 << 32;

/// Penalty for each recent failure on the agent. It outweighs ten preferences.
const FAILURE_WEIGHT: i64 = 1_000;

/// Penalty for a task with its own address on an agent with one of [`NETWORK_CONDITIONS`]. It outweighs
/// ten failures. It is no filter, because one fault of the network can give all agents a condition.
const NETWORK_FAULT_WEIGHT: i64 = 10_000;

/// Penalty for an agent on which work could not start that has started on another. It outweighs a hundred
/// failures. It is no filter, because users can produce that evidence.
const SUSPECT_WEIGHT: i64 = 100_000;

/// Penalty for an agent that lacks the submitter's account. A run is certain to fail there, so it outweighs
/// a thousand failures elsewhere. It is no filter, because only a run shows that the account now exists.
const MISSING_ACCOUNT_WEIGHT: i64 = 1_000_000;

const NETWORK_CONDITIONS: [&str; 4] = [
    NETWORK_UNAVAILABLE,
    NETWORK_DEGRADED,
    NETWORK_POLICY_UNENFORCED,
    ADDRESS_UNAVAILABLE,
];

/// Penalty for an idle agent that its group could stop. It outweighs the default spread of Pods, but
/// not a preference of the highest weight.
const IDLE_WEIGHT: i64 = 90;

/// Returns the shape's preferred node affinity terms.
fn preferred_terms(shape: &TaskShape) -> impl Iterator<Item = &PreferredSchedulingTerm> {
    let affinity = shape.rules.as_deref();
    let affinity = affinity.and_then(|rules| rules.affinity.as_ref()?.node_affinity.as_ref());
    let terms = affinity.into_iter().flat_map(|affinity| {
        let terms = &affinity.preferred_during_scheduling_ignored_during_execution;
        terms.iter().flatten()
    });
    terms.filter(|term| term.weight > 0)
}

/// Returns the agent's penalty. Lower is better, and a negative value is a preference for the
/// agent.
pub(super) fn penalty(
    cache: &ObjectCache,
    agent: &CachedAgent,
    account: &AgentAccount,
    request: &PlacementRequest<'_>,
    now: UnixMillis,
) -> i64 {
    let one = |shape: &&TaskShape| {
        let taints = agent.taints.iter();
        let soft = taints.filter(|taint| taint.effect == PREFER_NO_SCHEDULE);
        let tolerations = request.tolerations(shape);
        let soft = soft.filter(|taint| !tolerations.iter().any(|list| tolerates(list, taint)));
        let preference =
            preferred_terms(shape).filter(|term| matches_agent(&term.preference, agent));
        let preference: i64 = preference.map(|term| i64::from(term.weight)).sum();
        let inter_task = account.with_topology_counts(cache, shape, |counts| counts.penalty(agent));
        soft.map(|_| TAINT_WEIGHT).sum::<i64>() - preference + inter_task.unwrap_or_default()
    };
    let distance = if agent.is_borrowed() {
        BORROWED_WEIGHT
    } else {
        0
    };
    let failures = request
        .failures
        .map_or(0, |failures| failures.on(&agent.name, now));
    let lacks_account = request
        .failures
        .is_some_and(|failures| failures.lacks_account(&agent.name, now));
    let namespace = request.failures.and_then(|failures| failures.namespace);
    let is_suspect =
        namespace.is_some_and(|own| cache.start_failures().is_suspect(&agent.name, own, now));
    let is_idle = account.is_removable && cache.work_on(&agent.name).next().is_none();
    let is_bridged = request.shapes.iter().any(|shape| shape.is_bridged);
    FAILURE_WEIGHT * i64::from(failures)
        + MISSING_ACCOUNT_WEIGHT * i64::from(lacks_account)
        + SUSPECT_WEIGHT * i64::from(is_suspect)
        + NETWORK_FAULT_WEIGHT * i64::from(is_bridged && has_network_fault(agent))
        + IDLE_WEIGHT * i64::from(is_idle)
        + distance
        + request.shapes.iter().map(one).sum::<i64>()
}

fn has_network_fault(agent: &CachedAgent) -> bool {
    let mut conditions = agent.conditions.iter();
    conditions.any(|condition| {
        condition.status == "True" && NETWORK_CONDITIONS.contains(&condition.kind.as_str())
    })
}

/// Whether the request would rather go to this agent than to any idle one that could be stopped.
pub(crate) fn is_better_than_idle_agent(
    cache: &ObjectCache,
    ledger: &Ledger,
    agent: &CachedAgent,
    request: &PlacementRequest<'_>,
    now: UnixMillis,
) -> bool {
    let own = penalty(cache, agent, ledger.account(&agent.name), request, now);
    own < min_penalty(cache, ledger, request) + IDLE_WEIGHT
}

/// Returns a lower bound on the penalty of any agent.
pub(super) fn min_penalty(
    cache: &ObjectCache,
    ledger: &Ledger,
    request: &PlacementRequest<'_>,
) -> i64 {
    let one = |shape: &&TaskShape| {
        let preference: i64 = preferred_terms(shape)
            .map(|term| i64::from(term.weight))
            .sum();
        let inter_task = ledger.with_topology_counts(cache, shape, |counts| counts.min_penalty());
        inter_task.unwrap_or_default() - preference
    };
    request.shapes.iter().map(one).sum()
}

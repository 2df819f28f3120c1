//! Compares the placement of a gang that needs one rack with an exhaustive search.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::cluster::{
    PromiseCluster, PromiseJob, PromisePool, PromiseResult, WholeAmounts, ensure,
};
use crate::allocator::rng::ScenarioRng;

/// Tries every assignment.
fn fits(members: &[WholeAmounts], free: &[WholeAmounts]) -> bool {
    let Some((first, rest)) = members.split_first() else {
        return true;
    };
    let mut usable = (0..free.len()).filter(|at| (0..3).all(|r| first[r] <= free[*at][r]));
    usable.any(|at| {
        let mut left = free.to_vec();
        left[at] = [0, 1, 2].map(|r| free[at][r] - first[r]);
        fits(rest, &left)
    })
}

/// The gang runs in one rack exactly if it fits in one. If it preempts, its victims are in that rack.
pub(super) fn gang_finds_its_rack(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    let preempts = rng.one_in(2);
    cluster.set_pool(PromisePool {
        preempts,
        ..PromisePool::named("a")
    })?;
    // The first letter of a name is the rack.
    let mut racks: BTreeMap<_, Vec<WholeAmounts>> = BTreeMap::new();
    for number in 0..rng.between(3, 8) {
        let rack = rng.one_of(&["x", "y", "z"]);
        let name = format!("{rack}{number}");
        let mut size = [rng.between(2, 6), rng.between(2, 8), 0];
        cluster.set_agent(&name, size, &json!({ "attributes": { "rack": rack } }))?;
        if let used @ 1.. = rng.below(3) {
            let here = json!({ "constraints": [{ "attribute": "agent", "operator": "In", "values": [name] }] });
            cluster.submit_with(PromiseJob::new(&name, "a", &[[used, 0, 0]]), &here)?;
            size[0] -= if preempts { 0 } else { used };
        }
        racks.entry(rack).or_default().push(size);
    }
    cluster.pass(1)?;
    let members: Vec<_> = (0..rng.between(2, 5))
        .map(|_| [rng.between(1, 4), rng.between(1, 4), 0])
        .collect();
    let term = json!({ "topologyKey": "rack", "labelSelector": { "matchLabels": { "stoa.dev/group": "gang" } } });
    let together =
        json!({ "podAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [term] } });
    let gang = PromiseJob {
        priority: 1,
        ..PromiseJob::new("gang", "a", &members)
    };
    cluster.submit_with(gang, &json!({ "affinity": together }))?;
    cluster.settle()?;
    let is_possible = racks.values().any(|free| fits(&members, free));
    let agents = cluster.agents_of("gang");
    let victims = cluster.evictions.iter().map(|victim| &victim.name[..1]);
    let used: BTreeSet<_> = agents
        .iter()
        .map(|agent| &agent[..1])
        .chain(victims)
        .collect();
    ensure(
        cluster.runs("gang") == is_possible && used.len() == usize::from(is_possible),
        || {
            format!(
                "it fits in a rack: {is_possible}; it runs on {agents:?}; it and its victims are in {used:?}"
            )
        },
    )
}

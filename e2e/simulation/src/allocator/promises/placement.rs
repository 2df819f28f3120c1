//! Properties of the queue order and of placement rules.

use serde_json::json;

use super::cluster::{PromiseCluster, PromiseJob, PromisePool, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;

/// Tasks and gangs that are submitted in the same second start in that order, whatever their names,
/// also after a change of leader.
pub(super) fn order_is_kept(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    cluster.set_pool(PromisePool::named("a"))?;
    let mut names = ["p", "q", "r", "s", "t"];
    rng.shuffle(&mut names);
    for name in names {
        let members = if rng.one_in(4) {
            vec![[1, 1, 0]; 2]
        } else {
            vec![[2, rng.between(1, 2), 0]]
        };
        cluster.submit(PromiseJob {
            run_s: Some(1),
            ..PromiseJob::new(name, "a", &members)
        })?;
    }
    if rng.one_in(2) {
        cluster.pass(0)?;
        cluster.change_leader();
    }
    cluster.add_agents(&[[2, 8, 0]])?;
    cluster.pass(5)?;
    let order: Vec<&str> = cluster.starts.iter().map(|(job, _)| &*job.name).collect();
    ensure(order == names, || {
        format!("submitted as {names:?}, started as {order:?}")
    })
}

/// Tasks without GPUs avoid agents with GPUs, and spreading ignores the agents that its policies
/// exclude.
pub(super) fn rules_are_honoured(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    cluster.set_pool(PromisePool::named("a"))?;
    let mut names = ["n0", "n1", "n2"];
    rng.shuffle(&mut names);
    let [special, others @ ..] = names;
    for name in others {
        cluster.set_agent(name, [4, 8, 0], &json!({}))?;
    }
    let mut fields = json!({});
    if rng.one_in(2) {
        cluster.set_agent(special, [rng.between(4, 16), 8, 2], &json!({}))?;
    } else {
        cluster.set_agent(
            special,
            [4, 8, 0],
            &json!({ "taints": [{ "key": "k", "effect": "NoSchedule" }] }),
        )?;
        fields["topologySpreadConstraints"] = json!([{
            "maxSkew": 1, "topologyKey": "agent", "whenUnsatisfiable": "DoNotSchedule",
            "nodeTaintsPolicy": "Honor", "labelSelector": { "matchLabels": { "pool": "a" } },
        }]);
    }
    for number in 0..rng.between(1, 8) {
        let name = format!("j{number}");
        cluster.submit_with(PromiseJob::new(&name, "a", &[[1, 1, 0]]), &fields)?;
        cluster.pass(0)?;
        let on = cluster.agents_of(&name);
        ensure(on.iter().any(|agent| others.contains(agent)), || {
            format!("{name} runs on {on:?}")
        })?;
    }
    Ok(())
}

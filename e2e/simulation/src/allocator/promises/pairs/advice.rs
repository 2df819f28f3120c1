//! Doing what an explanation waits for ends the wait, for every kind of workload.

use serde_json::json;

use super::PairKind;
use super::placement::{AgentBarrier, WINDOW_END_S, tolerate};
use super::scenario::{OCCUPIER, PairScenario, WAITER};
use super::workload::PairWorkload;
use crate::allocator::promises::cluster::{GRACE_S, PromiseResult, ensure};

/// The parent of both workloads' pools.
const PARENT: &str = "team";
const WAITER_POOL: &str = "team.own";

/// A pool without workloads, whose guarantee is not lent.
const KEEPER: &str = "keeper";

/// An explanation may be rewritten only every ten seconds.
const EXPLAINED_S: u64 = 12;

/// Why there is no capacity for the waiter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CapacityShortage {
    /// The occupier fills the agent.
    Full,
    /// The occupier exhausts the limit of the common parent.
    SharedLimit,
    /// The limit of the waiter's pool is less than a unit.
    OwnLimit,
    /// The rest of the agent is guaranteed to another pool.
    Guarantee,
}

type AdviceAction = fn(&mut PairScenario) -> PromiseResult;

/// What a user does if a clause of the advice contains one of these phrases.
const ACTIONS: [(&[&str], AdviceAction); 8] = [
    (&["cordon"], |it| {
        it.patch_agent("n0", &json!({ "unschedulable": false }))
    }),
    (&["taint", "tolerat"], tolerate),
    (&["maintenance", "window"], end_maintenance),
    (&["to be raised", "higher limit"], raise_limits),
    (&["guarantee"], |it| {
        it.set_pool(KEEPER, &json!({ "quota": { "lend": true } }))
    }),
    (&["to become free", "tasks of pool", "reservation"], |it| {
        it.get_mut(OCCUPIER).count = 0;
        Ok(())
    }),
    (&["more agents", "an agent", "another agent"], add_agent),
    // These happen by themselves.
    (&["offer", "to stop", "to start"], |_| Ok(())),
];

/// With up to three obstacles in the waiter's way, following `waitsFor` once makes it run. Of
/// alternatives, each must be enough.
pub(super) fn ends_the_wait(scenario: &mut PairScenario) -> PromiseResult {
    scenario.add_agents(1, 4)?;
    scenario.set_pool(PARENT, &json!({}))?;
    scenario.set_pool(WAITER_POOL, &json!({}))?;
    let waiter = scenario.waiter(2, 1);
    let waiter = PairWorkload {
        pool: WAITER_POOL,
        // The allocator can give advice only on a duration that it knows.
        expected_s: waiter.has_pending_tasks().then_some(WINDOW_END_S),
        ..waiter
    };
    let (barriers, shortage) = choose_obstacles(scenario, &waiter);
    let occupier = scenario.occupier(
        if shortage == Some(CapacityShortage::Full) {
            4
        } else {
            2
        },
        1,
    );
    scenario.start(PairWorkload {
        pool: "team.other",
        ..occupier
    })?;
    let limit = |cpus: &str| json!({ "quota": { "limits": { "cpus": cpus } } });
    match shortage {
        Some(CapacityShortage::SharedLimit) => scenario.set_pool(PARENT, &limit("2"))?,
        Some(CapacityShortage::OwnLimit) => scenario.set_pool(WAITER_POOL, &limit("1"))?,
        Some(CapacityShortage::Guarantee) => scenario.set_guarantee(KEEPER, 2, false)?,
        Some(CapacityShortage::Full) | None => {}
    }
    for barrier in barriers {
        scenario.patch_agent("n0", &barrier.spec(scenario))?;
    }
    scenario.submit(waiter)?;
    scenario.pass(EXPLAINED_S)?;
    ensure(scenario.running(WAITER) == 0, || {
        "the waiter runs in spite of the obstacles".to_owned()
    })?;
    let explanation = scenario.workloads[WAITER]
        .explanation(&scenario.cluster)
        .clone();
    scenario.cluster.log(&format!("why: {explanation}"));
    let advice = explanation["waitsFor"]
        .as_str()
        .ok_or("the waiter's status gives no advice")?;
    for step in advice
        .split("; then ")
        .flat_map(|step| step.split(", and "))
    {
        follow(scenario, step)?;
    }
    let runs = scenario.wait_until(scenario.latency_s(), |it| it.running(WAITER) > 0)?;
    ensure(runs, || format!("it still waits, after `{advice}`"))
}

/// Returns at least one obstacle.
fn choose_obstacles(
    scenario: &mut PairScenario,
    waiter: &PairWorkload,
) -> (Vec<AgentBarrier>, Option<CapacityShortage>) {
    use AgentBarrier::{Cordon, Maintenance, Taint, UpcomingMaintenance};
    use CapacityShortage::{Full, Guarantee, OwnLimit, SharedLimit};
    let choices: [&[AgentBarrier]; 7] = [
        &[],
        &[],
        &[Cordon],
        &[Taint],
        &[Maintenance],
        &[UpcomingMaintenance],
        &[Cordon, UpcomingMaintenance],
    ];
    loop {
        let barriers = scenario.rng.one_of(&choices);
        let shortage = scenario.rng.one_of(&[
            None,
            None,
            Some(Full),
            Some(SharedLimit),
            Some(OwnLimit),
            Some(Guarantee),
        ]);
        let is_blocked = shortage.is_some() || barriers.iter().any(|it| it.applies_to(waiter));
        // A drain would evict the occupier, which then competes with the waiter.
        let competes = barriers == [Maintenance] && shortage.is_some_and(|it| it != OwnLimit);
        // Nobody can know that a limit is less than a size that was never declared.
        let is_unknown = shortage == Some(OwnLimit) && waiter.is_undeclared();
        // No guarantee is kept on an agent that its pool cannot use, so a Reservation may take it.
        let is_reservable = barriers == [Taint] && !Taint.applies_to(waiter);
        if is_blocked && !competes && !is_unknown && !is_reservable {
            return (barriers.to_vec(), shortage);
        }
    }
}

/// Does what one of the step's alternatives says.
fn follow(scenario: &mut PairScenario, step: &str) -> PromiseResult {
    let actions = |clause: &str| -> Vec<AdviceAction> {
        let named = ACTIONS
            .iter()
            .filter(|(phrases, _)| phrases.iter().any(|it| clause.contains(it)));
        named.map(|(_, action)| *action).collect()
    };
    let clauses: Vec<&str> = step
        .split(", or ")
        .filter(|it| !actions(it).is_empty())
        .collect();
    ensure(!clauses.is_empty(), || {
        format!("no action is known for `{step}`")
    })?;
    let clause = scenario.rng.one_of(&clauses);
    scenario
        .cluster
        .log(&format!("the user follows `{clause}`"));
    actions(clause)
        .into_iter()
        .try_for_each(|action| action(scenario))
}

/// Cancels the maintenance window, or waits for its end.
fn end_maintenance(scenario: &mut PairScenario) -> PromiseResult {
    if scenario.rng.one_in(2) {
        return scenario.patch_agent("n0", &json!({ "maintenance": [] }));
    }
    // The controllers must see the window start.
    scenario.skip(WINDOW_END_S / 2);
    scenario.pass(GRACE_S)?;
    scenario.skip(WINDOW_END_S / 2);
    Ok(())
}

fn raise_limits(scenario: &mut PairScenario) -> PromiseResult {
    let spec = json!({ "quota": { "limits": { "cpus": "64" } } });
    [PARENT, WAITER_POOL]
        .into_iter()
        .try_for_each(|pool| scenario.set_pool(pool, &spec))
}

/// Adds an agent that suits the waiter. A daemon's Pod is for one agent, so that one is replaced.
fn add_agent(scenario: &mut PairScenario) -> PromiseResult {
    let name = if scenario.pair.waiter == PairKind::DaemonSet {
        "n0"
    } else {
        "n1"
    };
    scenario.cluster.set_agent(name, [8, 8, 0], &json!({}))
}

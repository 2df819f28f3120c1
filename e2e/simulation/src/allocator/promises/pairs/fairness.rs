//! Fair shares and starvation between two kinds of workload.

use serde_json::json;

use super::scenario::{OCCUPIER, OWN, PairScenario, WAITER};
use super::workload::PairWorkload;
use crate::allocator::promises::cluster::{PromiseResult, ensure};

/// The waiter gets the next free GPUs from a rival that has them all, although its sibling holds
/// most of the CPUs.
pub(super) fn siblings_do_not_count(scenario: &mut PairScenario) -> PromiseResult {
    scenario.cluster.add_agents(&[[16, 6, 4]])?;
    scenario.set_pool(OWN, &json!({}))?;
    let waiter = scenario.waiter(2, 1);
    // Without a size, it is not known that the waiter needs GPUs, unless no CPU is left.
    let cpus = if waiter.is_undeclared() {
        0
    } else {
        scenario.rng.one_of(&[0, 2])
    };
    let sibling = scenario.workload("sibling", scenario.pair.occupier, 2, 1);
    scenario.start(PairWorkload {
        pool: "own.cpu",
        size: [16 - 2 * cpus, 2, 0],
        ..sibling
    })?;
    let size = [cpus, 2, 2];
    let rival = scenario.occupier(2, 2);
    // As a stream, so that a Pod that ends has no successor.
    scenario.start(PairWorkload {
        size,
        run_s: Some(3_600),
        ..rival
    })?;
    scenario.submit(PairWorkload {
        pool: "own.gpu",
        size,
        ..waiter
    })?;
    scenario.get_mut(OCCUPIER).count = 3;
    scenario.pass(2)?;
    let now_s = scenario.cluster.now_s;
    scenario.get_mut(OCCUPIER).end_one(now_s);
    scenario.expect_running(WAITER, 1, scenario.latency_s())
}

/// Two endless queues, of which one unit fits at a time, get turns in proportion to their weights.
pub(super) fn pools_take_turns(scenario: &mut PairScenario) -> PromiseResult {
    const TURNS: u64 = 5;
    const RUN_S: u64 = 100;
    scenario.cluster.add_agents(&[[2, 2, 0]])?;
    let weight = scenario.rng.between(1, 2);
    scenario.set_pool(OWN, &json!({ "weight": weight }))?;
    let (occupier, waiter) = (scenario.occupier(2, 2), scenario.waiter(2, 2));
    scenario.submit(PairWorkload {
        run_s: Some(RUN_S),
        ..occupier
    })?;
    scenario.expect_running(OCCUPIER, 1, scenario.latency_s())?;
    scenario.submit(PairWorkload {
        run_s: Some(RUN_S),
        ..waiter
    })?;
    let turns = |it: &PairScenario, name: &str| it.workloads[name].starts.len() as u64;
    let within_s = TURNS * (RUN_S + scenario.latency_s());
    scenario.wait_until(within_s, |it| {
        turns(it, WAITER) + turns(it, OCCUPIER) >= TURNS
    })?;
    let (own, other) = (turns(scenario, WAITER), turns(scenario, OCCUPIER));
    let is_fair = (own * (weight + 1)).abs_diff(TURNS * weight) <= weight + 1;
    ensure(own + other == TURNS && is_fair, || {
        format!("the waiter had {own} turns and the occupier {other}, with weights {weight} and 1")
    })
}

/// A pool that opts in gets its share from an occupier that has filled the cluster, and no more.
pub(super) fn preempts_to_fair_share(scenario: &mut PairScenario) -> PromiseResult {
    let units = scenario.add_uniform_agents()? / 2;
    let weight = scenario.rng.between(1, 3);
    scenario.set_pool(
        OWN,
        &json!({ "weight": weight, "fairSharePreemption": true }),
    )?;
    let (occupier, waiter) = (scenario.occupier(2, units), scenario.waiter(2, units));
    scenario.start(occupier)?;
    scenario.maybe_add_idle_framework()?;
    scenario.submit(waiter)?;
    let due = units * weight / (weight + 1);
    scenario.expect_running(WAITER, due, due * scenario.latency_s())?;
    scenario.pass(5)?;
    scenario.expect_evicted_at_most(OCCUPIER, due * 2)
}

/// A waiter as large as the agent starts, although a stream of small units never leaves the agent
/// empty by itself.
pub(super) fn nothing_starves(scenario: &mut PairScenario) -> PromiseResult {
    const AGEING_S: u64 = 10;
    const RUN_S: u64 = 40;
    scenario.add_agents(1, 4)?;
    let weight = scenario.rng.one_of(&[1, 10]);
    scenario.set_pool(
        OWN,
        &json!({ "weight": weight, "ageing": format!("{AGEING_S}s") }),
    )?;
    let (occupier, waiter) = (scenario.occupier(2, 1), scenario.waiter(4, 1));
    let expected_s = scenario.rng.one_in(2).then_some(RUN_S);
    scenario.start(PairWorkload {
        run_s: Some(RUN_S),
        expected_s,
        ..occupier
    })?;
    scenario.skip(RUN_S / 2);
    scenario.get_mut(OCCUPIER).count = 3;
    scenario.expect_running(OCCUPIER, 2, scenario.latency_s())?;
    scenario.maybe_add_idle_framework()?;
    // A framework without a size first declines a part of the agent.
    let waves = if waiter.is_undeclared() { 2 } else { 1 };
    scenario.submit(waiter)?;
    scenario.expect_running(WAITER, 1, waves * (AGEING_S + RUN_S + scenario.latency_s()))
}

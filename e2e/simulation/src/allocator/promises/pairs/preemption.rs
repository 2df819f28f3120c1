//! Preemption between two kinds of workload.

use serde_json::json;

use super::PairKind;
use super::scenario::{MARGIN_S, OCCUPIER, OTHER, OWN, PairScenario, WAITER};
use super::workload::PairWorkload;
use crate::allocator::promises::cluster::{GRACE_S, PromiseResult, ensure};

/// Submits a waiter of one unit that may preempt the occupier: by priority in the occupier's pool,
/// or by a guarantee.
fn submit_preemptor(scenario: &mut PairScenario, cpus: u64) -> PromiseResult {
    let waiter = scenario.waiter(cpus, 1);
    // In the pool of a Reservation, the waiter would use the reserved resources.
    if waiter.has_pending_tasks()
        && !scenario.pair.has(PairKind::Reservation)
        && scenario.rng.one_in(2)
    {
        scenario.set_pool(OTHER, &json!({ "preemption": "LowerPriority" }))?;
        return scenario.submit(PairWorkload {
            pool: OTHER,
            priority: 9,
            ..waiter
        });
    }
    scenario.set_guarantee(OWN, cpus, true)?;
    scenario.submit(waiter)
}

/// The occupier runs all its units again once its preemptor has ended, also after a change of
/// leader. Every scenario fails if a part of a gang is evicted or placed.
pub(super) fn victim_returns(scenario: &mut PairScenario) -> PromiseResult {
    let (agents, cpus) = (scenario.rng.between(1, 2), scenario.rng.one_of(&[2, 4]));
    scenario.add_agents(agents, 4)?;
    let occupier = scenario.occupier(4, agents);
    scenario.start(occupier)?;
    submit_preemptor(scenario, cpus)?;
    if scenario.rng.one_in(3) {
        scenario.pass(1)?;
        scenario.cluster.change_leader();
    }
    scenario.expect_running(WAITER, 1, scenario.latency_s())?;
    scenario.get_mut(WAITER).count = 0;
    scenario.expect_running(OCCUPIER, agents, scenario.latency_s())
}

/// Of two occupiers, only the one of lower priority is preempted. Mesos tasks have no priority, so
/// that one is revocable.
pub(super) fn takes_least_important(scenario: &mut PairScenario) -> PromiseResult {
    scenario.add_agents(1, 4)?;
    let (kind, mut names) = (scenario.pair.occupier, ["first", "second"]);
    scenario.rng.shuffle(&mut names);
    let important = scenario.rng.one_of(&names);
    for name in names {
        let mut occupier = scenario.workload(name, kind, 2, 1);
        occupier.is_revocable = kind == PairKind::Mesos && name != important;
        occupier.priority = if kind != PairKind::Mesos && name == important {
            5
        } else {
            0
        };
        // Any other demand could take the revocable task first.
        if let Some(scheduler) = occupier
            .scheduler
            .as_mut()
            .filter(|_| kind == PairKind::Mesos)
        {
            scheduler.suppresses = true;
        }
        scenario.start(occupier)?;
    }
    if kind != PairKind::Mesos {
        scenario.maybe_add_idle_framework()?;
    }
    submit_preemptor(scenario, 2)?;
    scenario.expect_running(WAITER, 1, scenario.latency_s())?;
    scenario.pass(1)?;
    scenario.expect_evicted_at_most(important, 0)
}

/// Two workloads that each want the whole cluster stop preempting each other. A framework that
/// leaves the freed capacity unused causes few evictions.
pub(super) fn comes_to_an_end(scenario: &mut PairScenario) -> PromiseResult {
    const PERIOD_S: u64 = 100;
    scenario.add_agents(1, 4)?;
    for pool in [OWN, OTHER] {
        let (weight, preempts) = (scenario.rng.between(1, 3), scenario.rng.one_in(2));
        scenario.set_pool(
            pool,
            &json!({ "weight": weight, "fairSharePreemption": preempts }),
        )?;
        if pool == OWN || scenario.rng.one_in(2) {
            scenario.set_guarantee(pool, 2, true)?;
        }
    }
    let sizes = [(); 2].map(|()| scenario.rng.one_of(&[2, 2, 4]));
    let occupier = scenario.occupier(sizes[0], 4 / sizes[0]);
    let is_revocable = occupier.kind.is_framework() && scenario.rng.one_in(4);
    scenario.submit(PairWorkload {
        is_revocable,
        ..occupier
    })?;
    scenario.pass(scenario.workloads[OCCUPIER].delay_s())?;
    let mut waiter = scenario.waiter(sizes[1], 4 / sizes[1]);
    let declines = waiter.kind.is_framework() && scenario.rng.one_in(2);
    waiter
        .scheduler
        .iter_mut()
        .for_each(|scheduler| scheduler.declines = declines);
    // The backoff of a declared demand starts at ten seconds and doubles.
    let repeats_max = if declines && !waiter.is_undeclared() {
        2
    } else {
        0
    };
    scenario.submit(waiter)?;
    let settled_s = scenario.cluster.now_s + PERIOD_S;
    scenario.pass(2 * PERIOD_S)?;
    let evictions = scenario.workloads.values().flat_map(|it| &it.evictions_s);
    let mut late: Vec<u64> = evictions
        .copied()
        .filter(|at_s| *at_s > settled_s)
        .collect();
    late.dedup();
    ensure(late.len() <= repeats_max, || {
        format!("units are still evicted at {} times", late.len())
    })
}

/// A waiter that may preempt takes the unused offers instead, also if it needs two of them.
pub(super) fn offers_go_first(scenario: &mut PairScenario) -> PromiseResult {
    scenario.add_agents(1, 6)?;
    let filler = scenario.workload("filler", PairKind::Task, 2, 1);
    scenario.start(filler)?;
    let mut occupier = scenario.occupier(2, 1);
    if let Some(scheduler) = &mut occupier.scheduler {
        (scheduler.hoards, scheduler.suppresses) = (true, false);
    }
    scenario.start(occupier)?;
    if !scenario.pair.occupier.is_framework() || scenario.rng.one_in(3) {
        scenario.add_idle_framework(true)?;
    }
    let has_offer = |it: &PairScenario| {
        it.workloads
            .values()
            .flat_map(|it| &it.scheduler)
            .any(|it| !it.offers.is_empty())
    };
    scenario.wait_until(scenario.latency_s(), has_offer)?;
    scenario.get_mut("filler").count = 0;
    scenario.pass(1)?;
    let cpus = scenario.rng.one_of(&[2, 4]);
    submit_preemptor(scenario, cpus)?;
    let started = scenario.expect_running(WAITER, 1, scenario.latency_s());
    scenario.expect_evicted_at_most(OCCUPIER, 0).and(started)
}

/// A critical DaemonSet runs on every agent within the grace period, whatever fills or reserves it.
pub(super) fn critical_daemon_runs(scenario: &mut PairScenario) -> PromiseResult {
    let (agents, cpus) = (scenario.rng.between(1, 2), scenario.rng.one_of(&[2, 4]));
    scenario.add_agents(agents, 4)?;
    if scenario.rng.one_in(2) {
        scenario.set_guarantee(OTHER, agents * 4, false)?;
    }
    let occupier = scenario.occupier(cpus, agents * 4 / cpus);
    scenario.start(occupier)?;
    scenario.maybe_add_idle_framework()?;
    let daemon = scenario.waiter(2, agents);
    scenario.submit(PairWorkload {
        is_critical: true,
        priority: 2_000_001_000,
        ..daemon
    })?;
    scenario.expect_running(WAITER, agents, GRACE_S + MARGIN_S)
}

//! Order and placement between two kinds of workload.

use serde_json::{Value, json};
use stoa_controllers::txn;

use super::PairKind;
use super::scenario::{OCCUPIER, OWN, PairScenario, WAITER};
use super::workload::PairWorkload;
use crate::allocator::promises::cluster::{PromiseResult, ensure};

/// Something about an agent that keeps new units away.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AgentBarrier {
    Cordon,
    Taint,
    /// A maintenance window that has started.
    Maintenance,
    /// A window that starts before the unit is expected to end.
    UpcomingMaintenance,
}

/// When a maintenance window ends, counted from the time at which it is set.
pub(super) const WINDOW_END_S: u64 = 600;

impl AgentBarrier {
    /// Whether it keeps the workload away. A daemon tolerates cordons. A Reservation has no
    /// tolerations, and may hold a tainted agent for tasks that have them.
    pub(super) fn applies_to(self, workload: &PairWorkload) -> bool {
        match self {
            Self::Cordon | Self::Maintenance => workload.kind != PairKind::DaemonSet,
            Self::Taint => workload.kind != PairKind::Reservation,
            Self::UpcomingMaintenance => {
                workload.has_pending_tasks() && workload.expected_s.is_some()
            }
        }
    }

    /// Returns the fields of the agent's spec.
    pub(super) fn spec(self, scenario: &PairScenario) -> Value {
        let cluster = &scenario.cluster;
        let time = |after_s: u64| txn::format_time(cluster.time_ms(cluster.now_s + after_s));
        let window = |from_s| json!({ "maintenance": [{ "from": time(from_s), "until": time(WINDOW_END_S) }] });
        match self {
            Self::Cordon => json!({ "unschedulable": true }),
            Self::Taint => json!({ "taints": [{ "key": "special", "effect": "NoSchedule" }] }),
            Self::Maintenance => window(0),
            Self::UpcomingMaintenance => window(WINDOW_END_S / 2),
        }
    }
}

/// Lets the waiter tolerate the taint, through its framework or its pool.
pub(super) fn tolerate(scenario: &mut PairScenario) -> PromiseResult {
    let spec = json!({ "tolerations": [{ "key": "special", "operator": "Exists" }] });
    let PairWorkload { kind, pool, .. } = scenario.workloads[WAITER];
    if !kind.is_framework() || scenario.rng.one_in(2) {
        return scenario.set_pool(pool, &spec);
    }
    scenario.cluster.log(&format!("framework {WAITER} {spec}"));
    scenario
        .cluster
        .patch("frameworks", WAITER, &json!({ "spec": spec }))
}

/// A waiter that fits beside the occupier starts on all agents, whoever is offered the rest.
pub(super) fn what_fits_is_placed(scenario: &mut PairScenario) -> PromiseResult {
    let agents = scenario.rng.between(1, 2);
    scenario.add_agents(agents, 4)?;
    let occupier = scenario.occupier(2, 1);
    scenario.start(occupier)?;
    scenario.maybe_add_idle_framework()?;
    scenario.pass(1)?;
    let is_gang = scenario.pair.waiter == PairKind::Gang;
    let (cpus, count) = if is_gang {
        (2 * agents, 1)
    } else {
        (2, agents)
    };
    let waiter = scenario.waiter(cpus, count);
    scenario.start(waiter)?;
    scenario.expect_evicted_at_most(OCCUPIER, 0)
}

/// Of two workloads with equal shares, the one that has waited longer gets the next free capacity.
pub(super) fn order_is_kept(scenario: &mut PairScenario) -> PromiseResult {
    scenario.cluster.add_agents(&[[2, 2, 0]])?;
    let filler = scenario.workload("filler", PairKind::Task, 2, 1);
    scenario.start(filler)?;
    let mut pools = ["a", "z"];
    scenario.rng.shuffle(&mut pools);
    if !scenario.pair.has(PairKind::Reservation) && scenario.rng.one_in(2) {
        pools[1] = pools[0];
    }
    let workloads = [scenario.waiter(2, 1), scenario.occupier(2, 1)];
    for (workload, pool) in workloads.into_iter().zip(pools) {
        scenario.submit(PairWorkload { pool, ..workload })?;
        scenario.pass(2)?;
    }
    scenario.get_mut("filler").count = 0;
    scenario.wait_until(scenario.latency_s(), |it| {
        it.running(WAITER) + it.running(OCCUPIER) > 0
    })?;
    ensure(scenario.running(WAITER) == 1, || {
        "the workload that has waited longer is not the first to start".to_owned()
    })
}

/// Nothing starts on an agent that is tainted, cordoned or in maintenance, until that is tolerated
/// or over.
pub(super) fn rules_are_honoured(scenario: &mut PairScenario) -> PromiseResult {
    scenario.add_agents(1, 2)?;
    let occupier = scenario.occupier(2, 1);
    scenario.start(occupier)?;
    let waiter = PairWorkload {
        agents: vec!["n1".to_owned()],
        ..scenario.waiter(2, 1)
    };
    let mut barriers = vec![
        AgentBarrier::Cordon,
        AgentBarrier::Taint,
        AgentBarrier::Maintenance,
    ];
    barriers.retain(|barrier| barrier.applies_to(&waiter));
    let barrier = scenario.rng.one_of(&barriers);
    let spec = barrier.spec(scenario);
    scenario.cluster.set_agent("n1", [4, 4, 0], &spec)?;
    let occupier = scenario.get_mut(OCCUPIER);
    occupier.count += u64::from(barrier.applies_to(occupier));
    scenario.submit(waiter)?;
    scenario.pass(10)?;
    for (name, workload) in &scenario.workloads {
        let is_there = workload.starts.iter().any(|agents| agents.contains("n1"));
        ensure(!is_there, || {
            format!("{name} has started on an agent with {barrier:?}")
        })?;
    }
    match barrier {
        AgentBarrier::Taint => tolerate(scenario)?,
        AgentBarrier::Cordon => scenario.patch_agent("n1", &json!({ "unschedulable": false }))?,
        AgentBarrier::Maintenance | AgentBarrier::UpcomingMaintenance => {
            scenario.skip(WINDOW_END_S);
        }
    }
    scenario.expect_running(WAITER, 1, scenario.latency_s())
}

/// The successor of a deleted Pod gets its capacity, although the waiter is served first.
pub(super) fn successor_keeps_capacity(scenario: &mut PairScenario) -> PromiseResult {
    scenario.add_agents(1, 4)?;
    scenario.set_pool(OWN, &json!({ "weight": 10 }))?;
    let (successor_delay_s, occupier) = (scenario.rng.one_of(&[0, 1, 4]), scenario.occupier(2, 2));
    scenario.start(PairWorkload {
        successor_delay_s,
        ..occupier
    })?;
    scenario.maybe_add_idle_framework()?;
    let waiter = scenario.waiter(2, 1);
    scenario.submit(waiter)?;
    scenario.pass(1)?;
    let now_s = scenario.cluster.now_s;
    scenario.get_mut(OCCUPIER).end_one(now_s);
    scenario.expect_running(OCCUPIER, 2, scenario.latency_s())
}

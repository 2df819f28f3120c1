//! Nothing is evicted for work that then does not start.
//!
//! Tasks of one CPU fill the cluster. A framework that may preempt them gets work, which a limit may
//! block, and whose scheduler may be gone.

use serde_json::json;

use super::generate::{self, AgentSet, IdleNeighbour, LimitKind, SchedulerKind};
use super::library::SchedulerDeath;
use super::world::SchedulerWorld;
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;

const FRAMEWORK: &str = "f";
const OCCUPIER: &str = "o";
const POOL: &str = "a";

/// How long the framework has for its preemptions.
const OBSERVED_S: u64 = 20;

/// How long its work may then take to start.
const START_TIMEOUT_S: u64 = 40;

/// Why the framework may preempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PreemptionRight {
    Guarantee,
    FairShare,
    Priority,
}

pub(super) fn are_followed_by_starts(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    use SchedulerKind::{Builtin, Library, Mesos};
    let agents = AgentSet::draw(rng, (2, 2), (2, 3));
    let kind = rng.one_of(&[Builtin, Library, Library, Library, Mesos, Mesos]);
    let limit = LimitKind::draw(rng);
    let mut world = generate::start(cluster, rng, agents, limit)?;
    add_pools(&mut world, rng, agents, kind, limit)?;
    // A framework without work that subscribes in a full cluster preempts once, as documented.
    if kind != Mesos {
        world.add_framework(FRAMEWORK, POOL, kind, rng)?;
        world.pass(3)?;
    }
    occupy(&mut world, agents)?;
    world.add_neighbour(IdleNeighbour::draw(rng))?;

    if kind == Library && rng.one_in(2) {
        let death = rng.one_of(&SchedulerDeath::ALL);
        world.end_scheduler(FRAMEWORK, death, rng.one_in(4));
        world.pass(death.unnoticed_s() + 1)?;
    }
    if kind == Mesos {
        world.add_framework(FRAMEWORK, POOL, kind, rng)?;
        world.keep(FRAMEWORK, agents.total_cpus(), agents.task(1));
    } else {
        submit_work(&mut world, rng, agents);
    }
    let before_s = rng.one_of(&[0, 1, 3]);
    world.pass(before_s)?;
    if rng.one_in(4) {
        world.change_leader();
    }
    world.pass(OBSERVED_S - before_s)?;

    // Until a Mesos framework has launched a task, the allocator cannot know that it needs less than an agent.
    let guessed_cpus = if kind == Mesos { agents.cpus - 1 } else { 0 };
    world.pass_until(START_TIMEOUT_S, |world| check(world, guessed_cpus).is_ok())?;
    check(&world, guessed_cpus).map_err(|violation| format!("{kind:?}: {violation}"))
}

fn add_pools(
    world: &mut SchedulerWorld<'_>,
    rng: &mut ScenarioRng,
    agents: AgentSet,
    kind: SchedulerKind,
    limit: LimitKind,
) -> PromiseResult {
    use PreemptionRight::{FairShare, Guarantee, Priority};
    let right = match (kind, limit) {
        (_, LimitKind::Guarantee) => Guarantee,
        (SchedulerKind::Mesos, _) => rng.one_of(&[Guarantee, FairShare]),
        (SchedulerKind::Builtin | SchedulerKind::Library, _) => {
            rng.one_of(&[Guarantee, FairShare, Priority])
        }
    };
    // The occupier's tasks count against a quota, and against the limits of their own pool.
    let allowed = if right == Priority || matches!(limit, LimitKind::Quota(_)) {
        agents.total_cpus() + rng.between(0, 2)
    } else {
        rng.between(1, 2)
    };
    let guaranteed = if limit == LimitKind::PoolLimit {
        allowed
    } else {
        rng.between(1, agents.total_cpus())
    };

    let spec = match right {
        Guarantee => {
            json!({ "quota": { "guarantees": { "cpus": guaranteed.to_string() }, "lend": true } })
        }
        FairShare => json!({ "fairSharePreemption": true }),
        Priority => json!({ "preemption": "LowerPriority", "policy": "Priority" }),
    };
    world.add_pool(POOL, &spec)?;
    world.add_pool("b", &json!({}))?;
    let pool = if right == Priority { POOL } else { "b" };
    world.add_framework(OCCUPIER, pool, SchedulerKind::Builtin, rng)?;
    if limit == LimitKind::Guarantee {
        return Ok(());
    }
    world.limit(POOL, limit, allowed)
}

fn occupy(world: &mut SchedulerWorld<'_>, agents: AgentSet) -> PromiseResult {
    let mut spec = agents.task(1);
    spec["restartPolicy"] = "OnFailure".into();
    for n in 0..agents.total_cpus() {
        world.submit(OCCUPIER, &format!("o{n}"), 1, spec.clone())?;
    }
    let is_full = world.pass_until(START_TIMEOUT_S, |world| {
        world.running.len() as u64 == agents.total_cpus()
    })?;
    ensure(is_full, || "an idle cluster is not filled".to_owned())
}

fn submit_work(world: &mut SchedulerWorld<'_>, rng: &mut ScenarioRng, agents: AgentSet) {
    for n in 0..rng.between(1, 2) {
        let name = format!("t{n}");
        let members = rng.one_of(&[1, 1, 2, 3]);
        let mut spec = agents.task(rng.one_of(&[1, 1, 2]));
        spec["priority"] = 5.into();
        // Three members that must be apart never fit on two agents.
        if members > 1 && rng.one_in(3) {
            let selector = json!({ "matchLabels": { "stoa.dev/group": name } });
            let terms = json!([{ "topologyKey": "agent", "labelSelector": selector }]);
            let rule = json!({ "requiredDuringSchedulingIgnoredDuringExecution": terms });
            spec["affinity"] = json!({ "podAntiAffinity": rule });
        }
        if let Err(refusal) = world.submit(FRAMEWORK, &name, members, spec) {
            world.cluster.log(&format!("{name} is refused: {refusal}"));
        }
    }
}

/// The framework has started a task since the last eviction, and uses as much as was evicted.
fn check(world: &SchedulerWorld<'_>, guessed_cpus: u64) -> PromiseResult {
    let Some(last) = world.evictions.last() else {
        return Ok(());
    };
    let evicted: i64 = world.evictions.iter().map(|run| run.milli_cpus).sum();
    let started: i64 = world.starts_of(FRAMEWORK).map(|run| run.milli_cpus).sum();
    let [evicted, started] = [evicted, started].map(|milli| milli.unsigned_abs() / 1_000);
    let mut starts = world.starts_of(FRAMEWORK);
    ensure(starts.any(|run| run.at_ms >= last.at_ms), || {
        "nothing starts after an eviction".to_owned()
    })?;
    ensure(evicted <= started + guessed_cpus, || {
        format!("{evicted} CPUs are evicted for {started}")
    })
}

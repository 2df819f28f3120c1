//! Everybody gets their share: over time, each pool with a backlog runs its fair share, less one task.

use serde_json::json;

use super::generate::{self, AgentSet, IdleNeighbour, LimitKind, SchedulerKind};
use super::library::SchedulerDeath;
use super::world::SchedulerWorld;
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;

/// Shares are computed in these parts of a CPU.
const PARTS: u64 = 60;

/// The shortest and longest run of a task.
const RUN_S: (u64, u64) = (8, 12);

/// The time over which a pool's usage is averaged.
const MEASURED_S: u64 = 12;

/// How long the offer of a framework that waited is kept for it.
const PROTECTED_S: u64 = 30;

/// A pool with one framework of the same name.
#[derive(Debug)]
struct CompetingPool {
    name: String,
    weight: u64,
    guaranteed_cpus: u64,
    cpus_max: u64,
    /// Its fair share, in [`PARTS`].
    due: u64,
}

impl CompetingPool {
    fn new(name: &str, weight: u64) -> Self {
        Self {
            name: name.to_owned(),
            weight,
            guaranteed_cpus: 0,
            cpus_max: u64::MAX / PARTS,
            due: 0,
        }
    }
}

pub(super) fn are_reached(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let agents = AgentSet::draw(rng, (2, 2), (3, 3));
    let limit = rng.one_of(&LimitKind::OF_POOLS);
    let neighbour = IdleNeighbour::draw(rng);
    let mut world = generate::start(cluster, rng, agents, limit)?;
    world.run_s = Some(RUN_S);
    let pools = add_pools(&mut world, rng, agents, limit, neighbour)?;
    world.add_neighbour(neighbour)?;
    if rng.one_in(4) {
        add_dead_framework(&mut world, rng, agents)?;
    }

    world.pass(0)?;
    for pool in &pools {
        let kind = rng.one_of(&SchedulerKind::ALL);
        world.add_framework(&pool.name, &pool.name, kind, rng)?;
        // A backlog must remain when all of a pool's tasks end at once.
        let tasks = 2 * pool.due.div_ceil(PARTS) + 1;
        world.keep(&pool.name, tasks, agents.task(1));
    }
    world.pass(2)?;
    world.disturb(&pools[0].name, rng)?;
    // By then the tasks have ended that started while a competitor was away.
    world.pass(RUN_S.1)?;

    let measured = measure(&mut world, &pools);
    if measured.is_ok() || !neighbour.is_holder() {
        return measured;
    }
    // A holder's first offer may be a whole agent, which is not rescinded while it is protected.
    world.pass(PROTECTED_S - RUN_S.1 - MEASURED_S)?;
    measure(&mut world, &pools)
}

fn measure(world: &mut SchedulerWorld<'_>, pools: &[CompetingPool]) -> PromiseResult {
    let mut task_seconds = vec![0; pools.len()];
    for _ in 0..MEASURED_S {
        world.pass(1)?;
        for (pool, sum) in pools.iter().zip(&mut task_seconds) {
            let running = world.running.values();
            *sum += running.filter(|run| run.framework == pool.name).count() as u64;
        }
    }
    for (pool, sum) in pools.iter().zip(task_seconds) {
        let mean = sum * PARTS / MEASURED_S;
        world.cluster.log(&format!(
            "{} has run {mean}/{PARTS} CPUs, and is due {}/{PARTS}",
            pool.name, pool.due
        ));
        let status = world.cluster.get("frameworks", &pool.name)["status"].to_string();
        world.cluster.log(&format!("its status is {status}"));
        let has_started = world.starts_of(&pool.name).next().is_some();
        ensure(has_started, || "a pool gets nothing".to_owned())?;
        ensure(mean + PARTS >= pool.due, || {
            "a pool stays more than a task below its share".to_owned()
        })?;
    }
    Ok(())
}

/// The first pool has the limit or the guarantee.
fn add_pools(
    world: &mut SchedulerWorld<'_>,
    rng: &mut ScenarioRng,
    agents: AgentSet,
    limit: LimitKind,
    neighbour: IdleNeighbour,
) -> PromiseResult<Vec<CompetingPool>> {
    let count = rng.one_of(&[2, 2, 3]);
    let pools = (0..count).map(|n| CompetingPool::new(&format!("p{n}"), rng.between(1, 2)));
    let mut pools: Vec<_> = pools.collect();
    for pool in &pools {
        world.add_pool(&pool.name, &json!({ "weight": pool.weight }))?;
    }

    let first = &mut pools[0];
    if limit == LimitKind::Guarantee {
        first.guaranteed_cpus = rng.between(2, 4);
        let guarantees = json!({ "cpus": first.guaranteed_cpus.to_string() });
        let quota = json!({ "guarantees": guarantees, "lend": rng.one_in(2) });
        world.add_pool(
            &first.name,
            &json!({ "weight": first.weight, "quota": quota }),
        )?;
    } else if limit != LimitKind::None {
        first.cpus_max = rng.between(2, 3);
        world.limit(&first.name, limit, first.cpus_max)?;
    }

    // A holder is alive, so it has a share too. It may keep that in offers.
    pools.extend(neighbour.is_holder().then(|| CompetingPool::new("idle", 1)));
    divide(&mut pools, agents.total_cpus());
    pools.truncate(count);
    Ok(pools)
}

/// Serves the guarantees, and then always the pool with the least for its weight.
fn divide(pools: &mut [CompetingPool], cpus: u64) {
    for _ in 0..cpus * PARTS {
        let open = pools
            .iter_mut()
            .filter(|pool| pool.due < pool.cpus_max * PARTS);
        let next = open.min_by_key(|pool| {
            let has_guarantee = pool.due >= pool.guaranteed_cpus * PARTS;
            (has_guarantee, pool.due * PARTS / pool.weight)
        });
        if let Some(pool) = next {
            pool.due += 1;
        }
    }
}

/// A framework whose scheduler is gone has no share, even with pending tasks.
fn add_dead_framework(
    world: &mut SchedulerWorld<'_>,
    rng: &mut ScenarioRng,
    agents: AgentSet,
) -> PromiseResult {
    const NAME: &str = "dead";
    world.add_pool(NAME, &json!({ "weight": 3 }))?;
    world.add_framework(NAME, NAME, SchedulerKind::Library, rng)?;
    world.pass(1)?;
    let death = rng.one_of(&SchedulerDeath::ALL);
    world.end_scheduler(NAME, death, false);
    world.pass(death.unnoticed_s() + 1)?;
    world.keep(NAME, rng.one_of(&[0, 3]), agents.task(1));
    Ok(())
}

//! A well-behaved Mesos framework loses under 1 % of its launches to limits, and none as `TASK_ERROR`.

use serde_json::json;

use super::generate::{self, AgentSet, IdleNeighbour, LimitKind, SchedulerKind};
use super::mesos::LaunchLoss;
use super::world::SchedulerWorld;
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;

const FRAMEWORK: &str = "m";

/// A framework that competes for the same limit.
const SIBLING: &str = "s";
const POOL: &str = "a";

/// The framework stops launching after this many have started.
const STARTS: usize = 8;

const TIMEOUT_S: u64 = 90;

pub(super) fn survive_limits(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let agents = AgentSet::draw(rng, (2, 3), (2, 3));
    let limit = LimitKind::draw(rng);
    let allowed = rng.between(1, 3);
    let mut world = generate::start(cluster, rng, agents, limit)?;
    world.run_s = Some((2, 5));
    world.add_pool(POOL, &json!({}))?;
    world.limit(POOL, limit, allowed)?;
    world.add_neighbour(IdleNeighbour::draw(rng))?;
    world.pass(0)?;
    world.add_framework(FRAMEWORK, POOL, SchedulerKind::Mesos, rng)?;
    let mut spec = agents.task(1);
    // An offer then has room for many more tasks than a count allows.
    if matches!(limit, LimitKind::MaxRunning | LimitKind::Quota("pods")) {
        spec["resources"]["cpus"] = rng.pick("0.25|0.25|1").into();
    }
    world.keep(FRAMEWORK, allowed + rng.between(1, 4), spec);
    if allowed > 1 && rng.one_in(3) {
        world.add_framework(SIBLING, POOL, rng.one_of(&SchedulerKind::ALL), rng)?;
        world.keep(SIBLING, 1, agents.task(1));
    }

    for count in [STARTS / 2, STARTS] {
        let has_started = world.pass_until(TIMEOUT_S, |world| {
            world.starts_of(FRAMEWORK).count() >= count
        })?;
        check_losses(&world)?;
        ensure(has_started, || "it stops getting capacity".to_owned())?;
        if rng.one_in(6) {
            world.change_leader();
        }
    }

    // A launch that waits must start.
    for scheduler in world.mesos.values_mut() {
        scheduler.backlog.wanted = 0;
    }
    let have_started = world.pass_until(TIMEOUT_S, |world| {
        let mut alive = world.mesos[FRAMEWORK].backlog.alive.iter();
        alive.all(|task| world.running.contains_key(task))
    })?;
    check_losses(&world)?;
    ensure(have_started, || "a launch never starts".to_owned())
}

fn check_losses(world: &SchedulerWorld<'_>) -> PromiseResult {
    let scheduler = &world.mesos[FRAMEWORK];
    let mut losses = scheduler.losses.iter();
    if let Some((_, message)) = losses.find(|(loss, _)| *loss == LaunchLoss::Error) {
        return Err(format!("it gets TASK_ERROR: {message}"));
    }

    // An offer may be rescinded for a sibling's work. Without one, only the limit wants it back.
    let has_sibling = !world.cluster.get("frameworks", SIBLING).is_null();
    let mut to_limits = scheduler.losses.iter().filter(|(loss, _)| match loss {
        LaunchLoss::Error | LaunchLoss::Dropped => true,
        LaunchLoss::Rescinded => !has_sibling,
        LaunchLoss::LeaderChanged => false,
    });
    let Some((_, message)) = to_limits.next() else {
        return Ok(());
    };
    let lost = 1 + to_limits.count();
    let launched = scheduler.backlog.created;
    ensure(lost * 100 < launched, || {
        format!("it loses {lost} of {launched} launches: {message}")
    })
}

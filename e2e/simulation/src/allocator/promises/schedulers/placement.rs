//! A library scheduler with the default score places as well as the built-in one, and in its order.
//!
//! Each scenario runs with both schedulers.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::generate::{self, AgentSet, IdleNeighbour, LimitKind, SchedulerKind};
use super::world::SchedulerWorld;
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;

const FRAMEWORK: &str = "f";
const POOL: &str = "a";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Long enough for an offer that is protected for 30 s, and for the next.
const START_TIMEOUT_S: u64 = 70;

pub(super) fn matches_builtin(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    if rng.one_in(2) {
        places_as_well(cluster, rng)
    } else {
        keeps_order(cluster, rng)
    }
}

/// What the replicas prefer.
#[derive(Clone, Copy, Debug)]
enum SoftRule {
    /// The pool's `placement`.
    SpreadPool,
    PackPool,
    /// Each has its topology key.
    AntiAffinity(&'static str),
    SpreadConstraint(&'static str),
    /// A node affinity for the rack `r1`.
    Rack,
}

impl SoftRule {
    fn draw(rng: &mut ScenarioRng) -> Self {
        let key = rng.pick("agent|rack");
        rng.one_of(&[
            Self::SpreadPool,
            Self::PackPool,
            Self::AntiAffinity(key),
            Self::SpreadConstraint(key),
            Self::Rack,
        ])
    }

    fn add_to(self, spec: &mut Value, labels: &Value) {
        let term = |key| json!({ "topologyKey": key, "labelSelector": { "matchLabels": labels } });
        match self {
            Self::SpreadPool | Self::PackPool => {}
            Self::AntiAffinity(key) => {
                let terms = json!([{ "weight": 100, "podAffinityTerm": term(key) }]);
                spec["affinity"] = json!({ "podAntiAffinity": { PREFERRED: terms } });
            }
            Self::SpreadConstraint(key) => {
                let mut constraint = term(key);
                constraint["maxSkew"] = 1.into();
                constraint["whenUnsatisfiable"] = "ScheduleAnyway".into();
                spec["topologySpreadConstraints"] = json!([constraint]);
            }
            Self::Rack => {
                let rack = json!({ "key": "rack", "operator": "In", "values": ["r1"] });
                let terms =
                    json!([{ "weight": 100, "preference": { "matchExpressions": [rack] } }]);
                spec["affinity"] = json!({ "nodeAffinity": { PREFERRED: terms } });
            }
        }
    }

    /// Returns how badly a placement follows the rule.
    fn penalty(self, placed: &[ReplicaPlace]) -> usize {
        let mut counts = BTreeMap::<&str, usize>::new();
        for ReplicaPlace { agent, rack } in placed {
            let is_by_rack = matches!(
                self,
                Self::Rack | Self::AntiAffinity("rack") | Self::SpreadConstraint("rack")
            );
            let domain = if is_by_rack { rack } else { agent };
            *counts.entry(domain).or_default() += 1;
        }
        match self {
            Self::SpreadPool | Self::AntiAffinity(_) | Self::SpreadConstraint(_) => {
                counts.values().map(|count| count * count).sum()
            }
            Self::PackPool => counts.len(),
            Self::Rack => counts.get("r0").copied().unwrap_or(0),
        }
    }
}

struct ReplicaPlace {
    agent: String,
    rack: String,
}

fn places_as_well(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let rule = SoftRule::draw(rng);
    let mut reference = PromiseCluster::default();
    let same = &mut ScenarioRng(rng.0);
    let builtin = place_replicas(&mut reference, same, rule, SchedulerKind::Builtin);
    let builtin = builtin.map_err(|violation| format!("built in, {violation}"))?;
    let library = place_replicas(cluster, rng, rule, SchedulerKind::Library)?;

    let agents = Vec::from_iter(builtin.iter().map(|place| &place.agent));
    cluster.log(&format!("the built-in scheduler uses {agents:?}"));
    ensure(rule.penalty(&library) <= rule.penalty(&builtin), || {
        format!("it follows {rule:?} worse")
    })
}

fn place_replicas(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
    rule: SoftRule,
    kind: SchedulerKind,
) -> PromiseResult<Vec<ReplicaPlace>> {
    let agents = AgentSet::draw(rng, (2, 4), (4, 8));
    let count = rng.between(2, 4);
    let limit = LimitKind::draw(rng);
    let mut world = generate::start(cluster, rng, agents, limit)?;
    let is_packed = matches!(rule, SoftRule::PackPool);
    let placement = if is_packed { "Pack" } else { "Spread" };
    world.add_pool(POOL, &json!({ "placement": placement }))?;
    world.limit(POOL, limit, count + rng.one_of(&[0, 1, 3]))?;
    world.add_neighbour(IdleNeighbour::draw(rng))?;
    world.pass(0)?;
    world.add_framework(FRAMEWORK, POOL, kind, rng)?;
    world.pass(rng.one_of(&[0, 1, 6]))?;

    let mut spec = agents.task(1);
    if rng.one_in(3) {
        rule.add_to(&mut spec, &json!({ "stoa.dev/group": "web" }));
        world.submit(FRAMEWORK, "web", count, spec)?;
    } else {
        rule.add_to(&mut spec, &json!({ "app": "web" }));
        for n in 0..count {
            world.submit(FRAMEWORK, &format!("web-{n}"), 1, spec.clone())?;
        }
    }
    world.disturb(FRAMEWORK, rng)?;
    let all_run = world.pass_until(START_TIMEOUT_S, |world| world.running.len() as u64 == count)?;
    ensure(all_run, || "the replicas do not start".to_owned())?;

    let places = world.running.values().map(|run| {
        let rack = &world.cluster.get("agents", &run.agent)["spec"]["attributes"]["rack"];
        ReplicaPlace {
            agent: run.agent.clone(),
            rack: rack.as_str().unwrap_or_default().to_owned(),
        }
    });
    Ok(places.collect())
}

/// The tasks end one unit at a time, once both schedulers have started the same ones.
fn keeps_order(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let neighbour = IdleNeighbour::draw(rng);
    // Which of several sizes fits first depends on when a neighbour returns its offers.
    let has_sizes = neighbour == IdleNeighbour::Absent;
    let mut reference = PromiseCluster::default();
    let same = &mut ScenarioRng(rng.0);
    let mut builtin = queue_world(&mut reference, same, SchedulerKind::Builtin)?;
    let mut library = queue_world(cluster, rng, SchedulerKind::Library)?;
    library.add_neighbour(neighbour)?;
    library.pass(0)?;
    submit_queue(&mut builtin, same, has_sizes)?;
    submit_queue(&mut library, rng, has_sizes)?;

    let started = |world: &SchedulerWorld<'_>| -> BTreeSet<String> {
        world.starts.iter().map(|run| run.task.clone()).collect()
    };
    loop {
        builtin.pass(0)?;
        let expected = started(&builtin);
        library.disturb(FRAMEWORK, rng)?;
        library.pass_until(START_TIMEOUT_S, |world| {
            world.starts.len() >= expected.len()
        })?;
        let found = started(&library);
        if found != expected {
            let step = format!("the built-in scheduler has started {expected:?}");
            library.cluster.log(&step);
            let is_slower = found.is_subset(&expected);
            let violation = if is_slower { "less" } else { "other tasks" };
            return Err(format!("it starts {violation} than the built-in one"));
        }

        let Some(first) = builtin.running.keys().next() else {
            return Ok(());
        };
        let unit = first.split('-').next().unwrap_or_default().to_owned();
        for task in expected.iter().filter(|task| task.starts_with(&unit)) {
            builtin.finish(task);
            library.finish(task);
        }
    }
}

fn queue_world<'a>(
    cluster: &'a mut PromiseCluster,
    rng: &mut ScenarioRng,
    kind: SchedulerKind,
) -> PromiseResult<SchedulerWorld<'a>> {
    let limit = rng.one_of(&LimitKind::OF_POOLS);
    let cpus = if limit == LimitKind::None { 1 } else { 3 };
    let agents = AgentSet {
        has_memory: false,
        ..AgentSet::draw(rng, (2, 2), (cpus, cpus))
    };
    let mut world = generate::start(cluster, rng, agents, limit)?;
    let policy = rng.pick("Fifo|Priority|Priority|ShortestJobFirst|LimitedPrice");
    world.add_pool(POOL, &json!({ "policy": policy }))?;
    world.limit(POOL, limit, rng.between(1, 2))?;
    world.add_framework(FRAMEWORK, POOL, kind, rng)?;
    Ok(world)
}

fn submit_queue(
    world: &mut SchedulerWorld<'_>,
    rng: &mut ScenarioRng,
    has_sizes: bool,
) -> PromiseResult {
    // A gang's tasks are created a step after its group. Whichever scheduler acted in between would see another queue.
    if has_sizes {
        set_cordons(world, true)?;
    }
    for n in 0..rng.between(3, 4) {
        let (members, cpus) = if has_sizes {
            rng.one_of(&[(1, 1), (1, 1), (1, 2), (2, 1)])
        } else {
            (1, 1)
        };
        let spec = json!({
            "command": ["true"],
            "resources": { "cpus": cpus.to_string() },
            "priority": rng.below(4),
            "bid": rng.between(1, 4),
            "expectedDuration": format!("{}h", rng.between(1, 4)),
        });
        world.submit(FRAMEWORK, &format!("t{n}"), members, spec)?;
    }
    if has_sizes {
        world.pass(0)?;
        set_cordons(world, false)?;
    }
    Ok(())
}

fn set_cordons(world: &mut SchedulerWorld<'_>, is_cordoned: bool) -> PromiseResult {
    let patch = json!({ "spec": { "unschedulable": is_cordoned } });
    let agents = Vec::from_iter(world.cluster.agents.keys().cloned());
    let mut agents = agents.iter();
    agents.try_for_each(|agent| world.cluster.patch("agents", agent, &patch))
}

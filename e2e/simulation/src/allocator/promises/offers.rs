//! The promises about offers, each for one kind of scheduler: one that accepts at random, one that
//! accepts whatever fits, and one that never responds.
//!
//! Meanwhile the leader changes, and watch events arrive late. The promises take turns:
//!
//! | a scheduler that | promise |
//! |---|---|
//! | accepts at random | it breaks no rule of agents, pools, reservations or other tasks |
//! | accepts whatever fits | it finishes every task that the built-in scheduler finishes |
//! | never responds | other frameworks' replicas are as well spread as without it |
//!
//! One seed in 50 runs on the API server's verbs, and the others on its model. `cargo test` runs
//! the first 12 seeds. The system tier continues up to 600, or runs `STOA_SEEDS=FROM..TO`.
//! `tests/scenarios/obstacles.rs` crosses every placement obstacle with every way to launch a task.

mod generate;
mod rules;
mod scheduler;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};
use stoa_controllers::event::Event;

use super::PromiseCheck;
use super::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;
use crate::allocator::{ControllerSimulation, ScenarioBackend, resources};
use rules::{active_tasks, name, text};

pub(super) const OFFER_PROMISES: [(&str, PromiseCheck); 3] = [
    ("an accept breaks no rule", accepts_break_no_rule),
    ("what fits is offered", what_fits_is_offered),
    ("unused offers change no placement", replicas_stay_spread),
];

/// One seed in this many is audited. The audit is slow.
const AUDIT_INTERVAL: u64 = 5;

/// One seed in this many runs on the real verbs, which are slower than the model.
const VERBS_INTERVAL: u64 = 50;

/// The interval at which a scheduler responds. What it has declined can be offered again by then.
const ROUND_S: u64 = 2;

/// Enough rounds for four offers in a row to expire.
const ROUNDS_MAX: u64 = 60;

/// Only the first rounds have faults, so that the others must make progress.
const FAULTY_ROUNDS: u64 = 4;

/// Every rule holds after each write, however little of the earlier ones the allocator has seen.
fn accepts_break_no_rule(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    start(cluster, rng);
    let rules = generate::cluster(cluster, rng, "external")?;
    for round in 0..rng.one_of(&[1, 1, 2]) {
        pass(cluster, ROUND_S * u64::from(round > 0 || rng.one_in(4)))?;
        for action in 0..5 {
            let new_name = format!("x{round}{action}");
            match rng.below(8) {
                0 => {
                    let framework = rng.pick("sibling|other");
                    let task = generate::task(cluster, rng, &rules, &new_name, framework)?;
                    cluster.put("Task", task)?;
                    deliver_some(cluster, rng)?;
                }
                1 => disturb(cluster, rng)?,
                _ => scheduler::accept_at_random(cluster, rng, &rules, &new_name)?,
            }
            rules::check(cluster)?;
        }
        deliver_all(cluster)?;
        rules::check(cluster)?;
        // The end of a task may leave any skew.
        finish(cluster, |task| {
            round == 0 && task["metadata"]["labels"]["app"] != "spread" && rng.one_in(2)
        })?;
    }
    Ok(())
}

/// Every task ends, so whether one can run does not depend on the order of the others.
fn what_fits_is_offered(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    start(cluster, rng);
    let mut builtin = unaudited();
    generate::cluster(&mut builtin, &mut ScenarioRng(rng.0), "")?;
    let mut left = BTreeSet::new();
    loop {
        deliver_all(&mut builtin)?;
        rules::check(&builtin)?;
        let finished = finish(&mut builtin, |_| true)?;
        let is_done = finished.is_empty() || scheduler::pending_units(&builtin).is_empty();
        left.extend(finished);
        if is_done {
            break;
        }
    }
    generate::cluster(cluster, rng, "external")?;
    for round in 0..ROUNDS_MAX {
        pass(cluster, ROUND_S * round.min(1))?;
        if round < FAULTY_ROUNDS {
            disturb(cluster, rng)?;
        }
        scheduler::accept_what_fits(cluster)?;
        rules::check(cluster)?;
        left = &left - &finish(cluster, |_| round >= FAULTY_ROUNDS || !rng.one_in(4))?;
        if left.is_empty() {
            return Ok(());
        }
    }
    for task in &left {
        let waiting = &cluster.get("tasks", task)["status"]["waiting"];
        cluster.log(&format!("{task} waits: {waiting}"));
    }
    Err(format!("only the built-in scheduler finishes {left:?}"))
}

fn replicas_stay_spread(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    start(cluster, rng);
    let alone = place_replicas(&mut unaudited(), &mut ScenarioRng(rng.0), None)?;
    let mut faults = ScenarioRng(!rng.0);
    let beside = place_replicas(cluster, rng, Some(&mut faults))?;
    let crowding = |counts: &[u64]| counts.iter().map(|count| count * count).sum::<u64>();
    ensure(crowding(&beside) <= crowding(&alone), || {
        format!("the replicas are spread as {beside:?}, and without the framework as {alone:?}")
    })
}

/// Returns the number of replicas in each domain that has any. `faults` adds the framework.
fn place_replicas(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
    mut faults: Option<&mut ScenarioRng>,
) -> PromiseResult<Vec<u64>> {
    generate::idle_cluster(cluster, rng)?;
    if let Some(faults) = &mut faults {
        generate::silent_framework(cluster, faults)?;
        // Its offers are new, unused, or the successors of expired ones.
        pass(cluster, faults.one_of(&[0, 2, 6, 20, 31]))?;
    }
    let count = rng.between(2, 4);
    let key = generate::replicas(cluster, rng, count)?;
    for round in 0..ROUNDS_MAX {
        if let Some(faults) = faults.as_mut().filter(|_| round < FAULTY_ROUNDS) {
            disturb(cluster, faults)?;
        }
        deliver_all(cluster)?;
        let mut counts = BTreeMap::new();
        for task in active_tasks(cluster) {
            *counts.entry(rules::domain(cluster, task, key)).or_insert(0) += 1;
        }
        if counts.values().sum::<u64>() == count {
            return Ok(counts.into_values().collect());
        }
        tick(cluster, ROUND_S);
    }
    Err("the replicas do not start".to_owned())
}

fn start(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) {
    if rng.one_in(VERBS_INTERVAL) {
        cluster.log("the server runs the real verbs");
        cluster.sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    }
    cluster.sim.is_audited = rng.one_in(AUDIT_INTERVAL);
}

fn unaudited() -> PromiseCluster {
    let mut cluster = PromiseCluster::default();
    cluster.sim.is_audited = false;
    cluster
}

fn deliver_all(cluster: &mut PromiseCluster) -> PromiseResult {
    cluster.sim.run_until_idle().map_err(|it| it.to_string())
}

/// Runs a step of the allocator while some watches are behind. Its writes may stay on their way.
fn deliver_some(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let late = rng.pick("tasks|offers|tasks, offers|no kind");
    let is_served = rng.one_in(2);
    cluster.log(&format!("a step, behind on {late}; served: {is_served}"));
    for resource in resources().filter(|it| !late.contains(it)) {
        while cluster.sim.deliver(resource) {}
    }
    cluster.sim.step().map_err(|it| it.to_string())?;
    while is_served && cluster.sim.serve() {}
    Ok(())
}

fn disturb(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    if rng.one_in(4) {
        cluster.change_leader();
    }
    deliver_some(cluster, rng)
}

fn tick(cluster: &mut PromiseCluster, seconds: u64) {
    cluster.set_clock(cluster.now_s + seconds);
    cluster.sim.core.handle(Event::Tick, cluster.sim.now_ms());
}

fn pass(cluster: &mut PromiseCluster, seconds: u64) -> PromiseResult {
    deliver_all(cluster)?;
    if seconds == 0 {
        return Ok(());
    }
    tick(cluster, seconds);
    deliver_all(cluster)
}

/// Finishes the selected active tasks of the framework under test, and returns their names.
fn finish(
    cluster: &mut PromiseCluster,
    mut selects: impl FnMut(&Value) -> bool,
) -> PromiseResult<BTreeSet<String>> {
    let own = active_tasks(cluster).filter(|it| text(it, "framework") == generate::FRAMEWORK);
    let selected = own.filter(|task| selects(task));
    let names: BTreeSet<_> = selected.map(|task| name(task).to_owned()).collect();
    for name in &names {
        cluster.log(&format!("finish {name}"));
        cluster.patch("tasks", name, &json!({ "status": { "state": "Finished" } }))?;
    }
    Ok(names)
}

//! A scheduler's own score decides, also beside a framework that holds all offers.
//!
//! The system tier checks that a locality scheduler runs 95 % of 2,000 tasks beside their data, on
//! 50 agents.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::json;
use stoa_framework::{AcceptRefusal, FrameworkScheduler, ResourceExt, Round};
use stoa_simulator::scheduler::SimulatedScheduler;

use super::generate::{AgentSet, IdleNeighbour};
use super::library::LibraryScheduler;
use super::world::SchedulerWorld;
use crate::allocator::promises::cluster::{PromiseCluster, ensure};
use crate::allocator::promises::requests::object_key;
use crate::allocator::rng::ScenarioRng;

const FRAMEWORK: &str = "locality";

/// The time between two batches of tasks. Each has one task for each agent, on average.
const BATCH_INTERVAL_S: u64 = 10;

/// As in the library's example: a task runs on the agent in its label `data`, or anywhere once none
/// could for 20 seconds.
#[derive(Default)]
struct LocalityScheduler {
    stalled_since: Option<Timestamp>,
}

impl FrameworkScheduler for LocalityScheduler {
    fn schedule(&mut self, round: &mut Round<'_>) {
        let since = *self.stalled_since.get_or_insert(round.now());
        self.stalled_since.take_if(|_| round.pending.is_empty());
        for unit in &round.pending {
            let launch = unit.best_fit_by(&mut round.offers, |task, offer| {
                (task.labels().get("data")? == &offer.spec().agent).then_some(1.0)
            });
            match launch {
                Ok(()) => self.stalled_since = None,
                Err(_) => round.wait(unit, "waits for the agent that has its data"),
            }
        }
        if self.stalled_since.is_some() && round.now().duration_since(since).as_secs() >= 20 {
            for unit in &round.pending {
                unit.best_fit(&mut round.offers).ok();
            }
        }
    }

    fn on_refusal(&mut self, _name: &str, _refusal: &AcceptRefusal) {}
}

/// Runs batches of tasks whose data is on random agents, beside a framework that holds all offers.
/// Returns how many start on the agent that has their data.
///
/// # Errors
/// A task does not start.
pub fn tasks_beside_their_data(agent_count: u64, task_count: u64) -> Result<usize, String> {
    let mut cluster = PromiseCluster::default();
    cluster.sim.is_audited = false;
    let mut world = SchedulerWorld::new(&mut cluster, 0);
    let agents = AgentSet {
        count: agent_count,
        cpus: 4,
        has_memory: false,
    };
    world.add_agents(agents)?;
    world.add_neighbour(IdleNeighbour::Holder {
        offer_timeout: "1h",
    })?;
    world.pass(1)?;
    start_scheduler(&mut world)?;
    world.run_s = Some((5, 15));

    let mut rng = ScenarioRng(0);
    let mut data = BTreeMap::new();
    for n in 0..task_count {
        let name = format!("t{n}");
        let agent = format!("n{}", rng.below(agent_count));
        let mut task = json!({ "metadata": { "name": name, "labels": { "data": agent } } });
        task["spec"] = agents.task(1);
        task["spec"]["framework"] = FRAMEWORK.into();
        world.cluster.put("Task", task)?;
        data.insert(name, agent);
        if (n + 1).is_multiple_of(agent_count) {
            world.pass(BATCH_INTERVAL_S)?;
        }
    }
    let have_started = world.pass_until(3_600, |world| world.starts.len() == data.len())?;
    ensure(have_started, || {
        format!("only {} tasks start", world.starts.len())
    })?;

    let starts = world.starts.iter();
    Ok(starts.filter(|run| data[&run.task] == run.agent).count())
}

fn start_scheduler(world: &mut SchedulerWorld<'_>) -> Result<(), String> {
    world.add_pool(FRAMEWORK, &json!({}))?;
    let spec = json!({ "pool": FRAMEWORK, "scheduler": "External" });
    world.put_framework(FRAMEWORK, &spec)?;

    let objects = world.cluster.sim.server.objects();
    let key = object_key("frameworks", FRAMEWORK);
    let instance = SimulatedScheduler::library(objects, &key, Box::<LocalityScheduler>::default());
    let mut instance = instance.ok_or("the framework is missing")?;
    instance.round_ms = 250;
    let scheduler = LibraryScheduler::new(FRAMEWORK, instance);
    world.libraries.insert(FRAMEWORK.to_owned(), scheduler);
    Ok(())
}

//! Schedulers that know no placement rule. They compare sizes at most, and leave the rest to Stoa.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::generate::{self, ChosenRules, FRAMEWORK};
use super::rules::{name, text, total};
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult};
use crate::allocator::promises::requests::object_key;
use crate::allocator::rng::ScenarioRng;

/// Shorter than a round, so that the scheduler's own filters keep no gang from its offers.
const REFUSE_S: u64 = 1;

/// The tasks of one transaction, by agent.
type TasksByAgent<'a> = BTreeMap<String, Vec<&'a Value>>;

/// Sends one transaction with pending tasks or a new one, on any offered agents.
pub(super) fn accept_at_random(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
    rules: &ChosenRules,
    new_name: &str,
) -> PromiseResult {
    if open_offers(cluster).next().is_none() {
        return Ok(());
    }
    let mut units = pending_units(cluster);
    rng.shuffle(&mut units);
    units.truncate(rng.one_of(&[0, 1, 1, 1, 2]));
    if units.is_empty() {
        units.push(vec![generate::task(
            cluster, rng, rules, new_name, FRAMEWORK,
        )?]);
    }
    let tasks = units.concat();
    let mut choices = assignments(cluster, &tasks);
    if !rng.one_in(8) {
        choices.retain(|choice| fits(cluster, choice));
    }
    if !choices.is_empty() {
        launch(cluster, &rng.one_of(&choices));
    }
    Ok(())
}

/// Tries each pending task and gang wherever the offers are large enough, and declines the rest.
pub(super) fn accept_what_fits(cluster: &mut PromiseCluster) -> PromiseResult {
    for unit in pending_units(cluster) {
        for choice in assignments(cluster, &unit) {
            if fits(cluster, &choice) && launch(cluster, &choice) {
                break;
            }
        }
    }
    let unused = open_offers(cluster).map(|it| (object_key("offers", name(it)), describe(it)));
    for (offer, description) in unused.collect::<Vec<_>>() {
        cluster.log(&format!("decline {description}"));
        let sent = cluster
            .sim
            .reply(&offer, "decline", json!({ "refuseSeconds": REFUSE_S }));
        sent.map_err(|problem| problem.to_string())?;
    }
    Ok(())
}

/// Returns the pending tasks, with the members of a gang together.
pub(super) fn pending_units(cluster: &PromiseCluster) -> Vec<Vec<Value>> {
    let mut units: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    for task in cluster.sim.server.all("tasks") {
        if text(task, "framework") == FRAMEWORK && text(task, "agent").is_empty() {
            let unit = task["spec"]["group"].as_str().unwrap_or(name(task));
            units.entry(unit).or_default().push(task.clone());
        }
    }
    units.into_values().collect()
}

/// Returns every way to put the tasks on the offered agents.
fn assignments<'a>(cluster: &PromiseCluster, tasks: &'a [Value]) -> Vec<TasksByAgent<'a>> {
    let agents: BTreeSet<_> = open_offers(cluster).map(|it| text(it, "agent")).collect();
    let mut all = vec![TasksByAgent::new()];
    for task in tasks {
        for partial in std::mem::take(&mut all) {
            for agent in &agents {
                let mut choice = partial.clone();
                choice.entry((*agent).to_owned()).or_default().push(task);
                all.push(choice);
            }
        }
    }
    all
}

fn fits(cluster: &PromiseCluster, choice: &TasksByAgent<'_>) -> bool {
    choice.iter().all(|(agent, tasks)| {
        ["cpus", "mem"].into_iter().all(|resource| {
            let offers = open_offers(cluster).filter(|it| text(it, "agent") == agent);
            total(tasks.iter().copied(), resource) <= total(offers, resource)
        })
    })
}

/// Accepts all offers of the chosen agents in one transaction. Returns whether it was committed.
fn launch(cluster: &mut PromiseCluster, choice: &TasksByAgent<'_>) -> bool {
    let mut accepts = Vec::new();
    let mut parts = Vec::new();
    for (agent, tasks) in choice {
        let offers = || open_offers(cluster).filter(|it| text(it, "agent") == agent);
        let launched = Vec::from_iter(tasks.iter().map(|it| name(it))).join(", ");
        parts.push(format!(
            "{launched} on {}",
            Vec::from_iter(offers().map(describe)).join(" + ")
        ));
        let entries = tasks.iter().map(|task| match task["metadata"].get("uid") {
            Some(_) => json!({ "name": name(task) }),
            None => json!({ "metadata": task["metadata"], "spec": task["spec"] }),
        });
        let names = Vec::from_iter(offers().map(name));
        let tasks = Value::from_iter(entries);
        let body = json!({ "tasks": tasks, "offers": names[1..], "refuseSeconds": REFUSE_S });
        accepts.push((object_key("offers", names[0]), body));
    }
    let result = cluster.sim.accept(&accepts);
    let parts = parts.join(" and ");
    cluster.log(&match &result {
        Ok(()) => format!("launched {parts}"),
        Err(failure) => format!("refused {parts}: {}", failure.message),
    });
    result.is_ok()
}

fn open_offers(cluster: &PromiseCluster) -> impl Iterator<Item = &Value> {
    let offers = cluster.sim.server.all("offers");
    offers.filter(|offer| {
        offer["status"]["phase"]
            .as_str()
            .is_none_or(|it| it == "Open")
    })
}

fn describe(offer: &Value) -> String {
    let resources = &offer["spec"]["resources"];
    format!(
        "{} {resources}{}",
        text(offer, "agent"),
        text(offer, "reservation")
    )
}

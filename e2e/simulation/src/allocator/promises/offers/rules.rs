//! Judges the active tasks by the rules that `generate.rs` writes, from the objects alone.

use serde_json::Value;
use stoa_manifests::resources::Milli;

use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, ensure};

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Fails if an active task is where a rule forbids it.
pub(super) fn check(cluster: &PromiseCluster) -> PromiseResult {
    let all: Vec<&Value> = active_tasks(cluster).collect();
    for task in &all {
        let rules = agent_rules(cluster, task, &all).into_iter();
        let rules = rules.chain(pool_rules(cluster, task, &all));
        for (rule, holds) in rules.chain(inter_task_rules(cluster, task, &all)) {
            ensure(holds, || {
                format!("a task on {} breaks {rule}", text(task, "agent"))
            })?;
        }
    }
    Ok(())
}

fn agent_rules(
    cluster: &PromiseCluster,
    task: &Value,
    all: &[&Value],
) -> [(&'static str, bool); 6] {
    let spec = &task["spec"];
    let agent = cluster.get("agents", text(task, "agent"));
    let here = || {
        all.iter()
            .copied()
            .filter(|it| it["spec"]["agent"] == spec["agent"])
    };
    let reservation = cluster.get("reservations", "r");
    let is_excluded = |task: &Value| {
        text(task, "pool") != text(reservation, "pool")
            || !["", text(task, "framework")].contains(&text(reservation, "framework"))
    };
    let is_reserved = reservation["status"]["agents"][0] == spec["agent"];
    let excluded = here().filter(|it| is_excluded(it));
    let capacity = &agent["status"]["allocatable"];
    let port = |task: &Value| task["spec"]["ports"][0]["containerPort"].as_u64();
    let constraint = &spec["constraints"][0];
    let attribute = constraint["attribute"].as_str();
    [
        ("the agent's capacity", fits(here(), capacity)),
        (
            "a reservation",
            !is_reserved || fits(excluded.chain([reservation]), capacity),
        ),
        (
            "a reservation's owner",
            spec["reservation"].is_null() || !is_excluded(task),
        ),
        (
            "a taint",
            agent["spec"]["taints"][0].is_null() || !spec["tolerations"][0].is_null(),
        ),
        (
            "its constraint",
            attribute.is_none_or(|key| constraint["values"][0] == domain(cluster, task, key)),
        ),
        (
            "a host port",
            port(task).is_none() || here().filter(|it| port(it) == port(task)).count() == 1,
        ),
    ]
}

fn pool_rules(cluster: &PromiseCluster, task: &Value, all: &[&Value]) -> [(&'static str, bool); 4] {
    let pool = &cluster.get("resourcepools", text(task, "pool"))["spec"];
    let members = || {
        all.iter()
            .copied()
            .filter(|it| text(it, "pool") == text(task, "pool"))
    };
    let price = &task["status"]["process"]["priceMillionths"];
    [
        (
            "the pool's limit",
            fits(members(), &pool["quota"]["limits"]),
        ),
        (
            "maxRunning",
            pool["maxRunning"]
                .as_u64()
                .is_none_or(|max| members().count() as u64 <= max),
        ),
        (
            "the reserve price",
            task["spec"]["bid"].as_f64() >= pool["reservePrice"].as_f64(),
        ),
        (
            "the budget, since it has no price",
            pool["budget"].is_null() || price.is_number(),
        ),
    ]
}

fn inter_task_rules(
    cluster: &PromiseCluster,
    task: &Value,
    all: &[&Value],
) -> [(&'static str, bool); 4] {
    let spec = &task["spec"];
    // Counts the other tasks that a term selects, in the task's domain or outside it.
    let count = |term: &Value, is_inside: bool| {
        let key = term["topologyKey"].as_str()?;
        let selected = all.iter().filter(|it| {
            name(it) != name(task)
                && it["metadata"]["labels"]["app"] == term["labelSelector"]["matchLabels"]["app"]
                && is_inside == (domain(cluster, it, key) == domain(cluster, task, key))
        });
        Some(selected.count())
    };
    let neighbours = |rule: &str| count(&spec["affinity"][rule][REQUIRED][0], true);
    let spread = &spec["topologySpreadConstraints"][0];
    let has_ended = |it: &Value| {
        it["status"]["state"] == "Finished" && it["metadata"]["labels"]["app"] == "spread"
    };
    // There are two racks, and `maxSkew` is 1. The end of a task may leave any skew.
    let is_even = count(spread, true) <= count(spread, false)
        || cluster.sim.server.all("tasks").any(has_ended);
    let group = cluster.get("taskgroups", text(task, "group"));
    let is_together = group["spec"]["topology"]["required"]
        .as_str()
        .is_none_or(|key| {
            let mut members = all.iter().filter(|it| it["spec"]["group"] == spec["group"]);
            members.all(|it| domain(cluster, it, key) == domain(cluster, task, key))
        });
    [
        ("its affinity", neighbours("podAffinity") != Some(0)),
        (
            "its anti-affinity",
            neighbours("podAntiAffinity") <= Some(0),
        ),
        ("its spread", is_even),
        ("its gang's topology", is_together),
    ]
}

/// Whether the objects together need no more than `most`, in the resources that it names.
fn fits<'a>(objects: impl Iterator<Item = &'a Value> + Clone, most: &Value) -> bool {
    let mut named = ["cpus", "mem"].into_iter().filter(|it| !most[it].is_null());
    named.all(move |resource| total(objects.clone(), resource) <= amount(&most[resource]))
}

/// Sums one resource of tasks, offers or reservations.
pub(super) fn total<'a>(objects: impl Iterator<Item = &'a Value>, resource: &str) -> i64 {
    objects
        .map(|it| amount(&it["spec"]["resources"][resource]))
        .sum()
}

fn amount(quantity: &Value) -> i64 {
    let parsed = quantity.as_str().map(str::parse::<Milli>);
    parsed.map_or(0, |it| it.expect("a stored quantity is valid").get())
}

pub(super) fn active_tasks(cluster: &PromiseCluster) -> impl Iterator<Item = &Value> {
    // No agent of these scenarios reports a start.
    let tasks = cluster.sim.server.all("tasks");
    tasks.filter(|task| task["status"]["state"] == "Staging")
}

/// Returns the value of a topology key on the task's agent.
pub(super) fn domain<'a>(cluster: &'a PromiseCluster, task: &'a Value, key: &str) -> &'a str {
    let agent = text(task, "agent");
    let attribute = &cluster.get("agents", agent)["spec"]["attributes"][key];
    attribute.as_str().unwrap_or(agent)
}

pub(super) fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// Returns a field of the spec, which is empty if absent.
pub(super) fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object["spec"][field].as_str().unwrap_or_default()
}

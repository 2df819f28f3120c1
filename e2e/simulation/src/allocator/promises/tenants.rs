//! What one tenant can rely on while another sets its fields to extremes, and edits them.
//!
//! `extreme.rs` is that other tenant, and `agents.rs` runs its tasks. Requests pass the real admission.
//!
//! The extreme tenant writes Tasks, groups, Pods, reservations and disruption budgets, and its
//! tasks ignore SIGTERM. Three promises to the other tenant take turns: its guarantee is met in
//! time, so is its confirmed reservation, and its short task starts on idle capacity.

mod agents;
mod extreme;

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_controllers::txn;
use stoa_manifests::kinds::pool::POOLS_ANNOTATION;

use self::agents::TenantAgents;
use super::PromiseCheck;
use super::cluster::{PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;
use crate::allocator::server::{parse_resources, state};
use crate::allocator::{ControllerSimulation, ScenarioBackend};

pub(super) const TENANT_PROMISES: [(&str, PromiseCheck); 3] = [
    ("a neighbour's guarantee is met in time", guarantee_is_met),
    (
        "a neighbour's reservation is met in time",
        reservation_is_met,
    ),
    (
        "a neighbour's short task starts on idle capacity",
        short_task_starts,
    ),
];

/// The two tenants. Each has a namespace and a pool of its name.
const EXTREME: &str = "extreme";
const MODEST: &str = "modest";

const AGENT_CPUS: u64 = 4;

const AGENTS_MAX: usize = 6;

/// What the controllers may take besides a grace period, in seconds.
const MARGIN_S: u64 = 10;

/// A cluster with the two tenants.
struct TenantScenario<'a> {
    cluster: &'a mut PromiseCluster,
    rng: &'a mut ScenarioRng,
    agents: TenantAgents,
    /// The longest grace period that the extreme tenant's pool allows.
    grace_s: u64,
    /// The resource and name of each object that it has created.
    objects: Vec<(&'static str, String)>,
    /// The start of the modest tenant's reservation, which the other aims its own at.
    start_s: Option<u64>,
}

/// Tasks within a lent guarantee start after one grace period.
fn guarantee_is_met(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let cpus = rng.between(1, AGENT_CPUS);
    let quota = json!({ "guarantees": { "cpus": cpus.to_string() }, "lend": !rng.one_in(4) });
    let mut scenario = TenantScenario::new(cluster, rng, &quota)?;
    scenario.disturb(14, 60)?;
    let names: Vec<String> = (0..cpus).map(|n| format!("owed-{n}")).collect();
    for name in &names {
        scenario.submit(name, 1, None)?;
    }
    scenario.disturb(8, scenario.grace_s + MARGIN_S)?;
    names
        .iter()
        .try_for_each(|name| scenario.expect_started(name))
}

/// A confirmed reservation is bound at its start, and a task of its size starts then.
fn reservation_is_met(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    let before = rng.below(10);
    let lead_s = rng.between(10, 90);
    let mut scenario = TenantScenario::new(cluster, rng, &json!({}))?;
    let start_s = 30 + scenario.grace_s + lead_s;
    scenario.start_s = Some(start_s);
    scenario.disturb(before, 30)?;
    let cpus = loop {
        if let Some(cpus) = scenario.reserve(start_s)? {
            break cpus;
        }
        // Unlimited work fills the cluster. A reservation of 10,000 agents would fill any.
        if scenario.cluster.agents.len() == AGENTS_MAX {
            return Ok(());
        }
        scenario.cluster.add_agents(&[[AGENT_CPUS, 8, 0]])?;
    };
    scenario.disturb(10, lead_s)?;
    if scenario.rng.one_in(4) {
        scenario.cluster.change_leader();
    }
    scenario.disturb(8, scenario.grace_s)?;
    scenario.pass(1)?;
    let status = &scenario.modest("reservations", "booked")["status"];
    ensure(status["phase"] == "Bound", || {
        format!("it lacks its capacity: {}", status["message"])
    })?;
    scenario.submit("reserved", cpus, None)?;
    scenario.pass(1)?;
    scenario.expect_started("reserved")
}

/// A task of five seconds does not wait beside an idle CPU. A hold may keep one while a task is about to end:
/// for a minute after its `expectedDuration`, and for its grace period.
fn short_task_starts(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    const STEPS: u64 = 8;
    let mut scenario = TenantScenario::new(cluster, rng, &json!({}))?;
    // After a minute, a waiting gang also goes before pools with a smaller share.
    scenario.disturb(14, 30)?;
    scenario.disturb(2, 70)?;
    scenario.submit("short", 1, Some("5s"))?;
    let mut idle: Vec<String> = scenario.cluster.agents.keys().cloned().collect();
    for _ in 0..STEPS {
        scenario.disturb(1, (60 + scenario.grace_s + MARGIN_S) / STEPS)?;
        idle.retain(|agent| scenario.has_idle_cpu(agent));
        if idle.is_empty() || scenario.expect_started("short").is_ok() {
            return Ok(());
        }
    }
    scenario.expect_started("short")
}

impl<'a> TenantScenario<'a> {
    /// Acts as the administrator. `quota` is that of the modest tenant.
    fn new(
        cluster: &'a mut PromiseCluster,
        rng: &'a mut ScenarioRng,
        quota: &Value,
    ) -> PromiseResult<Self> {
        cluster.sim = ControllerSimulation::new(ScenarioBackend::Verbs);
        for _ in 0..rng.between(2, 3) {
            cluster.add_agents(&[[AGENT_CPUS, 8, 0]])?;
        }
        let is_default = rng.one_in(8);
        let run_time = json!({
            "maxGracePeriod": "20s",
            "default": rng.one_of(&[None, None, Some("40s")]),
            "max": rng.one_of(&[None, Some("3650d")]),
            "min": rng.one_of(&[None, Some("30d")]),
        });
        let extreme = json!({
            "runTime": (!is_default).then_some(run_time),
            "quota": { "limits": { "cpus": rng.pick("4|8|100|100") } },
            "policy": rng.pick("Fifo|Priority|ShortestJobFirst|LimitedPrice"),
            "preemption": rng.pick("Never|LowerPriority"),
            "ageing": "10s",
        });
        let mut scenario = Self {
            cluster,
            rng,
            agents: TenantAgents::default(),
            grace_s: if is_default { 300 } else { 20 },
            objects: Vec::new(),
            start_s: None,
        };
        scenario.add_tenant(EXTREME, extreme)?;
        scenario.add_tenant(MODEST, json!({ "quota": quota }))?;
        Ok(scenario)
    }

    fn add_tenant(&mut self, name: &str, mut pool: Value) -> PromiseResult {
        let metadata = json!({ "annotations": { POOLS_ANNOTATION: name } });
        self.create("Namespace", ("", name), json!({ "metadata": metadata }))?;
        pool["namespaces"] = json!([name]);
        self.create("ResourcePool", ("", name), json!({ "spec": pool }))?;
        self.create(
            "Framework",
            (name, "default"),
            json!({ "spec": { "pool": name } }),
        )
    }

    fn create(
        &mut self,
        kind: &str,
        (namespace, name): (&str, &str),
        mut object: Value,
    ) -> PromiseResult {
        self.cluster.log(&format!("create {kind} {name}: {object}"));
        object["apiVersion"] = json!(match kind {
            "Namespace" | "Pod" => "v1",
            "PodDisruptionBudget" => "policy/v1",
            _ => "stoa.dev/v1",
        });
        object["kind"] = kind.into();
        object["metadata"]["name"] = name.into();
        if !namespace.is_empty() {
            object["metadata"]["namespace"] = namespace.into();
        }
        let resource = format!("{}s", kind.to_lowercase());
        let written = self.cluster.sim.server.put(&resource, object);
        written.map_err(|rejection| rejection.message)
    }

    /// Submits a task of the modest tenant.
    fn submit(&mut self, name: &str, cpus: u64, limit: Option<&str>) -> PromiseResult {
        let spec = json!({
            "framework": "default", "command": ["true"],
            "resources": { "cpus": cpus.to_string() }, "maxRunTime": limit,
        });
        self.create("Task", (MODEST, name), json!({ "spec": spec }))
    }

    /// Makes the largest reservation on one agent that is confirmed, and returns its CPUs.
    fn reserve(&mut self, start_s: u64) -> PromiseResult<Option<u64>> {
        for cpus in (1..=AGENT_CPUS).rev() {
            let spec = json!({
                "pool": MODEST, "resources": { "cpus": cpus.to_string() }, "exclusive": self.rng.one_in(5),
                "startsAt": self.time(start_s), "expiresAt": self.time(start_s + 60),
            });
            self.create("Reservation", (MODEST, "booked"), json!({ "spec": spec }))?;
            self.pass(0)?;
            let status = &self.modest("reservations", "booked")["status"];
            if status["phase"] == "Confirmed" {
                let step = format!("it is confirmed for {start_s} s: {}", status["planned"]);
                self.cluster.log(&step);
                return Ok(Some(cpus));
            }
            let key = ObjectKey::new(MODEST, "booked");
            let deleted = self.cluster.sim.server.delete("reservations", &key);
            deleted.map_err(|rejection| rejection.message)?;
        }
        Ok(None)
    }

    /// Lets the extreme tenant send `requests` at random times of the next `seconds`.
    fn disturb(&mut self, requests: u64, seconds: u64) -> PromiseResult {
        let now_s = self.cluster.now_s;
        let mut times: Vec<u64> = (0..requests)
            .map(|_| now_s + self.rng.below(seconds))
            .collect();
        times.sort_unstable();
        for at_s in times {
            self.agents.run_until(self.cluster, at_s)?;
            if let Err(message) = self.send_extreme_request() {
                self.cluster.log(&format!("refused: {message}"));
            }
        }
        self.agents.run_until(self.cluster, now_s + seconds)
    }

    fn pass(&mut self, seconds: u64) -> PromiseResult {
        self.disturb(0, seconds)
    }

    fn time(&self, at_s: u64) -> String {
        txn::format_time(self.cluster.time_ms(at_s))
    }

    fn modest(&self, resource: &str, name: &str) -> &Value {
        let found = self
            .cluster
            .sim
            .server
            .get(resource, &ObjectKey::new(MODEST, name));
        found.unwrap_or(&Value::Null)
    }

    fn expect_started(&self, name: &str) -> PromiseResult {
        let status = &self.modest("tasks", name)["status"];
        ensure(status["startedAt"].is_string(), || {
            format!("{name} has not started: {}", status["waiting"])
        })
    }

    /// Whether a CPU of the agent is neither used, nor reserved now or very soon.
    fn has_idle_cpu(&self, agent: &str) -> bool {
        let server = &self.cluster.sim.server;
        let milli = |list: &Value| {
            parse_resources(list).map_or(0, |it| it.get("cpus").get().unsigned_abs())
        };
        let tasks = server.all("tasks");
        let tasks = tasks.filter(|it| state(it).is_active() && it["spec"]["agent"] == agent);
        let used = tasks.map(|it| milli(&it["status"]["process"]["resources"]));
        let soon = self.time(self.cluster.now_s + 2 * MARGIN_S);
        let reservations = server.all("reservations").filter(|it| {
            let held = it["status"]["agents"].as_array().into_iter().flatten();
            let planned = it["status"]["planned"].as_array().into_iter().flatten();
            let mut names = held.chain(planned.map(|planned| &planned["name"]));
            names.any(|name| *name == agent)
                && it["spec"]["startsAt"].as_str() <= Some(soon.as_str())
        });
        let reserved = reservations.map(|it| {
            if it["spec"]["exclusive"] == true {
                AGENT_CPUS * 1_000
            } else {
                milli(&it["spec"]["resources"])
            }
        });
        used.chain(reserved).sum::<u64>() <= (AGENT_CPUS - 1) * 1_000
    }
}

//! `SimScheduler`: the scheduler of an external or Mesos framework. It may be slow, hoard offers,
//! or decline them all.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_controllers::txn;
use stoa_manifests::accept::RefusalCause;
use stoa_manifests::resources::Resources;

use super::PairKind;
use super::workload::{PairWorkload, UnitPhase};
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, resource_list};
use crate::allocator::promises::requests::object_key;
use crate::allocator::server::parse_resources;

/// The default time after which an offer expires.
pub(super) const OFFER_TIMEOUT_S: u64 = 30;

/// The time after which an offer is rescinded for whatever waits.
const UNUSED_S: u64 = 5;

/// The default time for which declined resources are not offered again.
pub(super) const REFUSE_S: u64 = 5;

/// How a workload makes its demand known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DemandStyle {
    /// By objects that wait.
    #[default]
    Pending,
    /// By `demand.tasks`.
    Declared,
    /// By `demand.requested`.
    Requested,
    /// By its pool's `frameworkDemand`.
    Pool,
    Undeclared,
}

/// A scheduler. It launches the units that its workload lacks on the first offers that fit.
#[derive(Debug, Default)]
pub(super) struct SimScheduler {
    /// How long it takes to respond to an offer.
    pub(super) delay_s: u64,
    /// Whether it keeps the offers that it cannot use, instead of declining them.
    pub(super) hoards: bool,
    /// Whether it suppresses offers while it lacks nothing.
    pub(super) suppresses: bool,
    /// Whether it declines every offer, whatever it has declared.
    pub(super) declines: bool,
    /// Its outstanding offers, by name.
    pub(super) offers: BTreeMap<String, SeenOffer>,
    /// Its `spec.demand`, as last written.
    pub(super) demand: Value,
}

/// An outstanding offer.
#[derive(Debug)]
pub(super) struct SeenOffer {
    since_s: u64,
    agent: String,
    resources: Resources,
    /// Whether it announces a maintenance window.
    has_window: bool,
}

impl SimScheduler {
    pub(super) fn describe(&self) -> String {
        let habits = [
            (self.hoards, ", hoards"),
            (self.suppresses, ", suppresses"),
            (self.declines, ", always declines"),
        ];
        let habits = habits.map(|(has, habit)| if has { habit } else { "" });
        format!("responds in {} s{}", self.delay_s, habits.concat())
    }

    /// Returns when it responds to its offers, when they may be rescinded, and when they expire.
    pub(super) fn due_s(&self) -> impl Iterator<Item = u64> {
        let offers = self.offers.values();
        offers.flat_map(|offer| {
            [self.delay_s, UNUSED_S, OFFER_TIMEOUT_S].map(|after_s| offer.since_s + after_s)
        })
    }

    /// Creates the Framework. A Mesos framework also connects.
    pub(super) fn register(
        &self,
        workload: &PairWorkload,
        cluster: &mut PromiseCluster,
    ) -> PromiseResult {
        let spec = json!({ "pool": workload.pool, "scheduler": "External", "demand": self.demand });
        let mut framework = json!({ "metadata": { "name": workload.name }, "spec": spec });
        if workload.style == DemandStyle::Pool {
            let spec = json!({ "frameworkDemand": { "size": resource_list(workload.size) } });
            cluster.patch("resourcepools", workload.pool, &json!({ "spec": spec }))?;
        }
        if workload.kind == PairKind::Mesos {
            let now = txn::format_micro_time(cluster.sim.now_ms());
            // The server's Lease outlasts the scenario.
            let lease = json!({
                "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                "metadata": { "namespace": "kube-system", "name": "stoa-mesos-s1" },
                "spec": { "leaseDurationSeconds": 86_400, "renewTime": now },
            });
            cluster
                .sim
                .server
                .put("leases", lease)
                .map_err(|rejection| rejection.message)?;
            framework["spec"]["mesos"] = json!({ "capabilities": [{ "type": "GPU_RESOURCES" }] });
            let connection =
                json!({ "stream": workload.name, "server": "s1", "connected": true, "since": now });
            framework["status"] = json!({ "connection": connection });
        }
        cluster.put("Framework", framework)
    }

    /// Responds to the offers that are due, and updates its demand.
    pub(super) fn act(
        &mut self,
        workload: &mut PairWorkload,
        cluster: &mut PromiseCluster,
    ) -> PromiseResult {
        self.observe_offers(workload.name, cluster)?;
        let mut by_agent: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (name, offer) in &self.offers {
            if offer.since_s + self.delay_s <= cluster.now_s {
                by_agent
                    .entry(offer.agent.clone())
                    .or_default()
                    .push(name.clone());
            }
        }
        for offers in by_agent.values() {
            self.respond(workload, cluster, offers)?;
        }
        let demand = self.demand(workload);
        if self.demand != demand {
            cluster.log(&format!("{} sets its demand to {demand}", workload.name));
            cluster.patch(
                "frameworks",
                workload.name,
                &json!({ "spec": { "demand": demand } }),
            )?;
        }
        self.demand = demand;
        Ok(())
    }

    /// Returns its `spec.demand`.
    pub(super) fn demand(&self, workload: &PairWorkload) -> Value {
        let lacks = (workload.missing().len() + pending(workload, None).len()) as u64;
        let suppressed = self.suppresses && lacks == 0;
        let revives = self.demand["suppressed"] == true && !suppressed;
        let revived = self.demand["revived"].as_u64().unwrap_or(0) + u64::from(revives);
        let mut demand = json!({ "suppressed": suppressed, "revived": revived });
        let tasks = |count: u64| {
            (count > 0).then(|| json!({ "size": resource_list(workload.size), "count": count }))
        };
        match workload.style {
            DemandStyle::Declared => demand["tasks"] = tasks(workload.count).into(),
            DemandStyle::Requested => demand["requested"] = tasks(lacks).into(),
            DemandStyle::Pending | DemandStyle::Pool | DemandStyle::Undeclared => {}
        }
        demand
    }

    fn observe_offers(&mut self, framework: &str, cluster: &mut PromiseCluster) -> PromiseResult {
        let mut before = std::mem::take(&mut self.offers);
        let mut steps = Vec::new();
        for offer in cluster.sim.server.all("offers") {
            let (spec, phase) = (&offer["spec"], offer["status"]["phase"].as_str());
            if spec["framework"] != framework || phase.is_some_and(|phase| phase != "Open") {
                continue;
            }
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let name = text(&offer["metadata"]["name"]);
            let seen = if let Some(seen) = before.remove(&name) {
                seen
            } else {
                let resources =
                    parse_resources(&spec["resources"]).map_err(|rejection| rejection.message)?;
                let agent = text(&spec["agent"]);
                steps.push(format!("{framework} is offered {resources} on {agent}"));
                SeenOffer {
                    since_s: cluster.now_s,
                    agent,
                    resources,
                    has_window: !spec["maintenance"].is_null(),
                }
            };
            self.offers.insert(name, seen);
        }
        for SeenOffer {
            agent, resources, ..
        } in before.values()
        {
            cluster.log(&format!(
                "{framework} loses its offer of {resources} on {agent}"
            ));
        }
        steps.iter().for_each(|step| cluster.log(step));
        Ok(())
    }

    /// Accepts the offers of one agent together, declines them, or keeps them.
    fn respond(
        &mut self,
        workload: &mut PairWorkload,
        cluster: &mut PromiseCluster,
        offers: &[String],
    ) -> PromiseResult {
        let size = parse_resources(&resource_list(workload.size))
            .map_err(|rejection| rejection.message)?;
        let parts = offers.iter().map(|name| &self.offers[name].resources);
        let mut left = parts.fold(Resources::default(), |sum, part| sum.saturating_add(part));
        let (mut pending, mut tasks) = (pending(workload, Some(cluster)).into_iter(), Vec::new());
        let earlier_units = workload.units.len();
        // The server rejects a task that is expected to run into a maintenance window.
        let is_too_long = self.offers[&offers[0]].has_window
            && workload.has_pending_tasks()
            && workload.expected_s.is_some();
        while !self.declines && !is_too_long && left.contains(&size) {
            if let Some(name) = pending.next() {
                tasks.push(json!({ "name": name }));
            } else if let Some(index) = workload.missing().first() {
                let name = workload.add_unit(*index).concat();
                tasks.push(json!({ "metadata": { "name": name }, "spec": workload.task_spec() }));
            } else {
                break;
            }
            left = left.saturating_sub(&size);
        }
        let verb = match tasks.len() {
            0 if self.hoards => return Ok(()),
            0 => "decline",
            _launched => "accept",
        };
        cluster.log(&format!(
            "{} {verb}s on {}",
            workload.name, self.offers[&offers[0]].agent
        ));
        self.offers.retain(|name, _| !offers.contains(name));
        let body = json!({ "tasks": tasks, "offers": offers[1..], "refuseSeconds": REFUSE_S });
        if !tasks.is_empty() {
            let Err(refusal) = cluster
                .sim
                .accept(&[(object_key("offers", &offers[0]), body.clone())])
            else {
                return Ok(());
            };
            // An offer does not show what a reservation has booked. Any other refusal is a fault.
            let is_booked = cluster
                .sim
                .server
                .all("reservations")
                .any(|it| it["spec"]["startsAt"].is_string());
            let held = RefusalCause::CapacityHeld.reason();
            let is_held = refusal.causes.iter().any(|it| it.reason == held);
            if !is_booked || !is_held || workload.kind == PairKind::Mesos {
                return Err(refusal.message);
            }
            cluster.log(&format!("it declines after `{}`", refusal.message));
            workload.units.truncate(earlier_units);
        }
        offers.iter().try_for_each(|offer| {
            let sent = cluster
                .sim
                .reply(&object_key("offers", offer), "decline", body.clone());
            sent.map_err(|problem| problem.to_string())
        })
    }
}

/// Returns the names of the workload's waiting Tasks. With `cluster`, only of those that can be
/// launched now.
fn pending(workload: &PairWorkload, cluster: Option<&PromiseCluster>) -> Vec<String> {
    let is_pending = |name: &&String| {
        let status = cluster.map_or(&Value::Null, |it| &it.get("tasks", name)["status"]);
        let is_met = |all: &Vec<Value>| all.iter().all(|it| it["reason"] == "Met");
        let is_released = workload.after.is_null()
            || cluster.is_none()
            || status["conditions"].as_array().is_some_and(is_met);
        let state = status["state"].as_str();
        workload.has_pending_objects() && is_released && state.is_none_or(|it| it == "Pending")
    };
    let waiting = workload
        .units
        .iter()
        .filter(|unit| unit.phase == UnitPhase::Waiting);
    waiting
        .flat_map(|unit| &unit.names)
        .filter(is_pending)
        .cloned()
        .collect()
}

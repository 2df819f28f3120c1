//! What the promises to schedulers draw, and the objects that it becomes.

use serde_json::{Value, json};
use stoa_simulator::scheduler::UnusedOffers;

use super::library::{self, LibraryScheduler, SchedulerDeath};
use super::mesos::{self, MesosScheduler};
use super::world::{SchedulerWorld, TaskBacklog};
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult};
use crate::allocator::rng::ScenarioRng;
use crate::allocator::{ControllerSimulation, ScenarioBackend};

/// One seed in this many is audited. The audit is slow.
const AUDIT_INTERVAL: u64 = 20;

/// One seed in this many runs on the real verbs, besides those with a quota.
const VERBS_INTERVAL: u64 = 50;

/// The time from a scheduler's decision until the server has it.
const DELAYS_MS: [u64; 3] = [0, 250, 500];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SchedulerKind {
    Builtin,
    Library,
    Mesos,
}

impl SchedulerKind {
    pub(super) const ALL: [Self; 3] = [Self::Builtin, Self::Library, Self::Mesos];
}

/// A framework of another pool that launches nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdleNeighbour {
    Absent,
    Decliner,
    Holder { offer_timeout: &'static str },
    MesosHolder,
}

impl IdleNeighbour {
    pub(super) const fn is_holder(self) -> bool {
        matches!(self, Self::Holder { .. } | Self::MesosHolder)
    }

    pub(super) fn draw(rng: &mut ScenarioRng) -> Self {
        let offer_timeout = rng.pick("30s|1h");
        rng.one_of(&[
            Self::Absent,
            Self::Absent,
            Self::Decliner,
            Self::Holder { offer_timeout },
            Self::Holder { offer_timeout },
            Self::MesosHolder,
        ])
    }
}

/// What limits the work of a pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LimitKind {
    None,
    PoolLimit,
    MaxRunning,
    /// Another pool has the rest of the cluster guaranteed, and does not lend it.
    Guarantee,
    /// A ResourceQuota of this entry. It covers all pools.
    Quota(&'static str),
}

impl LimitKind {
    /// A quota counts pending Tasks too, so it keeps them from being created and not from starting.
    pub(super) const OF_POOLS: [Self; 4] = [
        Self::None,
        Self::PoolLimit,
        Self::MaxRunning,
        Self::Guarantee,
    ];

    /// Quotas are rarer than the others, because they need the real verbs.
    pub(super) fn draw(rng: &mut ScenarioRng) -> Self {
        if rng.one_in(8) {
            return Self::Quota(rng.pick("pods|requests.cpu"));
        }
        rng.one_of(&[
            Self::None,
            Self::PoolLimit,
            Self::MaxRunning,
            Self::MaxRunning,
            Self::Guarantee,
        ])
    }
}

/// The agents of a scenario. They are equal, and in two racks.
#[derive(Clone, Copy, Debug)]
pub(super) struct AgentSet {
    pub(super) count: u64,
    pub(super) cpus: u64,
    /// Memory is never scarce, but what is left of it is offered.
    pub(super) has_memory: bool,
}

impl AgentSet {
    pub(super) fn draw(rng: &mut ScenarioRng, count: (u64, u64), cpus: (u64, u64)) -> Self {
        Self {
            count: rng.between(count.0, count.1),
            cpus: rng.between(cpus.0, cpus.1),
            has_memory: rng.one_in(4),
        }
    }

    pub(super) const fn total_cpus(self) -> u64 {
        self.count * self.cpus
    }

    /// Returns the spec of a task for these agents.
    pub(super) fn task(self, cpus: u64) -> Value {
        let mut spec = json!({ "command": ["true"], "resources": { "cpus": cpus.to_string() } });
        if self.has_memory {
            spec["resources"]["mem"] = "64Mi".into();
        }
        spec
    }
}

/// Chooses the server, and adds the agents.
pub(super) fn start<'a>(
    cluster: &'a mut PromiseCluster,
    rng: &mut ScenarioRng,
    agents: AgentSet,
    limit: LimitKind,
) -> PromiseResult<SchedulerWorld<'a>> {
    if rng.one_in(VERBS_INTERVAL) || matches!(limit, LimitKind::Quota(_)) {
        cluster.log("the server runs the real verbs");
        cluster.sim = ControllerSimulation::new(ScenarioBackend::Verbs);
    }
    cluster.sim.is_audited = rng.one_in(AUDIT_INTERVAL);
    let mut world = SchedulerWorld::new(cluster, rng.below(u64::MAX));
    world.add_agents(agents)?;
    Ok(world)
}

impl SchedulerWorld<'_> {
    pub(super) fn add_agents(&mut self, agents: AgentSet) -> PromiseResult {
        let size = [agents.cpus, agents.cpus * u64::from(agents.has_memory), 0];
        (0..agents.count).try_for_each(|n| {
            let spec = json!({ "attributes": { "rack": format!("r{}", n % 2) } });
            self.cluster.set_agent(&format!("n{n}"), size, &spec)
        })
    }

    pub(super) fn add_pool(&mut self, name: &str, spec: &Value) -> PromiseResult {
        self.cluster.log(&format!("pool {name} {spec}"));
        let pool = json!({ "metadata": { "name": name }, "spec": spec });
        self.cluster.put("ResourcePool", pool)
    }

    /// Lets `count` CPUs, or tasks, run in the pool.
    pub(super) fn limit(&mut self, pool: &str, kind: LimitKind, count: u64) -> PromiseResult {
        self.cluster
            .log(&format!("{kind:?} limits {pool} to {count}"));
        let spec = match kind {
            LimitKind::None => return Ok(()),
            LimitKind::PoolLimit => json!({ "quota": { "limits": { "cpus": count.to_string() } } }),
            LimitKind::MaxRunning => json!({ "maxRunning": count }),
            LimitKind::Guarantee => {
                let total: u64 = self.cluster.agents.values().map(|size| size[0]).sum();
                let guarantees = json!({ "cpus": total.saturating_sub(count).to_string() });
                return self.add_pool("g", &json!({ "quota": { "guarantees": guarantees } }));
            }
            LimitKind::Quota(entry) => {
                let quota = json!({
                    "apiVersion": "v1", "kind": "ResourceQuota",
                    "metadata": { "namespace": "default", "name": "quota" },
                    "spec": { "hard": { entry: count.to_string() } },
                });
                let written = self.cluster.sim.server.put("resourcequotas", quota);
                return written.map_err(|rejection| rejection.message);
            }
        };
        self.cluster
            .patch("resourcepools", pool, &json!({ "spec": spec }))
    }

    /// Creates a framework, and starts its scheduler.
    pub(super) fn add_framework(
        &mut self,
        name: &str,
        pool: &str,
        kind: SchedulerKind,
        rng: &mut ScenarioRng,
    ) -> PromiseResult {
        let delay_ms = rng.one_of(&DELAYS_MS);
        self.cluster.log(&format!(
            "framework {name} in {pool}: {kind:?}, {delay_ms} ms late"
        ));
        match kind {
            SchedulerKind::Builtin => self.put_framework(name, &json!({ "pool": pool })),
            SchedulerKind::Library => {
                self.put_framework(name, &json!({ "pool": pool, "scheduler": "External" }))?;
                let mut instance = library::best_fit(self.cluster, name, UnusedOffers::Suppress)?;
                instance.round_ms = delay_ms;
                let scheduler = LibraryScheduler::new(name, instance);
                self.libraries.insert(name.to_owned(), scheduler);
                Ok(())
            }
            SchedulerKind::Mesos => {
                let scheduler = MesosScheduler::new(name, delay_ms);
                self.mesos.insert(name.to_owned(), scheduler);
                mesos::subscribe(self.cluster, name, json!({ "pool": pool }))
            }
        }
    }

    pub(super) fn put_framework(&mut self, name: &str, spec: &Value) -> PromiseResult {
        let framework = json!({ "metadata": { "name": name }, "spec": spec });
        self.cluster.put("Framework", framework)
    }

    pub(super) fn add_neighbour(&mut self, neighbour: IdleNeighbour) -> PromiseResult {
        const NAME: &str = "idle";
        let mut spec = json!({ "pool": NAME, "scheduler": "External" });
        let unused_offers = match neighbour {
            IdleNeighbour::Absent => return Ok(()),
            IdleNeighbour::Decliner => Some(UnusedOffers::Decline),
            IdleNeighbour::Holder { offer_timeout } => {
                spec["offerTimeout"] = offer_timeout.into();
                Some(UnusedOffers::Hold)
            }
            IdleNeighbour::MesosHolder => None,
        };

        self.add_pool(NAME, &json!({}))?;
        self.cluster
            .log(&format!("framework {NAME}: {neighbour:?}"));
        let Some(unused_offers) = unused_offers else {
            return mesos::subscribe(self.cluster, NAME, spec);
        };
        self.put_framework(NAME, &spec)?;
        let instance = library::best_fit(self.cluster, NAME, unused_offers)?;
        let scheduler = LibraryScheduler::without_lease(NAME, instance);
        self.libraries.insert(NAME.to_owned(), scheduler);
        Ok(())
    }

    /// Lets a framework keep `wanted` tasks alive.
    pub(super) fn keep(&mut self, framework: &str, wanted: u64, spec: Value) {
        self.cluster
            .log(&format!("{framework} keeps {wanted} of {spec}"));
        let backlog = TaskBacklog {
            wanted: usize::try_from(wanted).unwrap_or(usize::MAX),
            spec,
            ..TaskBacklog::default()
        };
        match self.mesos.get_mut(framework) {
            Some(scheduler) => scheduler.backlog = backlog,
            None => _ = self.backlogs.insert(framework.to_owned(), backlog),
        }
    }

    /// Creates a task with the label `app: web`, or a gang if it has several members.
    pub(super) fn submit(
        &mut self,
        framework: &str,
        name: &str,
        members: u64,
        mut spec: Value,
    ) -> PromiseResult {
        self.cluster.log(&format!("{name}: {members} of {spec}"));
        spec["framework"] = framework.into();
        let metadata = json!({ "name": name, "labels": { "app": "web" } });
        if members == 1 {
            let task = json!({ "metadata": metadata, "spec": spec });
            return self.cluster.put("Task", task);
        }
        let tasks = (0..members).map(|n| json!({ "name": n.to_string(), "spec": spec }));
        let spec = json!({ "framework": framework, "tasks": Value::from_iter(tasks) });
        self.cluster
            .put("TaskGroup", json!({ "metadata": metadata, "spec": spec }))
    }

    /// Ends the active instance of a library scheduler, if the framework has one.
    pub(super) fn end_scheduler(
        &mut self,
        framework: &str,
        death: SchedulerDeath,
        has_standby: bool,
    ) {
        if let Some(scheduler) = self.libraries.get_mut(framework) {
            scheduler.die(death, has_standby, self.cluster.sim.now_ms());
            self.cluster.log(&format!(
                "the scheduler of {framework} ends: {death:?}, standby: {has_standby}"
            ));
        }
    }

    /// Sometimes changes the leader, or hands a library scheduler over to its standby.
    pub(super) fn disturb(&mut self, framework: &str, rng: &mut ScenarioRng) -> PromiseResult {
        let death = rng.one_of(&SchedulerDeath::ALL);
        match rng.below(8) {
            0 => self.change_leader(),
            1 if self.libraries.contains_key(framework) => {
                self.end_scheduler(framework, death, true);
                self.pass(death.unnoticed_s())?;
            }
            _ => {}
        }
        Ok(())
    }
}

//! `PairScenario`: a small cluster with a waiter, an occupier and sometimes an idle framework.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_controllers::event::Event;

use super::scheduler::{DemandStyle, OFFER_TIMEOUT_S, REFUSE_S, SimScheduler};
use super::workload::PairWorkload;
use super::{PairKind, WorkloadPair};
use crate::allocator::promises::cluster::{GRACE_S, PromiseCluster, PromiseResult, ensure};
use crate::allocator::rng::ScenarioRng;

pub(super) const WAITER: &str = "waiter";
pub(super) const OCCUPIER: &str = "occupier";

/// The default pools of the waiter and of the occupier.
pub(super) const OWN: &str = "own";
pub(super) const OTHER: &str = "other";

/// The time that the controllers may take beyond a grace period or a timeout.
pub(super) const MARGIN_S: u64 = 5;

/// How long the capacity of a deleted Pod is kept for its successor.
const SUCCESSOR_S: u64 = 10;

/// The accounting is audited in one scenario in this many, to keep a campaign short.
const AUDIT_INTERVAL: u64 = 8;

/// The most rounds of reactions at one instant.
const ROUNDS_MAX: usize = 100;

/// The cluster and its workloads.
#[derive(Debug)]
pub(super) struct PairScenario {
    pub(super) pair: WorkloadPair,
    pub(super) rng: ScenarioRng,
    pub(super) cluster: PromiseCluster,
    pub(super) workloads: BTreeMap<&'static str, PairWorkload>,
}

impl PairScenario {
    pub(super) fn new(pair: WorkloadPair, seed: u64) -> Self {
        let (mut rng, mut cluster) = (ScenarioRng(seed), PromiseCluster::default());
        cluster.sim.is_audited = rng.one_in(AUDIT_INTERVAL);
        Self {
            pair,
            rng,
            cluster,
            workloads: BTreeMap::new(),
        }
    }

    /// Adds equal agents. Their memory usually runs out together with their CPUs.
    pub(super) fn add_agents(&mut self, count: u64, cpus: u64) -> PromiseResult {
        let size = [cpus, cpus + self.rng.one_of(&[0, 0, 0, 4]), 0];
        (0..count).try_for_each(|_| self.cluster.add_agents(&[size]))
    }

    /// Adds agents on which the outcome does not depend on where a unit is placed, and returns their
    /// CPUs. Gangs and daemons get one agent, because they tie agents together or are tied to one.
    pub(super) fn add_uniform_agents(&mut self) -> PromiseResult<u64> {
        let is_tied = self.pair.has(PairKind::Gang) || self.pair.has(PairKind::DaemonSet);
        let (count, cpus) =
            self.rng
                .one_of(&[(1, 4), (1, 6), if is_tied { (1, 4) } else { (2, 4) }]);
        self.add_agents(count, cpus)?;
        Ok(count * cpus)
    }

    /// Creates a pool, or changes these fields of its spec.
    pub(super) fn set_pool(&mut self, name: &str, spec: &Value) -> PromiseResult {
        self.cluster.log(&format!("pool {name} {spec}"));
        let object = json!({ "metadata": { "name": name }, "spec": spec });
        if self.cluster.get("resourcepools", name).is_null() {
            self.cluster.put("ResourcePool", object)
        } else {
            self.cluster.patch("resourcepools", name, &object)
        }
    }

    pub(super) fn set_guarantee(&mut self, pool: &str, cpus: u64, lends: bool) -> PromiseResult {
        let quota = json!({ "guarantees": { "cpus": cpus.to_string() }, "lend": lends });
        self.set_pool(pool, &json!({ "quota": quota }))
    }

    /// Changes these fields of an agent's spec.
    pub(super) fn patch_agent(&mut self, name: &str, spec: &Value) -> PromiseResult {
        self.cluster.log(&format!("agent {name} {spec}"));
        self.cluster.patch("agents", name, &json!({ "spec": spec }))
    }

    /// Returns a workload of `count` units with as many gibibytes as CPUs. A framework gets random
    /// habits.
    pub(super) fn workload(
        &mut self,
        name: &'static str,
        kind: PairKind,
        cpus: u64,
        count: u64,
    ) -> PairWorkload {
        use DemandStyle::{Declared, Pending, Pool, Requested, Undeclared};
        let rng = &mut self.rng;
        let style = match kind {
            PairKind::External => {
                rng.one_of(&[Pending, Pending, Declared, Requested, Pool, Undeclared])
            }
            PairKind::Mesos => Undeclared,
            PairKind::Task
            | PairKind::Deployment
            | PairKind::Gang
            | PairKind::DaemonSet
            | PairKind::Reservation => Pending,
        };
        let scheduler = kind.is_framework().then(|| SimScheduler {
            delay_s: rng.one_of(&[0, 0, 0, 2, 8]),
            hoards: rng.one_in(3),
            suppresses: rng.one_in(2),
            ..SimScheduler::default()
        });
        PairWorkload {
            name,
            kind,
            pool: if name == WAITER { OWN } else { OTHER },
            size: [cpus, cpus, 0],
            count,
            grace_s: GRACE_S,
            agents: self.cluster.agents.keys().cloned().collect(),
            style,
            scheduler,
            ..PairWorkload::default()
        }
    }

    pub(super) fn waiter(&mut self, cpus: u64, count: u64) -> PairWorkload {
        self.workload(WAITER, self.pair.waiter, cpus, count)
    }

    pub(super) fn occupier(&mut self, cpus: u64, count: u64) -> PairWorkload {
        self.workload(OCCUPIER, self.pair.occupier, cpus, count)
    }

    /// Adds a framework that launches nothing and never suppresses offers, in a pool of its own.
    pub(super) fn add_idle_framework(&mut self, hoards: bool) -> PromiseResult {
        let kind = self.rng.one_of(&[PairKind::External, PairKind::Mesos]);
        let scheduler = SimScheduler {
            delay_s: self.rng.one_of(&[0, 0, 2]),
            hoards,
            declines: true,
            ..SimScheduler::default()
        };
        let idle = PairWorkload {
            pool: "idle",
            style: DemandStyle::Undeclared,
            scheduler: Some(scheduler),
            ..self.workload("idle", kind, 2, 0)
        };
        self.submit(idle)
    }

    /// Adds an idle framework to one scenario in five.
    pub(super) fn maybe_add_idle_framework(&mut self) -> PromiseResult {
        match self.rng.below(10) {
            0 => self.add_idle_framework(true),
            1 => self.add_idle_framework(false),
            _none => Ok(()),
        }
    }

    /// Adds a workload, and its pool if that does not exist.
    pub(super) fn submit(&mut self, mut workload: PairWorkload) -> PromiseResult {
        let PairWorkload {
            name,
            kind,
            pool,
            size,
            count,
            priority,
            style,
            ..
        } = workload;
        if self.cluster.get("resourcepools", pool).is_null() {
            self.set_pool(pool, &json!({}))?;
        }
        let habits = workload
            .scheduler
            .as_ref()
            .map(|it| format!("; demand {style:?}, {}", it.describe()));
        self.cluster.log(&format!(
            "{kind:?} {name} in pool {pool} wants {count} of {size:?}, priority {priority}{}{}",
            if workload.is_revocable {
                ", revocable"
            } else {
                ""
            },
            habits.unwrap_or_default()
        ));
        workload.register(&mut self.cluster)?;
        self.workloads.insert(name, workload);
        Ok(())
    }

    /// Submits a workload for which there is capacity, and waits until all its units run.
    pub(super) fn start(&mut self, workload: PairWorkload) -> PromiseResult {
        let (name, count) = (workload.name, workload.count);
        self.submit(workload)?;
        self.expect_running(name, count, self.latency_s())
    }

    pub(super) fn get_mut(&mut self, name: &str) -> &mut PairWorkload {
        self.workloads
            .get_mut(name)
            .expect("the workload was submitted")
    }

    pub(super) fn running(&self, name: &str) -> u64 {
        self.workloads[name].running()
    }

    /// Returns how long a workload without a guarantee may take to get capacity that is due to it.
    /// Each framework may keep an offer of that capacity once, or have declined it just before.
    pub(super) fn latency_s(&self) -> u64 {
        let each = self
            .workloads
            .values()
            .map(|workload| match &workload.scheduler {
                Some(scheduler) if scheduler.hoards => {
                    OFFER_TIMEOUT_S + REFUSE_S + scheduler.delay_s
                }
                Some(scheduler) => REFUSE_S + 2 * scheduler.delay_s,
                None if workload.kind.is_service() => SUCCESSOR_S,
                None => 0,
            });
        GRACE_S + MARGIN_S + each.sum::<u64>()
    }

    /// Fails unless at least `count` units of the workload run within the time.
    pub(super) fn expect_running(
        &mut self,
        name: &str,
        count: u64,
        within_s: u64,
    ) -> PromiseResult {
        let runs = self.wait_until(within_s, |it| it.running(name) >= count)?;
        ensure(runs, || {
            format!(
                "{name} runs {} of {count} units after {within_s} s",
                self.running(name)
            )
        })
    }

    /// Fails if the workload has lost more than `cpus` to evictions.
    pub(super) fn expect_evicted_at_most(&self, name: &str, cpus: u64) -> PromiseResult {
        let evicted = self.workloads[name].evicted_cpus();
        ensure(evicted <= cpus, || {
            format!("{evicted} CPUs of {name} were evicted, where {cpus} would do")
        })
    }

    /// Advances the clock without running anything.
    pub(super) fn skip(&mut self, seconds: u64) {
        self.cluster.set_clock(self.cluster.now_s + seconds);
    }

    pub(super) fn pass(&mut self, seconds: u64) -> PromiseResult {
        self.wait_until(seconds, |_| false).map(drop)
    }

    /// Lets time pass until the condition holds, and returns whether it does. While nothing happens
    /// the steps grow, so the timers of the controllers may fire late.
    pub(super) fn wait_until(
        &mut self,
        within_s: u64,
        holds: impl Fn(&Self) -> bool,
    ) -> PromiseResult<bool> {
        let (end_s, mut step_s) = (self.cluster.now_s + within_s, 0);
        loop {
            let is_busy = self.run_instant()?;
            let now_s = self.cluster.now_s;
            if holds(self) || now_s >= end_s {
                return Ok(holds(self));
            }
            step_s = if is_busy {
                1
            } else {
                (step_s * 4).clamp(1, (within_s / 4).max(1))
            };
            let due = self.workloads.values().flat_map(PairWorkload::due_s);
            let next_s = due
                .filter(|at_s| *at_s > now_s)
                .fold(end_s.min(now_s + step_s), u64::min);
            self.cluster.set_clock(next_s);
        }
    }

    /// Lets the controllers and the workloads react to each other. Returns whether anything happened.
    fn run_instant(&mut self) -> PromiseResult<bool> {
        let cluster = &mut self.cluster;
        cluster.sim.core.handle(Event::Tick, cluster.sim.now_ms());
        for round in 0..ROUNDS_MAX {
            let steps = cluster.steps.len();
            cluster
                .sim
                .run_until_idle()
                .map_err(|problem| problem.to_string())?;
            for workload in self.workloads.values_mut() {
                workload.act(cluster)?;
            }
            if cluster.steps.len() == steps {
                return Ok(round > 0);
            }
        }
        Err("the allocator and the workloads keep reacting to each other".to_owned())
    }

    /// Logs what the statuses say about each workload that waits.
    pub(super) fn log_explanations(&mut self) {
        for (name, workload) in &self.workloads {
            let status = if workload.kind.is_framework() {
                &self.cluster.get("frameworks", name)["status"]["demand"]
            } else {
                workload.explanation(&self.cluster)
            };
            if !status.is_null() {
                self.cluster.log(&format!("status of {name}: {status}"));
            }
        }
    }
}

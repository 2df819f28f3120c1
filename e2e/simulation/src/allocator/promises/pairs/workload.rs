//! `PairWorkload`: a workload of any kind, with the parts that its controller and its agents play.
//!
//! A workload keeps a number of equal *units*. A unit is a Task, a Pod, a gang of two Pods, a
//! Reservation on one agent, or a task of a framework.

use serde_json::{Value, json};
use stoa_controllers::txn;
use stoa_manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED};

use super::PairKind;
use super::scheduler::{DemandStyle, SimScheduler};
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, WholeAmounts, ensure};

/// A workload, and what has happened to it.
#[derive(Debug, Default)]
pub(super) struct PairWorkload {
    pub(super) name: &'static str,
    pub(super) kind: PairKind,
    pub(super) pool: &'static str,
    /// The size of a unit. Its amounts are even, so that a gang can halve them.
    pub(super) size: WholeAmounts,
    /// How many units it keeps, running or waiting.
    pub(super) count: u64,
    pub(super) priority: u64,
    pub(super) is_revocable: bool,
    pub(super) is_critical: bool,
    /// If set, each unit ends after this time, and an unrelated one is submitted.
    pub(super) run_s: Option<u64>,
    pub(super) expected_s: Option<u64>,
    /// Its `maxRunTime`, or its Pods' deadline.
    pub(super) limit_s: Option<u64>,
    pub(super) bid: Option<u64>,
    /// The `spec.after` of its Tasks, or null.
    pub(super) after: Value,
    pub(super) grace_s: u64,
    /// For a DaemonSet: the agents that its units are for, in turn.
    pub(super) agents: Vec<String>,
    /// How long after a deleted Pod has stopped its successor is created. With zero, a Deployment
    /// does not wait for it to stop.
    pub(super) successor_delay_s: u64,
    /// Only a framework has another style than `Pending`.
    pub(super) style: DemandStyle,
    pub(super) scheduler: Option<SimScheduler>,
    pub(super) units: Vec<WorkloadUnit>,
    /// How many units it has created.
    pub(super) created: u64,
    /// The agent of each unit that has started.
    pub(super) starts: Vec<String>,
    /// When each unit was evicted.
    pub(super) evictions_s: Vec<u64>,
}

/// A unit that has not ended.
#[derive(Debug)]
pub(super) struct WorkloadUnit {
    /// A replacement has the index of the unit that it replaces.
    pub(super) index: u64,
    /// The names of its objects.
    pub(super) names: Vec<String>,
    pub(super) phase: UnitPhase,
}

/// The phase of a unit. The times say when the phase ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum UnitPhase {
    Waiting,
    Running(Option<u64>),
    Evicted(u64),
    Deleted(u64),
    /// The Pod is gone, and its controller has not created the successor yet.
    Gone(u64),
}

impl UnitPhase {
    fn until_s(self) -> Option<u64> {
        match self {
            Self::Waiting => None,
            Self::Running(until_s) => until_s,
            Self::Evicted(until_s) | Self::Deleted(until_s) | Self::Gone(until_s) => Some(until_s),
        }
    }
}

impl PairWorkload {
    pub(super) fn running(&self) -> u64 {
        let is_running = |unit: &&WorkloadUnit| matches!(unit.phase, UnitPhase::Running(_));
        self.units.iter().filter(is_running).count() as u64
    }

    /// Returns the CPUs of all units that were evicted.
    pub(super) fn evicted_cpus(&self) -> u64 {
        self.evictions_s.len() as u64 * self.size[0]
    }

    /// Whether its units exist as objects while they wait.
    pub(super) fn has_pending_objects(&self) -> bool {
        self.style == DemandStyle::Pending
    }

    /// Whether it has a priority and an expected duration while it waits.
    pub(super) fn has_pending_tasks(&self) -> bool {
        self.has_pending_objects() && self.kind != PairKind::Reservation
    }

    /// Whether the allocator has to guess the size of its first unit.
    pub(super) fn is_undeclared(&self) -> bool {
        self.style == DemandStyle::Undeclared
    }

    /// Returns how long it takes to respond to an offer.
    pub(super) fn delay_s(&self) -> u64 {
        self.scheduler.as_ref().map_or(0, |it| it.delay_s)
    }

    /// Returns the times at which it acts by itself.
    pub(super) fn due_s(&self) -> impl Iterator<Item = u64> {
        let units = self.units.iter().filter_map(|unit| unit.phase.until_s());
        units.chain(self.scheduler.iter().flat_map(SimScheduler::due_s))
    }

    pub(super) fn resource(&self) -> &'static str {
        if self.kind == PairKind::Reservation {
            "reservations"
        } else {
            "tasks"
        }
    }

    /// Returns the indexes that have no unit.
    pub(super) fn missing(&self) -> Vec<u64> {
        let is_early = self.kind == PairKind::Deployment && self.successor_delay_s == 0;
        let counts =
            |unit: &&WorkloadUnit| !(is_early && matches!(unit.phase, UnitPhase::Deleted(_)));
        let exists = |index: &u64| {
            self.units
                .iter()
                .filter(counts)
                .any(|it| it.index == *index)
        };
        (0..self.count).filter(|index| !exists(index)).collect()
    }

    /// Does all that is due. Each write is logged.
    pub(super) fn act(&mut self, cluster: &mut PromiseCluster) -> PromiseResult {
        for unit in std::mem::take(&mut self.units) {
            let phase = self.next_phase(cluster, &unit)?;
            self.units
                .extend(phase.map(|phase| WorkloadUnit { phase, ..unit }));
        }
        if self.has_pending_objects() {
            for index in self.missing() {
                self.create(cluster, index)?;
            }
        }
        if let Some(mut scheduler) = self.scheduler.take() {
            let result = scheduler.act(self, cluster);
            self.scheduler = Some(scheduler);
            result?;
        }
        Ok(())
    }

    /// Ends the first unit that runs, as its owner would.
    pub(super) fn end_one(&mut self, now_s: u64) {
        let mut units = self.units.iter_mut();
        if let Some(unit) = units.find(|unit| matches!(unit.phase, UnitPhase::Running(_))) {
            unit.phase = UnitPhase::Running(Some(now_s));
        }
    }

    /// Returns the unit's next phase, or `None` if it has ended.
    fn next_phase(
        &mut self,
        cluster: &mut PromiseCluster,
        unit: &WorkloadUnit,
    ) -> PromiseResult<Option<UnitPhase>> {
        let now_s = cluster.now_s;
        let is_due = unit.phase.until_s().is_some_and(|until_s| until_s <= now_s);
        let is_surplus = unit.index >= self.count;
        match unit.phase {
            UnitPhase::Waiting => self.observe_start(cluster, unit),
            UnitPhase::Running(_) if is_due || is_surplus => self.end(cluster, unit),
            UnitPhase::Running(_) => self.observe_eviction(cluster, unit).map(Some),
            UnitPhase::Evicted(_) if is_due => {
                // A Task restarts. A Pod, or a task that a framework launched, is replaced.
                let restarts = self.restarts();
                let reason = if self.kind == PairKind::Mesos {
                    KILL_REQUESTED
                } else {
                    SPEC_CHANGED
                };
                report_end(
                    cluster,
                    unit,
                    &json!({ "state": "Killed", "reason": reason }),
                    restarts,
                )?;
                Ok(restarts.then_some(UnitPhase::Waiting))
            }
            UnitPhase::Deleted(_) if is_due => {
                report_end(
                    cluster,
                    unit,
                    &json!({ "state": "Killed", "reason": KILL_REQUESTED }),
                    false,
                )?;
                let delay_s = self.successor_delay_s;
                Ok((delay_s > 0).then_some(UnitPhase::Gone(now_s + delay_s)))
            }
            UnitPhase::Gone(_) if is_due => Ok(None),
            UnitPhase::Evicted(_) | UnitPhase::Deleted(_) | UnitPhase::Gone(_) => {
                Ok(Some(unit.phase))
            }
        }
    }

    /// Whether the predicate holds for the unit's objects. It must not differ within a gang.
    fn holds_for(
        &self,
        cluster: &PromiseCluster,
        unit: &WorkloadUnit,
        (event, predicate): (&str, fn(&Value) -> bool),
    ) -> PromiseResult<bool> {
        let objects = unit
            .names
            .iter()
            .map(|name| cluster.get(self.resource(), name));
        let count = objects.filter(|object| predicate(object)).count();
        ensure(count == 0 || count == unit.names.len(), || {
            format!("only part of a gang is {event}")
        })?;
        Ok(count > 0)
    }

    fn observe_start(
        &mut self,
        cluster: &mut PromiseCluster,
        unit: &WorkloadUnit,
    ) -> PromiseResult<Option<UnitPhase>> {
        let is_placed =
            |it: &Value| it["status"]["state"] == "Staging" || it["status"]["phase"] == "Bound";
        if !self.holds_for(cluster, unit, ("placed", is_placed))? {
            if unit.index < self.count {
                return Ok(Some(UnitPhase::Waiting));
            }
            self.delete(cluster, unit);
            return Ok(None);
        }
        let until_s = self.run_s.map(|run_s| cluster.now_s + run_s);
        let mut agents = Vec::new();
        for name in &unit.names {
            let object = cluster.get(self.resource(), name);
            let agent = object["spec"]["agent"]
                .as_str()
                .or(object["status"]["agents"][0].as_str());
            agents.push(agent.unwrap_or_default().to_owned());
            if self.kind != PairKind::Reservation {
                let now = txn::format_micro_time(cluster.sim.now_ms());
                cluster.patch(
                    "tasks",
                    name,
                    &json!({ "status": { "state": "Running", "startedAt": now } }),
                )?;
            } else if let Some(until_s) = until_s {
                let until = txn::format_time(cluster.time_ms(until_s));
                cluster.patch(
                    "reservations",
                    name,
                    &json!({ "spec": { "expiresAt": until } }),
                )?;
            }
        }
        let agents = agents.join(", ");
        cluster.log(&format!("{} starts on {agents}", unit.names.join(", ")));
        self.starts.push(agents);
        Ok(Some(UnitPhase::Running(until_s)))
    }

    fn observe_eviction(
        &mut self,
        cluster: &mut PromiseCluster,
        unit: &WorkloadUnit,
    ) -> PromiseResult<UnitPhase> {
        let is_evicted = |it: &Value| {
            it["status"]["eviction"].is_object()
                || it["spec"]["killed"] == true
                || it["status"]["phase"]
                    .as_str()
                    .is_some_and(|phase| phase != "Bound")
        };
        if !self.holds_for(cluster, unit, ("evicted", is_evicted))? {
            return Ok(unit.phase);
        }
        let status = &cluster.get(self.resource(), &unit.names[0])["status"];
        let message = status["eviction"]["message"]
            .as_str()
            .or(status["message"].as_str());
        cluster.log(&format!(
            "{} is evicted: {}",
            unit.names.join(", "),
            message.unwrap_or_default()
        ));
        self.evictions_s.push(cluster.now_s);
        Ok(if self.kind == PairKind::Reservation {
            UnitPhase::Waiting
        } else {
            UnitPhase::Evicted(cluster.now_s + self.grace_s)
        })
    }

    /// Lets a running unit finish, or deletes it if it never would.
    fn end(
        &self,
        cluster: &mut PromiseCluster,
        unit: &WorkloadUnit,
    ) -> PromiseResult<Option<UnitPhase>> {
        if self.kind.is_service() {
            cluster.patch(
                "tasks",
                &unit.names[0],
                &json!({ "spec": { "killed": true } }),
            )?;
            self.delete(cluster, unit);
            return Ok(Some(UnitPhase::Deleted(cluster.now_s + self.grace_s)));
        }
        if self.kind == PairKind::Reservation {
            self.delete(cluster, unit);
        } else {
            report_end(cluster, unit, &json!({ "state": "Finished" }), false)?;
        }
        Ok(None)
    }

    fn delete(&self, cluster: &mut PromiseCluster, unit: &WorkloadUnit) {
        cluster.log(&format!("{} is deleted", unit.names.join(", ")));
        for name in &unit.names {
            cluster.delete(self.resource(), name);
        }
    }
}

/// Reports that the unit's tasks have stopped, as their agents do.
fn report_end(
    cluster: &mut PromiseCluster,
    unit: &WorkloadUnit,
    status: &Value,
    restarts: bool,
) -> PromiseResult {
    cluster.log(&format!("{} has stopped", unit.names.join(", ")));
    let mut patch = json!({ "status": status });
    if !restarts {
        patch["metadata"] = json!({ "finalizers": [] });
    }
    unit.names
        .iter()
        .try_for_each(|name| cluster.patch("tasks", name, &patch))
}

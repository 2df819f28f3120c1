//! The objects of each kind of workload, as its controller or its owner writes them.

use serde_json::{Value, json};

use super::PairKind;
use super::workload::{PairWorkload, UnitPhase, WorkloadUnit};
use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult, resource_list};

impl PairWorkload {
    /// Creates the Framework that the workload's tasks name, unless it exists.
    pub(super) fn register(&mut self, cluster: &mut PromiseCluster) -> PromiseResult {
        if let Some(mut scheduler) = self.scheduler.take() {
            scheduler.demand = scheduler.demand(self);
            let registered = scheduler.register(self, cluster);
            self.scheduler = Some(scheduler);
            return registered;
        }
        if self.kind == PairKind::Reservation || !cluster.get("frameworks", self.pool).is_null() {
            return Ok(());
        }
        let spec = json!({ "pool": self.pool });
        cluster.put(
            "Framework",
            json!({ "metadata": { "name": self.pool }, "spec": spec }),
        )
    }

    /// Whether an evicted task returns to the queue, instead of being replaced.
    pub(super) fn restarts(&self) -> bool {
        self.kind == PairKind::Task || self.kind == PairKind::External && self.has_pending_objects()
    }

    /// Records a new unit, and returns the names of its objects.
    pub(super) fn add_unit(&mut self, index: u64) -> Vec<String> {
        self.created += 1;
        let name = format!("{}-{}", self.name, self.created);
        let names = if self.kind == PairKind::Gang {
            vec![format!("{name}a"), format!("{name}b")]
        } else {
            vec![name]
        };
        self.units.push(WorkloadUnit {
            index,
            names: names.clone(),
            phase: UnitPhase::Waiting,
        });
        names
    }

    /// Creates the objects of a unit.
    pub(super) fn create(&mut self, cluster: &mut PromiseCluster, index: u64) -> PromiseResult {
        let names = self.add_unit(index);
        cluster.log(&format!("{} is created", names.join(", ")));
        for name in names {
            let (kind, spec) = match self.kind {
                PairKind::Reservation => (
                    "Reservation",
                    json!({ "pool": self.pool, "resources": resource_list(self.size) }),
                ),
                PairKind::Task | PairKind::External | PairKind::Mesos => ("Task", self.task_spec()),
                PairKind::Deployment | PairKind::Gang | PairKind::DaemonSet => {
                    ("Task", self.pod_spec(&name, index))
                }
            };
            cluster.put(kind, json!({ "metadata": { "name": name }, "spec": spec }))?;
        }
        Ok(())
    }

    /// Returns the spec of a task that is not a Pod.
    pub(super) fn task_spec(&self) -> Value {
        let is_framework = self.kind.is_framework();
        json!({
            "framework": if is_framework { self.name } else { self.pool },
            "command": ["true"],
            "resources": resource_list(self.size),
            "priority": self.priority,
            "revocable": self.is_revocable,
            "expectedDuration": self.expected_s.map(|seconds| format!("{seconds}s")),
            "maxRunTime": self.limit_s.map(|seconds| format!("{seconds}s")),
            "bid": self.bid,
            "after": self.after,
            "restartPolicy": if self.restarts() { "OnFailure" } else { "Never" },
        })
    }

    /// Returns the spec of a Pod's Task.
    fn pod_spec(&self, name: &str, index: u64) -> Value {
        let mut spec = self.task_spec();
        let agents = self.agents.len() as u64;
        // The units of a stream belong to different workloads. A DaemonSet has one Pod on an agent.
        let owner = match self.kind {
            _ if self.run_s.is_some() => self.created,
            PairKind::Deployment => 0,
            PairKind::DaemonSet => index / agents,
            PairKind::Task
            | PairKind::Gang
            | PairKind::Reservation
            | PairKind::External
            | PairKind::Mesos => index,
        };
        let owner = format!("{}-{owner}", self.name);
        if self.kind == PairKind::Gang {
            spec["resources"] = resource_list(self.size.map(|amount| amount / 2));
            spec["pod"] = json!({ "uid": name, "restartPolicy": "Never", "gang": { "name": owner, "size": 2 } });
            spec["pod"]["activeDeadline"] = spec["maxRunTime"].take();
            return spec;
        }
        spec["pod"] = json!({
            "uid": name,
            "restartPolicy": "Always",
            "replacedBy": format!("{:?}/{owner}", self.kind),
            "critical": self.is_critical,
        });
        if self.kind == PairKind::DaemonSet {
            let agent = &self.agents[usize::try_from(index % agents).unwrap_or_default()];
            let field = json!({ "key": "metadata.name", "operator": "In", "values": [agent] });
            let required = json!({ "nodeSelectorTerms": [{ "matchFields": [field] }] });
            spec["affinity"] = json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": required } });
            spec["tolerations"] = json!([{ "key": "node.kubernetes.io/unschedulable", "operator": "Exists", "effect": "NoSchedule" }]);
        }
        spec
    }

    /// Returns the explanation of the unit that waits first, or null.
    pub(super) fn explanation<'a>(&self, cluster: &'a PromiseCluster) -> &'a Value {
        if self.kind.is_framework() {
            return &cluster.get("frameworks", self.name)["status"]["demand"]["waiting"];
        }
        let waiting = self
            .units
            .iter()
            .find(|unit| unit.phase == UnitPhase::Waiting);
        waiting.map_or(&Value::Null, |unit| {
            &cluster.get(self.resource(), &unit.names[0])["status"]["waiting"]
        })
    }
}

//! One cell of the matrix: a task of 2 CPUs with the label `app: web`, launched in one way.
//!
//! A script is a scenario with two further kinds of line. `n1 FIELDS` and `n2 FIELDS` write an agent
//! that differs from [`AGENT`] in these fields. `put RESOURCE NAME SPEC` writes any object.

use std::error::Error;

use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_controllers::model::ObjectKey;
use stoa_manifests::accept::RefusalCause;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario, resources};

use super::ObstacleRow;
use LaunchWay::{Binding, Builtin, Choice, Mesos, NewTask, NodeName, PendingTask};

const AGENT: &str = "cpus=4 mem=4Gi disk=9Gi ports=30000-30003 rack=r1 \
                     can=Images,Mounts,NamespaceUser";

const CLUSTER: &str = "pool p\npool q\nframework sibling pool=p\nframework other pool=q\nn1";

/// Long enough for an explanation to be written.
const WAIT_MS: u64 = 2_500;

type CellResult<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LaunchWay {
    Builtin,
    /// An accept that names a task.
    PendingTask,
    /// An accept that creates a task.
    NewTask,
    /// The accept that a server sends for a Mesos framework.
    Mesos,
    /// The choice of an external scheduler for a pending task.
    Choice,
    Binding,
    NodeName,
}

struct ObstacleCell<'a> {
    sim: ControllerSimulation,
    row: &'a ObstacleRow,
    way: LaunchWay,
}

pub(super) fn check_all(rows: &[ObstacleRow]) {
    let mut failures = Vec::new();
    for row in rows {
        for way in [
            Builtin,
            PendingTask,
            NewTask,
            Mesos,
            Choice,
            Binding,
            NodeName,
        ] {
            if row.exceptions.iter().all(|(excepted, _)| *excepted != way) {
                let cell = || ObstacleCell {
                    sim: ControllerSimulation::new(ScenarioBackend::Verbs),
                    row,
                    way,
                };
                let failure = cell().check().and_then(|()| cell().check_late()).err();
                failures.extend(failure.map(|it| format!("`{}`, {way:?}: {it}", row.explanation)));
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

impl ObstacleCell<'_> {
    fn check(&mut self) -> CellResult {
        self.play(&format!("{CLUSTER}\n{}", self.row.obstacle))?;
        self.submit()?;
        self.sim.advance(WAIT_MS)?;
        let response = self.accept();
        if self.started_count() > 0 {
            return Err("it starts despite the obstacle".into());
        }
        self.check_refusal(response.and_then(Result::err).as_ref())?;
        let explanation = self.explanation();
        if !matches!(self.way, NewTask | Mesos) && !explanation.contains(self.row.explanation) {
            return Err(format!("its explanation is {explanation}").into());
        }
        self.play(self.row.remedy)?;
        self.sim.advance(WAIT_MS)?;
        let response = self.accept();
        self.sim.run_until_idle()?;
        if self.started_count() < self.tasks().len() {
            let explanation = self.explanation();
            return Err(
                format!("it waits without the obstacle: {response:?} {explanation}").into(),
            );
        }
        Ok(())
    }

    /// Accepts an earlier offer once the allocator has seen the obstacle, but has not acted on it.
    fn check_late(&mut self) -> CellResult {
        let (Some(cause), PendingTask | NewTask | Mesos) = (self.row.late_refusal, self.way) else {
            return Ok(());
        };
        let script = format!("{CLUSTER}\n{}", self.row.obstacle);
        let (earlier, last) = script.rsplit_once('\n').unwrap();
        self.play(earlier)?;
        self.submit()?;
        self.sim.run_until_idle()?;
        self.write(last)?;
        for resource in resources() {
            while self.sim.deliver(resource) {}
        }
        // The allocator may have decided to rescind the offer.
        let reasons = [cause, RefusalCause::OfferEnded].map(RefusalCause::reason);
        let waits = self.way == Mesos && cause == RefusalCause::MaxRunningReached;
        match self.accept() {
            Some(Ok(())) if waits && self.started_count() == 0 => Ok(()),
            Some(Err(it)) if it.causes.iter().any(|it| reasons.contains(&&*it.reason)) => Ok(()),
            other => Err(format!("the accept of an earlier offer gets {other:?}").into()),
        }
    }

    /// `refusal` is `None` if there was no offer.
    fn check_refusal(&self, refusal: Option<&FailureStatus>) -> CellResult {
        let expected = self.row.refusal.map(|cause| {
            // No Mesos task is known to end in time, or to own a reservation, so its offer lacks the held capacity.
            let is_withheld = self.way == Mesos && cause == RefusalCause::CapacityHeld;
            if is_withheld {
                RefusalCause::InsufficientResources.reason()
            } else {
                cause.reason()
            }
        });
        let is_right = match refusal {
            Some(refusal) => refusal
                .causes
                .iter()
                .any(|it| Some(&*it.reason) == expected),
            // The allocator knows a pending task, and may see that an offer would be of no use.
            None => expected.is_none() || !matches!(self.way, NewTask | Mesos),
        };
        let wrong = || format!("expected the refusal {expected:?}, not {refusal:?}").into();
        is_right.then_some(()).ok_or_else(wrong)
    }

    /// Returns the name and the agent of each task.
    fn tasks(&self) -> &'static [(&'static str, &'static str)] {
        if self.row.is_gang {
            &[("t-1", "n1"), ("t-2", "n2")]
        } else {
            &[("t", "n1")]
        }
    }

    fn statuses(&self) -> impl Iterator<Item = &Value> {
        let tasks = self.sim.server.all("tasks");
        let own = tasks.filter(|it| !it["metadata"]["name"].as_str().unwrap().starts_with('x'));
        own.map(|task| &task["status"])
    }

    fn started_count(&self) -> usize {
        self.statuses()
            .filter(|it| it["state"] == "Staging")
            .count()
    }

    fn explanation(&self) -> String {
        self.statuses()
            .map(|it| it["waiting"].to_string())
            .collect()
    }

    fn submit(&mut self) -> CellResult {
        let rack = json!({ "attribute": "rack", "operator": "NotIn", "values": ["unwanted"] });
        let demand = json!({ "constraints": [{ "pool": "p", "groups": [[rack]] }] });
        let mut external = json!({ "pool": "p", "scheduler": "External", "demand": demand });
        match self.way {
            Builtin => self.play("framework f pool=p")?,
            PendingTask => self.put("frameworks", object("f", &external))?,
            Choice => {
                external["demand"]["suppressed"] = true.into();
                self.put("frameworks", object("f", &external))?;
            }
            NewTask => return self.put("frameworks", object("f", &external)),
            Mesos => {
                external["mesos"] = json!({ "id": { "value": "f" } });
                return self.play(&format!("put frameworks f {external}\nrenew s1\nconnect f"));
            }
            Binding | NodeName => {
                let mut pods = self.tasks().iter();
                return pods.try_for_each(|(name, agent)| self.submit_pod(name, agent));
            }
        }
        if self.row.is_gang {
            self.play("group t framework=f size=2 cpus=2 in=rack")?;
        } else {
            self.put("tasks", self.task())?;
        }
        if self.way == Choice {
            for (name, agent) in self.tasks() {
                self.write(&format!("choose {name} agent={agent}"))?;
            }
        }
        Ok(())
    }

    fn task(&self) -> Value {
        let mut spec = self.row.fields.clone();
        spec["framework"] = "f".into();
        spec["command"] = json!(["true"]);
        spec["resources"]["cpus"] = "2".into();
        if self.way == Mesos {
            spec["mesos"] = json!({ "task": { "task_id": { "value": "t" } } });
        }
        object("t", &spec)
    }

    fn submit_pod(&mut self, name: &str, agent: &str) -> CellResult {
        let fields = &self.row.fields;
        let gpus = fields
            .get("gpuSelector")
            .map(|_| json!({ "nvidia.com/gpu": "1" }));
        let container = json!({
            "name": "c", "image": "app", "ports": fields["ports"],
            "resources": { "requests": { "cpu": "2" }, "limits": gpus },
        });
        let spec = json!({
            "containers": [container], "restartPolicy": "Never",
            "affinity": fields["affinity"], "volumes": fields["volumes"],
            "nodeName": (self.way == NodeName).then_some(agent),
            "schedulerName": (self.way == Binding).then_some("another"),
        });
        let gang = |value: &'static str| self.row.is_gang.then_some(value);
        let mut pod = object(name, &spec);
        pod["metadata"]["annotations"] = json!({
            "stoa.dev/pool": "p",
            "stoa.dev/bid": fields.get("bid").map(Value::to_string),
            "stoa.dev/expected-duration": fields["expectedDuration"],
            "stoa.dev/gpu-model": fields["gpuSelector"]["model"],
            "stoa.dev/gang-name": gang("t"),
            "stoa.dev/gang-size": gang("2"),
            "stoa.dev/required-topology": gang("rack"),
        });
        self.put("pods", pod)?;
        if self.way == Binding {
            let mut binding = object(name, &Value::Null);
            binding["target"] = json!({ "name": agent });
            self.put("pods/binding", binding)?;
        }
        Ok(())
    }

    /// Accepts all offers in one transaction. Returns `None` if a task's agent is not offered.
    fn accept(&mut self) -> Option<Result<(), FailureStatus>> {
        let mut accepts = Vec::new();
        for (name, agent) in self.tasks() {
            let offers = self.sim.server.all("offers");
            let offers = offers.filter(|it| it["spec"]["agent"] == *agent);
            let mut names = offers.filter_map(|it| it["metadata"]["name"].as_str());
            let first = ObjectKey::new("default", names.next()?);
            let task = if self.way == PendingTask {
                json!({ "name": name })
            } else {
                self.task()
            };
            accepts.push((
                first,
                json!({ "tasks": [task], "offers": Vec::from_iter(names) }),
            ));
        }
        Some(self.sim.accept(&accepts))
    }

    fn play(&mut self, script: &str) -> CellResult {
        self.write(script)?;
        Ok(self.sim.run_until_idle()?)
    }

    fn write(&mut self, script: &str) -> CellResult {
        for line in script.lines().map(str::trim) {
            let line = match line.split(' ').collect::<Vec<_>>().as_slice() {
                ["put", resource, name, spec @ ..] => {
                    self.put(resource, object(name, &spec.join(" ").parse()?))?;
                    continue;
                }
                [name @ ("n1" | "n2"), fields @ ..] => {
                    format!("agent {name} {AGENT} {}", fields.join(" "))
                }
                _ => line.to_owned(),
            };
            for (_, command) in line.parse::<SimScenario>()?.commands {
                self.sim.execute(&command)?;
            }
        }
        Ok(())
    }

    fn put(&mut self, resource: &str, mut object: Value) -> CellResult {
        // The server knows the versions of core kinds, and of those that the controllers watch.
        object["apiVersion"] = json!((resource == "podnetworks").then_some("stoa.dev/v1"));
        let written = self.sim.server.put(resource, object);
        written.map_err(|rejection| rejection.message.into())
    }
}

fn object(name: &str, spec: &Value) -> Value {
    let metadata = json!({ "namespace": "default", "name": name, "labels": { "app": "web" } });
    json!({ "metadata": metadata, "spec": spec })
}

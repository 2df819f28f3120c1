//! The requests of the extreme tenant. It uses what the role `admin` allows in its namespace. The server
//! refuses some of them.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;

use super::{AGENT_CPUS, EXTREME, TenantScenario};
use crate::allocator::promises::cluster::PromiseResult;

const MONTH_S: u64 = 30 * 24 * 3_600;

/// The fields that a Task is created with, and that are edited.
const TASK_FIELDS: [&str; 11] = [
    "resources",
    "killPolicy",
    "maxRunTime",
    "expectedDuration",
    "priority",
    "bid",
    "revocable",
    "restartPolicy",
    "retry",
    "constraints",
    "env",
];

impl TenantScenario<'_> {
    /// Creates, edits or deletes an object.
    pub(super) fn send_extreme_request(&mut self) -> PromiseResult {
        if self.objects.len() < 3 || self.rng.one_in(2) {
            return self.create_extreme();
        }
        let (resource, name) = self.rng.one_of(&self.objects);
        let key = ObjectKey::new(EXTREME, &name);
        let written = if self.rng.one_in(5) {
            self.cluster.log(&format!("delete {name}"));
            self.cluster.sim.server.delete(resource, &key)
        } else {
            let patch = json!({ "spec": self.edit(resource) });
            self.cluster.log(&format!("edit {name}: {patch}"));
            self.cluster.sim.server.patch(resource, &key, &patch)
        };
        written.map_err(|rejection| rejection.message)
    }

    fn create_extreme(&mut self) -> PromiseResult {
        let (kind, resource, mut spec) = match self.rng.below(12) {
            0..=3 => ("Task", "tasks", self.task()),
            4 | 5 => ("TaskGroup", "taskgroups", self.group()),
            6 | 7 => ("Pod", "pods", self.pod()),
            8..=10 => ("Reservation", "reservations", self.reservation()),
            _ => (
                "PodDisruptionBudget",
                "poddisruptionbudgets",
                json!({ "maxUnavailable": 0, "selector": {} }),
            ),
        };
        if kind.starts_with("Task") && self.rng.one_in(6) {
            let parent = format!("task/task{}", self.rng.below(4));
            spec["after"][self.rng.pick("success|failure|end")] = json!([parent]);
        }
        let name = format!("{}{}", kind.to_lowercase(), self.objects.len());
        let finalizers = self.rng.one_in(4).then_some(["example.com/never"]);
        let object = json!({ "metadata": { "finalizers": finalizers }, "spec": spec });
        self.create(kind, (EXTREME, &name), object)?;
        self.objects.push((resource, name));
        Ok(())
    }

    /// Returns a merge patch for the spec.
    fn edit(&mut self, resource: &str) -> Value {
        match resource {
            "tasks" if self.rng.one_in(4) => json!({ "killed": self.rng.one_in(2) }),
            "tasks" => {
                let fields = [(); 3].map(|()| self.rng.one_of(&TASK_FIELDS));
                Value::from_iter(fields.map(|field| (field, self.task_field(field))))
            }
            "taskgroups" => self.group(),
            "pods" => json!({ "activeDeadlineSeconds": self.rng.one_of(&[1, 30, MONTH_S]) }),
            "reservations" => {
                let field = self
                    .rng
                    .pick("expiresAt|expiresAt|count|resources|exclusive");
                Value::from_iter([(field, self.reservation()[field].clone())])
            }
            _budget => json!({ "maxUnavailable": self.rng.below(2) }),
        }
    }

    fn task(&mut self) -> Value {
        let mut spec = Value::from_iter(TASK_FIELDS.map(|field| (field, self.task_field(field))));
        spec["framework"] = "default".into();
        spec["command"] = json!(["true"]);
        spec
    }

    fn task_field(&mut self, field: &str) -> Value {
        let rng = &mut *self.rng;
        match field {
            "resources" => json!({ "cpus": rng.pick("100m|1|2|4|4") }),
            "killPolicy" => json!({ "gracePeriod": rng.pick("1s|15s|30d|30d") }),
            "maxRunTime" => {
                json!(rng.one_of(&[None, None, Some("5s"), Some("30s"), Some("3650d")]))
            }
            "expectedDuration" => json!(rng.one_of(&[None, Some("1s"), Some("3650d")])),
            "priority" => json!(rng.one_of(&[i32::MIN, 0, i32::MAX])),
            "bid" => json!(rng.one_of(&[1e-6, 1.0, 1e12])),
            "revocable" => json!(rng.one_in(4)),
            "restartPolicy" => json!(rng.pick("Never|OnFailure|Always")),
            "retry" => {
                json!({ "maxAttempts": 1_000_000, "backoff": "1s", "maxBackoff": rng.pick("1s|30d") })
            }
            "constraints" => {
                let pin = json!({ "attribute": "agent", "operator": "In", "values": [rng.pick("n0|n1")] });
                json!(rng.one_in(4).then_some([pin]))
            }
            _env => json!({ "VERSION": rng.pick("1|2") }),
        }
    }

    /// Returns a gang with a task for each agent.
    fn group(&mut self) -> Value {
        let mut spec = self.task();
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|name, value| !value.is_null() && name != "constraints");
        }
        let names = self.cluster.agents.keys();
        let tasks: Vec<Value> = names
            .map(|name| json!({ "name": name, "spec": spec }))
            .collect();
        json!({ "framework": "default", "tasks": tasks })
    }

    fn pod(&mut self) -> Value {
        let resources = json!({ "requests": { "cpu": self.rng.pick("100m|2|4") } });
        json!({
            "automountServiceAccountToken": false,
            "restartPolicy": self.rng.pick("Never|OnFailure|Always"),
            "terminationGracePeriodSeconds": self.rng.one_of(&[1, MONTH_S]),
            "activeDeadlineSeconds": self.rng.one_of(&[None, Some(5), Some(30), Some(MONTH_S)]),
            "containers": [{ "name": "c", "image": "app", "resources": resources }],
        })
    }

    fn reservation(&mut self) -> Value {
        let now_s = self.cluster.now_s;
        let delay_s = self.rng.one_of(&[
            None,
            None,
            Some(0),
            Some(5),
            Some(40),
            Some(3_600),
            Some(MONTH_S),
        ]);
        let start_s = now_s + delay_s.unwrap_or(0);
        let neighbours_s = self.start_s.filter(|at_s| start_s < *at_s);
        let ends = [
            None,
            Some(start_s + 20),
            Some(start_s + MONTH_S),
            neighbours_s,
            neighbours_s,
        ];
        let end_s = self.rng.one_of(&ends);
        json!({
            "pool": EXTREME,
            "count": self.rng.one_of(&[1, 1, 2, 10_000]),
            "exclusive": self.rng.one_in(6),
            "resources": { "cpus": self.rng.between(1, AGENT_CPUS).to_string() },
            "startsAt": delay_s.map(|_| self.time(start_s)),
            "expiresAt": end_s.map(|at_s| self.time(at_s)),
        })
    }
}

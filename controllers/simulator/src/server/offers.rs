//! The server model's `accept`, `decline` and `binding` subresources.

use controllers::effect::WriteRejection;
use controllers::model::{AGENT_FINALIZER, ObjectKey};
use manifests::kinds::{Process, TaskSpec, TaskStatus};
use manifests::lifecycle::{self, TaskState};
use manifests::ports;
use manifests::resources::{Ranges, Resources};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{ServerModel, check_preconditions, parse_resources, rejection, state};

impl ServerModel {
    pub(super) fn decline(&mut self, key: &ObjectKey, body: &Value) -> Result<(), WriteRejection> {
        let mut offer = self.open_offer(key)?;
        offer["status"] = json!({ "phase": "Declined", "refuseSeconds": body["refuseSeconds"] });
        self.store("offers", key, offer)
    }

    /// Accepts an offer: binds the existing tasks that the body names, and creates the inline ones.
    pub(super) fn accept(&mut self, key: &ObjectKey, body: &Value) -> Result<(), WriteRejection> {
        let mut stored = self.open_offer(key)?;
        let offer = offer_for(&stored, &body["framework"])?;
        let all = self.accept_additional_offers(key, &offer, body)?;
        let (charged, mut left) = (offer["spec"]["pool"].clone(), all.clone());
        let mut launched = Vec::new();
        let all_wanted = body["tasks"].as_array().into_iter().flatten();
        let tasks = all_wanted
            .clone()
            .map(|one| self.task_to_launch(key, &offer, one));
        let specs = tasks.filter_map(|found| spec(&found.ok()?.1).ok());
        let kept = ports::fixed_ports(&specs.collect::<Vec<_>>());
        for wanted in all_wanted {
            let (name, mut task) = self.task_to_launch(key, &offer, wanted)?;
            let spec = spec(&task)?;
            let state = state(&task);
            if state != TaskState::Pending
                || task["spec"]["framework"] != offer["spec"]["framework"]
            {
                return Err(rejection(409, &format!("task {name} is {state}")));
            }
            let taken = ports::allocate(
                &spec,
                parse_resources(&task["spec"]["resources"])?,
                &left,
                &kept,
            );
            let taken = taken.map_err(|shortfalls| rejection(422, &format!("{shortfalls:?}")))?;
            left = left.saturating_sub(&taken.resources);
            let attempt = task["status"]["attempt"].as_u64().unwrap_or(0);
            task["spec"]["agent"] = offer["spec"]["agent"].clone();
            task["spec"]["reservation"] = offer["spec"]["reservation"].clone();
            task["spec"]["pool"] = charged.clone();
            task["metadata"]["finalizers"] = json!([AGENT_FINALIZER]);
            let mut process = bound_process(&task, &spec)?;
            taken.record_ports(&mut process);
            task["status"] = json!({ "state": "Staging", "attempt": attempt, "process": process });
            self.store("tasks", &name, task)?;
            let uid = &self.require("tasks", &name)?["metadata"]["uid"];
            launched.push(json!({ "name": &*name.name, "uid": uid, "attempt": attempt }));
        }
        stored["status"] = json!({
            "phase": "Accepted", "launched": launched, "refuseSeconds": body["refuseSeconds"],
            "accepted": all.to_list(), "acceptedBy": body["framework"],
        });
        self.store("offers", key, stored)
    }

    /// Binds a task to the agent that the scheduler chose.
    pub(super) fn bind(&mut self, key: &ObjectKey, body: &Value) -> Result<(), WriteRejection> {
        let mut task = self.require("tasks", key)?;
        check_preconditions(
            &task,
            &json!({ "resourceVersion": body["resourceVersion"] }),
        )?;
        let (spec, state) = (spec(&task)?, state(&task));
        if state != TaskState::Pending {
            return Err(rejection(409, &format!("task {key} is {state}")));
        }
        let taken = binding_allocation(&spec, body)?;
        for field in ["agent", "reservation", "pool"] {
            task["spec"][field] = body[field].clone();
        }
        let mut process = bound_process(&task, &spec)?;
        taken.record_ports(&mut process);
        let attempt = task["status"]["attempt"].as_u64().unwrap_or(0);
        task["metadata"]["finalizers"] = json!([AGENT_FINALIZER]);
        task["status"] = json!({ "state": "Staging", "attempt": attempt, "process": process });
        self.store("tasks", key, task)
    }

    /// Accepts the additional offers that the body names. Returns the total resources of all
    /// offers.
    fn accept_additional_offers(
        &mut self,
        key: &ObjectKey,
        offer: &Value,
        body: &Value,
    ) -> Result<Resources, WriteRejection> {
        let mut all = parse_resources(&offer["spec"]["resources"])?;
        let names = body["offers"].as_array().into_iter().flatten();
        for name in names.filter_map(Value::as_str) {
            let other = key.sibling(name);
            let mut part = self.open_offer(&other)?;
            let mut fields = ["framework", "pool", "agent", "reservation"].into_iter();
            if let Some(field) = fields.find(|field| part["spec"][*field] != offer["spec"][*field])
            {
                return Err(rejection(
                    422,
                    &format!("offer {name} is of another {field}"),
                ));
            }
            all = all
                .checked_add(&parse_resources(&part["spec"]["resources"])?)
                .map_err(|twice| rejection(422, &twice.to_string()))?;
            part["status"] = json!({ "phase": "Accepted", "acceptedWith": &*key.name });
            self.store("offers", &other, part)?;
        }
        Ok(all)
    }

    fn framework(&self, key: &ObjectKey, offer: &Value) -> Option<&Value> {
        let name = offer["spec"]["framework"].as_str()?;
        self.get("frameworks", &key.sibling(name))
    }

    fn open_offer(&self, key: &ObjectKey) -> Result<Value, WriteRejection> {
        let offer = self.require("offers", key)?;
        match offer["status"]["phase"].as_str().unwrap_or("Open") {
            "Open" => Ok(offer),
            other => Err(rejection(409, &format!("offer {key} is {other}"))),
        }
    }

    /// Returns the task to launch. It is either an existing task with a matching resourceVersion,
    /// or a new task, which clients never see as Pending.
    fn task_to_launch(
        &self,
        offer_key: &ObjectKey,
        offer: &Value,
        wanted: &Value,
    ) -> Result<(ObjectKey, Value), WriteRejection> {
        if let Some(name) = wanted["name"].as_str() {
            let key = offer_key.sibling(name);
            let task = self.require("tasks", &key)?;
            check_preconditions(
                &task,
                &json!({ "resourceVersion": wanted["resourceVersion"] }),
            )?;
            return Ok((key, task));
        }
        let name = wanted["metadata"]["name"].as_str();
        let key = offer_key.sibling(name.ok_or_else(|| rejection(422, "a task has no name"))?);
        if self.get("tasks", &key).is_some() {
            return Err(rejection(409, &format!("task {key} exists")));
        }
        let mut task = json!({
            "apiVersion": "stoa.dev/v1",
            "kind": "Task",
            "metadata": { "namespace": &*key.namespace, "name": &*key.name },
            "spec": wanted["spec"],
        });
        task["spec"]["framework"] = offer["spec"]["framework"].clone();
        let framework = self.framework(offer_key, offer);
        if let Some(of) = framework.filter(|of| !of["spec"]["mesos"].is_null()) {
            let metadata = &of["metadata"];
            task["spec"]["mesos"] = json!({});
            task["metadata"]["ownerReferences"] = json!([{
                "apiVersion": "stoa.dev/v1", "kind": "Framework",
                "name": metadata["name"], "uid": metadata["uid"],
            }]);
        }
        Ok((key, task))
    }
}

/// Returns a copy of the offer that names `acceptor` as its framework. `acceptor` is null if the
/// offer's own framework accepts it.
fn offer_for(offer: &Value, acceptor: &Value) -> Result<Value, WriteRejection> {
    let mut offer = offer.clone();
    let mut others = offer["spec"]["sharedWith"].as_array().into_iter().flatten();
    if others.any(|other| other == acceptor) {
        offer["spec"]["framework"] = acceptor.clone();
    } else if !acceptor.is_null() && offer["spec"]["framework"] != *acceptor {
        return Err(rejection(422, &format!("the offer is not for {acceptor}")));
    }
    Ok(offer)
}

/// Returns the resources that a task takes on its agent, given the ports in `binding`.
pub(crate) fn binding_allocation(
    spec: &TaskSpec,
    binding: &Value,
) -> Result<ports::TaskAllocation, WriteRejection> {
    let requested = spec.resources.exact();
    let requested = requested.map_err(|problems| rejection(422, &problems[0].to_string()))?;
    let mut available = requested.clone();
    if let Some(text) = binding["ports"].as_str() {
        let ports = text.parse::<Ranges>();
        available.set_ports(ports.map_err(|error| rejection(422, &error.to_string()))?);
    }
    let taken = ports::allocate(spec, requested, &available, &ports::fixed_ports([spec]));
    taken.map_err(|shortfalls| rejection(422, &format!("{shortfalls:?}")))
}

/// Returns the `status.process` for a task that is being bound to an agent.
fn bound_process(task: &Value, spec: &TaskSpec) -> Result<Process, WriteRejection> {
    let status =
        Option::<TaskStatus>::deserialize(&task["status"]).map_err(|e| invalid_object(&e))?;
    Ok(lifecycle::process_at_bind(
        spec,
        &status.unwrap_or_default(),
    ))
}

pub(crate) fn spec(task: &Value) -> Result<TaskSpec, WriteRejection> {
    TaskSpec::deserialize(&task["spec"]).map_err(|e| invalid_object(&e))
}

fn invalid_object(error: &serde_json::Error) -> WriteRejection {
    rejection(422, &error.to_string())
}

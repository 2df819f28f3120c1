//! The server model's `binding` and `choice` subresources.

use serde::Deserialize;
use serde_json::{Value, json};
use stoa_controllers::effect::WriteRejection;
use stoa_controllers::model::{AGENT_FINALIZER, ObjectKey};
use stoa_manifests::codec;
use stoa_manifests::kinds::{ChoiceRequest, RunTerms, Task, TaskSpec};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_manifests::ports::{self, TaskAllocation};
use stoa_manifests::resources::Ranges;

use super::{ServerModel, invalid, rejection};

/// Where a task is placed.
#[derive(Debug, Deserialize)]
pub struct ModelBinding<'a> {
    agent: &'a str,
    pool: Option<&'a str>,
    reservation: Option<&'a str>,
    ports: Option<&'a str>,
    #[serde(default)]
    revocable: bool,
    #[serde(default)]
    terms: RunTerms,
}

impl ModelBinding<'_> {
    /// Returns the resources that a task takes on its agent, given the ports of this binding.
    ///
    /// # Errors
    /// 422 if they are invalid, or the ports do not suffice.
    pub fn allocation(&self, spec: &TaskSpec) -> Result<TaskAllocation, WriteRejection> {
        let requested = spec.resources.exact().map_err(|all| invalid(&all[0]))?;
        let mut available = requested.clone();
        if let Some(text) = self.ports {
            available.set_ports(text.parse::<Ranges>().map_err(invalid)?);
        }
        let taken = ports::allocate(spec, requested, &available, &ports::fixed_ports([spec]));
        taken.map_err(|shortfalls| invalid(format!("{shortfalls:?}")))
    }
}

impl ServerModel {
    /// Stores, replaces or withdraws the choice of a pending task.
    pub(super) fn choose(&mut self, key: &ObjectKey, body: &Value) -> Result<(), WriteRejection> {
        let request: ChoiceRequest = codec::from_value(body).map_err(invalid)?;
        let mut object = self.require("tasks", key)?;
        let task: Task = codec::from_value(&object).map_err(invalid)?;
        let status = task.status.unwrap_or_default();
        let is_same_task = request.uid.is_none() || request.uid == task.metadata.uid;
        let is_same_run = request.attempt.is_none_or(|run| run == status.attempt);
        if status.state != TaskState::Pending || !is_same_task || !is_same_run {
            return Err(rejection(409, &format!("task {key} is not pending")));
        }
        if status.choice == request.choice {
            return Ok(());
        }
        for patch in [
            json!({ "choice": null, "waiting": null }),
            json!({ "choice": request.choice }),
        ] {
            json_patch::merge(&mut object, &json!({ "status": patch }));
        }
        self.store("tasks", key, object)
    }

    /// Stores a pending task as bound, and returns what `allocate` has given it.
    ///
    /// # Errors
    /// Fails if the task is not pending, or `allocate` fails.
    pub fn bind(
        &mut self,
        key: &ObjectKey,
        mut object: Value,
        binding: &ModelBinding<'_>,
        allocate: &dyn Fn(&TaskSpec) -> Result<TaskAllocation, WriteRejection>,
    ) -> Result<TaskAllocation, WriteRejection> {
        let task: Task = codec::from_value(&object).map_err(invalid)?;
        let is_waiting_launch = task.spec.mesos.is_some();
        let status = task.status.unwrap_or_default();
        if status.state != TaskState::Pending {
            return Err(rejection(409, &format!("task {key} is {}", status.state)));
        }
        let taken = allocate(&task.spec)?;
        let mut process = lifecycle::process_at_bind(&task.spec, &status);
        taken.record_ports(&mut process);
        process.revocable = binding.revocable;
        if is_waiting_launch && let Some(accepted) = &status.process {
            process.reserved.clone_from(&accepted.reserved);
        }
        binding.terms.record(&task.spec, &mut process);
        let mut finalizers = task.metadata.finalizers.unwrap_or_default();
        finalizers.retain(|it| it != AGENT_FINALIZER);
        finalizers.push(AGENT_FINALIZER.to_owned());
        let placement = json!({
            "metadata": { "finalizers": finalizers },
            "spec": { "agent": binding.agent, "pool": binding.pool, "reservation": binding.reservation },
        });
        json_patch::merge(&mut object, &placement);
        object["status"] =
            json!({ "state": TaskState::Staging, "attempt": status.attempt, "process": process });
        self.store("tasks", key, object)?;
        Ok(taken)
    }
}

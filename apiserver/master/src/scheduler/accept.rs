//! Plans an ACCEPT call: which tasks and executors are launched on the offers, and which are
//! rejected and why.

mod group;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use manifests::kinds::{AcceptedTask, OfferSpec, TaskSpec};
use manifests::resources::Resources;
use mesos::{launch, names};
use serde_json::{Value, json};

use super::{check, events};

/// The executor that a task refers to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ResolvedExecutor {
    /// The executor is already running.
    Running {
        /// Name of the executor's Task object.
        name: String,
        /// The executor's `ExecutorInfo`.
        info: Value,
    },
    /// The executor must be started.
    New {
        /// Name of the Task object to create for the executor.
        name: String,
    },
}

/// The framework whose tasks are launched.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LaunchingFramework<'a> {
    /// The framework's id.
    pub id: &'a str,
    /// The framework's `FrameworkInfo`. It is copied to each executor's Task, because executors
    /// need it and agents may not read Framework objects.
    pub info: &'a Value,
}

/// The annotation on an executor's Task that holds the `FrameworkInfo` as JSON.
pub(crate) const FRAMEWORK_INFO_ANNOTATION: &str = "mesos.stoa.dev/framework";

/// The plan for an ACCEPT call.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AcceptPlan {
    /// The Tasks to create, executors before their tasks.
    pub tasks: Vec<AcceptedTask>,
    /// The `TaskInfo` of each planned task. It is needed to build a status update if the launch
    /// fails.
    pub infos: Vec<Value>,
    /// Events for rejected tasks and operations.
    pub rejections: Vec<Value>,
}

/// Returns the executors that an ACCEPT refers to, with the framework id filled in.
#[must_use]
pub(crate) fn executors(framework: &str, operations: &[Value]) -> BTreeMap<String, Value> {
    let tasks = operations
        .iter()
        .flat_map(|operation| list(&operation["launch"]["task_infos"]));
    let named = tasks.filter_map(|task| {
        let info = with_defaults(framework, task.get("executor")?);
        Some((check::id_value(&info["executor_id"])?.to_owned(), info))
    });
    named.collect()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Fills in an executor's framework id and default type.
fn with_defaults(framework: &str, info: &Value) -> Value {
    let mut info = info.clone();
    info["framework_id"] = json!({"value": framework});
    if info.get("type").is_none() {
        info["type"] = "CUSTOM".into();
    }
    info
}

/// Returns true for RESERVE and UNRESERVE, which are not part of the plan.
#[must_use]
pub(crate) fn is_reservation(operation: &Value) -> bool {
    matches!(operation["type"].as_str(), Some("RESERVE" | "UNRESERVE"))
}

/// The state while a plan is built.
struct AcceptPlanner<'a> {
    framework: &'a str,
    info: &'a Value,
    agent: &'a str,
    resolved_executors: &'a BTreeMap<String, ResolvedExecutor>,
    /// The pool for which the offers are reserved, if any.
    reserved_pool: Option<&'a str>,
    /// The offered resources that are still unused.
    remaining: Resources,
    now_s: f64,
    plan: AcceptPlan,
    /// Names of the planned tasks.
    names: BTreeSet<String>,
}

/// Plans the operations of an ACCEPT. All offers must be for one agent. `resolved_executors` has an
/// entry for each id from [`executors`].
#[must_use]
pub(crate) fn plan(
    framework: LaunchingFramework<'_>,
    offers: &[OfferSpec],
    operations: &[Value],
    resolved_executors: &BTreeMap<String, ResolvedExecutor>,
    now_s: f64,
) -> AcceptPlan {
    let mut remaining = Resources::default();
    for offer in offers {
        let more = offer.resources.exact().unwrap_or_default();
        remaining = remaining.checked_add(&more).unwrap_or(remaining);
    }
    let mut planner = AcceptPlanner {
        framework: framework.id,
        info: framework.info,
        agent: offers.first().map_or("", |offer| offer.agent.as_str()),
        resolved_executors,
        reserved_pool: offers
            .first()
            .filter(|offer| offer.reservation.is_some())
            .map(|offer| offer.pool.as_str()),
        remaining,
        now_s,
        plan: AcceptPlan::default(),
        names: BTreeSet::new(),
    };
    for operation in operations {
        match operation["type"].as_str().unwrap_or_default() {
            "LAUNCH" => {
                for info in list(&operation["launch"]["task_infos"]) {
                    planner.launch(info);
                }
            }
            "LAUNCH_GROUP" => planner.launch_group(&operation["launch_group"]),
            _ if is_reservation(operation) => {}
            other => planner.reject_operation(operation, other),
        }
    }
    planner.plan
}

impl AcceptPlanner<'_> {
    fn launch(&mut self, info: &Value) {
        if let Err(reason) = self.add(info) {
            let status = master_status(
                info,
                "TASK_ERROR",
                "REASON_TASK_INVALID",
                &reason,
                self.now_s,
            );
            self.plan.rejections.push(events::update(&status));
        }
    }

    /// Adds a task to the plan. Also adds the task's executor if it is not running yet.
    fn add(&mut self, info: &Value) -> Result<(), String> {
        let mut info = info.clone();
        let mut started = None;
        let mut executor_task = None;
        if let Some(own) = info.get("executor") {
            let executor = with_defaults(self.framework, own);
            let id = check::id_value(&executor["executor_id"]).unwrap_or_default();
            match self.resolved_executors.get(id) {
                Some(ResolvedExecutor::Running {
                    name,
                    info: running,
                }) if !is_same_executor(running, &executor) => {
                    return Err(format!(
                        "Task has invalid ExecutorInfo: executor '{id}' is already running as \
                         {name} with a different ExecutorInfo"
                    ));
                }
                Some(ResolvedExecutor::Running { name, .. }) => executor_task = Some(name.clone()),
                Some(ResolvedExecutor::New { name }) => {
                    executor_task = Some(name.clone());
                    if !self.names.contains(name) {
                        started = Some((name.clone(), launch::executor(&executor)?));
                    }
                }
                None => return Err(format!("Executor '{id}' cannot be started")),
            }
            info["executor"] = executor;
        }
        let id = launch::task_id(&info);
        let name = names::task(self.framework, id);
        if self.names.contains(&name) {
            return Err(format!("Task has duplicate ID: {id}"));
        }
        self.check_roles(&info)?;
        let spec = launch::task(&info, self.agent, executor_task)?;
        let parts = started.iter().map(|(_, spec)| spec).chain([&spec]);
        self.remaining = self.remaining_after(parts)?;
        self.names.insert(name.clone());
        if let Some((name, spec)) = started {
            self.names.insert(name.clone());
            let mut executor = accepted_task(name, spec);
            let metadata = executor.metadata.get_or_insert_default();
            let annotations = metadata.annotations.get_or_insert_default();
            annotations.insert(FRAMEWORK_INFO_ANNOTATION.to_owned(), self.info.to_string());
            self.plan.tasks.push(executor);
        }
        self.plan.tasks.push(accepted_task(name, spec));
        self.plan.infos.push(info);
        Ok(())
    }

    /// Rejects a task that uses reserved resources, unless the offers are reserved for the same
    /// role.
    fn check_roles(&self, info: &Value) -> Result<(), String> {
        let own = list(&info["resources"]).iter();
        for resource in own.chain(list(&info["executor"]["resources"])) {
            let stack = list(&resource["reservations"]).last();
            let role = stack.map_or(&resource["role"], |last| &last["role"]);
            let role = role.as_str().unwrap_or("*");
            let pool = names::pool(role).ok();
            if role != "*" && pool.as_deref() != self.reserved_pool {
                let name = resource["name"].as_str().unwrap_or_default();
                return Err(format!(
                    "Task uses {name} reserved for role '{role}', which the offer does not have"
                ));
            }
        }
        Ok(())
    }

    /// Returns the resources that remain after these tasks, or an error if they do not fit.
    fn remaining_after<'a>(
        &self,
        parts: impl Iterator<Item = &'a TaskSpec>,
    ) -> Result<Resources, String> {
        let mut total = Resources::default();
        for part in parts {
            let more = part.resources.exact().unwrap_or_default();
            let sum = total.checked_add(&more);
            total = sum.map_err(|reason| format!("Task uses invalid resources: {reason}"))?;
        }
        total.fits_in(&self.remaining).map_err(|short| {
            let short = short.iter().map(|one| {
                format!(
                    "{} of {}, but the offer has only {} left",
                    one.need, one.resource, one.have
                )
            });
            let short: Vec<String> = short.collect();
            format!("Task and its executor need {}", short.join("; "))
        })?;
        self.remaining
            .checked_sub(&total)
            .map_err(|reason| reason.to_string())
    }

    fn reject_operation(&mut self, operation: &Value, kind: &str) {
        let reason = format!("Stoa does not support {kind} yet");
        tracing::info!(
            framework = self.framework,
            kind,
            "unsupported offer operation"
        );
        if let Some(id) = operation.get("id") {
            self.plan
                .rejections
                .push(events::operation_failed(id, &reason));
        }
    }
}

fn accepted_task(name: String, spec: TaskSpec) -> AcceptedTask {
    let metadata = ObjectMeta {
        name: Some(name),
        ..ObjectMeta::default()
    };
    AcceptedTask {
        metadata: Some(metadata),
        spec: Some(spec),
        ..AcceptedTask::default()
    }
}

/// Returns true if two `ExecutorInfo`s describe the same executor. Their resources are not
/// compared, because an executor's resources are charged only once, when it starts.
fn is_same_executor(one: &Value, other: &Value) -> bool {
    [
        "command",
        "executor_id",
        "type",
        "data",
        "name",
        "container",
    ]
    .iter()
    .all(|field| one.get(field) == other.get(field))
}

/// Returns a master-generated status for a task that was not launched.
#[must_use]
pub(crate) fn master_status(
    info: &Value,
    state: &str,
    reason: &str,
    message: &str,
    now_s: f64,
) -> Value {
    json!({
        "task_id": info["task_id"], "agent_id": info["agent_id"], "state": state,
        "source": "SOURCE_MASTER", "reason": reason, "message": message, "timestamp": now_s,
    })
}

/// Returns the `TaskInfo`s of all launch operations.
#[must_use]
pub(crate) fn task_infos(operations: &[Value]) -> Vec<Value> {
    let tasks = operations.iter().flat_map(|operation| {
        let plain = list(&operation["launch"]["task_infos"]);
        plain
            .iter()
            .chain(list(&operation["launch_group"]["task_group"]["tasks"]))
    });
    tasks.cloned().collect()
}

#[cfg(test)]
mod tests;

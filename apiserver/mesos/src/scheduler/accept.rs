//! Plans an ACCEPT call: which tasks and executors are launched on the offers, and which are
//! rejected and why.

mod group;
mod operation;

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::Value;
use stoa_manifests::kinds::{AcceptedTask, OfferSpec, TaskSpec};
use stoa_mesos_types::agent_resources::{AgentResources, ResourceChanges};
use stoa_mesos_types::message::{
    ExecutorInfo, FrameworkInfo, MesosLabels, OfferOperation, TaskInfo,
};
use stoa_mesos_types::status::FrameworkCapabilities;
use stoa_mesos_types::{launch, names};

use super::events;

/// The executor that a task refers to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ResolvedExecutor {
    /// The executor is already running.
    Running {
        /// Name of the executor's Task object.
        name: String,
        /// The executor's `ExecutorInfo`.
        info: Box<ExecutorInfo>,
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
    /// The name of the Framework.
    pub id: &'a str,
    /// The framework's `FrameworkInfo`. It is copied to each executor's Task, because executors
    /// need it and agents may not read Framework objects.
    pub info: &'a FrameworkInfo,
    /// The framework's namespace.
    pub namespace: &'a str,
    /// The objects whose writes the server has rejected in an earlier attempt, with its reasons.
    pub refused: &'a BTreeMap<String, String>,
    /// The tasks among them that may start later or elsewhere.
    pub dropped: &'a BTreeSet<String>,
}

/// The annotation on an executor's Task that holds the `FrameworkInfo` as JSON.
pub(crate) const FRAMEWORK_INFO_ANNOTATION: &str = "mesos.stoa.dev/framework";

/// The plan for an ACCEPT call.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AcceptPlan {
    /// The Tasks to create, executors before their tasks.
    pub tasks: Vec<AcceptedTask>,
    /// Events for rejected tasks and operations.
    pub rejections: Vec<Value>,
    /// The effect of the operations on Reservations and Volumes.
    pub changes: ResourceChanges,
    /// The `OperationStatus` of each applied operation that has an id.
    pub finished: Vec<Value>,
}

/// Returns the ids of the executors that an ACCEPT refers to.
#[must_use]
pub(crate) fn executors(operations: &[OfferOperation]) -> BTreeSet<String> {
    let tasks = operations.iter().flat_map(|one| &one.launch.task_infos);
    let groups = operations.iter().flat_map(|one| &one.launch_group);
    let of_tasks = tasks.filter_map(|task| task.executor.as_deref());
    let all = of_tasks.chain(groups.map(|group| &group.executor));
    all.map(|info| info.executor_id.to_string()).collect()
}

/// Returns an executor's type, which defaults to `CUSTOM`.
fn executor_type(info: &ExecutorInfo) -> &str {
    match info.type_.as_str() {
        "" => "CUSTOM",
        given => given,
    }
}

/// The operation that launches a task.
#[derive(Clone, Copy, Debug)]
enum LaunchOperation {
    Single,
    Group,
}

/// The state while a plan is built.
struct AcceptPlanner<'a> {
    framework: &'a str,
    info: &'a FrameworkInfo,
    agent: &'a str,
    resolved_executors: &'a BTreeMap<String, ResolvedExecutor>,
    refused: &'a BTreeMap<String, String>,
    dropped: &'a BTreeSet<String>,
    /// Whether the task or group that is being planned has failed because of one of those.
    is_dropped: bool,
    /// The pool that the offers are allocated to.
    pool: &'a str,
    /// The offered resources that are still unused.
    remaining: AgentResources,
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
    operations: &[OfferOperation],
    resolved_executors: &BTreeMap<String, ResolvedExecutor>,
    now_s: f64,
) -> AcceptPlan {
    let (agent, pool) = offers
        .first()
        .map_or(("", ""), |offer| (&offer.agent, &offer.pool));
    let mut remaining = AgentResources::new(framework.namespace, agent);
    offers.iter().for_each(|offer| remaining.add_offer(offer));
    remaining.has_revocable_cpus = offers.iter().any(|offer| offer.revocable)
        && FrameworkCapabilities::from_info(framework.info).revocable_resources;
    let mut planner = AcceptPlanner {
        framework: framework.id,
        info: framework.info,
        agent,
        resolved_executors,
        refused: framework.refused,
        dropped: framework.dropped,
        is_dropped: false,
        pool,
        remaining,
        now_s,
        plan: AcceptPlan::default(),
        names: BTreeSet::new(),
    };
    for operation in operations {
        planner.is_dropped = false;
        match operation.type_.as_str() {
            "LAUNCH" | "LAUNCH_GROUP" if operation.id.is_some() => {
                planner.reject_launch_with_id(operation)
            }
            "LAUNCH" => {
                for info in &operation.launch.task_infos {
                    planner.launch(info);
                }
            }
            "LAUNCH_GROUP" => planner.launch_group(operation),
            kind => planner.convert(kind, operation),
        }
    }
    planner.plan.changes = planner.remaining.changes;
    planner.plan
}

impl AcceptPlanner<'_> {
    /// Returns the framework's Mesos id, which may differ from the name of its object.
    fn framework_id(&self) -> &str {
        self.info.id.as_deref().unwrap_or(self.framework)
    }

    fn launch(&mut self, info: &TaskInfo) {
        self.is_dropped = false;
        if let Err(message) = self.add(info.clone(), LaunchOperation::Single) {
            self.reject(info, "REASON_TASK_INVALID", &message);
        }
    }

    fn reject(&mut self, info: &TaskInfo, reason: &str, message: &str) {
        let ids = (&*info.task_id, Some(&*info.agent_id));
        let (state, reason) = if self.is_dropped {
            ("TASK_DROPPED", "REASON_INVALID_OFFERS")
        } else {
            ("TASK_ERROR", reason)
        };
        let status = stoa_mesos_types::status::from_master(ids, state, reason, message, self.now_s);
        let status = stoa_mesos_types::status::for_framework(
            status,
            FrameworkCapabilities::from_info(self.info),
        );
        self.plan.rejections.extend(status.map(events::update));
    }

    /// Adds a task to the plan. Also adds the task's executor if it is not running yet.
    fn add(&mut self, mut info: TaskInfo, operation: LaunchOperation) -> Result<(), String> {
        let mut started = None;
        let mut executor_task = None;
        if let Some(executor) = &mut info.executor {
            executor.framework_id = Some(self.framework_id().into());
            executor.type_ = executor_type(executor).to_owned();
            let id = &*executor.executor_id;
            match self.resolved_executors.get(id) {
                Some(ResolvedExecutor::Running {
                    name,
                    info: running,
                }) if !is_same_executor(running, executor) => {
                    return Err(format!(
                        "Task has invalid ExecutorInfo: executor '{id}' is already running as \
                         {name} with a different ExecutorInfo"
                    ));
                }
                Some(ResolvedExecutor::Running { name, .. }) => executor_task = Some(name.clone()),
                Some(ResolvedExecutor::New { name }) => {
                    executor_task = Some(name.clone());
                    if !self.names.contains(name) {
                        started = Some((name.clone(), launch::executor(executor, self.info)?));
                    }
                }
                None => return Err(format!("Executor '{id}' cannot be started")),
            }
        }
        let id = &*info.task_id;
        let name = names::task(self.framework, id);
        if self.names.contains(&name) {
            return Err(format!("Task has duplicate ID: {id}"));
        }
        let spec = match operation {
            LaunchOperation::Group => self.group_task(&info, executor_task)?,
            LaunchOperation::Single if info.executor.as_ref().is_some_and(|it| it.is_default()) => {
                return Err(
                    "'ExecutorInfo.type' must be CUSTOM; DEFAULT needs LAUNCH_GROUP".to_owned(),
                );
            }
            LaunchOperation::Single => launch::task(&info, self.info, self.agent, executor_task)?,
        };
        let mut task = accepted_task(name.clone(), spec, selectable_labels(&info.labels));
        let mut executor = started.map(|(name, spec)| accepted_task(name, spec, BTreeMap::new()));
        self.charge(&info, &mut task, executor.as_mut())?;
        self.names.insert(name);
        if let Some(mut executor) = executor {
            let metadata = executor.metadata.get_or_insert_default();
            self.names.extend(metadata.name.clone());
            let annotations = metadata.annotations.get_or_insert_default();
            let framework = Value::from(self.info.clone());
            annotations.insert(FRAMEWORK_INFO_ANNOTATION.to_owned(), framework.to_string());
            self.plan.tasks.push(executor);
        }
        self.plan.tasks.push(task);
        Ok(())
    }
}

fn accepted_task(name: String, spec: TaskSpec, labels: BTreeMap<String, String>) -> AcceptedTask {
    let metadata = ObjectMeta {
        name: Some(name),
        labels: Some(labels).filter(|all| !all.is_empty()),
        ..ObjectMeta::default()
    };
    AcceptedTask {
        metadata: Some(metadata),
        spec: Some(spec),
        ..AcceptedTask::default()
    }
}

/// Returns the labels of a `TaskInfo` that are valid in Kubernetes, so that Services can select the
/// task. Keys in Stoa's own domain are left out.
fn selectable_labels(all: &MesosLabels) -> BTreeMap<String, String> {
    let valid = all.labels.iter().filter_map(|label| {
        let key = &label.key;
        let value = &label.value;
        let problem =
            stoa_manifests::names::label_key(key).or(stoa_manifests::names::label_value(value));
        (problem.is_none() && !key.contains("stoa.dev/"))
            .then(|| (key.to_owned(), value.to_owned()))
    });
    valid.collect()
}

/// Returns true if two `ExecutorInfo`s describe the same executor. Their resources are not
/// compared, because an executor's resources are charged only once, when it starts.
fn is_same_executor(one: &ExecutorInfo, other: &ExecutorInfo) -> bool {
    one.executor_id == other.executor_id
        && executor_type(one) == executor_type(other)
        && one.command == other.command
        && one.container == other.container
        && one.name == other.name
        && one.data == other.data
}

/// Returns the `TaskInfo`s of all launch operations.
#[must_use]
pub(crate) fn task_infos(operations: &[OfferOperation]) -> Vec<&TaskInfo> {
    let tasks = operations.iter().flat_map(|operation| {
        let groups = operation.launch_group.iter();
        let grouped = groups.flat_map(|group| &group.task_group.tasks);
        operation.launch.task_infos.iter().chain(grouped)
    });
    tasks.collect()
}

#[cfg(test)]
mod tests;

//! `MesosTaskSummary`: the parts of a task that lists and totals need. The full object is many
//! times larger.

use serde_json::{Map, Value, json};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{ResourceList, Resources};

use crate::scheduler::revision_of;

/// Fields that Mesos's `Task` copies from `TaskInfo`.
const TASK_INFO_FIELDS: [&str; 6] = [
    "labels",
    "discovery",
    "container",
    "health_check",
    "kill_policy",
    "limits",
];

/// What a Task object represents in Mesos.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MesosTaskRole {
    /// A task.
    Task,
    /// An executor, which runs tasks.
    Executor,
}

/// The list in which Mesos would show a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MesosTaskList {
    /// The task is running, or is terminal but not yet acknowledged by its framework.
    Live,
    /// The task's agent is unreachable.
    Unreachable,
    /// The task is terminal, and its framework has acknowledged that.
    Completed,
}

/// A task that is or was bound to an agent, or was launched on one and waits for a limit.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MesosTaskSummary {
    /// Task or executor.
    pub(crate) role: MesosTaskRole,
    /// The id that the framework gave this task or executor.
    pub(crate) id: String,
    /// The name that the framework gave this task or executor.
    pub(crate) name: String,
    /// Name of the Framework, in the same namespace.
    pub(crate) framework: String,
    /// The framework's id, as returned by [`framework_id`].
    pub(crate) framework_id: String,
    /// The agent of the current or last run.
    pub(crate) agent: String,
    /// The pool that the task is charged to. `None` means the framework's default pool.
    pub(crate) pool: Option<String>,
    /// The id of the task's custom executor, if any.
    pub(crate) executor: Option<String>,
    /// The task's state.
    pub(crate) state: TaskState,
    /// The resources that the task is charged for. Revocable CPUs have a name of their own.
    pub(crate) resources: Resources,
    /// The part of `resources` that each reservation provides.
    pub(crate) reserved: Vec<(String, Resources)>,
    /// The names of the Volumes that the task mounts.
    pub(crate) volumes: Vec<String>,
    /// Time of the task's last status, in Unix seconds. Task lists are sorted by this time.
    pub(crate) timestamp_s: f64,
    /// The resourceVersion of the task if it has status updates, and otherwise 0.
    pub(crate) updates_revision: u64,
    /// The task's `TaskStatus` as JSON text. Text takes a fraction of the memory of a `Value`.
    pub(crate) status: Box<str>,
    /// JSON text. For a task, it holds the remaining fields of Mesos's `Task` message. For an
    /// executor, it holds the `ExecutorInfo`.
    pub(crate) details: Box<str>,
}

/// Returns what a task or an offer takes. Revocable CPUs are a part of other tasks' requests, so no
/// total may add them to the ordinary ones.
pub(crate) fn charged(list: &ResourceList, is_revocable: bool) -> Resources {
    let resources = list.exact().unwrap_or_default();
    if is_revocable {
        resources.into_revocable()
    } else {
        resources
    }
}

fn reserved_parts(task: &Task) -> Vec<(String, Resources)> {
    let process = task
        .status
        .as_ref()
        .and_then(|status| status.process.as_ref());
    let mut parts: Vec<_> = process.into_iter().flat_map(|run| &run.reserved).collect();
    if parts.is_empty()
        && let Some(name) = &task.spec.reservation
    {
        parts.push((name, &task.spec.resources));
    }

    parts
        .into_iter()
        .map(|(name, list)| (name.clone(), list.exact().unwrap_or_default()))
        .collect()
}

impl MesosTaskSummary {
    /// Summarizes a task. Returns `None` for a task that has not been launched, because Mesos has no
    /// pending tasks. A waiting launch stays `Pending`, so it shows as staging and uses no resources.
    pub(crate) fn from_task(task: &Task) -> Option<Self> {
        let status = task.status.as_ref()?;
        let choice = task.spec.mesos.as_ref().and(status.choice.as_ref());
        if status.state == TaskState::Pending && choice.is_none() {
            return None;
        }
        let chosen = choice.map(|choice| &choice.agent);
        let agent = task
            .spec
            .agent
            .as_ref()
            .or(status.agent.as_ref())
            .or(chosen)?;
        let own = task.metadata.name.as_deref()?;
        let namespace = task.metadata.namespace.as_deref().unwrap_or_default();
        let mesos = task.spec.mesos.as_ref();
        let info = mesos.and_then(|mesos| mesos.task.as_ref());
        let executor = mesos.and_then(|mesos| mesos.executor.as_ref());
        let (role, id, name) = match (info, executor) {
            (Some(info), _) => (
                MesosTaskRole::Task,
                non_empty_text(info, "/task_id/value"),
                non_empty_text(info, "/name"),
            ),
            (None, Some(info)) => {
                let id = non_empty_text(info, "/executor_id/value");
                (MesosTaskRole::Executor, id, non_empty_text(info, "/name"))
            }
            (None, None) => (MesosTaskRole::Task, None, None),
        };
        let id = id.unwrap_or(own);
        let mesos_status = stoa_mesos_types::status::from_task(task, id);
        let details = match (role, executor) {
            (MesosTaskRole::Executor, Some(info)) => executor_info(info),
            (MesosTaskRole::Executor | MesosTaskRole::Task, _) => details(task, info),
        };
        let executor_id = info.and_then(|info| non_empty_text(info, "/executor/executor_id/value"));
        Some(Self {
            role,
            id: id.to_owned(),
            name: name.unwrap_or(own).to_owned(),
            framework: task.spec.framework.clone(),
            framework_id: framework_id(
                namespace,
                stoa_mesos_types::names::framework_id(task),
                mesos.is_some(),
            ),
            agent: agent.clone(),
            pool: task.spec.pool.clone().or_else(|| choice?.pool.clone()),
            executor: executor_id.map(str::to_owned),
            state: status.state,
            resources: charged(&task.spec.resources, status.has_revocable_cpus()),
            reserved: reserved_parts(task),
            volumes: task
                .spec
                .volumes
                .iter()
                .filter_map(|one| Some(one.persistent.as_ref()?.name.clone()))
                .collect(),
            timestamp_s: mesos_status.timestamp.unwrap_or_default(),
            updates_revision: if status.updates.is_empty() {
                0
            } else {
                revision_of(task)
            },
            status: Value::from(mesos_status).to_string().into(),
            details: details.to_string().into(),
        })
    }

    /// Returns false for an executor.
    pub(crate) fn is_task(&self) -> bool {
        self.role == MesosTaskRole::Task
    }

    /// Returns the list in which Mesos would show this task. No acknowledgement is outstanding up to
    /// the revision `settled`.
    pub(crate) fn task_list(&self, settled: u64) -> MesosTaskList {
        if self.state == TaskState::Unreachable {
            MesosTaskList::Unreachable
        } else if self.state.is_terminal() && self.updates_revision <= settled {
            MesosTaskList::Completed
        } else {
            MesosTaskList::Live
        }
    }
}

/// Returns the Mesos id of a framework. A Mesos framework keeps the id that it subscribed with.
/// Any other framework gets the id `NAMESPACE:NAME`, or only its name in the namespace `default`.
pub(crate) fn framework_id(namespace: &str, name: &str, speaks_mesos: bool) -> String {
    if speaks_mesos || namespace == "default" {
        name.to_owned()
    } else {
        format!("{namespace}:{name}")
    }
}

fn non_empty_text<'a>(info: &'a Value, path: &str) -> Option<&'a str> {
    let text = info.pointer(path)?.as_str();
    text.filter(|text| !text.is_empty())
}

/// Returns `ExecutorInfo` without `data`, which may be large and is read only by the executor.
fn executor_info(info: &Value) -> Value {
    let mut info = info.clone();
    if let Some(fields) = info.as_object_mut() {
        fields.remove("data");
    }
    info
}

fn details(task: &Task, info: Option<&Value>) -> Value {
    let mut details = Map::new();
    match info {
        Some(info) => {
            for field in TASK_INFO_FIELDS {
                if let Some(value) = info.get(field) {
                    details.insert(field.to_owned(), value.clone());
                }
            }
            if let Some(user) = non_empty_text(info, "/command/user") {
                details.insert("user".to_owned(), user.into());
            }
        }
        None => {
            let labels = task.metadata.labels.iter().flatten();
            let labels = labels.filter(|(key, _)| *key != stoa_manifests::derived::NO_BACKUP_LABEL);
            let labels = labels.map(|(key, value)| json!({"key": key, "value": value}));
            let labels: Vec<Value> = labels.collect();
            if !labels.is_empty() {
                details.insert("labels".to_owned(), json!({"labels": labels}));
            }
        }
    }
    let status = task.status.as_ref();
    if let Some(last) = status.and_then(|status| status.updates.last())
        && let Some(state) = last.get("state")
        && let Some(uuid) = last.get("uuid")
    {
        details.insert("status_update_state".to_owned(), state.clone());
        details.insert("status_update_uuid".to_owned(), uuid.clone());
    }
    Value::Object(details)
}

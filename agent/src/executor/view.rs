//! Read-only views of this agent in Mesos's format: the GET calls of the operator API, and
//! `/state`.

mod paths;

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, ResourceList};
use stoa_mesos_types::{amounts, status};

pub(crate) use self::paths::virtual_paths;
use super::event::{LocalAgentInfo, executor_info, framework_info};
use super::object::MesosTaskVersion;

/// The Mesos version that this API reports. Some clients use it to detect features.
pub(crate) const VERSION: &str = "1.11.0";

/// A framework's process and the tasks that it runs. The process is either an executor with its
/// tasks, or a command. Mesos shows a command as the only task of a command executor.
struct ExecutorView<'a> {
    process: &'a MesosTaskVersion,
    tasks: Vec<&'a MesosTaskVersion>,
}

/// Groups Task objects into executor views, keyed by framework ID.
fn views_by_framework(objects: &[MesosTaskVersion]) -> BTreeMap<&str, Vec<ExecutorView<'_>>> {
    let mut executor_tasks: BTreeMap<_, Vec<&MesosTaskVersion>> = BTreeMap::new();
    for object in objects {
        if let Some(host) = object.owner_key() {
            executor_tasks.entry(host).or_default().push(object);
        }
    }
    let mut views: BTreeMap<&str, Vec<ExecutorView<'_>>> = BTreeMap::new();
    for process in objects.iter().filter(|object| object.owner_key().is_none()) {
        let tasks = if process.executor_info().is_some() {
            executor_tasks.remove(&process.key()).unwrap_or_default()
        } else {
            vec![process]
        };
        let view = ExecutorView { process, tasks };
        views.entry(process.framework()).or_default().push(view);
    }
    views
}

impl ExecutorView<'_> {
    fn executor_id(&self) -> &str {
        if self.process.executor_info().is_some() {
            self.process.executor_id()
        } else {
            self.process.task_id()
        }
    }

    fn is_terminal(&self) -> bool {
        self.process.state().is_terminal()
    }

    /// Returns the `ExecutorInfo`. For a task that runs a plain command, the agent synthesises an
    /// `ExecutorInfo`, as Mesos does.
    fn info(&self) -> Value {
        if self.process.executor_info().is_some() {
            return executor_info(self.process);
        }
        let id = self.executor_id();
        json!({
            "executor_id": {"value": id},
            "framework_id": {"value": self.process.framework()},
            "name": format!("Command Executor (Task: {id})"),
            "command": {"value": self.process.task.spec.command.join(" ")},
            "resources": resources(self.process),
            "type": "CUSTOM",
        })
    }

    /// Renders a task for the v1 API.
    fn render_task(&self, task: &MesosTaskVersion, agent_info: &LocalAgentInfo) -> Value {
        let id = task.task_id();
        json!({
            "name": name(task),
            "task_id": {"value": id},
            "framework_id": {"value": task.framework()},
            "executor_id": {"value": self.executor_id()},
            "agent_id": {"value": agent_info.agent},
            "state": status::state(task.state()),
            "resources": resources(task),
            "statuses": [Value::from(status::from_task(&task.task, id))],
        })
    }

    /// Renders the executor for `/state`.
    fn render_state(&self, agent_info: &LocalAgentInfo) -> Value {
        let queued = |task: &&&MesosTaskVersion| !task.has_started();
        let ended = |task: &&&MesosTaskVersion| task.state().is_terminal();
        let task = |task: &&MesosTaskVersion| {
            json!({
                "id": task.task_id(), "name": name(task), "framework_id": task.framework(),
                "executor_id": self.executor_id(), "slave_id": agent_info.agent,
                "state": status::state(task.state()), "resources": resource_totals(&task.task.spec.resources),
                "statuses": [state_status(task)],
            })
        };
        let tasks = || self.tasks.iter();
        let running = tasks().filter(|task| !queued(task) && !ended(task));
        let info = self.info();
        json!({
            "id": self.executor_id(),
            "name": info.get("name").and_then(Value::as_str).unwrap_or_default(),
            "source": info.get("source").and_then(Value::as_str).unwrap_or_default(),
            "container": self.process.container_id(),
            "directory": format!("{}/{}", agent_info.sandboxes_dir, self.process.run),
            "resources": resource_totals(&self.process.task.spec.resources),
            "tasks": running.map(task).collect::<Vec<Value>>(),
            "queued_tasks": tasks().filter(queued).map(task).collect::<Vec<Value>>(),
            "completed_tasks": tasks().filter(ended).map(task).collect::<Vec<Value>>(),
        })
    }
}

fn name(task: &MesosTaskVersion) -> &str {
    let name = task.task_info().and_then(|info| info.get("name"));
    name.and_then(Value::as_str).unwrap_or_else(|| task.name())
}

fn resources(task: &MesosTaskVersion) -> Vec<Value> {
    amounts::to_mesos(&task.task.spec.resources)
}

fn state_status(task: &MesosTaskVersion) -> Value {
    let status = status::from_task(&task.task, task.task_id());
    let container = Value::from(status.container_status);
    json!({"state": status.state, "timestamp": status.timestamp, "container_status": container})
}

/// Renders resources for `/state`: a number per scalar resource, and port ranges as a string.
fn resource_totals(list: &ResourceList) -> Value {
    let exact = list.exact().unwrap_or_default();
    let always = [CPUS, MEM, DISK, GPUS].map(|name| (name, exact.get(name)));
    let scalars = always.into_iter().chain(exact.scalars());
    let mut sums: Map<String, Value> = scalars
        .map(|(name, amount)| (name.to_owned(), amounts::to_scalar(name, amount).into()))
        .collect();
    let ports = exact.ports().as_slice().iter();
    let ports: Vec<String> = ports
        .map(|(first, last)| format!("{first}-{last}"))
        .collect();
    if !ports.is_empty() {
        sums.insert("ports".to_owned(), format!("[{}]", ports.join(", ")).into());
    }
    Value::Object(sums)
}

/// Renders `/state`.
pub(crate) fn state(agent_info: &LocalAgentInfo, objects: &[MesosTaskVersion]) -> Value {
    let mut frameworks = Vec::new();
    let mut completed = Vec::new();
    for (id, views) in views_by_framework(objects) {
        let page = |over: bool| -> Vec<Value> {
            let views = views.iter().filter(|view| view.is_terminal() == over);
            views.map(|view| view.render_state(agent_info)).collect()
        };
        let info = views.first().map(|view| framework_info(view.process));
        let info = info.unwrap_or_default();
        let running = page(false);
        let over = page(true);
        let list = if running.is_empty() {
            &mut completed
        } else {
            &mut frameworks
        };
        list.push(json!({
            "id": id, "name": info["name"], "user": info["user"], "role": "*",
            "executors": running, "completed_executors": over,
        }));
    }
    let sums = resource_totals(&agent_info.resources);
    json!({
        "version": VERSION,
        "id": agent_info.agent,
        "pid": format!("slave(1)@127.0.0.1:{}", agent_info.port),
        "hostname": agent_info.hostname,
        "start_time": agent_info.started_s,
        "resources": sums,
        "unreserved_resources": sums,
        "reserved_resources": {},
        "attributes": agent_info.attributes,
        "flags": {"work_dir": agent_info.sandboxes_dir, "port": agent_info.port.to_string()},
        "frameworks": frameworks,
        "completed_frameworks": completed,
    })
}

/// Adds the agent's resources to `/state`. `by_role` has their `Resource` messages, by the role that
/// they are reserved for, or `*`.
pub(crate) fn add_reservations(state: &mut Value, mut by_role: BTreeMap<String, Vec<Value>>) {
    let totals =
        |list: &[Value]| resource_totals(&amounts::from_mesos(&list.into()).unwrap_or_default());
    let unreserved = by_role.remove("*").unwrap_or_default();
    let reserved = by_role.iter().map(|(role, list)| (role, totals(list)));
    state["reserved_resources"] = reserved.collect();
    state["reserved_resources_full"] = by_role.into_iter().collect();
    state["unreserved_resources"] = totals(&unreserved);
    state["unreserved_resources_full"] = unreserved.into();
}

/// Returns the response to a GET call of the agent's operator API, or `None` if the call is not
/// supported.
pub(crate) fn get_response(
    call: &str,
    agent_info: &LocalAgentInfo,
    objects: &[MesosTaskVersion],
) -> Option<Value> {
    let body = match call {
        "GET_HEALTH" => json!({"healthy": true}),
        "GET_VERSION" => json!({"version_info": {"version": VERSION}}),
        "GET_AGENT" => json!({"agent_info": agent_info.info()}),
        "GET_TASKS" => tasks(agent_info, objects),
        "GET_EXECUTORS" => executors(objects),
        "GET_FRAMEWORKS" => frameworks(objects),
        "GET_CONTAINERS" => containers(objects),
        "GET_STATE" => json!({
            "get_tasks": tasks(agent_info, objects),
            "get_executors": executors(objects),
            "get_frameworks": frameworks(objects),
        }),
        _ => return None,
    };
    let field = call.to_ascii_lowercase();
    Some(json!({"type": call, field: body}))
}

fn tasks(agent_info: &LocalAgentInfo, objects: &[MesosTaskVersion]) -> Value {
    let mut queued = Vec::new();
    let mut launched = Vec::new();
    let mut terminated = Vec::new();
    let mut completed = Vec::new();
    for view in views_by_framework(objects).values().flatten() {
        for task in &view.tasks {
            let list = if !task.has_started() {
                &mut queued
            } else if !task.state().is_terminal() {
                &mut launched
            } else if task.status().updates.is_empty() || task.executor_key().is_none() {
                // The acknowledged updates of a command stay in its task.
                &mut completed
            } else {
                &mut terminated
            };
            list.push(view.render_task(task, agent_info));
        }
    }
    json!({
        "pending_tasks": [], "queued_tasks": queued, "launched_tasks": launched,
        "terminated_tasks": terminated, "completed_tasks": completed,
    })
}

fn executors(objects: &[MesosTaskVersion]) -> Value {
    let views = views_by_framework(objects);
    let list = |over: bool| -> Vec<Value> {
        let views = views
            .values()
            .flatten()
            .filter(|view| view.is_terminal() == over);
        views
            .map(|view| json!({"executor_info": view.info()}))
            .collect()
    };
    json!({"executors": list(false), "completed_executors": list(true)})
}

fn frameworks(objects: &[MesosTaskVersion]) -> Value {
    let views = views_by_framework(objects);
    let list = |over: bool| -> Vec<Value> {
        let own = views
            .values()
            .filter(|views| views.iter().all(ExecutorView::is_terminal) == over);
        let first = own.filter_map(|views| views.first());
        first
            .map(|view| json!({"framework_info": framework_info(view.process)}))
            .collect()
    };
    json!({"frameworks": list(false), "completed_frameworks": list(true)})
}

fn containers(objects: &[MesosTaskVersion]) -> Value {
    let views = views_by_framework(objects);
    let live = views.values().flatten().filter(|view| !view.is_terminal());
    let containers = live.map(|view| {
        let container = json!({"value": view.process.container_id()});
        json!({
            "framework_id": {"value": view.process.framework()},
            "executor_id": {"value": view.executor_id()},
            "executor_name": view.info().get("name").cloned().unwrap_or_else(|| "".into()),
            "container_id": container,
            "container_status": {"container_id": container},
        })
    });
    json!({"containers": containers.collect::<Vec<Value>>()})
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn object(name: &str, spec: &Value, state: &str) -> MesosTaskVersion {
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "spec": spec, "status": {"state": state},
            "metadata": {"name": name, "namespace": "d", "uid": name.replace('.', "-"), "resourceVersion": "1"},
        });
        MesosTaskVersion::new(Arc::new(serde_json::from_value(task).unwrap())).unwrap()
    }

    fn objects() -> Vec<MesosTaskVersion> {
        let info = json!({"name": "n", "task_id": {"value": "T"}});
        vec![
            object(
                "f.e",
                &json!({"framework": "f", "command": ["x"], "mesos": {"executor": {"executor_id": {"value": "E"}}}}),
                "Running",
            ),
            object(
                "f.t",
                &json!({"framework": "f", "executor": "f.e", "mesos": {"task": info}}),
                "Running",
            ),
            object(
                "g.c",
                &json!({"framework": "g", "command": ["y"], "resources": {"cpus": "1"}, "mesos": {"task": info}}),
                "Finished",
            ),
        ]
    }

    #[test]
    fn state_nests_tasks_in_executors_in_frameworks() {
        let agent_info = LocalAgentInfo {
            agent: "a1".to_owned(),
            sandboxes_dir: "/s".to_owned(),
            ..LocalAgentInfo::default()
        };
        let page = state(&agent_info, &objects());
        for (path, wanted) in [
            ("/id", json!("a1")),
            ("/resources/cpus", json!(0.0)),
            ("/frameworks/0/id", json!("f")),
            ("/frameworks/0/executors/0/id", json!("E")),
            ("/frameworks/0/executors/0/directory", json!("/s/f-e.0")),
            ("/frameworks/0/executors/0/tasks/0/id", json!("T")),
            (
                "/frameworks/0/executors/0/tasks/0/state",
                json!("TASK_RUNNING"),
            ),
            (
                "/completed_frameworks/0/completed_executors/0/id",
                json!("T"),
            ),
            (
                "/completed_frameworks/0/completed_executors/0/completed_tasks/0/resources/cpus",
                json!(1.0),
            ),
        ] {
            assert_eq!(page.pointer(path), Some(&wanted), "{path}\n{page}");
        }
    }

    #[test]
    fn responses_match_the_mesos_format() {
        let agent_info = LocalAgentInfo::default();
        let objects = objects();
        for (call, path, wanted) in [
            ("GET_HEALTH", "/get_health/healthy", json!(true)),
            (
                "GET_VERSION",
                "/get_version/version_info/version",
                json!(VERSION),
            ),
            (
                "GET_TASKS",
                "/get_tasks/launched_tasks/0/task_id/value",
                json!("T"),
            ),
            (
                "GET_TASKS",
                "/get_tasks/completed_tasks/0/framework_id/value",
                json!("g"),
            ),
            (
                "GET_EXECUTORS",
                "/get_executors/executors/0/executor_info/executor_id",
                json!({"value": "E"}),
            ),
            (
                "GET_FRAMEWORKS",
                "/get_frameworks/frameworks/0/framework_info/id/value",
                json!("f"),
            ),
            (
                "GET_CONTAINERS",
                "/get_containers/containers/0/container_id/value",
                json!("f-e-0"),
            ),
            ("GET_STATE", "/get_state/get_tasks/pending_tasks", json!([])),
        ] {
            let response = get_response(call, &agent_info, &objects).unwrap();
            assert_eq!(response["type"], call);
            assert_eq!(response.pointer(path), Some(&wanted), "{path}\n{response}");
        }
        assert_eq!(
            get_response("LAUNCH_CONTAINER", &agent_info, &objects),
            None
        );
    }
}

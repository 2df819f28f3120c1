//! Converts `TaskInfo` and `ExecutorInfo` to Task specs.

use std::collections::BTreeMap;

use manifests::duration::Span;
use manifests::kinds::{KillPolicy, MesosTask, TaskSpec, Uri};
use manifests::resources::{ResourceList, Resources};
use serde_json::Value;

use crate::{amounts, names};

/// Unsupported `TaskInfo` fields. A task that sets one is rejected, so that the field is not
/// silently ignored.
const UNSUPPORTED: [(&str, &str); 7] = [
    (
        "/container/docker",
        "Stoa does not support images for Mesos tasks yet: package the program, or fetch it with \
         command.uris",
    ),
    (
        "/container/mesos/image",
        "Stoa does not support images for Mesos tasks yet: package the program, or fetch it with \
         command.uris",
    ),
    (
        "/container/volumes/0",
        "Stoa does not support volumes for Mesos tasks yet",
    ),
    (
        "/container/network_infos/0/name",
        "Stoa does not support container networks for Mesos tasks yet: they use the host network",
    ),
    (
        "/health_check",
        "Stoa does not support Mesos health checks yet: check health in the scheduler or the task",
    ),
    (
        "/check",
        "Stoa does not support Mesos checks yet: run the check in the scheduler or the task",
    ),
    (
        "/max_completion_time",
        "Stoa does not support a time limit for Mesos tasks: use `timeout` in the command",
    ),
];

/// A validation error message, in Mesos's terms.
pub type TaskInfoError = String;

/// Returns the task id of a `TaskInfo`.
#[must_use]
pub fn task_id(info: &Value) -> &str {
    info.pointer("/task_id/value")
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Converts a `TaskInfo` to a Task spec. `agent` is the agent of the accepted offer. `executor` is
/// the Task name of the task's custom executor, if any.
///
/// # Errors
/// The task is invalid or uses an unsupported field.
pub fn task(
    info: &Value,
    agent: &str,
    executor: Option<String>,
) -> Result<TaskSpec, TaskInfoError> {
    if let Some(reason) = names::id_problem(task_id(info)) {
        return Err(format!("Task ID '{}' {reason}", task_id(info)));
    }
    let requested = info
        .pointer("/agent_id/value")
        .and_then(Value::as_str)
        .unwrap_or_default();
    if requested != agent {
        return Err(format!(
            "Task uses invalid agent {requested} while agent {agent} is expected"
        ));
    }
    reject_unsupported(info)?;
    let resources = amounts::from_mesos(&info["resources"])?;
    let both = info.get("command").is_some() && info.get("executor").is_some();
    if both || info.get("command").is_none() && info.get("executor").is_none() {
        return Err(
            "Task should have at least one (but not both) of CommandInfo or ExecutorInfo present"
                .to_owned(),
        );
    }
    if resources.is_empty() && executor.is_none() {
        return Err("Task uses no resources".to_owned());
    }
    let mut spec = match info.get("command") {
        Some(command) => command_spec(command)?,
        None => TaskSpec::default(),
    };
    spec.limits = limits(&info["limits"], &resources)?;
    spec.resources = resources;
    spec.executor = executor;
    spec.kill_policy = kill_policy(&info["kill_policy"]);
    spec.mesos = Some(MesosTask {
        task: Some(info.clone()),
        ..MesosTask::default()
    });
    Ok(spec)
}

/// Converts an `ExecutorInfo` whose framework id is already filled in.
///
/// # Errors
/// The executor is invalid or uses an unsupported field.
pub fn executor(info: &Value) -> Result<TaskSpec, TaskInfoError> {
    let id = info
        .pointer("/executor_id/value")
        .and_then(Value::as_str)
        .unwrap_or_default();
    if let Some(reason) = names::id_problem(id) {
        return Err(format!("Executor ID '{id}' {reason}"));
    }
    reject_unsupported(info)?;
    let mut spec = match info.get("command") {
        Some(command) => command_spec(command)?,
        None if info["type"] == "DEFAULT" => TaskSpec::default(),
        None => return Err("Custom executors must specify a command".to_owned()),
    };
    spec.resources = amounts::from_mesos(&info["resources"])?;
    spec.kill_policy =
        kill_policy(&serde_json::json!({"grace_period": info["shutdown_grace_period"]}));
    spec.mesos = Some(MesosTask {
        executor: Some(info.clone()),
        ..MesosTask::default()
    });
    Ok(spec)
}

fn reject_unsupported(info: &Value) -> Result<(), TaskInfoError> {
    for (path, reason) in UNSUPPORTED {
        if info.pointer(path).is_some_and(|value| !value.is_null()) {
            let field = path.trim_start_matches('/').replace('/', ".");
            return Err(format!("{field}: {reason}"));
        }
    }
    Ok(())
}

/// Converts the command, environment and URIs of a `CommandInfo`.
fn command_spec(command: &Value) -> Result<TaskSpec, TaskInfoError> {
    let value = command["value"].as_str().unwrap_or_default();
    let words = command["arguments"].as_array().into_iter().flatten();
    let mut words = words.filter_map(Value::as_str).map(str::to_owned);
    let program = if command["shell"].as_bool().unwrap_or(true) {
        if value.is_empty() {
            return Err("Shell command must specify 'value'".to_owned());
        }
        ["/bin/sh", "-c", value].map(str::to_owned).to_vec()
    } else {
        // The first argument is `argv[0]`.
        let own = words.next();
        let program = if value.is_empty() {
            own
        } else {
            Some(value.to_owned())
        };
        program.into_iter().chain(words).collect()
    };
    if program.is_empty() {
        return Err("Non-shell command must specify 'value' or 'arguments'".to_owned());
    }
    let uris = command["uris"].as_array().into_iter().flatten();
    Ok(TaskSpec {
        command: program,
        env: environment(&command["environment"])?,
        uris: uris.map(uri).collect::<Result<_, _>>()?,
        ..TaskSpec::default()
    })
}

fn environment(from: &Value) -> Result<BTreeMap<String, String>, TaskInfoError> {
    let mut env = BTreeMap::new();
    for variable in from["variables"].as_array().into_iter().flatten() {
        let name = variable["name"].as_str().unwrap_or_default();
        if variable["type"] == "SECRET" || variable.get("secret").is_some() {
            return Err(format!(
                "Environment variable '{name}' of type 'SECRET' needs a resolver, which Stoa does not have yet"
            ));
        }
        let value = variable["value"].as_str().unwrap_or_default();
        env.insert(name.to_owned(), value.to_owned());
    }
    Ok(env)
}

fn uri(from: &Value) -> Result<Uri, TaskInfoError> {
    let value = from["value"].as_str().unwrap_or_default();
    if value.is_empty() {
        return Err("a URI of the command has no value".to_owned());
    }
    Ok(Uri {
        value: value.to_owned(),
        output: from["output_file"]
            .as_str()
            .filter(|file| !file.is_empty())
            .map(str::to_owned),
        executable: from["executable"].as_bool().unwrap_or(false),
        extract: from["extract"].as_bool(),
        cache: from["cache"].as_bool().unwrap_or(false),
        digest: None,
    })
}

/// Converts a `kill_policy`, whose grace period is in nanoseconds.
#[must_use]
pub fn kill_policy(from: &Value) -> Option<KillPolicy> {
    let nanos = from
        .pointer("/grace_period/nanoseconds")
        .and_then(Value::as_i64)?;
    let ms = u64::try_from(nanos / 1_000_000).unwrap_or(0);
    Some(KillPolicy {
        grace_period: Some(Span::from_ms(ms)),
    })
}

/// Converts a task's resource `limits`. No limit may be lower than the requested amount of that
/// resource. `Infinity` means no limit.
fn limits(from: &Value, requested: &ResourceList) -> Result<ResourceList, TaskInfoError> {
    let mut list = Vec::new();
    for (name, amount) in from.as_object().into_iter().flatten() {
        let value = amount["value"].as_f64().unwrap_or(f64::INFINITY);
        // The decoder represents `Infinity` as `f64::MAX`.
        if value < f64::MAX {
            list.push(serde_json::json!({"name": name, "scalar": {"value": value}}));
        }
    }
    let limits = amounts::from_mesos(&list.into())?;
    let exact = |list: &ResourceList| list.exact().unwrap_or_default();
    let (exact_limits, exact_requests): (Resources, Resources) = (exact(&limits), exact(requested));
    for (name, limit) in exact_limits.scalars() {
        if limit < exact_requests.get(name) {
            return Err(format!("Task's limit of '{name}' is below its request"));
        }
    }
    Ok(limits)
}

#[cfg(test)]
mod tests {
    use manifests::resources::Milli;
    use serde_json::json;

    use super::*;

    fn info(more: &Value) -> Value {
        let mut info = json!({
            "name": "t", "task_id": {"value": "T1"}, "agent_id": {"value": "a1"},
            "resources": [{"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}}],
        });
        for (field, value) in more.as_object().unwrap() {
            info[field] = value.clone();
        }
        info
    }

    #[test]
    fn commands_run_in_a_shell_by_default() {
        for (command, words) in [
            (
                json!({"value": "sleep 100"}),
                vec!["/bin/sh", "-c", "sleep 100"],
            ),
            (
                json!({"value": "/bin/echo", "shell": false, "arguments": ["echo", "a b"]}),
                vec!["/bin/echo", "a b"],
            ),
            (
                json!({"shell": false, "arguments": ["echo", "x"]}),
                vec!["echo", "x"],
            ),
        ] {
            let spec = task(&info(&json!({"command": command})), "a1", None).unwrap();
            assert_eq!(spec.command, words);
        }
    }

    #[test]
    fn all_supported_task_info_fields_are_converted() {
        let spec = task(
            &info(&json!({
                "command": {
                    "value": "x", "environment": {"variables": [{"name": "A", "value": "b"}]},
                    "uris": [{"value": "http://h/f.jar", "output_file": "lib/f.jar", "extract": false}],
                },
                "kill_policy": {"grace_period": {"nanoseconds": 5_000_000_000_i64}},
                "limits": {"cpus": {"value": 1.0}, "mem": {"value": f64::MAX}},
            })),
            "a1",
            None,
        )
        .unwrap();
        assert_eq!(spec.env["A"], "b");
        assert_eq!(spec.uris[0].output.as_deref(), Some("lib/f.jar"));
        assert_eq!(spec.kill_policy.unwrap().grace_period.unwrap().ms(), 5_000);
        assert_eq!(
            spec.limits.exact().unwrap(),
            Resources::new([("cpus", Milli::from_units(1).unwrap())])
        );
        assert!(spec.mesos.unwrap().task.is_some());
    }

    #[test]
    fn an_executor_runs_the_task() {
        let executor_info = json!({
            "executor_id": {"value": "E"}, "command": {"value": "./run"},
            "resources": [{"name": "mem", "type": "SCALAR", "scalar": {"value": 32.0}}],
        });
        let spec = task(
            &info(&json!({"executor": executor_info})),
            "a1",
            Some("f.e".to_owned()),
        )
        .unwrap();
        assert!(spec.command.is_empty());
        assert_eq!(spec.executor.as_deref(), Some("f.e"));
        let spec = executor(&executor_info).unwrap();
        assert_eq!(spec.command[2], "./run");
        assert!(spec.mesos.unwrap().executor.is_some());
    }

    #[test]
    fn invalid_tasks_are_rejected_with_a_reason() {
        let command = json!({"value": "x"});
        for (more, words) in [
            (json!({}), "at least one"),
            (json!({"command": command, "executor": {}}), "at least one"),
            (
                json!({"command": command, "agent_id": {"value": "a2"}}),
                "invalid agent a2",
            ),
            (
                json!({"command": command, "task_id": {"value": "a/b"}}),
                "slashes",
            ),
            (json!({"command": {"shell": true}}), "'value'"),
            (json!({"command": command, "resources": []}), "no resources"),
            (
                json!({"command": command, "container": {"type": "DOCKER", "docker": {"image": "x"}}}),
                "does not support images",
            ),
            (
                json!({"command": command, "limits": {"cpus": {"value": 0.05}}}),
                "below its request",
            ),
        ] {
            let problem = task(&info(&more), "a1", None).unwrap_err();
            assert!(problem.contains(words), "{more}: {problem}");
        }
    }

    #[test]
    fn an_empty_mesos_container_runs_as_a_plain_process() {
        let more = json!({"command": {"value": "x"}, "container": {"type": "MESOS"}});
        assert!(task(&info(&more), "a1", None).is_ok());
    }
}

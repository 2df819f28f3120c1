//! The rules for a task group as a whole, from `group::validate` in Mesos's
//! `src/master/validation.cpp`.

use mesos::launch;
use serde_json::Value;

use super::is_default;
use crate::scheduler::accept::{is_same_executor, list, with_defaults};
use crate::scheduler::check;

/// Returns the first rule that a group breaks.
pub(super) fn group(framework: &str, executor: &Value, tasks: &[Value]) -> Result<(), String> {
    first_broken(&executor_rules(framework, executor))?;
    for task in tasks {
        first_broken(&task_rules(framework, executor, task)).map_err(|reason| {
            let id = launch::task_id(task);
            format!("Task '{id}' is invalid: {reason}")
        })?;
    }
    let shares = || tasks.iter().map(shares_cgroups);
    first_broken(&[(
        shares().min() != shares().max(),
        "'share_cgroups' must have the same value in all tasks of a group",
    )])
}

/// A rule: whether it is broken, and the message if so.
type GroupRule = (bool, &'static str);

fn first_broken(rules: &[GroupRule]) -> Result<(), String> {
    let broken = rules.iter().find(|(is_broken, _)| *is_broken);
    broken.map_or(Ok(()), |(_, message)| Err((*message).to_owned()))
}

fn executor_rules(framework: &str, executor: &Value) -> [GroupRule; 6] {
    let container = &executor["container"];
    [
        (
            !is_default(executor) && executor["type"] != "CUSTOM",
            "'ExecutorInfo.type' must be set to DEFAULT or CUSTOM",
        ),
        (
            check::id_value(&executor["framework_id"]).is_some_and(|id| id != framework),
            "'ExecutorInfo.framework_id' names another framework",
        ),
        (
            container["type"] == "DOCKER",
            "The executor of a group needs a container of type MESOS, not DOCKER",
        ),
        (
            is_default(executor) && executor.get("command").is_some(),
            "'ExecutorInfo.command' must not be set for a DEFAULT executor",
        ),
        (
            is_default(executor) && container.pointer("/mesos/image").is_some(),
            "A DEFAULT executor has no image: set one on each task",
        ),
        (
            container["linux_info"]["share_cgroups"] == true,
            "'share_cgroups' must not be true for an executor",
        ),
    ]
}

fn task_rules(framework: &str, executor: &Value, task: &Value) -> [GroupRule; 5] {
    let complete = |info| with_defaults(framework, info);
    let is_other = |own| !is_same_executor(&complete(own), &complete(executor));
    let has_network = !list(&task["container"]["network_infos"]).is_empty();
    let has_limits = task["limits"]
        .as_object()
        .is_some_and(|all| !all.is_empty());
    [
        (
            task.get("executor").is_some_and(is_other),
            "its ExecutorInfo is different from that of its group",
        ),
        (
            is_default(executor) && task.get("command").is_none(),
            "'TaskInfo.command' must be set for the DEFAULT executor",
        ),
        (
            task["container"]["type"] == "DOCKER",
            "a task of a group needs a container of type MESOS, not DOCKER",
        ),
        (
            has_network && matches!(task["health_check"]["type"].as_str(), Some("HTTP" | "TCP")),
            "HTTP and TCP health checks need the executor's network: leave out 'network_infos'",
        ),
        (
            has_limits && shares_cgroups(task),
            "a task of a group may have limits only if 'share_cgroups' is false",
        ),
    ]
}

fn shares_cgroups(task: &Value) -> bool {
    task["container"]["linux_info"]["share_cgroups"] != false
}

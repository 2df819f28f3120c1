//! The rules for a task group as a whole, from `group::validate` in Mesos's
//! `src/master/validation.cpp`.

use stoa_mesos_types::message::{ExecutorInfo, TaskInfo};

use crate::scheduler::accept::is_same_executor;

/// Returns the first rule that a group breaks.
pub(super) fn group(
    framework: &str,
    executor: &ExecutorInfo,
    tasks: &[TaskInfo],
) -> Result<(), String> {
    first_broken(&executor_rules(framework, executor))?;
    for task in tasks {
        first_broken(&task_rules(executor, task)).map_err(|reason| {
            let id = &*task.task_id;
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

fn executor_rules(framework: &str, executor: &ExecutorInfo) -> [GroupRule; 6] {
    let container = executor.container.as_ref();
    let named = executor.framework_id.as_deref();
    [
        (
            !executor.is_default() && executor.type_ != "CUSTOM",
            "'ExecutorInfo.type' must be set to DEFAULT or CUSTOM",
        ),
        (
            named.is_some_and(|id| id != framework),
            "'ExecutorInfo.framework_id' names another framework",
        ),
        (
            container.is_some_and(|it| it.type_ == "DOCKER"),
            "The executor of a group needs a container of type MESOS, not DOCKER",
        ),
        (
            executor.is_default() && executor.command.is_some(),
            "'ExecutorInfo.command' must not be set for a DEFAULT executor",
        ),
        (
            executor.is_default() && container.is_some_and(|it| it.mesos.image.is_some()),
            "A DEFAULT executor has no image: set one on each task",
        ),
        (
            container.is_some_and(|it| it.linux_info.share_cgroups == Some(true)),
            "'share_cgroups' must not be true for an executor",
        ),
    ]
}

fn task_rules(executor: &ExecutorInfo, task: &TaskInfo) -> [GroupRule; 5] {
    let is_other = |own| !is_same_executor(own, executor);
    let container = task.container.as_ref();
    let health_check = task.health_check.as_ref();
    let has_network = container.is_some_and(|it| !it.network_infos.is_empty());
    [
        (
            task.executor.as_deref().is_some_and(is_other),
            "its ExecutorInfo is different from that of its group",
        ),
        (
            executor.is_default() && task.command.is_none(),
            "'TaskInfo.command' must be set for the DEFAULT executor",
        ),
        (
            container.is_some_and(|it| it.type_ == "DOCKER"),
            "a task of a group needs a container of type MESOS, not DOCKER",
        ),
        (
            has_network && health_check.is_some_and(|it| matches!(&*it.type_, "HTTP" | "TCP")),
            "HTTP and TCP health checks need the executor's network: leave out 'network_infos'",
        ),
        (
            !task.limits.is_empty() && shares_cgroups(task),
            "a task of a group may have limits only if 'share_cgroups' is false",
        ),
    ]
}

fn shares_cgroups(task: &TaskInfo) -> bool {
    let container = task.container.as_ref();
    container.is_none_or(|it| it.linux_info.share_cgroups != Some(false))
}

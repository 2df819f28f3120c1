//! Converts `TaskInfo` and `ExecutorInfo` to Task specs.
//!
//! `messages.rs` has the types. Each of the other files adds one part of a message to a
//! `SpecDraft`. [`crate::fields`] lists the fields that are rejected.

mod checks;
mod command;
mod container;
mod docker;
mod linux;
mod messages;
mod volumes;

use manifests::duration::Span;
use manifests::kinds::{
    KillPolicy, MEMORY_UNLIMITED_BYTES, MesosContainer, MesosTask, Security, TaskSpec,
};
use manifests::resources::{MEM, ResourceList, Resources};
use serde::Deserialize;
use serde_json::{Value, json};

use self::messages::{DurationInfo, FrameworkDefaults, LimitsInfo, ProcessInfo};
use crate::{amounts, fields, names};

/// A validation error message, in Mesos's terms.
pub type TaskInfoError = String;

/// A spec while it is built, with its optional parts unwrapped.
#[derive(Debug, Default)]
struct SpecDraft {
    spec: TaskSpec,
    mesos: MesosTask,
    container: MesosContainer,
    security: Security,
}

/// Returns the task id of a `TaskInfo`.
#[must_use]
pub fn task_id(info: &Value) -> &str {
    id_at(info, "task_id")
}

fn id_at<'a>(info: &'a Value, field: &str) -> &'a str {
    info[field]["value"].as_str().unwrap_or_default()
}

/// Converts a `TaskInfo` to a Task spec. `framework` is the `FrameworkInfo`, and `agent` is the
/// agent of the accepted offer. `executor` is the Task name of the task's custom executor, if any.
///
/// # Errors
/// The task is invalid or uses an unsupported field.
pub fn task(
    info: &Value,
    framework: &Value,
    agent: &str,
    executor: Option<String>,
) -> Result<TaskSpec, TaskInfoError> {
    if let Some(reason) = names::id_problem(task_id(info)) {
        return Err(format!("Task ID '{}' {reason}", task_id(info)));
    }
    let requested = id_at(info, "agent_id");
    if requested != agent {
        return Err(format!(
            "Task uses invalid agent {requested} while agent {agent} is expected"
        ));
    }
    if info.get("command").is_some() == info.get("executor").is_some() {
        return Err(
            "Task should have at least one (but not both) of CommandInfo or ExecutorInfo present"
                .to_owned(),
        );
    }
    let mut draft = if info.get("command").is_some() {
        ensure_supported("TaskInfo", info)?;
        SpecDraft::new(&parse(info)?, &parse(framework)?)?
    } else {
        // The other fields are the executor's business.
        ensure_supported("TaskInfo", &json!({"resources": info["resources"]}))?;
        SpecDraft::default()
    };
    let resources = amounts::from_mesos(&info["resources"])?;
    if resources.is_empty() && executor.is_none() {
        return Err("Task uses no resources".to_owned());
    }
    if let Some(wanted) = info.get("limits") {
        draft.add_limits(&parse(wanted)?, &resources)?;
    }
    draft.spec.resources = resources;
    draft.spec.executor = executor;
    draft.spec.kill_policy = kill_policy(&info["kill_policy"]);
    draft.mesos.task = Some(info.clone());
    Ok(draft.finish())
}

/// Converts an `ExecutorInfo` whose framework id is already filled in. `framework` is the
/// `FrameworkInfo`. The spec of a default executor has no command.
///
/// # Errors
/// The executor is invalid or uses an unsupported field.
pub fn executor(info: &Value, framework: &Value) -> Result<TaskSpec, TaskInfoError> {
    let id = id_at(info, "executor_id");
    if let Some(reason) = names::id_problem(id) {
        return Err(format!("Executor ID '{id}' {reason}"));
    }
    ensure_supported("ExecutorInfo", info)?;
    let process: ProcessInfo = parse(info)?;
    if process.command.is_none() && info["type"] != "DEFAULT" {
        return Err("Custom executors must specify a command".to_owned());
    }
    let mut draft = SpecDraft::new(&process, &parse(framework)?)?;
    if process.command.is_none() && draft.spec.image.is_some() {
        return Err("A DEFAULT executor cannot have an image; set it on each task".to_owned());
    }
    if process.command.is_none() {
        // The framework's user owns the executor's volumes, so that its tasks can write to them.
        draft.mesos.user = non_empty(&parse::<FrameworkDefaults>(framework)?.user);
    }
    draft.spec.resources = amounts::from_mesos(&info["resources"])?;
    draft.spec.kill_policy = grace_period(&info["shutdown_grace_period"]);
    draft.mesos.executor = Some(info.clone());
    Ok(draft.finish())
}

/// Converts a `kill_policy`.
#[must_use]
pub fn kill_policy(from: &Value) -> Option<KillPolicy> {
    grace_period(&from["grace_period"])
}

fn grace_period(from: &Value) -> Option<KillPolicy> {
    let grace_period = Some(Span::from_ms(DurationInfo::deserialize(from).ok()?.ms()));
    Some(KillPolicy { grace_period })
}

fn ensure_supported(message_name: &str, info: &Value) -> Result<(), TaskInfoError> {
    fields::rejection(message_name, info).map_or(Ok(()), Err)
}

fn parse<'a, T: Deserialize<'a> + Default>(message: &'a Value) -> Result<T, TaskInfoError> {
    let parsed = Option::<T>::deserialize(message).map(Option::unwrap_or_default);
    parsed.map_err(|error| format!("A field is out of range: {error}"))
}

/// Returns `None` for a string that is unset or empty.
fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl DurationInfo {
    /// Returns the whole milliseconds, or 0 for a negative duration.
    fn ms(self) -> u64 {
        u64::try_from(self.nanoseconds / 1_000_000).unwrap_or(0)
    }
}

impl SpecDraft {
    fn new(info: &ProcessInfo, framework: &FrameworkDefaults) -> Result<Self, TaskInfoError> {
        let mut draft = Self::default();
        if let Some(container) = &info.container {
            draft.add_container(container)?;
        }
        let docker = info.container.as_ref().and_then(|own| own.docker.as_ref());
        if let Some(command) = &info.command {
            draft.add_command(command, docker.is_some())?;
            draft.add_user(command, framework, docker.is_some());
            draft.add_role(info, framework);
            draft.add_checks(info, command, framework)?;
        }
        // As on Docker's command line, parameters come last and override the rest.
        for parameter in docker.iter().flat_map(|docker| &docker.parameters) {
            draft.add_docker_parameter(parameter)?;
        }
        if let Some(longest) = info.max_completion_time {
            if longest.nanoseconds < 0 {
                return Err("Task's `max_completion_time` must be non-negative".to_owned());
            }
            draft.spec.max_run_time = Some(Span::from_ms(longest.ms().max(1)));
        }
        Ok(draft)
    }

    /// Adds a task's `limits`. None may be lower than the request.
    fn add_limits(
        &mut self,
        from: &LimitsInfo,
        requested: &ResourceList,
    ) -> Result<(), TaskInfoError> {
        // The decoder represents `Infinity` as `f64::MAX`.
        let finite = from.iter().filter(|(_, limit)| limit.value < f64::MAX);
        let finite =
            finite.map(|(name, limit)| json!({"name": name, "scalar": {"value": limit.value}}));
        let mut limits = amounts::from_mesos(&finite.collect())?;
        let exact = |list: &ResourceList| list.exact().unwrap_or_default();
        let (exact_limits, requests): (Resources, Resources) = (exact(&limits), exact(requested));
        for (name, limit) in exact_limits.scalars() {
            if limit < requests.get(name) {
                return Err(format!("Task's limit of '{name}' is below its request"));
            }
        }
        // Memory is the only resource that is limited by default.
        if from.get(MEM).is_some_and(|limit| limit.value >= f64::MAX) {
            limits.insert(MEM, MEMORY_UNLIMITED_BYTES.to_string());
        }
        for (name, amount) in limits.iter() {
            self.spec.limits.insert(name, amount.to_string());
        }
        Ok(())
    }

    /// Leaves out the parts that are empty, so that a plain command stays one.
    fn finish(self) -> TaskSpec {
        let container = Some(self.container).filter(|own| *own != MesosContainer::default());
        let security = Some(self.security).filter(|own| *own != Security::default());
        TaskSpec {
            security_context: security.map(Box::new),
            mesos: Some(MesosTask {
                container: container.map(Box::new),
                ..self.mesos
            }),
            ..self.spec
        }
    }
}

#[cfg(test)]
mod tests;

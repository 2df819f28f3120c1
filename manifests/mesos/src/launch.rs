//! Converts `TaskInfo` and `ExecutorInfo` to Task specs.
//!
//! Each file adds one part of a message to a `SpecDraft`. [`crate::fields`] lists the fields that
//! are rejected.

mod checks;
mod command;
mod container;
mod docker;
mod linux;
mod volumes;

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::{
    KillPolicy, MEMORY_UNLIMITED_BYTES, MesosContainer, MesosTask, Security, TaskSpec,
};
use stoa_manifests::resources::{MEM, ResourceList, Resources};

use crate::message::{DurationInfo, ExecutorInfo, FrameworkInfo, MesosScalar, TaskInfo};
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

/// Returns the task id of a stored `TaskInfo`, without copying the message.
#[must_use]
pub fn task_id(info: &Value) -> &str {
    info["task_id"]["value"].as_str().unwrap_or_default()
}

/// Converts a `TaskInfo` to a Task spec. `framework` is the `FrameworkInfo`, and `agent` is the
/// agent of the accepted offer. `executor` is the Task name of the task's custom executor, if any.
///
/// # Errors
/// The task is invalid or uses an unsupported field.
pub fn task(
    info: &TaskInfo,
    framework: &FrameworkInfo,
    agent: &str,
    executor: Option<String>,
) -> Result<TaskSpec, TaskInfoError> {
    if let Some(reason) = names::id_problem(&info.task_id) {
        return Err(format!("Task ID '{}' {reason}", info.task_id.0));
    }
    let requested = &*info.agent_id;
    if requested != agent {
        return Err(format!(
            "Task uses invalid agent {requested} while agent {agent} is expected"
        ));
    }
    if info.command.is_some() == info.executor.is_some() {
        return Err(
            "Task should have at least one (but not both) of CommandInfo or ExecutorInfo present"
                .to_owned(),
        );
    }
    let json = Value::from(info.clone());
    let mut draft = if info.command.is_some() {
        ensure_supported("TaskInfo", &json)?;
        SpecDraft::new(info, framework)?
    } else {
        // The other fields are the executor's business.
        ensure_supported("TaskInfo", &json!({"resources": info.resources}))?;
        SpecDraft::default()
    };
    let resources = amounts::from_mesos(&info.resources)?;
    if resources.is_empty() && executor.is_none() {
        return Err("Task uses no resources".to_owned());
    }
    if !info.limits.is_empty() {
        draft.add_limits(&info.limits, &resources)?;
    }
    draft.spec.resources = resources;
    draft.spec.executor = executor;
    draft.spec.kill_policy = info.kill_policy.grace_period.as_ref().map(kill_policy);
    draft.mesos.task = Some(json);
    Ok(draft.finish())
}

/// Converts an `ExecutorInfo` whose framework id is already filled in. `framework` is the
/// `FrameworkInfo`. The spec of a default executor has no command.
///
/// # Errors
/// The executor is invalid or uses an unsupported field.
pub fn executor(info: &ExecutorInfo, framework: &FrameworkInfo) -> Result<TaskSpec, TaskInfoError> {
    let id = &*info.executor_id;
    if let Some(reason) = names::id_problem(id) {
        return Err(format!("Executor ID '{id}' {reason}"));
    }
    let json = Value::from(info.clone());
    ensure_supported("ExecutorInfo", &json)?;
    let process = TaskInfo {
        command: info.command.clone(),
        container: info.container.clone(),
        resources: info.resources.clone(),
        ..TaskInfo::default()
    };
    if process.command.is_none() && !info.is_default() {
        return Err("Custom executors must specify a command".to_owned());
    }
    let mut draft = SpecDraft::new(&process, framework)?;
    if process.command.is_none() && draft.spec.image.is_some() {
        return Err("A DEFAULT executor cannot have an image; set it on each task".to_owned());
    }
    if process.command.is_none() {
        // The framework's user owns the executor's volumes, so that its tasks can write to them.
        draft.mesos.user = non_empty(&framework.user);
    }
    draft.spec.resources = amounts::from_mesos(&info.resources)?;
    draft.spec.kill_policy = info.shutdown_grace_period.as_ref().map(kill_policy);
    draft.mesos.executor = Some(json);
    Ok(draft.finish())
}

/// Returns the kill policy with this grace period.
#[must_use]
pub fn kill_policy(grace_period: &DurationInfo) -> KillPolicy {
    let grace_period = Some(Span::from_ms(grace_period.ms()));
    KillPolicy { grace_period }
}

fn ensure_supported(message_name: &str, info: &Value) -> Result<(), TaskInfoError> {
    fields::rejection(message_name, info).map_or(Ok(()), Err)
}

/// Converts a field to a type with narrower numbers than the protocol's.
fn in_range<'a, T: Deserialize<'a> + Default>(message: &'a Value) -> Result<T, TaskInfoError> {
    let parsed = codec::from_value::<Option<T>>(message).map(Option::unwrap_or_default);
    parsed.map_err(|error| format!("A field is out of range: {error}"))
}

/// Returns `None` for a string that is unset or empty.
fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

impl DurationInfo {
    /// Returns the whole milliseconds, or 0 for a negative duration.
    fn ms(&self) -> u64 {
        u64::try_from(self.nanoseconds / 1_000_000).unwrap_or(0)
    }
}

impl SpecDraft {
    fn new(info: &TaskInfo, framework: &FrameworkInfo) -> Result<Self, TaskInfoError> {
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
        if let Some(longest) = &info.max_completion_time {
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
        from: &BTreeMap<String, MesosScalar>,
        requested: &ResourceList,
    ) -> Result<(), TaskInfoError> {
        // The decoder represents `Infinity` as `f64::MAX`.
        let finite = from.iter().filter(|(_, limit)| limit.value < f64::MAX);
        let finite =
            finite.map(|(name, limit)| json!({"name": name, "scalar": {"value": limit.value}}));
        let mut limits = amounts::from_mesos(&finite.collect())?;
        let exact = |list: &ResourceList| list.exact().unwrap_or_default();
        let exact_limits: Resources = exact(&limits);
        let requests = exact(requested);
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

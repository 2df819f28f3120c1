//! The health of a Pod and of a Task. Both are as healthy as their worst container.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::explain::Cause;
use stoa_manifests::kinds::{Task, TaskStatus};
use stoa_manifests::lifecycle::{AGENT_REBOOTED, TaskState};

use crate::container::{self, CRASH_LOOP, RESTART_MEMORY_MAX, RESTART_MEMORY_MIN};
use crate::dependency::UnmetDependency;
use crate::level::{Health, HealthLevel};

/// Returns the health of a Pod.
#[must_use]
pub fn of_pod(pod: &Pod, now: Timestamp) -> Health {
    of_pod_status(&pod.metadata, pod.status.as_ref(), now)
}

/// Like [`of_pod`], with the parts that it reads.
#[must_use]
pub fn of_pod_status(metadata: &ObjectMeta, status: Option<&PodStatus>, now: Timestamp) -> Health {
    let Some(status) = status else {
        return HealthLevel::Progressing.into();
    };
    let init = status.init_container_statuses.iter().flatten();
    let containers = init.chain(status.container_statuses.iter().flatten());
    let condition = |kind: &str| {
        status
            .conditions
            .iter()
            .flatten()
            .find(|one| one.type_ == kind)
    };
    let reason = |kind| condition(kind).and_then(|one| one.reason.as_deref());
    if let Some(health) = terminating(metadata, now) {
        return health;
    }
    let own = match (status.phase.as_deref(), reason("PodScheduled")) {
        (Some("Succeeded"), _) => return HealthLevel::Completed.into(),
        (Some("Failed"), _) => return failed(status.reason.as_deref(), containers, now),
        (_, Some("SchedulingGated")) => HealthLevel::Stopped.into(),
        (_, Some("Unschedulable")) => Health::problem("Unschedulable"),
        _ if reason("Ready") == Some("NodeNotReady") => Health::problem("Unreachable"),
        _ if condition("Ready").is_some_and(|one| one.status == "True") => {
            HealthLevel::Healthy.into()
        }
        _ => {
            let since = status
                .start_time
                .as_ref()
                .or(metadata.creation_timestamp.as_ref());
            Health::after_grace("NotReady", since.map(|at| at.0), now)
        }
    };
    with_containers(own, containers, now)
}

/// Returns the health of a Task, also that of a Pod or of a Mesos framework.
#[must_use]
pub fn of_task(task: &Task, now: Timestamp) -> Health {
    let Some(status) = &task.status else {
        return HealthLevel::Progressing.into();
    };
    let ephemeral = task
        .spec
        .pod
        .iter()
        .flat_map(|pod| &pod.ephemeral_containers);
    let containers = status.containers.iter();
    let containers =
        containers.filter(|one| ephemeral.clone().all(|it| it.container.name != one.name));
    if let Some(health) = terminating(&task.metadata, now) {
        return health;
    }
    if let Some(unmet) = UnmetDependency::of_task(task).first() {
        return unmet.health();
    }
    let created = task.metadata.creation_timestamp.as_ref().map(|at| at.0);
    let since = status.bound_at.as_ref().map(|at| at.0).or(created);
    let is_ready =
        status.ready != Some(false) && containers.clone().all(|one| one.ready || has_ended(one));
    let own = match status.state {
        TaskState::Pending if task.spec.pod.as_ref().is_some_and(|pod| pod.gated) => {
            return HealthLevel::Stopped.into();
        }
        TaskState::Pending => return pending(status, since, now),
        TaskState::Running if status.healthy == Some(false) => Health::problem("Unhealthy"),
        TaskState::Running if is_ready => HealthLevel::Healthy.into(),
        TaskState::Staging | TaskState::Starting | TaskState::Running => {
            Health::after_grace("NotReady", since, now)
        }
        TaskState::Killing => return HealthLevel::Progressing.into(),
        TaskState::Finished => return HealthLevel::Completed.into(),
        // A failed Mesos health check kills the task.
        TaskState::Killed if status.healthy == Some(false) => return Health::problem("Unhealthy"),
        // Nobody has asked for this stop, and the work is not done.
        TaskState::Killed if status.reason.as_deref() == Some(AGENT_REBOOTED) => {
            return failed(Some(AGENT_REBOOTED), containers, now);
        }
        TaskState::Killed => return HealthLevel::Stopped.into(),
        TaskState::Unreachable => return Health::problem("Unreachable"),
        TaskState::Failed
        | TaskState::Error
        | TaskState::Lost
        | TaskState::Dropped
        | TaskState::Gone
        | TaskState::GoneByOperator
        | TaskState::Unknown => {
            let reason = status.reason.as_deref().unwrap_or(status.state.as_str());
            return failed(Some(reason), containers, now);
        }
    };
    let own = recent_retry(status, now)
        .into_iter()
        .fold(own, Health::or_worse);
    with_containers(own, containers, now)
}

fn terminating(metadata: &ObjectMeta, now: Timestamp) -> Option<Health> {
    let deadline = metadata.deletion_timestamp.as_ref()?.0;
    Some(Health::after_grace("Terminating", Some(deadline), now))
}

fn has_ended(container: &ContainerStatus) -> bool {
    container
        .state
        .as_ref()
        .is_some_and(|it| it.terminated.is_some())
}

fn with_containers<'a>(
    own: Health,
    containers: impl Iterator<Item = &'a ContainerStatus>,
    now: Timestamp,
) -> Health {
    let problems = containers.filter_map(|one| container::problem(one, now));
    problems
        .chain([own])
        .reduce(Health::or_worse)
        .expect("it has at least `own`")
}

fn failed<'a>(
    reason: Option<&str>,
    mut containers: impl Iterator<Item = &'a ContainerStatus>,
    now: Timestamp,
) -> Health {
    let of_container = || containers.find_map(|one| container::problem(one, now));
    let cause = reason.map(Health::problem).or_else(of_container);
    Health {
        reason: cause.map_or_else(|| "Error".to_owned(), |it| it.reason),
        ..HealthLevel::Failing.into()
    }
}

fn pending(status: &TaskStatus, since: Option<Timestamp>, now: Timestamp) -> Health {
    let refusal = status.waiting.as_ref().and_then(|it| it.refusals.first());
    let is_backoff = refusal.map(|it| it.cause == Cause::Backoff);
    // Only a run that has failed is followed by a backoff.
    if is_backoff.unwrap_or(status.not_before.is_some()) {
        Health::problem(CRASH_LOOP)
    } else if refusal.is_some() {
        Health::problem("Unschedulable")
    } else {
        Health::after_grace("Pending", since, now)
    }
}

/// Remembers the earlier runs of the present spec, for one minute each. The status does not say how
/// long they ran, or why they ended.
fn recent_retry(status: &TaskStatus, now: Timestamp) -> Option<Health> {
    let earlier = status.attempt.checked_sub(status.process.as_ref()?.since)?;
    let memory = RESTART_MEMORY_MIN.saturating_mul(earlier.try_into().ok()?);
    let started = status.started_at.as_ref().or(status.bound_at.as_ref())?.0;
    let until = started.checked_add(memory.min(RESTART_MEMORY_MAX)).ok()?;
    (earlier > 0 && now < until).then(|| Health {
        until: Some(until),
        ..Health::problem("Restarted")
    })
}

#[cfg(test)]
mod tests;

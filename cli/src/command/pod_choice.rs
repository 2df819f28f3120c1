//! Chooses the Pod that `logs`, `exec`, `attach` and `port-forward` use for a workload or Service.

use std::cmp::Reverse;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ContainerStatus, Pod, Service};
use serde::Deserialize;
use serde_json::Value;
use stoa_why::Diagnosis;
use stoa_why::explain::service::format_labels;
use stoa_why::explain::workload::is_ready;
use stoa_why::workload::{PodOwnerKind, WorkloadPhase, WorkloadView};
use tokio::time::Instant;

use super::task_paths::TaskPaths;
use super::task_stream::{POD_KINDS, parse_task_name};
use crate::ambient;
use crate::cluster::{CliRequest, ClusterConnection};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::target::TargetObject;
use crate::wait::WaitTimeout;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The argument that names a task, a Pod, or an object that has Pods.
#[derive(Debug, clap::Args)]
pub(super) struct TaskArg {
    /// NAME, task/NAME, pod/NAME, or one Pod of deployment/NAME, job/NAME, service/NAME and so on
    #[arg(value_name = "TASK")]
    pub(super) task: String,
    /// How long to wait for a workload or Service to have a Pod that has started
    #[arg(long, default_value = "20s", value_name = "TIME")]
    pod_running_timeout: WaitTimeout,
}

/// The tasks that a [`TaskArg`] names.
#[derive(Debug, Default)]
pub(super) struct ChosenTasks {
    /// The name of the most suitable task.
    pub(super) name: String,
    /// The Pods of a workload or Service that have started, the most suitable first.
    pub(super) pods: Vec<Pod>,
    pub(super) service: Option<Service>,
}

impl TaskArg {
    /// Returns the same argument for another object.
    pub(super) const fn with_target(&self, task: String) -> Self {
        Self {
            task,
            pod_running_timeout: self.pod_running_timeout,
        }
    }

    /// Returns until when to wait for a first run, from now on.
    pub(super) fn deadline(&self) -> Instant {
        self.pod_running_timeout.deadline()
    }

    /// Resolves the argument. `problem` completes the error for a kind that has no Pods.
    pub(super) async fn choose(
        &self,
        cluster: &ClusterConnection,
        problem: &str,
    ) -> CliResult<ChosenTasks> {
        if let Ok(name) = parse_task_name(&self.task) {
            if self
                .task
                .split_once('/')
                .is_some_and(|(kind, _)| POD_KINDS.contains(&kind))
            {
                require_pod(cluster, name).await?;
            }
            let name = name.to_owned();
            return Ok(ChosenTasks {
                name,
                ..ChosenTasks::default()
            });
        }
        let unsuitable = || {
            CliError::usage(format!("{} {problem}", self.task))
                .hint("specify TASK, pod/NAME, or the Pods of e.g. deployment/NAME, job/NAME or service/NAME")
        };
        let target = TargetObject::from_word(cluster, &self.task).await?;
        let kind = Value::from(target.kind.kind.as_str());
        if kind != "Service" && PodOwnerKind::deserialize(kind).is_err() {
            return Err(unsuitable());
        }
        let path = target.path();
        let reader = Diagnosis::new(cluster.client(), &cluster.namespace);
        let deadline = self.deadline();
        loop {
            let object = cluster.fetch(CliRequest::get(&path)).await?;
            let workload = WorkloadView::read(&object);
            let service = Service::deserialize(&object).ok();
            let selector = service
                .as_ref()
                .and_then(|own| own.spec.as_ref()?.selector.as_ref());
            let pods = match (&workload, selector) {
                (Some(workload), _) => reader.pods(workload).await,
                (None, Some(labels)) => reader.list("api/v1", "pods", &format_labels(labels)).await,
                (None, None) => return Err(unsuitable()),
            };
            let all = pods.map_err(|e| cluster.to_cli_error(e))?;
            let is_final = workload.is_some_and(|one| one.phase() != WorkloadPhase::Progressing);
            let gives_up = is_final || Instant::now() >= deadline;
            let mut pods = by_suitability(all.clone());
            // A Pod that is stuck in an init container is better than none, because that has a log.
            if pods.is_empty() && gives_up {
                pods = all.into_iter().filter(is_initializing).collect();
            }
            if let Some(name) = pods.first().and_then(|pod| pod.metadata.name.clone()) {
                return Ok(ChosenTasks {
                    name,
                    pods,
                    service,
                });
            }
            if gives_up {
                let code = if is_final {
                    CliExitCode::Failure
                } else {
                    CliExitCode::Timeout
                };
                let why = Box::pin(reader.object(&object, ambient::now())).await;
                let why = why.unwrap_or_default();
                let text = format!("{} has no Pod that has started and still exists", self.task);
                return Err(CliError::new(text)
                    .with_code(code)
                    .hint(stoa_why::lines(&why).join("\n  ")));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Keeps `pod/NAME` from reaching a Task of that name that is no Pod.
async fn require_pod(cluster: &ClusterConnection, name: &str) -> CliResult {
    let path = TaskPaths::new(cluster, name)?.pod;
    match cluster.send(CliRequest::get(path)).await {
        Err(error) if error.is_not_found() => Err(cluster.to_cli_error(error)),
        // A Role may allow only the subresource.
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) fn has_started(container: &ContainerStatus) -> bool {
    let mut states = container.state.iter().chain(&container.last_state);
    states.any(|state| state.running.is_some() || state.terminated.is_some())
}

fn is_initializing(pod: &Pod) -> bool {
    let statuses = pod.status.iter();
    let mut containers =
        statuses.flat_map(|status| status.init_container_statuses.iter().flatten());
    containers.any(has_started)
}

/// Returns the Pods in which a container has started. Those that are not being deleted come first,
/// then running ones, ready ones, and the newest, which is the latest attempt of a Job.
fn by_suitability(mut pods: Vec<Pod>) -> Vec<Pod> {
    pods.retain(|pod| {
        let statuses = pod.status.iter();
        let mut containers = statuses.flat_map(|status| status.container_statuses.iter().flatten());
        containers.any(has_started)
    });
    pods.sort_by_cached_key(|pod| {
        let phase = pod
            .status
            .as_ref()
            .and_then(|status| status.phase.as_deref());
        (
            pod.metadata.deletion_timestamp.is_some(),
            phase != Some("Running"),
            !is_ready(pod),
            Reverse(pod.metadata.creation_timestamp.clone()),
        )
    });
    pods
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_ready_pod_is_preferred_and_then_the_latest_attempt() {
        let pod = |(name, phase, state, ready, second): (&str, &str, &str, &str, u8)| {
            let time = format!("2030-01-01T00:00:0{second}Z");
            let deleted = (name == "deleted").then_some(&time);
            serde_json::from_value(json!({
                "metadata": {"name": name, "creationTimestamp": time, "deletionTimestamp": deleted},
                "status": {
                    "phase": phase, "conditions": [{"type": "Ready", "status": ready}],
                    "containerStatuses": [{"state": {state: {}}}],
                },
            }))
            .unwrap()
        };
        let pods = [
            ("deleted", "Running", "running", "True", 9),
            ("pulling", "Pending", "waiting", "False", 8),
            ("first", "Failed", "terminated", "False", 1),
            ("second", "Succeeded", "terminated", "False", 2),
            ("unready", "Running", "running", "False", 7),
            ("ready", "Running", "running", "True", 0),
        ];
        let sorted = by_suitability(pods.map(pod).into());
        let names: Vec<_> = sorted
            .into_iter()
            .filter_map(|pod| pod.metadata.name)
            .collect();
        assert_eq!(names, ["ready", "unready", "second", "first", "deleted"]);
    }
}

//! The container-level part of a task's status: readiness, the run's address, and each container's
//! status. Ports are not included, since the servers allocate them.

use std::net::IpAddr;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerState, ContainerStateWaiting, ContainerStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Map, Value, json};
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::TaskStatus;
use stoa_runtime::StartBlocker;

/// The container-level status of a run that is more than a plain command.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ContainersReport {
    /// Whether all readiness probes of the run pass. `None` if the run has no readiness probes.
    pub ready: Option<Readiness>,
    /// The run's IP address, if the run has its own network.
    pub address: Option<IpAddr>,
    /// The status of each container.
    pub containers: Vec<ContainerStatus>,
    /// For a Pod: when the agent accepted it, in Unix microseconds. This is the task's `startedAt`,
    /// so that it includes pulls and does not change when the Pod starts again after a reboot.
    pub pod_since_us: Option<i64>,
}

/// Whether a run is ready to serve requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Whether the run is ready.
    pub is_ready: bool,
    /// Why the run is not ready.
    pub reason: Option<String>,
    /// When readiness last changed, in Unix microseconds.
    pub since_us: i64,
}

impl ContainersReport {
    /// Returns the report of a Pod that has lost its processes and its records, from its stored
    /// status. `message` says why it cannot start again.
    pub(super) fn stopped(stored: &TaskStatus, message: &str, at_us: i64) -> Self {
        let waiting = ContainerState {
            waiting: Some(ContainerStateWaiting {
                reason: Some(StartBlocker::HostSetup.reason().to_owned()),
                message: Some(message.to_owned()),
            }),
            ..ContainerState::default()
        };
        let mut containers = stored.containers.clone();
        for container in &mut containers {
            let state = container.state.as_ref();
            if state.is_none_or(|state| state.terminated.is_none()) {
                container.state = Some(waiting.clone());
                container.ready = false;
                container.started = Some(false);
            }
        }
        Self {
            ready: Some(Readiness {
                is_ready: false,
                reason: Some(message.to_owned()),
                since_us: at_us,
            }),
            address: stored.address.as_ref().and_then(|text| text.parse().ok()),
            containers,
            pod_since_us: stored.started_at.as_ref().map(|at| at.0.as_microsecond()),
        }
    }

    /// Returns this report as fields of the task's `status`. `finished_us` is the time at which the
    /// run ended, if it has ended.
    pub(super) fn fields(&self, finished_us: Option<i64>) -> Map<String, Value> {
        let ready = self.ready.as_ref();
        let ready = ready.map(|ready| ready.is_ready && finished_us.is_none());
        let address = self.address.map(|address| address.to_string());
        // A stored status omits an empty list.
        let containers = Some(&self.containers).filter(|all| !all.is_empty());
        let fields = [
            ("ready", json!(ready)),
            ("address", json!(address)),
            ("containers", json!(containers)),
        ];
        let named = fields.map(|(name, value)| (name.to_owned(), value));
        named.into_iter().collect()
    }

    /// Returns this report with no container ready.
    pub(super) fn unready(&self) -> Self {
        let mut report = self.clone();
        report
            .containers
            .iter_mut()
            .for_each(|container| container.ready = false);
        report
    }

    /// Returns the `Ready` condition, if the run has readiness probes.
    pub(super) fn condition(&self, finished_us: Option<i64>) -> Option<Condition> {
        let ready = self.ready.as_ref()?;
        let (status, reason, message) = if finished_us.is_some() {
            ("False", Some("TaskEnded"), None)
        } else if ready.is_ready {
            ("True", None, None)
        } else {
            ("False", Some("ContainersNotReady"), ready.reason.clone())
        };
        let since = Timestamp::from_microsecond(finished_us.unwrap_or(ready.since_us));
        Some(Condition {
            kind: "Ready".to_owned(),
            status: status.to_owned(),
            reason: reason.map(str::to_owned),
            message,
            last_transition_time: since.ok().map(Time),
        })
    }
}

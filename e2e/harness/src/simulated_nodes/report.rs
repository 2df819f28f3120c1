//! What a simulated node reports about a Pod, and the requests that do it.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use serde::Deserialize;
use serde_json::{Value, json};

use super::ClusterSystem;
use super::watch::Versioned;

/// Makes a Pod `unready`, or ends it with an exit code, such as `1`.
pub const OUTCOME_ANNOTATION: &str = "e2e.stoa.dev/outcome";

/// The exit code of a container that SIGTERM has ended.
const TERMINATED: i32 = 143;

/// The fields of a Pod that a node reads. Decoding all would take CPU from the system under test.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct WatchedPod {
    metadata: WatchedPodMeta,
    spec: WatchedPodSpec,
    status: WatchedPodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WatchedPodMeta {
    namespace: String,
    name: String,
    uid: String,
    resource_version: String,
    annotations: BTreeMap<String, String>,
    finalizers: Vec<String>,
    deletion_timestamp: Option<Time>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct WatchedPodSpec {
    node_name: String,
    containers: Vec<WatchedContainer>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WatchedContainer {
    name: String,
    image: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct WatchedPodStatus {
    phase: String,
}

/// The state that a node reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodReport {
    Running {
        is_ready: bool,
    },
    Exited(i32),
    /// The Pod is being deleted, and its containers have stopped.
    Stopped,
}

impl Versioned for WatchedPod {
    fn resource_version(&self) -> &str {
        &self.metadata.resource_version
    }
}

impl WatchedPod {
    pub(super) fn name(&self) -> &str {
        &self.metadata.name
    }

    pub(super) fn uid(&self) -> &str {
        &self.metadata.uid
    }

    pub(super) fn node(&self) -> &str {
        &self.spec.node_name
    }

    /// Returns the state that the Pod should have, or `None` if it has ended and stays.
    pub(super) fn report(&self) -> Option<PodReport> {
        if self.metadata.deletion_timestamp.is_some() {
            return Some(PodReport::Stopped);
        }
        let outcome = self.metadata.annotations.get(OUTCOME_ANNOTATION);
        let exited = outcome.and_then(|code| code.parse().ok().map(PodReport::Exited));
        let is_ready = outcome.is_none();
        (!self.has_ended()).then(|| exited.unwrap_or(PodReport::Running { is_ready }))
    }

    /// Returns the method, path and body of each request of a report.
    pub(super) fn requests(
        &self,
        report: PodReport,
        system: ClusterSystem,
    ) -> Vec<(&'static str, String, Value)> {
        let WatchedPodMeta {
            namespace,
            name,
            uid,
            ..
        } = &self.metadata;
        let mut requests = Vec::new();
        if system == ClusterSystem::Stoa {
            let path = format!("/apis/stoa.dev/v1/namespaces/{namespace}/tasks/{name}/status");
            if !self.has_ended() {
                requests.push(("PATCH", path, json!({"status": self.task_status(report)})));
            }
            return requests;
        }
        let path = format!("/api/v1/namespaces/{namespace}/pods/{name}");
        // A kubelet always writes the last status. Only the owner of a finalizer would see it.
        let is_unseen = report == PodReport::Stopped && self.metadata.finalizers.is_empty();
        if !self.has_ended() && !is_unseen {
            let status = json!({"status": self.pod_status(report)});
            requests.push(("PATCH", format!("{path}/status"), status));
        }
        if report == PodReport::Stopped {
            let options = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});
            requests.push(("DELETE", path, options));
        }
        requests
    }

    fn has_ended(&self) -> bool {
        matches!(&*self.status.phase, "Succeeded" | "Failed")
    }

    fn task_status(&self, report: PodReport) -> Value {
        let (state, time) = match report {
            PodReport::Running { .. } => ("Running", "startedAt"),
            PodReport::Exited(0) => ("Finished", "finishedAt"),
            PodReport::Exited(_) => ("Failed", "finishedAt"),
            PodReport::Stopped => ("Killed", "finishedAt"),
        };
        json!({
            "state": state, "source": "Agent", time: MicroTime(Timestamp::now()),
            "exitCode": report.exit_code(), "containers": self.container_statuses(report),
        })
    }

    fn pod_status(&self, report: PodReport) -> Value {
        let phase = match report.exit_code() {
            None => "Running",
            Some(0) => "Succeeded",
            Some(_) => "Failed",
        };
        let status = if report.is_ready() { "True" } else { "False" };
        let ready = json!({"type": "Ready", "status": status, "lastTransitionTime": Time(Timestamp::now())});
        json!({"phase": phase, "conditions": [ready], "containerStatuses": self.container_statuses(report)})
    }

    fn container_statuses(&self, report: PodReport) -> Vec<Value> {
        let now = Time(Timestamp::now());
        let state = match report.exit_code() {
            None => json!({"running": {"startedAt": now}}),
            Some(code) => {
                json!({"terminated": {"exitCode": code, "startedAt": now, "finishedAt": now}})
            }
        };
        let status = |container: &WatchedContainer| {
            json!({
                "name": container.name, "image": container.image, "imageID": "", "restartCount": 0,
                "state": state, "ready": report.is_ready(), "started": report.exit_code().is_none(),
            })
        };
        self.spec.containers.iter().map(status).collect()
    }
}

impl PodReport {
    const fn exit_code(self) -> Option<i32> {
        match self {
            Self::Running { .. } => None,
            Self::Exited(code) => Some(code),
            Self::Stopped => Some(TERMINATED),
        }
    }

    const fn is_ready(self) -> bool {
        matches!(self, Self::Running { is_ready: true })
    }
}

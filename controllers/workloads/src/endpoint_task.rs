//! `EndpointTask`: the part of a Task that decides whether, and where, it is an endpoint, and what an
//! array needs of its pilots and of the Tasks that wait.

use k8s_openapi::api::core::v1::ContainerPort;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::duration::Span;
use stoa_manifests::explain::Cause;
use stoa_manifests::kinds::run_table::RunSource;
use stoa_manifests::kinds::{API_VERSION, GROUP, PilotSpec, Task, TaskStatus};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_manifests::resources::Ranges;

/// An EndpointSlice has no more ports.
const DISCOVERY_PORTS_MAX: usize = 100;

/// A Task. Decoding skips all other fields, which makes it much cheaper than a whole one.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct EndpointTask {
    pub metadata: ObjectMeta,
    pub spec: EndpointTaskSpec,
    #[serde(default)]
    pub status: EndpointTaskStatus,
    #[serde(skip)]
    pub pilot: Option<Box<CachedPilot>>,
}

/// What the cache keeps of a Task only if it is a pilot.
#[derive(Clone, Debug)]
pub(crate) struct CachedPilot {
    pub spec: PilotSpec,
    pub status: TaskStatus,
    pub source: RunSource,
    pub time_limit: Option<Span>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct EndpointTaskSpec {
    pub agent: Option<String>,
    pub framework: String,
    resources: PortResources,
    pub network: Option<stoa_manifests::kinds::Network>,
    pub killed: bool,
    /// Set if the Task runs the Pod of the same name.
    pub pod: Option<IgnoredAny>,
    pilot: Option<IgnoredAny>,
    after: Option<IgnoredAny>,
    pub ports: Vec<ContainerPort>,
    mesos: Option<MesosTaskOrigin>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct PortResources {
    ports: Value,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct MesosTaskOrigin {
    task: Option<MesosDiscovery>,
}

/// The part of a `TaskInfo` that names the task and its ports. It is stored as the framework sent it.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct MesosDiscovery {
    name: String,
    discovery: Value,
}

impl EndpointTask {
    /// Sets `status.is_outdated` and `pilot`. That takes the whole Task, so it is done only for a pilot,
    /// and for a Task that may be an endpoint.
    pub(crate) fn decode_details(&mut self, json: &str) {
        let is_running = self.status.state == TaskState::Running;
        let is_candidate = is_running && self.metadata.labels.is_some() && self.spec.pod.is_none();
        if !is_candidate && self.spec.pilot.is_none() {
            return;
        }
        let Ok(task) = codec::from_str::<Task>(json) else {
            return;
        };

        if is_candidate && let Some(status) = &task.status {
            self.status.is_outdated = lifecycle::is_outdated(&task.spec, status);
        }
        if let Some(spec) = task.spec.pilot.as_deref() {
            self.pilot = Some(Box::new(CachedPilot {
                spec: spec.clone(),
                source: RunSource::of(&task),
                time_limit: task.spec.max_run_time,
                status: task.status.unwrap_or_default(),
            }));
        }
    }

    /// Whether the Task is pending, and might start if other work ended.
    pub(crate) fn awaits_capacity(&self) -> bool {
        if self.status.state != TaskState::Pending || self.spec.killed {
            return false;
        }
        let waiting = self.status.waiting.as_ref();
        let refusals = waiting.map_or(&[][..], |waiting| &waiting.refusals);
        if refusals.is_empty() {
            // It has no explanation yet, or waits for its parents.
            return self.spec.after.is_none();
        }
        refusals.iter().any(|refusal| {
            matches!(
                refusal.cause,
                Cause::Insufficient
                    | Cause::Reserved
                    | Cause::Guaranteed
                    | Cause::QuotaLimit
                    | Cause::FairShare
                    | Cause::Group
            )
        })
    }

    /// Returns the name by which others find a Mesos task.
    pub(crate) fn discovery_name(&self) -> Option<&str> {
        let info = self.spec.mesos.as_ref()?.task.as_ref()?;
        Some(info.discovery["name"].as_str().unwrap_or(&info.name))
    }

    /// Returns the names and numbers of the ports in a Mesos task's `DiscoveryInfo`, or else the ports of
    /// its resources.
    pub(crate) fn discovery_ports(&self) -> Vec<(&str, u16)> {
        let info = self.spec.mesos.iter().flat_map(|mesos| &mesos.task);
        let listed = info
            .filter_map(|info| info.discovery["ports"]["ports"].as_array())
            .flatten();
        let listed = listed.filter_map(|port| {
            Some((
                port["name"].as_str().unwrap_or_default(),
                port["number"].as_u64()?.try_into().ok()?,
            ))
        });
        let mut all: Vec<_> = listed.filter(|(_, number)| *number > 0).collect();
        if all.is_empty() {
            let ranges = self
                .spec
                .resources
                .ports
                .as_str()
                .and_then(|text| text.parse::<Ranges>().ok());
            all.extend(
                ranges
                    .unwrap_or_default()
                    .iter()
                    .take(DISCOVERY_PORTS_MAX)
                    .map(|number| ("", number)),
            );
        }
        all.truncate(DISCOVERY_PORTS_MAX);
        all
    }

    /// Returns the number of the port that a Mesos task's `DiscoveryInfo` gives this name.
    pub(crate) fn discovery_port(&self, name: &str) -> Option<i32> {
        let found = self
            .discovery_ports()
            .into_iter()
            .find(|(own, _)| *own == name);
        found.map(|(_, number)| number.into())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct EndpointTaskStatus {
    pub state: TaskState,
    /// Whether the agent is about to stop the run, because it is evicted or its spec has changed.
    #[serde(skip)]
    pub is_outdated: bool,
    pub ready: Option<bool>,
    pub healthy: Option<bool>,
    pub started_at: Option<Time>,
    pub address: Option<String>,
    pub ports: Vec<ContainerPort>,
    waiting: Option<WaitingCauses>,
}

/// The part of an `Explanation` that has its causes.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct WaitingCauses {
    refusals: Vec<RefusalCategory>,
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(default)]
struct RefusalCategory {
    cause: Cause,
}

impl Resource for EndpointTask {
    const API_VERSION: &str = API_VERSION;
    const GROUP: &str = GROUP;
    const KIND: &str = "Task";
    const VERSION: &str = "v1";
    const URL_PATH_SEGMENT: &str = "tasks";
    type Scope = NamespaceResourceScope;
}

impl Metadata for EndpointTask {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

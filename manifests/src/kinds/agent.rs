//! `Agent`: a host that runs tasks.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::agent_group::{AgentOrigin, HostProvisioning};
use super::gpu::{GpuCard, GpuHealth};
use super::kubernetes;
use crate::condition::Condition;
use crate::duration::Span;
use crate::resources::ResourceList;

/// Condition that is True while the agent's disk is nearly full. The agent then gets no new tasks.
pub const DISK_PRESSURE: &str = "DiskPressure";

/// Condition that is True while the agent's own test of a start fails. The agent then gets no new tasks.
pub const STARTS_FAILING: &str = "StartsFailing";

/// The reason of [`STARTS_FAILING`], which tables show in place of the phase.
pub const CANNOT_START_RUNS: &str = "CannotStartRuns";

/// Condition that is True after work has failed to start on the agent, and has started on another.
pub const SOME_STARTS_FAILING: &str = "SomeStartsFailing";

/// Returns the condition [`STARTS_FAILING`], if it is True.
#[must_use]
pub fn starts_failing(conditions: &[Condition]) -> Option<&Condition> {
    let mut all = conditions.iter();
    all.find(|condition| condition.kind == STARTS_FAILING && condition.status == "True")
}

/// How an entry of `notEnforced` starts if the host has no usable cpu controller.
pub const NO_CPU_LIMIT: &str = "cpus: no CPU shares or limits";

/// The same for the memory controller.
pub const NO_MEMORY_LIMIT: &str = "mem: no memory limit";

/// Whether an entry of `notEnforced` is about CPU or memory limits.
#[must_use]
pub fn is_about_limits(note: &str) -> bool {
    note.starts_with(NO_CPU_LIMIT) || note.starts_with(NO_MEMORY_LIMIT)
}

/// Condition of a draining agent. While tasks remain it is False and says what blocks them.
pub const DRAINED: &str = "Drained";

/// Condition of an unreachable agent whose tasks are due for replacement. It is False while
/// something blocks that, and absent otherwise.
pub const TASKS_REPLACED: &str = "TasksReplaced";

/// The condition that is False while Mesos frameworks are not notified that the agent is unreachable.
pub const FRAMEWORKS_NOTIFIED: &str = "FrameworksNotified";

/// The taint that an unreachable agent's Node has.
pub const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";

/// The namespace of the Leases of Nodes.
pub const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The label with an agent's zone.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// Condition that is True while the agent cannot connect Pods to the cluster network.
pub const NETWORK_UNAVAILABLE: &str = "NetworkUnavailable";

/// Condition that is True while packets of the agent's Pods are lost.
pub const NETWORK_DEGRADED: &str = "NetworkDegraded";

/// The reason of [`NETWORK_DEGRADED`] when the agent reaches most peers, so the fault may be the peer's.
pub const PEER_UNREACHABLE: &str = "PeerUnreachable";

/// Condition that is True while NetworkPolicies do not apply to some of the agent's Pods.
pub const NETWORK_POLICY_UNENFORCED: &str = "NetworkPolicyUnenforced";

/// Condition that is True while the advertised address is not an IPv4 address of the host.
pub const ADDRESS_UNAVAILABLE: &str = "AddressUnavailable";

/// The ability of an agent that responds to probes of the Pod network.
pub const NETWORK_PROBES: &str = "NetworkProbes";

/// The condition that is true while containers cannot get the driver of the host's GPUs.
pub const GPU_DRIVER_UNAVAILABLE: &str = "GPUDriverUnavailable";

/// The condition that is True while runs keep failing on one of the host's GPUs.
pub const GPU_FAILING: &str = "GPUFailing";

/// Condition that is True while a second host has the agent's identity. That host gets no work.
pub const DUPLICATE_HOST: &str = "DuplicateHost";

/// The type of the condition that says why an unreachable agent and the servers do not accept each other.
pub const AUTHENTICATION_FAILED: &str = "AuthenticationFailed";

/// The type of the condition that is True while the host's clock differs from a server's.
pub const CLOCK_SKEWED: &str = "ClockSkewed";

/// The taint by which an operator declares that a host which is not ready is switched off.
pub const OUT_OF_SERVICE_TAINT: &str = "node.kubernetes.io/out-of-service";

/// A host that runs tasks. The agent process creates this object when it registers.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Agent",
    plural = "agents",
    singular = "agent",
    shortname = "ag",
    category = "stoa",
    status = "AgentStatus",
    derive = "PartialEq",
    printcolumn(name = "Phase", type_ = "string", json_path = ".status.phase"),
    printcolumn(
        name = "CPUs",
        type_ = "string",
        json_path = ".status.allocatable.cpus"
    ),
    printcolumn(name = "Mem", type_ = "string", json_path = ".status.allocatable.mem"),
    printcolumn(
        name = "Cordoned",
        type_ = "boolean",
        json_path = ".spec.unschedulable",
        priority = 1
    ),
    printcolumn(
        name = "Ends",
        type_ = "string",
        json_path = ".status.provisioning.endsAt",
        priority = 1
    ),
    printcolumn(
        name = "Address",
        type_ = "string",
        json_path = ".status.address",
        priority = 1
    ),
    printcolumn(
        name = "Version",
        type_ = "string",
        json_path = ".status.version",
        priority = 1
    ),
    printcolumn(
        name = "Free GPUs",
        type_ = "string",
        json_path = ".status.freeGpus",
        priority = 1
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    )
)]
#[serde(rename_all = "camelCase")]
pub struct AgentSpec {
    /// If true, the agent is cordoned: no new tasks are placed on it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unschedulable: bool,
    /// The attributes that the agent was started with, e.g. `rack: r1`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub attributes: BTreeMap<String, String>,
    /// Taints repel tasks that do not tolerate them, as on a Kubernetes Node. The effect is
    /// `NoSchedule`, `PreferNoSchedule`, or `NoExecute`, which also evicts running tasks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Taint>")]
    pub taints: Vec<Taint>,
    /// Present while the agent is being drained. `stoa drain` sets it and `stoa uncordon` removes
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// Scheduled maintenance windows. Tasks that are expected to run into a window are not placed
    /// here, and the agent is drained when a window starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub maintenance: Vec<Maintenance>,
    /// The UUIDs or names of the GPUs that get no new runs. `stoa cordon --gpu` adds one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled_gpus: Vec<String>,
    /// Static reservations for pools, set when the agent starts (`stoa agent --reserve`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reserved: Vec<Reserved>,
    /// For an agent of an AgentGroup: that group. Deleting such an Agent stops its host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<AgentOrigin>,
}

/// Returns the warning about an attribute or CSI topology key that the server has dropped.
#[must_use]
#[doc(hidden)]
pub fn ignored_label_warning(key: &str) -> String {
    format!("an agent may not set {key}, so it is ignored; set it with kubectl label node")
}

impl AgentStatus {
    /// Returns the number of Pod addresses in the agent's block. Until the agent has claimed one,
    /// that of a default block is assumed.
    #[must_use]
    pub fn pod_addresses(&self) -> u32 {
        let block = self
            .pod_cidr
            .as_ref()
            .and_then(|text| text.parse::<crate::subnet::Subnet>().ok());
        // Pods get neither the first address, nor the gateway's, nor the last.
        block.map_or(1_021, |block| (!block.mask().to_bits()).saturating_sub(2))
    }
}

impl Agent {
    /// Returns its GPUs. One that the spec disables is disabled, although the agent may not know that yet.
    #[must_use]
    pub fn gpu_cards(&self) -> Vec<GpuCard> {
        let mut cards = self
            .status
            .as_ref()
            .map(|status| status.gpu_cards.clone())
            .unwrap_or_default();
        for card in &mut cards {
            let mut disabled = self.spec.disabled_gpus.iter();
            if disabled.any(|name| card.is_called(name)) {
                card.health = GpuHealth::Disabled;
            }
        }
        cards
    }

    /// Returns what constraints and node selectors match: the attributes, then the object's labels,
    /// then those of the CSI plugins, the operating system and architecture, in that order of
    /// precedence.
    #[must_use]
    pub fn placement_attributes(&self) -> BTreeMap<String, String> {
        let host = self.status.as_ref().and_then(|status| status.host.as_ref());
        let standard = host.into_iter().flat_map(|host| {
            [
                ("kubernetes.io/os", "linux"),
                ("kubernetes.io/arch", &host.architecture),
            ]
        });
        let mut all: BTreeMap<_, _> = standard
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .collect();
        let plugins = self.status.iter().flat_map(|status| &status.csi_plugins);
        all.extend(plugins.flat_map(super::CsiPlugin::labels));
        all.extend(self.metadata.labels.clone().unwrap_or_default());
        all.extend(self.spec.attributes.clone());
        all
    }
}

/// Facts about an agent's host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HostDescription {
    /// The CPU architecture as images name it, e.g. `amd64`.
    pub architecture: String,
    /// The kernel's release.
    pub kernel_version: String,
    /// The name of the distribution.
    pub os_image: String,
}

/// The parameters of a drain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Drain {
    /// When the drain started. The controllers set this when they cordon the agent. Uncordoning the
    /// agent afterwards cancels the drain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// Time after which disruption budgets are ignored. If unset, they always apply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<Span>,
    /// A human-readable reason, also shown in the tasks' events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// What happens after the maintenance window that caused this drain. Unset for a manual drain,
    /// which lasts until `stoa uncordon`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub afterwards: Option<Afterwards>,
}

/// What happens to an agent after its maintenance window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Afterwards {
    /// The agent accepts tasks again.
    Uncordon,
    /// The agent stays cordoned, as it was before the window.
    StayCordoned,
}

/// A period during which the host is unavailable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Maintenance {
    /// Start of the window.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<Time>,
    /// End of the window. If unset, it lasts until it is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Time>,
}

impl Maintenance {
    /// Returns the earliest window that has not ended.
    #[must_use]
    pub fn next_window(windows: &[Self], now_ms: u64) -> Option<&Self> {
        let is_ahead = |until: &Time| i128::from(until.0.as_millisecond()) > i128::from(now_ms);
        let left = windows.iter();
        let left = left.filter(|window| window.until.as_ref().is_none_or(is_ahead));
        left.min_by_key(|window| window.from.as_ref().map(|from| from.0))
    }
}

/// Resources of one agent that are reserved for a pool.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Reserved {
    /// The pool that may use the resources, together with its descendants.
    #[schemars(length(min = 1))]
    pub pool: String,
    /// The reserved amounts.
    pub resources: ResourceList,
}

/// Whether the servers receive the agent's heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AgentPhase {
    /// Registered, but no heartbeat has been received yet.
    #[default]
    Registering,
    /// A heartbeat was received recently.
    Ready,
    /// No heartbeat for longer than the agent timeout.
    Unreachable,
}

/// Whether an agent accepts tasks, or else why not. The first that applies counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AgentAvailability {
    /// As in [`AgentPhase`].
    Unreachable,
    /// As in [`AgentPhase`].
    Registering,
    /// Its drain has left no task.
    Drained,
    /// Its drain waits for tasks, or is about to start.
    Draining,
    /// It keeps its tasks, and gets no new ones.
    Cordoned,
    /// It accepts tasks, unless a condition or a taint prevents that.
    #[default]
    Ready,
}

impl AgentAvailability {
    /// Takes the fields of an Agent that decide it.
    #[must_use]
    pub fn new(
        phase: AgentPhase,
        unschedulable: bool,
        drain: Option<&Drain>,
        conditions: &[Condition],
    ) -> Self {
        let is_done =
            |condition: &Condition| condition.kind == DRAINED && condition.status == "True";
        // Until the controllers start this drain, the condition is that of an earlier one.
        let has_started = drain.is_some_and(|drain| drain.since.is_some());
        match phase {
            AgentPhase::Unreachable => Self::Unreachable,
            AgentPhase::Registering => Self::Registering,
            AgentPhase::Ready if has_started && conditions.iter().any(is_done) => Self::Drained,
            AgentPhase::Ready if drain.is_some() => Self::Draining,
            AgentPhase::Ready if unschedulable => Self::Cordoned,
            AgentPhase::Ready => Self::Ready,
        }
    }

    /// Returns that of an Agent.
    #[must_use]
    pub fn of(agent: &Agent) -> Self {
        let spec = &agent.spec;
        agent.status.as_ref().map_or(Self::Registering, |status| {
            Self::new(
                status.phase,
                spec.unschedulable,
                spec.drain.as_ref(),
                &status.conditions,
            )
        })
    }
}

/// The observed state of an agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct AgentStatus {
    /// Whether the servers receive the agent's heartbeats.
    #[serde(default)]
    pub phase: AgentPhase,
    /// The host's total resources.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub capacity: ResourceList,
    /// The resources available to tasks.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub allocatable: ResourceList,
    /// The GPUs that the agent has found, unless a device plugin provides them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gpu_cards: Vec<GpuCard>,
    /// How many of them are free, e.g. `3/8`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub free_gpus: Option<String>,
    /// With `stoa agent --oversubscribe`: the CPUs that tasks have requested and leave idle.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub revocable: ResourceList,
    /// For an agent of an AgentGroup: what the provisioner reports of its host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provisioning: Option<HostProvisioning>,
    /// The resources in `capacity` and `allocatable` that were written to the Node, and that the agent leaves alone.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extended_resources: Vec<String>,
    /// `host:port` of the agent's HTTPS endpoint, which serves logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The IP address to which the agent resolves its host, if `address` has a host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ip: Option<String>,
    /// The agent's block of the PodNetwork. The agent claims one when it first needs it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_cidr: Option<String>,
    /// The addresses on which the agent serves Ingresses, as `IP:PORT`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ingress_listeners: Vec<String>,
    /// The port on which the agent serves the kubelet's metrics beside `address`, usually 10250.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet_port: Option<u16>,
    /// Why that port is closed, and how to open it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubelet_port_problem: Option<String>,
    /// The ports of load balancers that other programs of the host hold, such as `80/TCP`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports_in_use: Vec<String>,
    /// The agent's `--pod-routing`: Auto, Direct or Vxlan. Auto becomes Vxlan where direct routes fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod_routing: Option<String>,
    /// Version of the agent binary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Facts about the host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<HostDescription>,
    /// An id that changes each time the agent process starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_id: Option<String>,
    /// Id of the cluster to which the agent has reported all its runs. After a restore it differs
    /// from the current id until the agent reports again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Descriptions of the limits that this host cannot enforce.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
    /// Features that the agent supports: `Images`, `Mounts`, `Users`, `Seccomp`, `UserNamespaces`,
    /// `NamespaceUser`, `Nfs`, `BlockVolumes`, `AppArmor`, `Pilots`, `SentFiles`, `Rlimits`. A task is placed only
    /// on agents that have all the features it needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub abilities: Option<Vec<String>>,
    /// The attributes that the agent has reported, but that only an administrator may set as labels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ignored_attributes: Vec<String>,
    /// The CSI plugins that respond on this agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub csi_plugins: Vec<super::CsiPlugin>,
    /// When the agent entered its current phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<Time>,
    /// `Ready` is for `kubectl wait`. `DiskPressure` is True while the disk is nearly full and no
    /// new tasks are placed here. `TasksReplaced` is False while something blocks the replacement
    /// of an unreachable agent's tasks. `Drained` reports the progress of a drain. `DuplicateHost` is
    /// True while a second host uses a copy of the agent's data directory.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

//! Internal messages between Stoa's processes that are not API objects: join, heartbeat, inventory,
//! usage and task configuration.

mod array_files;
mod backup_review;
mod config;
mod csi;
mod image_archive;
mod ingress;
mod kept_runs;
mod log_tail;
mod mesos_access;
mod run_logs;
mod shared_names;

use serde::{Deserialize, Serialize};

pub use array_files::{ArrayFilesFrame, ArrayFilesRequest, PilotRuns, UnreadIndexes};
pub use backup_review::BackupReview;
pub use config::{
    ConfigData, ConfigRequest, ConfigResponse, ConfigTask, PILOT_SCRIPTS, SealRequest,
    TaskConfigResult, config_key,
};
pub use csi::{AttachOutcome, CsiInstruction, CsiRequest, CsiResponse, CsiVolumeAccess};
pub use image_archive::{ArchivedImage, ArchivedImageList};
pub use ingress::{
    BUILTIN_INGRESS_CONTROLLER, CLASS_ALIAS_ANNOTATION, INGRESS_SECRETS_MAX, IngressSecretRef,
    IngressSecretResult, IngressSecretsRequest, IngressSecretsResponse, NO_DEFAULT_CERTIFICATE,
    class_alias, ingress_class, is_builtin_ingress,
};
pub use kept_runs::{DeletedTask, HistoryHead, KeptRunsRequest, KeptRunsResponse};
pub use log_tail::{ContainerLogTail, LogTail};
pub use mesos_access::{
    MESOS_AUTHORIZATION_HEADER, MesosAccessRequest, MesosAccessResponse, MesosGrant,
    MesosTaskPermission,
};
pub use run_logs::IndexLogHeader;
pub use shared_names::{
    ANY_HOST, DEFAULT_HOST, SharedName, SharedPort, WAITS_FOR_ANNOTATION, hosts_without_secret,
    ingress_certificates, ingress_conflicts, ingress_hosts,
};

/// The namespace and the name of the Lease that each run of the controllers writes before it reads anything.
pub const CONTROLLERS_LEASE: (&str, &str) = ("kube-system", "stoa-controllers");

/// The reason of the `Status` cause that marks a rejection by an admission webhook or policy. They
/// choose the code and the reason of the `Status` themselves.
pub const DYNAMIC_ADMISSION_CAUSE: &str = "DynamicAdmission";

/// The field of DeleteOptions in which the garbage collector and the namespace controller give the
/// name of their service account in Kubernetes. Admission then sees the deletion as that account's.
pub const DELETING_CONTROLLER: &str = "controller";

/// The field of DeleteOptions in which a controller that bounds ended Pods or Tasks has the server keep
/// their runs as rows of a RunHistory. Its value is `true`.
pub const KEEP_ROWS: &str = "keepRows";

/// The annotation of a PodDisruptionBudget with the replicas that the built-in workloads of its Pods want.
pub const DESIRED_REPLICAS: &str = "stoa.dev/desired-replicas";

/// Like [`DESIRED_REPLICAS`], for owners of custom kinds that have the subresource `scale`.
pub const DESIRED_CUSTOM_REPLICAS: &str = "stoa.dev/desired-custom-replicas";

/// The kubelet's page that lists the Pods of its node.
pub const PODS_PAGE: &str = "/pods";

/// The kubelet's pages that Stoa serves, each with the subresource of `nodes` that authorises it on the agent's port.
pub const KUBELET_PAGES: [(&str, &str); 8] = [
    ("/healthz", "proxy"),
    ("/metrics", "metrics"),
    ("/metrics/cadvisor", "metrics"),
    ("/metrics/probes", "metrics"),
    ("/metrics/resource", "metrics"),
    ("/metrics/slis", "metrics"),
    ("/stats/summary", "stats"),
    (PODS_PAGE, "proxy"),
];

/// Body of `POST /apis/stoa.dev/v1/join`, authenticated by a bearer join token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinRequest {
    /// `agent` or `server`; the token must be of the same role.
    pub role: String,
    /// Name of the agent or server.
    pub name: String,
    /// PEM certificate signing request; only its public key is used.
    pub csr: String,
    /// `host:port` at which others reach this process (agent: logs; server: API).
    #[serde(default)]
    pub address: String,
    /// Server only: `host:port` of the peer listener.
    #[serde(default)]
    pub peer_address: String,
    /// Server only: the highest data version that it supports, if above the baseline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_version: Option<crate::data_version::DataVersion>,
}

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    /// PEM certificate for the key of the request.
    pub certificate: String,
    /// PEM certificate of the cluster CA.
    pub ca: String,
    /// Server only: PEM key of the cluster CA.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub ca_key: String,
    /// Server only: the root keys for encrypting Secrets at rest, in the format of
    /// `encryption.keys`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub encryption_keys: String,
    /// Server only: the id assigned in the Raft group.
    #[serde(default)]
    pub node_id: u64,
    /// Server only: the cluster id, in decimal.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster_id: String,
    /// Server only: the peer addresses of the current Raft members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peers: Vec<String>,
    /// API addresses (`https://host:port`) of the current servers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub servers: Vec<String>,
    /// Agent only: an id for the set of CAs at the time of issue, as in
    /// [`HeartbeatAck::ca_set_id`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[serde(rename = "authority")]
    pub ca_set_id: String,
}

/// The upgrade protocol of `GET /apis/stoa.dev/v1/agents/NAME/line`, a reverse tunnel: the server
/// sends one HTTP/1.1 request to the agent that opened the connection.
pub const TUNNEL_PROTOCOL: &str = "stoa-line";

/// Body of `POST /apis/stoa.dev/v1/agents/NAME/heartbeat`. Heartbeats are kept only in the leader's
/// memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Heartbeat {
    /// `status.bootId` of the agent process.
    pub boot_id: String,
    /// The revision of EndpointSlices that the agent's rules, proxy and Ingress have reached. It is
    /// missing if the agent does not serve Services.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing_revision: Option<u64>,
    /// The heartbeat counts only if this shows that its sender is no copy of the process.
    #[serde(default)]
    pub serial: HeartbeatSerial,
    /// The sender's address, if it knows that another host holds the identity. Such a heartbeat
    /// only sets the condition `DuplicateHost`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duplicate_address: Option<String>,
    /// The sender's wall clock in Unix seconds. A simulated agent has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_s: Option<i64>,
    /// The version of the sender's [`RevocationsCopy`], or 0 without one. Unset if it keeps none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revocations_version: Option<u64>,
    /// The copy that it got from the cluster before this one, until a heartbeat has delivered it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_revocations: Option<RevocationsCopy>,
}

/// The cluster's newest Revocations. Agents keep them for a restored cluster, whose snapshot may be
/// older.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RevocationsCopy {
    /// Changes whenever the Revocations do.
    pub version: u64,
    /// The name of the root key that encrypts them, so that an agent can neither read nor forge any.
    pub root_key: String,
    /// The ciphertext, in base64.
    pub sealed: String,
}

/// Distinguishes a process from its copy in a VM that was cloned with its memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatSerial {
    /// The number of heartbeats for which the process has received an acknowledgement.
    pub number: u64,
    /// Drawn again for each number. A retry has the same one, and a copy has another.
    pub nonce: u32,
}

/// What the leader has received from the process that holds an Agent's identity: the one in
/// `status.bootId`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HolderActivity {
    /// The number of its heartbeats, without retries.
    pub heartbeats: u64,
    /// Milliseconds since the last one, or else since the leader could have received one.
    pub silent_ms: u64,
}

/// How far all agents have applied the changes of EndpointSlices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RoutingProgress {
    /// The lowest `routingRevision` of the live agents. 0 while a new leader does not know them all.
    pub revision: u64,
    /// The shortest interval between the heartbeats that an agent sends ahead of their time. It
    /// grows with the number of agents.
    pub interval_ms: u64,
}

/// The response to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeartbeatAck {
    /// API addresses of the current servers, so that agents learn of changes.
    #[serde(default)]
    pub servers: Vec<String>,
    /// The cluster id, in decimal. A restore creates a new one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// An id for the current set of issuing and trusted CAs. An agent that joined under a different
    /// id requests a new certificate.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[serde(rename = "authority")]
    pub ca_set_id: String,
    /// The response to a `routingRevision`, if the heartbeat had one and counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub routing: Option<RoutingProgress>,
    /// Present if the heartbeat did not count, because another process holds the identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub holder: Option<HolderActivity>,
    /// Changes whenever the [`ArchivedImageList`] does. Empty if that has no items.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub archives_version: String,
    /// Present if the heartbeat named another version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revocations: Option<RevocationsCopy>,
}

/// Maximum number of runs in one [`AgentInventory`].
pub const INVENTORY_RUNS_MAX: usize = 256;

/// Body of `POST /apis/stoa.dev/v1/agents/NAME/inventory`: an agent's runs and volumes. The cluster
/// may not know them all, for example after a restore from a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct AgentInventory {
    /// The cluster id that the agent expects, in decimal. A cluster with a different id rejects the
    /// request.
    pub cluster: String,
    /// At most [`INVENTORY_RUNS_MAX`] runs: the latest run of each task.
    #[serde(default)]
    pub runs: Vec<KnownRun>,
    /// The volumes, which count towards that limit and precede all runs.
    #[serde(default)]
    pub volumes: Vec<crate::restore::KnownVolume>,
    /// True for the last batch. The agent sends it once the cluster has the statuses of its runs.
    #[serde(default)]
    pub is_last: bool,
}

/// A run that an agent reports.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct KnownRun {
    /// Namespace of the task.
    pub namespace: String,
    /// Name of the task.
    pub name: String,
    /// `metadata.uid` of the task.
    pub uid: String,
    /// Number of earlier runs of the task.
    pub attempt: u32,
    /// True if it has ended.
    #[serde(default)]
    pub is_over: bool,
    /// When its command started, in Unix microseconds, if it did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<i64>,
    /// The reservation whose resources it uses, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<String>,
    /// The pool that is charged, if it is not the framework's default pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// True if it runs on revocable CPUs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revocable: bool,
    /// The time limit that it was given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_run_time: Option<crate::duration::Span>,
    /// The bound of its grace period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_grace_period: Option<crate::duration::Span>,
    /// Its ports, with the numbers that it was given.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<k8s_openapi::api::core::v1::ContainerPort>,
    /// Set if it runs a workload's Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<crate::restore::KnownPod>,
}

/// The response to an [`AgentInventory`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InventoryAck {
    /// The cluster id, in decimal.
    pub cluster: String,
}

/// One item of `GET /apis/stoa.dev/v1/heartbeats`, served from the leader's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeartbeatAge {
    /// Agent name.
    pub agent: String,
    /// Milliseconds since the last heartbeat reached the leader.
    pub age_ms: u64,
    /// The `bootId` of that heartbeat.
    pub boot_id: String,
}

/// The response to `GET /apis/stoa.dev/v1/heartbeats`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HeartbeatAges {
    /// Leadership epoch of the responding leader.
    pub epoch: u64,
    /// Milliseconds since this server became leader. Earlier heartbeats are unknown to it.
    pub leading_ms: u64,
    /// The cluster id, in decimal.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// One entry for each agent that has sent a heartbeat to this leader.
    pub items: Vec<HeartbeatAge>,
    /// The latest time without a working leader, if this leader has ended it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<ServerOutage>,
}

/// A time during which no leader had a majority and running controllers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServerOutage {
    /// Milliseconds since its end.
    pub ended_ago_ms: u64,
    /// Its length, if the server knows when it started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lasted_ms: Option<u64>,
}

/// The response to `GET /apis/stoa.dev/v1/usage`: the resource usage of agents and their tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UsageList {
    /// One item per agent, sorted by name.
    pub agents: Vec<AgentUsage>,
}

/// The resource usage of an agent's host and tasks. CPU time and I/O bytes are cumulative, so a
/// rate needs two samples.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AgentUsage {
    /// The agent's name, which the server adds.
    pub agent: String,
    /// Why the usage is unavailable, if it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Time of the measurement in Unix microseconds.
    pub at_us: i64,
    /// Usage of the whole host.
    #[serde(rename = "machine")]
    pub host: ResourceUsageSample,
    /// Usage of each task.
    pub tasks: Vec<TaskUsage>,
    /// Usage of each claim that a task mounts, once it is measured.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub claims: Vec<ClaimUsage>,
}

/// How full a PersistentVolumeClaim is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimUsage {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its bytes in use.
    pub used_bytes: u64,
    /// Its size, or 0 if that is unknown.
    pub capacity_bytes: u64,
    /// Its inodes in use.
    pub used_inodes: u64,
    /// How many inodes it has, or 0 if that is unknown.
    pub capacity_inodes: u64,
}

/// The resource usage of a running task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TaskUsage {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Number of earlier runs.
    pub attempt: u32,
    /// Its resource usage.
    pub usage: ResourceUsageSample,
    /// The usage of each running container, if the task runs a Pod and the agent has cgroups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub containers: Vec<ContainerUsage>,
}

/// The resource usage of one container of a Pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerUsage {
    /// Its name.
    pub name: String,
    /// Its resource usage since it last started.
    pub usage: ResourceUsageSample,
}

/// CPU usage as the rate between two readings of its counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CpuAverage {
    /// Billionths of a core.
    pub nanocores: u64,
    /// The time between the readings.
    pub window_ms: u64,
}

impl CpuAverage {
    /// Returns the average between a counter's two values, in microseconds. A counter that has
    /// fallen has started again.
    #[must_use]
    pub fn between(before_us: u64, now_us: u64, window_us: u64) -> Self {
        let used = u128::from(now_us.checked_sub(before_us).unwrap_or(now_us));
        let nanocores = used * 1_000_000_000 / u128::from(window_us.max(1));
        Self {
            nanocores: nanocores.try_into().unwrap_or(u64::MAX),
            window_ms: window_us / 1_000,
        }
    }
}

/// One sample of resource usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceUsageSample {
    /// Cumulative CPU time in microseconds.
    pub cpu_us: u64,
    /// The average CPU usage over the last 15 to 30 seconds. An agent's first measurement has none for
    /// its host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub average: Option<CpuAverage>,
    /// Memory in use, excluding reclaimable page cache.
    pub memory_bytes: u64,
    /// Cumulative bytes read from disk.
    pub read_bytes: u64,
    /// Cumulative bytes written to disk.
    pub written_bytes: u64,
}

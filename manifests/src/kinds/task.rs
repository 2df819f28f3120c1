//! `Task`: a command or a set of containers to run on one agent.

mod choice;
mod mesos;
mod pilot;
mod pod;
mod run_source;
mod script;
mod status;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, Container, ContainerPort, EnvFromSource, Lifecycle, LocalObjectReference, Probe,
    Toleration, TopologySpreadConstraint, VolumeMount,
};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::choice::{AgentChoice, ChoiceRequest};
pub use self::pilot::{PilotRange, PilotSpec, PilotStatus, RunningIndex};
pub use self::pod::{DebugContainer, PodGang, PodSettings};
pub use self::status::{Eviction, Process, RemovedFiles, RemovedFilesKind, RunSummary, TaskStatus};
use super::after::After;
use super::constraint::Constraint;
use super::container::{Network, Security, Volume};
use super::gpu::GpuSelector;
use super::kubernetes;
use super::kubernetes::immutable_rule;
use super::mesos::MesosTask;
use super::mesos_container::MesosRlimit;
use super::namespace_uid::NamespaceIdentity;
use super::reservation::ReservationAffinity;
use super::submission::Submission;
use crate::duration::Span;
use crate::resources::ResourceList;

/// The annotation of a Task or Pod that says how much its preemption would cost its framework: an integer,
/// by default 0. Of a framework's tasks with equal priority, the one with the lowest is preempted first.
pub const PREEMPTION_COST_ANNOTATION: &str = "stoa.dev/preemption-cost";

/// A command or a set of containers to run on one agent, once or until it succeeds.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "Task",
    plural = "tasks",
    singular = "task",
    shortname = "tk",
    category = "all",
    category = "stoa",
    namespaced,
    status = "TaskStatus",
    derive = "PartialEq",
    selectable = ".spec.agent",
    selectable = ".spec.framework",
    selectable = ".status.state",
    validation = kube::core::Rule::new("self.spec.framework == oldSelf.spec.framework")
        .field_path(".spec.framework")
        .message("framework is immutable; create another task instead"),
    validation = kube::core::Rule::new(immutable_rule("executor"))
        .field_path(".spec.executor")
        .message("executor is immutable; create another task instead"),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Framework", type_ = "string", json_path = ".spec.framework"),
    printcolumn(name = "Agent", type_ = "string", json_path = ".spec.agent"),
    printcolumn(name = "Exit", type_ = "integer", json_path = ".status.exitCode"),
    printcolumn(name = "Attempt", type_ = "integer", json_path = ".status.attempt", priority = 1),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.reason", priority = 1),
    printcolumn(name = "Message", type_ = "string", json_path = ".status.message", priority = 1),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[schemars(transform = require_framework)]
pub struct TaskSpec {
    /// The Framework, in the same namespace, that schedules this task.
    // Optional when decoding, because a task in a group or an acceptance may omit it.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1))]
    pub framework: String,
    /// Program and arguments, run without a shell, e.g. `["/bin/sh", "-c", "echo hello"]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1))]
    pub command: Vec<String>,
    /// The container image: a registry reference (`busybox:1.36`,
    /// `registry.example.org/team/app@sha256:...`), or a directory or archive on the agent
    /// (`oci:/images/app`, `oci-archive:/app.tar`, `docker-archive:/app.tar`). Without an image,
    /// the command sees the host's file system.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub image: Option<String>,
    /// `Always`, `IfNotPresent` or `Never`. Defaults to Always if the tag is `latest` or missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<String>,
    /// Secrets of type `kubernetes.io/dockerconfigjson` that hold the registry credentials.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    /// Arguments appended to `command`, or to the image's entrypoint.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// The working directory. Defaults to the image's working directory, or else the sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// The user that the command runs as: a name or uid, optionally followed by `:group`. Defaults
    /// to the image's user, or else the agent's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Security settings for the task's processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_context: Option<Box<Security>>,
    /// If false, the task's images run in a user namespace, so none of their users is a host user,
    /// not even root. Default true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_users: Option<bool>,
    /// If false, an image's program is process 1 of its container. If true, it is the child of an
    /// init process that forwards signals and reaps orphans. Defaults to true, unless the program is
    /// an init system such as `/sbin/init`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init_process: Option<bool>,
    /// If true, commands without an image run as the unprivileged user that each agent assigns to
    /// the task's namespace, and cannot gain privileges. The server sets this unless the writer has
    /// the `agentusers` permission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_user: Option<bool>,
    /// That user's uid and gid. The server copies it from the namespace's annotation `stoa.dev/uid`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_uid: Option<u32>,
    /// The namespace that this user belongs to. Only the server sets it. Agents give a recreated
    /// namespace another uid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_identity: Option<Box<NamespaceIdentity>>,
    /// In a namespace of colleagues: who last changed or reran the task. Only the server sets it. Commands without
    /// an image run as the account of this name, in place of the namespace's user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitter: Option<String>,
    /// The submitter's umask and variables, and a batch script. `stoa run` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submission: Option<Box<Submission>>,
    /// The task's network configuration. Defaults to the host network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// Ports that the task exposes. `hostPort` 0 requests any free port. The assigned port appears
    /// in the task's environment as `PORT_NAME` and in `status.ports`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<ContainerPort>")]
    pub ports: Vec<ContainerPort>,
    /// Volumes that `volumeMounts` can refer to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Volume>,
    /// Where volumes are mounted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<VolumeMount>")]
    pub volume_mounts: Vec<VolumeMount>,
    /// ConfigMaps and Secrets whose keys all become environment variables. `env` takes precedence.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<EnvFromSource>")]
    pub env_from: Vec<EnvFromSource>,
    /// A probe that must succeed before the other probes start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Probe>")]
    pub startup_probe: Option<Box<Probe>>,
    /// A probe that determines whether the task is ready for requests (`status.ready`).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Probe>")]
    pub readiness_probe: Option<Box<Probe>>,
    /// A probe that kills the command when it fails. The restart policy decides what happens next.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Probe>")]
    pub liveness_probe: Option<Box<Probe>>,
    /// Hooks that run right after the command starts and before it is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Lifecycle>")]
    pub lifecycle: Option<Box<Lifecycle>>,
    /// The maximum duration of one run. Raising it extends the current run, unless other work needs the capacity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_run_time: Option<Span>,
    /// Containers that run one after another before the main ones. Those with `restartPolicy:
    /// Always` keep running as sidecars.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Container>")]
    pub init_containers: Vec<Container>,
    /// Containers to run instead of `command`. They share the network and volumes, and start and
    /// stop together.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Container>")]
    pub containers: Vec<Container>,
    /// Environment in addition to what Stoa sets (`STOA_TASK`, `STOA_NAMESPACE`, ...).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Files to fetch into the sandbox before the command starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uris: Vec<Uri>,
    /// The task on the same agent whose process runs this task (Mesos: a custom executor). A task
    /// with an executor has no command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub executor: Option<String>,
    /// The resources that the task requests and is charged for. Unlisted resources are 0.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub resources: ResourceList,
    /// Resource limits, which the agent enforces where the host allows it. By default `mem` is
    /// limited to the request and `pids` (processes and threads) to 4096. In an image, Stoa's init
    /// process (pid 1) counts too.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub limits: ResourceList,
    /// The rlimits of the task's processes. A hard limit cannot exceed the agent's own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rlimits: Vec<MesosRlimit>,
    /// The model or the memory that each of the task's GPUs must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_selector: Option<Box<GpuSelector>>,
    /// If true, exit code 0 is a success even after the kernel has killed one of the task's processes
    /// for memory. By default such a run fails.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub expect_oom_kills: bool,
    /// The Tasks, TaskGroups and Jobs of this namespace that must end before the task starts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Box<After>>,
    /// In pools with the Priority policy, higher goes first. Default 0.
    #[serde(default)]
    pub priority: i32,
    /// In pools with the LimitedPrice policy: the task's bid for its resources. If the pool has a budget,
    /// each hour of the run costs this much. Default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.0))]
    pub bid: Option<f64>,
    /// The expected duration of a run, for backfill and the ShortestJobFirst policy. A task that runs
    /// longer is evicted only from capacity that is held for others; `maxRunTime` always stops it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_duration: Option<Span>,
    /// How long the task is kept after its last run: at least 5s, and while other work needs it. Applying
    /// it after that runs it again. Default: its framework's `taskTtlAfterFinished`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_after_finished: Option<Span>,
    /// If true, the task may be preempted for any task that is not revocable, and is preempted
    /// first. If no unallocated CPUs fit it, it may run at idle priority on the revocable CPUs of an
    /// agent: those that other tasks have requested and leave idle.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revocable: bool,
    /// Requirements on the agent's attributes. All must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<Constraint>,
    /// Affinity and anti-affinity to agents and other tasks, as in a Kubernetes Pod. Topology keys
    /// are agent attributes; `agent` and `kubernetes.io/hostname` mean the agent itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Affinity>")]
    pub affinity: Option<Box<Affinity>>,
    /// How evenly matching tasks are spread over racks, zones or agents, as in a Kubernetes Pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<TopologySpreadConstraint>")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// The agent taints that the task tolerates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Toleration>")]
    pub tolerations: Vec<Toleration>,
    /// Which Reservations the task may use. If unset, any that serves it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation_affinity: Option<Box<ReservationAffinity>>,
    /// Whether the task restarts when the command exits. Default Never.
    #[serde(default)]
    pub restart_policy: RestartPolicy,
    /// The attempt limit and backoff for restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// What happens while the task's agent is unreachable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<Unreachable>,
    /// How the task is stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kill_policy: Option<KillPolicy>,
    /// Connects the command's standard streams to one client, as in a pipeline. `stoa run` sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attach: Option<Attach>,
    /// The TaskGroup that the task belongs to, if any. Set by the TaskGroup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The agent that the task is bound to. It is set only by binding: by the scheduler for a
    /// built-in framework, or by accepting an offer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// The reservation whose resources the task uses. It is set only by binding the task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<String>,
    /// The pool that is charged; if unset, the framework's `pool`. It is set only by binding the
    /// task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// For a task of a Mesos framework: its Mesos description.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesos: Option<MesosTask>,
    /// For the task of a Pod: the Pod's own settings. Only the server writes such a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Box<PodSettings>>,
    /// For a pilot of an array: the indexes that it runs. Only the server writes such a task.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pilot: Option<Box<PilotSpec>>,
    /// Set to true to stop the task. Deleting the task also stops it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub killed: bool,
}

impl Task {
    /// Returns the time limit of the current run, or else of the next one, besides a Pod's own deadline.
    #[must_use]
    pub fn run_time_limit(&self) -> Option<Span> {
        let active = self
            .status
            .as_ref()
            .filter(|status| status.state.is_active());
        match active.and_then(|status| status.process.as_ref()) {
            Some(run) => run.max_run_time,
            None => self.spec.max_run_time,
        }
    }

    /// Returns the time that orders the task in its queue, in Unix microseconds: `status.queuedAt`,
    /// or the creation time of a task that was stored without it.
    #[must_use]
    pub fn queued_us(&self) -> i64 {
        let status = self.status.as_ref();
        let queued = status.and_then(|status| Some(status.queued_at.as_ref()?.0));
        let created = self.metadata.creation_timestamp.as_ref().map(|time| time.0);
        queued.or(created).map_or(0, |time| time.as_microsecond())
    }
}

impl TaskStatus {
    /// Whether the current or last run was bound to revocable CPUs.
    #[must_use]
    pub fn has_revocable_cpus(&self) -> bool {
        self.process.as_ref().is_some_and(|run| run.revocable)
    }
}

impl TaskSpec {
    /// Returns the init containers, the main containers, and the ephemeral containers of a Pod.
    pub fn all_containers(&self) -> impl Iterator<Item = &Container> {
        let ephemeral = self.pod.iter().flat_map(|pod| &pod.ephemeral_containers);
        let declared = self.init_containers.iter().chain(&self.containers);
        declared.chain(ephemeral.map(|one| &one.container))
    }

    /// Returns the limit that the task sets for a run: `maxRunTime`, or its Pod's deadline.
    #[must_use]
    pub fn own_time_limit(&self) -> Option<Span> {
        let pod = self.pod.as_ref();
        pod.map_or(self.max_run_time, |pod| pod.active_deadline)
    }

    /// Whether the task, or the containers of its Pod, restart whenever they end.
    #[must_use]
    pub fn is_service(&self) -> bool {
        let pod = self.pod.as_ref();
        pod.map_or(self.restart_policy, |pod| pod.restart_policy) == RestartPolicy::Always
    }

    /// Returns true if the task has a command without an image, which sees the host's files and
    /// processes. A task in a custom executor has no command.
    #[must_use]
    pub fn has_host_command(&self) -> bool {
        let mut containers = self.init_containers.iter().chain(&self.containers);
        let is_command = self.containers.is_empty() && self.executor.is_none();
        (is_command && self.image.is_none()) || containers.any(|one| one.image.is_none())
    }

    /// Returns true if any command of the task runs as its namespace's user.
    #[must_use]
    pub fn runs_as_namespace_user(&self) -> bool {
        self.namespace_user == Some(true) && self.has_host_command()
    }
}

fn require_framework(schema: &mut schemars::Schema) {
    schema.insert("required".to_owned(), serde_json::json!(["framework"]));
}

/// Returns the schema of a task spec in which `framework` is optional.
pub(super) fn member_spec(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let mut schema = TaskSpec::json_schema(generator);
    schema.remove("required");
    schema
}

/// The connection of a command to its client. The command waits while the client does not read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Attach {
    /// If true, the client provides the command's standard input.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stdin: bool,
    /// How long a run waits for a client that is not connected. After that, output goes only to the
    /// log, and the run fails if its command needs more input. Default 1m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Span>,
}

/// A file to fetch before a task starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Uri {
    /// The source: an `https://`, `http://` or `file://` URL, or a path on the agent.
    #[schemars(length(min = 1))]
    pub value: String,
    /// The destination path in the sandbox. Defaults to the last segment of the source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// If true, the file is made executable and is not extracted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub executable: bool,
    /// If true, an archive (tar, tar.gz, tgz, tar.bz2, tar.xz, zip, gz) is extracted next to the
    /// file. Default true, as in Mesos.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extract: Option<bool>,
    /// If true, the agent caches the file for later tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cache: bool,
    /// The expected digest: `sha256:` followed by 64 hexadecimal digits. A file that does not match
    /// is rejected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// Whether a task restarts when its command exits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RestartPolicy {
    /// Never restart.
    #[default]
    Never,
    /// Restart after a failure.
    OnFailure,
    /// Restart regardless of the exit code.
    Always,
}

/// The attempt limit and backoff for restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Retry {
    /// The maximum number of runs, including the first. If unset, there is no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_attempts: Option<u32>,
    /// The delay before the second run. It doubles up to `maxBackoff`. Default 1s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Span>,
    /// The maximum delay between runs. Default 5m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_backoff: Option<Span>,
}

/// What happens while a task's agent is unreachable.
///
/// A run that is replaced becomes `Lost`, and the next run starts immediately. This is not a task
/// failure: it does not count toward `retry.maxAttempts` or increase the backoff. The agent stops
/// the old run when it returns. The tasks of a `SameAgent` group move together, once all of them
/// are due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Unreachable {
    /// The task restarts elsewhere after its agent has been Unreachable for this long, regardless
    /// of `restartPolicy`. Defaults to 5m if Stoa schedules the task and `restartPolicy` and
    /// `retry` allow a restart after a failure. Other tasks wait for the agent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace_after: Option<Span>,
    /// If true, the task waits indefinitely for its agent to return.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait: bool,
}

/// How a task is stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KillPolicy {
    /// Time between SIGTERM and SIGKILL. Default 3s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_period: Option<Span>,
}

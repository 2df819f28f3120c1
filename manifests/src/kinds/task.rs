//! `Task`: one thing to run.

mod status;

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, Container, ContainerPort, EnvFromSource, Lifecycle, LocalObjectReference, Probe,
    Toleration, TopologySpreadConstraint, VolumeMount,
};
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::status::{Eviction, Process, TaskStatus};
use super::constraint::Constraint;
use super::container::{Network, Security, Volume};
use super::kubernetes;
use super::mesos::MesosTask;
use crate::duration::Span;
use crate::resources::ResourceList;

/// One thing to run, once or until it succeeds.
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
        .message("framework is immutable; create another task instead"),
    validation = kube::core::Rule::new(same("executor"))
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
    // Read without it, since a member of a group or of an acceptance may leave it out.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    #[schemars(length(min = 1))]
    pub framework: String,
    /// Program and arguments, run without a shell, e.g. `["/bin/sh", "-c", "echo hello"]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(min = 1))]
    pub command: Vec<String>,
    /// The image to run in: a registry's (`busybox:1.36`, `registry.example.org/team/app@sha256:...`), or a
    /// folder or archive on the agent (`oci:/images/app`, `oci-archive:/app.tar`, `docker-archive:/app.tar`).
    /// Without one, the command sees the files of the machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1))]
    pub image: Option<String>,
    /// `Always`, `IfNotPresent` or `Never`. Default: Always for the tag `latest` and for none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image_pull_policy: Option<String>,
    /// Secrets of the type `kubernetes.io/dockerconfigjson` with the registry's credentials.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_pull_secrets: Vec<LocalObjectReference>,
    /// Arguments after the command, or after the image's own.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub args: Vec<String>,
    /// Where the command starts. Default: the image's folder, or the sandbox.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_dir: Option<String>,
    /// The user that the command runs as: a name or number, with `:group` or without. Default: the image's, or
    /// the agent's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// What the processes may do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_context: Option<Box<Security>>,
    /// False: the users of the task's images are none of the machine's, not even root. Default true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_users: Option<bool>,
    /// True: commands without an image run as the unprivileged user that each agent keeps for the task's namespace,
    /// and cannot gain privileges. The server sets it unless the writer has the permission `agentusers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_user: Option<bool>,
    /// Where the processes have their network. Default: the machine's own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<Network>,
    /// Ports at which the task is reached. `hostPort` 0 asks for any free one; the task finds it in its
    /// environment as `PORT_NAME`, and everybody in `status.ports`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<ContainerPort>")]
    pub ports: Vec<ContainerPort>,
    /// Files from elsewhere, for `volumeMounts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Volume>,
    /// Where volumes appear.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<VolumeMount>")]
    pub volume_mounts: Vec<VolumeMount>,
    /// Environment from ConfigMaps and Secrets, whole. `env` goes before it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<EnvFromSource>")]
    pub env_from: Vec<EnvFromSource>,
    /// Holds back the other checks until it succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Probe>")]
    pub startup_probe: Option<Box<Probe>>,
    /// Says whether the task is ready for requests: `status.ready`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Probe>")]
    pub readiness_probe: Option<Box<Probe>>,
    /// Ends a command that does not work any more. The restart policy decides what follows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Probe>")]
    pub liveness_probe: Option<Box<Probe>>,
    /// What runs right after the start, and before the stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Lifecycle>")]
    pub lifecycle: Option<Box<Lifecycle>>,
    /// The longest time that one run may take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_run_time: Option<Span>,
    /// Processes that run one after another before the others; those with `restartPolicy: Always` run beside
    /// them (sidecars).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Container>")]
    pub init_containers: Vec<Container>,
    /// Several processes in place of `command`. They share network, volumes, start and end.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Container>")]
    pub containers: Vec<Container>,
    /// Environment in addition to what Stoa sets (`STOA_TASK`, `STOA_NAMESPACE`, ...).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub env: BTreeMap<String, String>,
    /// Files to fetch into the sandbox before the command starts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub uris: Vec<Uri>,
    /// The task, on the same agent, whose process runs this one (Mesos: a custom executor). Such a task has
    /// no command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub executor: Option<String>,
    /// What the task asks for and is charged for; absent resources are 0.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub resources: ResourceList,
    /// Ceilings, which the agent enforces where the machine allows it. Default: `mem` as requested, and 4096 `pids`
    /// (processes and threads). In an image, the process 1 that Stoa starts there counts, too.
    #[serde(default, skip_serializing_if = "ResourceList::is_empty")]
    pub limits: ResourceList,
    /// In pools with the policy Priority, higher goes first. Default 0.
    #[serde(default)]
    pub priority: i32,
    /// In pools with the policy LimitedPrice: what the task pays for its resources. Default 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 0.0))]
    pub bid: Option<f64>,
    /// In pools with the policy ShortestJobFirst: how long a run takes. It ends nothing; `maxRunTime` does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_duration: Option<Span>,
    /// True: the task uses what others asked for and leave unused, and is the first to be stopped when they want it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revocable: bool,
    /// Requirements on the agent's attributes. All must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub constraints: Vec<Constraint>,
    /// Agents, and other tasks, that it should or must be near to or far from, as of a Pod. Keys of topologies are
    /// agents' attributes; `agent` and `kubernetes.io/hostname` stand for the agent itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "kubernetes::one::<Affinity>")]
    pub affinity: Option<Box<Affinity>>,
    /// How evenly tasks alike are spread over racks, zones or agents, as of Pods.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<TopologySpreadConstraint>")]
    pub topology_spread_constraints: Vec<TopologySpreadConstraint>,
    /// The taints of agents that it puts up with.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "kubernetes::list::<Toleration>")]
    pub tolerations: Vec<Toleration>,
    /// What happens when the command ends. Default Never.
    #[serde(default)]
    pub restart_policy: RestartPolicy,
    /// Bounds and pace of restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry: Option<Retry>,
    /// What happens while the task's agent is not heard from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unreachable: Option<Unreachable>,
    /// How the task is asked to stop.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kill_policy: Option<KillPolicy>,
    /// The group this task starts with, if any (set by TaskGroup).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The agent the task is bound to. Only accepting an offer sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
    /// The reservation whose resources the task uses. Only accepting an offer sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<String>,
    /// The pool that is charged; absent: the framework's first. Only binding the task sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// For a task of a framework that speaks Mesos's API: how that described it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesos: Option<MesosTask>,
    /// True asks the agent to stop the task (a delete does the same).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub killed: bool,
}

impl TaskSpec {
    /// True if the task has a command without an image, which sees the files and processes of the host. A task in
    /// a custom executor has no command.
    #[must_use]
    pub fn has_host_command(&self) -> bool {
        let mut containers = self.init_containers.iter().chain(&self.containers);
        let is_command = self.containers.is_empty() && self.executor.is_none();
        (is_command && self.image.is_none()) || containers.any(|one| one.image.is_none())
    }

    /// True if some command of the task runs as the user of its namespace.
    #[must_use]
    pub fn runs_as_namespace_user(&self) -> bool {
        self.namespace_user == Some(true) && self.has_host_command()
    }
}

/// The rule that an optional field of the spec stays as it is.
fn same(field: &str) -> String {
    let (now, before) = (
        format!("self.spec.{field}"),
        format!("oldSelf.spec.{field}"),
    );
    format!("has({now}) == has({before}) && (!has({now}) || {now} == {before})")
}

fn require_framework(schema: &mut schemars::Schema) {
    schema.insert("required".to_owned(), serde_json::json!(["framework"]));
}

/// The schema of a task's spec where the framework is named elsewhere.
pub(super) fn member_spec(generator: &mut schemars::SchemaGenerator) -> schemars::Schema {
    let mut schema = TaskSpec::json_schema(generator);
    schema.remove("required");
    schema
}

/// A file to fetch before a task starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Uri {
    /// Where it is: `https://`, `http://` or `file://`, or a path on the agent.
    #[schemars(length(min = 1))]
    pub value: String,
    /// Its path in the sandbox. Default: the last part of the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// Marks it executable. It is not unpacked then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub executable: bool,
    /// Unpacks an archive (tar, tar.gz, tgz, tar.bz2, tar.xz, zip, gz) beside it. Default true, as in Mesos.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extract: Option<bool>,
    /// Keeps it on the agent for the next task that asks for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cache: bool,
    /// What it must be: `sha256:` and 64 hexadecimal digits. Another file is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub digest: Option<String>,
}

/// What happens when the command ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RestartPolicy {
    /// Never run again.
    #[default]
    Never,
    /// Run again after a failure.
    OnFailure,
    /// Run again whatever the exit code.
    Always,
}

/// Bounds and pace of restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Retry {
    /// Runs in all, the first included; absent: no bound.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub max_attempts: Option<u32>,
    /// Pause before the second run; doubles up to `maxBackoff`. Default 1s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backoff: Option<Span>,
    /// Longest pause. Default 5m.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_backoff: Option<Span>,
}

/// What happens while a task's agent is not heard from.
///
/// A run that is given up so is `Lost`, and the next follows at once. It was no failure of the task:
/// `retry.maxAttempts` does not count it, and no pause grows by it. The agent ends what is left of it when it
/// is back. Of a group whose members have to be on one agent, all move together, when the last of them may.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Unreachable {
    /// The task runs again elsewhere once its agent has been Unreachable for so long, whatever its
    /// `restartPolicy`. Default: 5m if `restartPolicy` and `retry` allow another run after a failure, and
    /// Stoa schedules the task. Any other task waits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replace_after: Option<Span>,
    /// True: the task waits for its agent, however long that is silent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait: bool,
}

/// How a task is asked to stop.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct KillPolicy {
    /// Time between SIGTERM and SIGKILL. Default 3s.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_period: Option<Span>,
}

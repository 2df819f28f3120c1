//! The container settings of a task that is more than a plain command, the resources prepared for
//! the task, and the plan for starting each process.
//!
//! `RunContainers` is built from the task (`container_spec/from_task.rs`) and is part of the
//! checkpoint. The agent prepares images, volumes, environment and network (`edge/prepare.rs`) and
//! records them as `PreparedResources`. From these two types, `isolate::plans` builds a list of
//! `ProcessPlan`s for the supervisor to execute.

mod directives;
mod from_task;
mod hooks;
mod policy;
mod submission;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, ContainerPort};
use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::kinds::{
    MesosContainer, MesosRlimit, MesosTerminal, PodSettings, Security, Volume,
};

pub use self::directives::{
    ContainerDirective, ContainerHistory, ExitCodeRule, InstanceExit, InstanceExitCause,
    PlanOrigin, RestartRules, RestartScope, RunDirectives, UnhealthyInstance,
};
pub use self::from_task::pilot_head;
pub use self::hooks::{HookAction, HttpHook, LifecycleHooks};
pub use self::policy::LifecyclePolicy;
use super::confine::IsolationStep;
use super::confine::rootfs::{DeviceFile, DeviceHook, RootfsBase, RootfsMount};
use super::limits::CgroupLimits;
use super::script::{PreparedScript, ScriptPlan};

/// The name of the volume that holds a Pod's `/dev/shm`. Other volumes have lower-case names.
pub const SHM_VOLUME: &str = "SHM";

/// The container settings of a task that has an image, volumes, its own network or several
/// containers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunContainers {
    /// The containers, in start order. A task with `command` has one, named `main`.
    #[serde(rename = "members")]
    pub containers: Vec<RunContainer>,
    /// The task's volumes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Volume>,
    /// The PersistentVolume of each volume that is a claim of a CSI driver.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub csi_claims: BTreeMap<String, String>,
    /// The volumes whose PersistentVolume has the source `local`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub local_claims: BTreeSet<String>,
    /// The task's whole amounts of the resources that a device plugin may provide.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extended_resources: BTreeMap<String, u64>,
    /// The task's ports, as allocated when the task was bound to its agent.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<ContainerPort>,
    /// The network that the containers share.
    #[serde(default)]
    pub network: NetworkMode,
    /// The limits of its interface on the bridge.
    #[serde(default, skip_serializing_if = "crate::Bandwidth::is_unlimited")]
    pub bandwidth: crate::Bandwidth,
    /// The hostname that the containers share. On the host network, no hostname is set by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// Whether a bridged task uses the host's name servers instead of the cluster's DNS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub host_dns: bool,
    /// The task-level security context, which containers may override.
    #[serde(default)]
    pub security: Security,
    /// Whether the containers share a user namespace that is separate from the host's.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_users: bool,
    /// The task's `initProcess`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub init_process: Option<bool>,
    /// The group that owns volume files if the task sets no `fsGroup`. It is the group of the
    /// Kubernetes namespace's unprivileged user, so that this user can read the files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_group: Option<u32>,
    /// The names of the image pull Secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pull_secrets: Vec<String>,
    /// Whether the task is a pilot, whose container runs once for each index that it is given.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pilot: bool,
    /// For a pilot: the name of the RunHistory that gets its rows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pilot_head: Option<String>,
    /// The run's `maxRunTime`, or the limit that its pool imposes, in milliseconds. That of a pilot
    /// applies to each index.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_max_ms: Option<u64>,
    /// The task's `submission`, without the ciphertext of its variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submission: Option<Box<Submission>>,
    /// The Pod's own settings, if the task runs a Pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Box<PodSettings>>,
    /// The task's `rlimits`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rlimits: Vec<MesosRlimit>,
    /// The Mesos settings, if the task is a Mesos task or executor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesos: Option<Box<MesosContainer>>,
    /// Whether a missing `hostPath` is created as a directory, as in a Docker container of Mesos.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub creates_host_paths: bool,
}

impl RunContainers {
    /// Returns the containers whose success is the run's.
    pub(crate) fn main_containers(&self) -> impl Iterator<Item = &RunContainer> {
        let all = self.containers.iter();
        all.filter(|container| container.role == ContainerRole::Main)
    }

    /// Returns the `localhostProfile` names, for [`PreparedResources::profiles`]. Each name is a
    /// path within the agent's seccomp directory. Names that would escape that directory are
    /// skipped.
    #[must_use]
    pub fn seccomp_profiles(&self) -> BTreeSet<&str> {
        let own = self.containers.iter().filter_map(|container| {
            let security = container.spec.security_context.as_ref()?;
            security.seccomp_profile.as_ref()
        });
        let all = own.chain(&self.security.seccomp_profile);
        let names = all.filter_map(|profile| profile.localhost_profile.as_deref());
        let stays = |name: &&str| {
            let mut parts = Path::new(name).components();
            parts.all(|part| matches!(part, Component::Normal(_)))
        };
        names.filter(stays).collect()
    }

    /// Whether the servers say how to mount the volume, as they do for CSI and NFS.
    #[must_use]
    pub fn is_csi(&self, volume: &Volume) -> bool {
        volume.csi.is_some() || volume.nfs.is_some() || self.csi_claims.contains_key(&volume.name)
    }

    /// Returns the name of the container that writes to a volume: the first main container with a
    /// writable mount of it, or else the first other one.
    #[must_use]
    pub fn first_writer(&self, volume: &Volume) -> Option<&str> {
        let is_read_only = volume.persistent_read_only() == Some(true);
        let writers = self.containers.iter().filter(|container| {
            let mut mounts = container.spec.volume_mounts.iter().flatten();
            !is_read_only
                && mounts.any(|one| one.name == volume.name && one.read_only != Some(true))
        });
        let first = writers.min_by_key(|container| container.role != ContainerRole::Main);
        first.map(|container| container.spec.name.as_str())
    }

    /// Whether the run's containers need only the standard devices.
    #[must_use]
    pub(crate) fn needs_only_standard_devices(&self) -> bool {
        let task_privileged = self.security.privileged;
        self.containers.iter().all(|container| {
            let own = container.spec.security_context.as_ref();
            let privileged = own.and_then(|own| own.privileged).or(task_privileged);
            container.spec.image.is_some() && privileged != Some(true)
        })
    }
}

/// One container of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunContainer {
    /// The container's role in the task.
    pub role: ContainerRole,
    /// The container's spec. For a task with `command`, the spec is built from the task's own
    /// fields.
    #[serde(rename = "container")]
    pub spec: Container,
    /// The task's `user`: a name or uid, with an optional group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The role of a container in its task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ContainerRole {
    /// Must exit with 0 before the next container starts.
    Init,
    /// Starts in order with the init containers, keeps running, and is stopped last.
    Sidecar,
    /// The run ends when all main containers have exited, or one has failed.
    #[default]
    Main,
    /// Added to a running Pod for debugging. It never restarts and does not keep the run alive.
    Ephemeral,
}

/// The network of a run's containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NetworkMode {
    /// The host network.
    #[default]
    Host,
    /// Only loopback.
    None,
    /// The agent's own bridge.
    Bridge,
    /// The CNI network with this name.
    Cni(String),
}

/// The resources prepared for a run before it starts: the content of `gathered.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PreparedResources {
    /// Images by container name. A container without an image uses the host's file system.
    #[serde(default)]
    pub images: BTreeMap<String, UnpackedImage>,
    /// The [`top_layer`] of each `image` volume.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub volume_layers: BTreeMap<String, String>,
    /// The host path of each volume.
    #[serde(default)]
    pub volumes: BTreeMap<String, PathBuf>,
    /// For each `hostPath` volume that contains the data of a local cluster, the path of that data in it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hidden: BTreeMap<String, PathBuf>,
    /// The `hostPath` volumes that belong to the user of a rootless agent, and that others cannot write.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub user_volumes: BTreeSet<String>,
    /// Each container's resolved environment, from `env`, ConfigMaps, Secrets and the downward API.
    #[serde(default)]
    pub env: BTreeMap<String, BTreeMap<String, String>>,
    /// The run's network, unless it uses the host's.
    #[serde(default)]
    pub network: Option<RunNetwork>,
    /// For a Pod on the host network: the files to mount over the host's `/etc` files.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub host_network_files: BTreeMap<String, PathBuf>,
    /// The task's ports, as allocated.
    #[serde(default)]
    pub ports: Vec<ContainerPort>,
    /// Device files that the run may use, such as those of its GPUs.
    #[serde(default)]
    pub devices: Vec<PathBuf>,
    /// The devices of device plugins.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub device_files: Vec<DeviceFile>,
    /// Host files, such as driver libraries, that are needed to use `devices`. They are mounted
    /// into containers that have an image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<RootfsMount>,
    /// The hooks of the devices, for containers that have an image.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub device_hooks: Vec<DeviceHook>,
    /// The supplementary groups that the devices need.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub device_groups: Vec<u32>,
    /// For each NVIDIA card that the agent has allocated: its position on the host by PCI address, if known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nvidia_cards: Vec<Option<usize>>,
    /// The run's directory for the writable layers of its containers. It is removed with the run.
    #[serde(default)]
    pub changes: PathBuf,
    /// The contents of the run's `localhostProfile` seccomp profiles, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub profiles: BTreeMap<String, String>,
    /// The files of the run's batch script, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<PreparedScript>,
}

/// An image that is unpacked on this host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct UnpackedImage {
    /// The image name, as written in the task.
    pub name: String,
    /// The `imageID`: `REGISTRY/REPOSITORY@sha256:...`, or for a local image the digest of its
    /// configuration.
    pub id: String,
    /// The layer directories, the topmost first.
    pub layers: Vec<PathBuf>,
    /// The image's configuration.
    pub config: ImageConfig,
}

/// Returns the name of an image's topmost layer, or an empty one if it has none. The name is a
/// chain ID, so it stands for all the layers.
#[must_use]
pub fn top_layer(layers: &[PathBuf]) -> String {
    let name = layers.first().and_then(|layer| layer.file_name());
    name.unwrap_or_default().to_string_lossy().into_owned()
}

/// An image's defaults for its process.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageConfig {
    /// `ENTRYPOINT`.
    pub entrypoint: Vec<String>,
    /// `CMD`.
    pub cmd: Vec<String>,
    /// `ENV`, in order.
    pub env: Vec<(String, String)>,
    /// `USER`: a name or uid, with an optional group.
    pub user: String,
    /// `WORKDIR`.
    pub working_dir: String,
    /// `STOPSIGNAL`, such as `SIGQUIT`.
    pub stop_signal: String,
    /// `VOLUME`: directories that each get an empty volume.
    pub volumes: Vec<String>,
}

/// A run's own network.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunNetwork {
    /// The network namespace's file.
    pub namespace: PathBuf,
    /// The run's address. `None` if it has only loopback.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The host's address on this network, where the agent serves the executor API.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// Files to mount over `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`.
    #[serde(default)]
    pub files: BTreeMap<String, PathBuf>,
}

/// How the supervisor starts one process: an entry of `plans.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProcessPlan {
    /// The container's name.
    pub name: String,
    /// The container's role in the run.
    pub role: ContainerRole,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The process's complete environment.
    pub env: BTreeMap<String, String>,
    /// The working directory, as a path inside the container's root file system.
    pub working_dir: PathBuf,
    /// The isolation steps to apply before exec, in order.
    pub steps: Vec<IsolationStep>,
    /// Whether the process gets its own PID namespace. If so, it runs under a small init process
    /// that reaps children and forwards signals.
    pub own_pids: bool,
    /// The PID namespace of a process that has no such init process. `None` is the host's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid_namespace: Option<PidNamespace>,
    /// The limits of the container's own cgroups. Only the containers of a Pod have their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limits: Option<CgroupLimits>,
    /// The stop signal: 15 unless the image or the task sets another.
    pub stop_signal: i32,
    /// The process's restart policy within the run.
    #[serde(rename = "again")]
    pub restart: ProcessRestartPolicy,
    /// The container's lifecycle hooks.
    #[serde(default)]
    pub hooks: LifecycleHooks,
    /// For a Pod's container: the version of its spec from which this plan was built.
    #[serde(default, skip_serializing_if = "is_default")]
    pub origin: PlanOrigin,
    /// The program's `argv[0]`, if that is not the first word of `command`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub argv0: Option<String>,
    /// For a Mesos task: the size of its terminal, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub terminal: Option<MesosTerminal>,
    /// Whether the command's children get the stop signal and the grace period too.
    #[serde(default, skip_serializing_if = "is_default")]
    pub stops_children: bool,
    /// For messages: the unexpanded first word of `command`, if that has a value from a Secret.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_program: Option<String>,
    /// Whether `PATH` has a value from a Secret, which messages must not show.
    #[serde(default, skip_serializing_if = "is_default")]
    pub has_secret_path: bool,
    /// Set if the command runs a batch script.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script: Option<ScriptPlan>,
    /// For a pilot with items: the directory of their list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<PathBuf>,
}

/// The PID namespace of a container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PidNamespace {
    /// A new one, in which the command is PID 1.
    Private,
    /// The one that the containers of the Pod share.
    Pod,
    /// That of the running container with this name.
    Container(String),
}

impl ProcessPlan {
    /// Returns the cgroups that the process joins.
    #[must_use]
    pub(crate) fn cgroups(&self) -> Vec<PathBuf> {
        let paths = self.steps.iter().filter_map(|step| {
            let IsolationStep::Cgroup { path } = step else {
                return None;
            };
            Some(path.clone())
        });
        paths.collect()
    }

    /// Whether the process is in another PID namespace than the host's.
    #[must_use]
    pub(crate) const fn has_pid_namespace(&self) -> bool {
        self.own_pids || self.pid_namespace.is_some()
    }

    /// Returns the [`top_layer`] of the process's image, if it has one.
    #[must_use]
    pub(crate) fn top_layer(&self) -> Option<String> {
        self.steps.iter().find_map(|step| {
            if let IsolationStep::Root(tree) = step
                && let RootfsBase::Layers { layers, .. } = &tree.base
            {
                return Some(top_layer(layers));
            }
            None
        })
    }

    /// Whether the process's root file system is an image.
    #[must_use]
    pub(crate) fn has_image(&self) -> bool {
        let mut steps = self.steps.iter();
        steps.any(|step| matches!(step, IsolationStep::Root(tree) if tree.has_layers()))
    }

    /// Whether the process runs as the unprivileged user of its Kubernetes namespace.
    #[must_use]
    pub(crate) fn runs_as_namespace_user(&self) -> bool {
        self.steps.iter().any(|step| {
            matches!(
                step,
                IsolationStep::NamespaceUser { .. } | IsolationStep::Account(_)
            )
        })
    }
}

/// When a process is restarted within its run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum ProcessRestartPolicy {
    /// Never restart the process. Its exit status counts towards the run's result.
    #[default]
    Never,
    /// After a failure.
    OnFailure,
    /// After every exit, like a sidecar.
    Always,
}

/// The supervisor's record of one process: `members/NAME.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProcessRecord {
    /// The running command's host PID, and its start time in clock ticks.
    pub running: Option<(i32, u64)>,
    /// The time of the last start, in Unix microseconds.
    pub started_us: Option<i64>,
    /// The last exit code (128 + n for signal n), and its time in Unix microseconds.
    pub ended: Option<(i32, i64)>,
    /// Whether the last exit was an OOM kill.
    pub out_of_memory: bool,
    /// Why the command could not be started.
    pub refused: Option<String>,
    /// The number of restarts.
    pub restarts: u32,
    /// The container's current and previous instance.
    #[serde(skip_serializing_if = "is_default")]
    pub history: ContainerHistory,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

//! A task with more than a command: what it wants of the machine, what was gathered for it, and the plan of
//! each of its processes.
//!
//! `Pod` comes from the task (`pod/make.rs`) and is part of the checkpoint. The agent gathers images, volumes, environment and
//! network (`edge/gather.rs`) and writes them down as `Gathered`. From both, `plan` makes a list of `Plan`s,
//! which the supervisor carries out without knowing why.

mod make;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Component, Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, ContainerPort};
use manifests::kinds::{Security, Volume};
use serde::{Deserialize, Serialize};

use super::confine::Step;
use super::confine::tree::Mount;

/// What a task with an image, volumes, a network of its own or several processes wants.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pod {
    /// Its processes in the order in which they start. A task with `command` has one, named `main`.
    pub members: Vec<Member>,
    /// Files from elsewhere.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Volume>,
    /// Its ports, as the task got them when it was bound.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<ContainerPort>,
    /// Where the processes have their network.
    #[serde(default)]
    pub network: NetworkMode,
    /// The host name they see; none with the machine's network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<String>,
    /// What all of them may do, unless they say otherwise.
    #[serde(default)]
    pub security: Security,
    /// True: they share a user namespace.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own_users: bool,
    /// The group of its volumes' files without an `fsGroup`: that of the namespace's user, who has to read them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume_group: Option<u32>,
    /// Secrets with credentials of registries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pull_secrets: Vec<String>,
    /// The longest time that the run may take, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run_max_ms: Option<u64>,
}

impl Pod {
    /// The seccomp profiles that it names with `localhostProfile`: files below a folder of the agent's, for
    /// [`Gathered::profiles`]. A name that leads out of that folder is left out.
    #[must_use]
    pub fn profiles(&self) -> BTreeSet<&str> {
        let own = self.members.iter().filter_map(|member| {
            let security = member.container.security_context.as_ref()?;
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

    /// True when its processes need no device of the machine's but those that every program expects.
    #[must_use]
    pub fn has_few_devices(&self) -> bool {
        let whole = self.security.privileged;
        self.members.iter().all(|member| {
            let own = member.container.security_context.as_ref();
            let privileged = own.and_then(|own| own.privileged).or(whole);
            member.container.image.is_some() && privileged != Some(true)
        })
    }
}

/// One process of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// Its part in the task.
    pub role: Role,
    /// What it is. The fields of a task with `command` are filled in here.
    pub container: Container,
    /// `user` of the task: a name or number, perhaps with a group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The part of a process in its task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// Ends with 0 before the next one starts.
    Init,
    /// Starts in the same order, runs beside all others, and is stopped last.
    Sidecar,
    /// The run is over when all of these have ended, or one has failed.
    #[default]
    Main,
}

/// Where a run's processes have their network.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum NetworkMode {
    /// The machine's.
    #[default]
    Host,
    /// Loopback alone.
    None,
    /// The agent's own bridge.
    Bridge,
    /// A CNI configuration of this name.
    Cni(String),
}

/// Everything that was gathered for a run before its start: the content of `gathered.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Gathered {
    /// Images by the name of the process. One without an image sees the machine's files.
    #[serde(default)]
    pub images: BTreeMap<String, Image>,
    /// Where each volume lies on this machine.
    #[serde(default)]
    pub volumes: BTreeMap<String, PathBuf>,
    /// The environment from ConfigMaps, Secrets and facts, by the name of the process, `env` included.
    #[serde(default)]
    pub env: BTreeMap<String, BTreeMap<String, String>>,
    /// The network, unless it is the machine's.
    #[serde(default)]
    pub network: Option<Attached>,
    /// Ports as the task got them.
    #[serde(default)]
    pub ports: Vec<ContainerPort>,
    /// Device files that the run may use, such as those of its GPUs.
    #[serde(default)]
    pub devices: Vec<PathBuf>,
    /// Files of the machine that belong to those devices, such as libraries of a driver. Processes in an image see
    /// them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub mounts: Vec<Mount>,
    /// A folder of the run's own, on disk, for what its processes change in their images. It is removed with the
    /// run.
    #[serde(default)]
    pub changes: PathBuf,
    /// The texts of the seccomp profiles that the run names with `localhostProfile`, by that name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub profiles: BTreeMap<String, String>,
}

/// An image that lies unpacked on this machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// As the task names it.
    pub name: String,
    /// Digest of its configuration, `sha256:...`.
    pub id: String,
    /// The folders of its layers, the uppermost first.
    pub layers: Vec<PathBuf>,
    /// What it says of itself.
    pub config: ImageConfig,
}

/// What an image says of the process that it is for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageConfig {
    /// `ENTRYPOINT`.
    pub entrypoint: Vec<String>,
    /// `CMD`.
    pub cmd: Vec<String>,
    /// `ENV`, in order.
    pub env: Vec<(String, String)>,
    /// `USER`: a name or number, perhaps with a group.
    pub user: String,
    /// `WORKDIR`.
    pub working_dir: String,
    /// `STOPSIGNAL`, such as `SIGQUIT`.
    pub stop_signal: String,
    /// `VOLUME`: folders that get an empty volume of their own.
    pub volumes: Vec<String>,
}

/// A network of a run's own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Attached {
    /// The file that holds the network namespace.
    pub namespace: PathBuf,
    /// The run's address in it; none without a network.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
    /// The machine's address as seen from there, at which the agent's executors' endpoint answers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<IpAddr>,
    /// Files to mount over `/etc/hosts`, `/etc/hostname` and `/etc/resolv.conf`.
    #[serde(default)]
    pub files: BTreeMap<String, PathBuf>,
}

/// How the supervisor starts one process: an item of `plans.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    /// Name of the process.
    pub name: String,
    /// Its part in the run.
    pub role: Role,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Its whole environment.
    pub env: BTreeMap<String, String>,
    /// Where it starts, as it sees it.
    pub working_dir: PathBuf,
    /// What it does to itself before it becomes the command, in order.
    pub steps: Vec<Step>,
    /// True: it is process 1 of a process namespace of its own, behind a small init that reaps and passes on
    /// signals.
    pub own_pids: bool,
    /// The signal that asks it to stop; 15 unless the image or the task names another.
    pub stop_signal: i32,
    /// When it is started again within the run.
    pub again: Again,
    /// What runs in it right after its start, and before its stop.
    #[serde(default)]
    pub hooks: Hooks,
}

impl Plan {
    /// True if the process runs as the user of its namespace.
    #[must_use]
    pub fn runs_as_namespace_user(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step, Step::NamespaceUser { .. }))
    }
}

/// When a process is started again within its run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Again {
    /// Its end counts for the run.
    #[default]
    Never,
    /// After a failure.
    OnFailure,
    /// After every end, as sidecars are.
    Always,
}

/// Commands that run in a process's surroundings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Hooks {
    /// Right after the start. If it fails, the process is stopped.
    pub started: Option<Vec<String>>,
    /// Before the stop, within the grace period.
    pub stopping: Option<Vec<String>>,
}

/// What the supervisor writes down of each process: `members/NAME.json`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Progress {
    /// The running command: process id as the machine has it, and its start time in clock ticks.
    pub running: Option<(i32, u64)>,
    /// Microseconds since 1970 of the last start.
    pub started_us: Option<i64>,
    /// Exit code of the last end (128 + n for signal n), and microseconds since 1970.
    pub ended: Option<(i32, i64)>,
    /// True if the last end was for lack of memory.
    pub out_of_memory: bool,
    /// Why the command could not be started.
    pub refused: Option<String>,
    /// Starts after the first.
    pub restarts: u32,
}

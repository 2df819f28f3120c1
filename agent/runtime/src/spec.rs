//! `RunSpec`: everything that a supervisor needs to know about a run. It also serves as the run's
//! checkpoint.

mod mesos_run;
mod parent;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::namespace_uid::NamespaceIdentity;
use stoa_manifests::kinds::{Attach, PilotSpec, PodSettings, RestartPolicy, Task, TaskStatus, Uri};
use stoa_manifests::resources::{DISK, ResourceList, Resources};
use stoa_manifests::restore::PodOrigin;

pub(crate) use self::mesos_run::{MESOS_LIBRARY, MESOS_SANDBOX, MesosRun};
pub use self::parent::parent_volumes;
use self::parent::{DEFAULT_EXECUTOR_COMMAND, ParentRun};
use super::confine::{self, HostAccount, HostFeatures, IsolationStep, RlimitResource};
use super::container_spec::{LifecyclePolicy, RunContainers};
use super::id::RunId;
use super::limits::CgroupLimits;
use super::requests::RunRequests;
use crate::Bandwidth;
use crate::container_spec::NetworkMode;

/// Everything a supervisor needs to know: the content of a run's `spec.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunSpec {
    /// Namespace of the task.
    pub namespace: String,
    /// Name of the task.
    pub name: String,
    /// The reservation whose resources the run uses, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<String>,
    /// The pool that the run's resources are charged to, unless that is the framework's first pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The whole environment of the command.
    pub env: BTreeMap<String, String>,
    /// Working directory, with the files `stdout` and `stderr`.
    pub sandbox: PathBuf,
    /// The CPU shares and limits of the run's cgroups.
    #[serde(rename = "ceilings")]
    pub limits: CgroupLimits,
    /// Unused. A running supervisor outlives its agent, reads the checkpoint again, and may require
    /// the key.
    #[serde(default)]
    pub supervisor: Vec<String>,
    /// The run's cgroup directories, created by the agent. They are used to find the run's
    /// processes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cgroups: Vec<PathBuf>,
    /// The command's soft limit on open files. The agent's higher limit is not inherited, because
    /// some programs cannot handle large descriptor numbers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
    /// The isolation steps from [`Self::plan`].
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<IsolationStep>,
    /// Descriptions of the limits that this host does not enforce.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
    /// The log rotation settings.
    #[serde(default)]
    #[serde(rename = "kept")]
    pub log_rotation: LogRotation,
    /// The grace period when the run stops because one of its processes exited. `None` if the task
    /// sets none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_ms: Option<u64>,
    /// The longest grace period at the time limit or in a preemption.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_max_ms: Option<u64>,
    /// The files to fetch into the sandbox before the command starts.
    #[serde(default, skip_serializing_if = "FetchSpec::is_empty")]
    pub files: FetchSpec,
    /// The container settings. `None` for a plain command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "pod")]
    pub container_spec: Option<RunContainers>,
    /// The run's resource requests. `None` for a run that will not start, or has lost its checkpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "asked")]
    pub requests: Option<RunRequests>,
    /// Whether the task has a bandwidth, but no interface to which the agent can apply it.
    #[serde(skip)]
    pub wants_bandwidth: bool,
    /// Set if commands that have no image run as the unprivileged user of the task's Kubernetes
    /// namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_user: Option<NamespaceUser>,
    /// The device files of all GPUs of the host. A command without an image is denied those that it was not given.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_gpus: Vec<PathBuf>,
    /// For a Pod with a rank: the defaults that describe it and its peers.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub peer_variables: BTreeMap<String, String>,
    /// Set for a task of a Mesos task group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentRun>,
    /// Set for a Mesos task or executor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mesos: Option<MesosRun>,
    /// Set if a client is connected to the command's standard streams.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attach: Option<Attach>,
    /// Set for a Pod that belonged to a workload when the checkpoint was written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<PodOrigin>,
    /// Whether the servers try another agent if the run cannot start here.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_agent: bool,
    /// The latest `spec.pilot` that the agent has seen. It is not checkpointed: the supervisor gets it
    /// in the directives.
    #[serde(skip)]
    pub pilot: Option<Box<PilotSpec>>,
}

/// The unprivileged user of a task's namespace. The agent fills in the fields when it prepares the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceUser {
    /// The user's uid, which is also its gid.
    pub id: Option<u32>,
    /// The task's `namespaceUid`. It becomes `id` once the agent has checked it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub assigned: Option<u32>,
    /// The task's `namespaceIdentity`. A task that 0.5.0 has stored has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<Box<NamespaceIdentity>>,
    /// The name of the account that replaces this user. `id` then stays unset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub submitter: Option<String>,
    /// That account on this host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<HostAccount>,
    /// The directory to hide from the command; only the sandbox inside it stays visible. This is
    /// the agent's data directory, or a parent of it that this user cannot access.
    pub hidden: PathBuf,
    /// The directory with copies of [`Self::ACCOUNT_FILES`] that list this user.
    pub accounts: PathBuf,
    /// If set, the run also has its own `/dev/shm` and IPC namespace. A Pod that 0.5.0 has started
    /// keeps the host's, which have its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private_dirs: Option<Box<PrivateDirs>>,
}

/// The directories that a run has in place of those in which every user of the host may create files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PrivateDirs {
    /// Each replaced directory of the host, and the run's own on the agent's disk.
    pub replaced: Vec<(PathBuf, PathBuf)>,
    /// The entries of those directories that belong to the uid which an administrator has assigned.
    pub owned: Vec<PathBuf>,
}

impl NamespaceUser {
    /// The files in `/etc` that name users and groups. Programs such as `whoami` and Hadoop fail if
    /// the current user has no entry there.
    pub(crate) const ACCOUNT_FILES: [&str; 2] = ["passwd", "group"];

    /// Returns the uid and the gid that own the run's files, once they are known.
    #[must_use]
    pub fn ids(&self) -> Option<(u32, u32)> {
        let of_account = self
            .account
            .as_ref()
            .map(|account| (account.uid, account.gid));
        of_account.or(self.id.map(|id| (id, id)))
    }

    /// Returns the name of this namespace's user. The user's group has the same name.
    #[must_use]
    pub fn name(namespace: &str) -> String {
        format!("stoa-{namespace}")
    }
}

/// Files to fetch into a sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FetchSpec {
    /// The task's `uris`.
    pub uris: Vec<Uri>,
    /// The limit on the total size of the fetched and extracted files. It is the task's disk limit,
    /// or its disk request if it sets no limit. Mesos does not enforce disk requests, so a Mesos
    /// task is only restricted by a disk limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// Whether archives are extracted at the sandbox root instead of next to the file. True for
    /// Mesos tasks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_top: bool,
}

impl FetchSpec {
    fn new(task: &Task, request: &Resources, limits: &Resources) -> Self {
        let bytes = |from: &Resources| Some(from.get(DISK).floor()).filter(|bytes| *bytes > 0);
        let is_mesos = task.spec.mesos.is_some();
        let requested = if is_mesos { None } else { bytes(request) };
        Self {
            uris: task.spec.uris.clone(),
            bytes_max: bytes(limits).or(requested),
            at_top: is_mesos,
        }
    }

    /// True when there is nothing to fetch.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.uris.is_empty()
    }
}

/// Log rotation settings for each output stream of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LogRotation {
    /// The size at which a log file is rotated.
    pub file_bytes: u64,
    /// How many files are kept per stream. Older ones are removed.
    pub files: u32,
}

impl Default for LogRotation {
    /// The kubelet's defaults.
    fn default() -> Self {
        Self {
            file_bytes: 10 << 20,
            files: 5,
        }
    }
}

/// The default `PATH`.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl RunSpec {
    /// Builds the checkpoint of a run, without its cgroups.
    ///
    /// # Errors
    /// One message that lists everything that is invalid in the task.
    pub fn new(
        task: &Task,
        id: &RunId,
        agent: &str,
        sandbox: &Path,
        pids_max: u64,
    ) -> Result<Self, String> {
        if task.spec.is_default_executor() {
            let mut task = task.clone();
            task.spec.command = DEFAULT_EXECUTOR_COMMAND.map(str::to_owned).to_vec();
            return Self::new(&task, id, agent, sandbox, pids_max);
        }
        let mut problems = Vec::new();
        // An image can supply the command.
        let may_lack_command = task.spec.image.is_some() || !task.spec.containers.is_empty();
        let program = task.spec.command.first();
        if program.is_some_and(String::is_empty) || (program.is_none() && !may_lack_command) {
            problems.push("spec.command: names no program".to_owned());
        }
        let texts = task.spec.command.iter().chain(task.spec.env.values());
        if texts
            .chain(task.spec.env.keys())
            .any(|text| text.contains('\0'))
        {
            problems.push("spec: arguments and env may not contain a zero byte".to_owned());
        }
        let is_invalid = |name: &&String| name.is_empty() || name.contains('=');
        if let Some(name) = task.spec.env.keys().find(is_invalid) {
            problems.push(format!("spec.env: {name:?} is not a valid variable name"));
        }
        let request = exact_resources("resources", &task.spec.resources, &mut problems);
        let limits = exact_resources("limits", &task.spec.limits, &mut problems);
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        let mut spec = Self::empty(task);
        spec.command.clone_from(&task.spec.command);
        spec.limits = match task.spec.pod {
            Some(_) => CgroupLimits::for_pod(&request, &limits),
            None => CgroupLimits::new(&request, &limits, pids_max),
        };
        spec.limits.expects_oom_kills = task.spec.expect_oom_kills;
        spec.limits.is_idle = task
            .status
            .as_ref()
            .is_some_and(TaskStatus::has_revocable_cpus);
        spec.files = FetchSpec::new(task, &request, &limits);
        let grace = task.spec.kill_policy.as_ref();
        let grace = grace.and_then(|policy| policy.grace_period);
        spec.grace_ms = grace.map(|grace| grace.ms());
        spec.grace_max_ms = task.max_grace_period().map(|grace| grace.ms());
        spec.container_spec = RunContainers::from_task(task);
        let bridged = spec
            .container_spec
            .as_mut()
            .filter(|run| run.network == NetworkMode::Bridge);
        match (bridged, Bandwidth::new(task, &request, &limits)) {
            (Some(run), bandwidth) => run.bandwidth = bandwidth?,
            (None, bandwidth) => spec.wants_bandwidth = bandwidth != Ok(Bandwidth::default()),
        }
        spec.requests = Some(RunRequests::new(task, &request, &limits));
        spec.namespace_user = task.spec.runs_as_namespace_user().then(|| NamespaceUser {
            assigned: task.spec.namespace_uid,
            identity: task.spec.namespace_identity.clone(),
            submitter: task.spec.host_account().map(str::to_owned),
            ..NamespaceUser::default()
        });
        spec.peer_variables = stoa_manifests::workload::peer_variables(task)?;
        spec.parent = ParentRun::from_task(task);
        spec.mesos = MesosRun::from_task(task);
        spec.attach = task.spec.attach;
        let process = task.status.as_ref().and_then(|now| now.process.as_ref());
        spec.has_other_agent = process.is_some_and(|process| process.has_other_agent);
        spec.pilot.clone_from(&task.spec.pilot);
        spec.sandbox = sandbox.to_path_buf();
        spec.env = environment(task, id, agent, sandbox);
        Ok(spec)
    }

    /// Returns the isolation steps of the run's process on a host with these features.
    ///
    /// # Errors
    /// One message that lists every unsupported feature.
    pub fn plan(&self, features: &HostFeatures) -> Result<Vec<IsolationStep>, String> {
        self.plan_in(&self.cgroups, features)
    }

    /// Like [`Self::plan`], for a process that joins these cgroups.
    pub(crate) fn plan_in(
        &self,
        cgroups: &[PathBuf],
        features: &HostFeatures,
    ) -> Result<Vec<IsolationStep>, String> {
        let mut steps = vec![IsolationStep::Session];
        let groups = cgroups.iter().cloned();
        steps.extend(groups.map(|path| IsolationStep::Cgroup { path }));
        // Disable core dumps, unless the command raises the limit itself.
        steps.push(IsolationStep::Limit {
            of: RlimitResource::CoreFile,
            to: 0,
        });
        steps.extend(self.open_files.map(|to| IsolationStep::Limit {
            of: RlimitResource::OpenFiles,
            to,
        }));
        let submission = self
            .container_spec
            .as_ref()
            .and_then(|run| run.submission.as_ref());
        let mask = submission
            .and_then(|submission| submission.umask)
            .unwrap_or(0o022);
        steps.push(IsolationStep::Umask { mask });
        confine::check_supported(&steps, features).map(|()| steps)
    }

    /// Returns the Pod's own settings, if the task runs a Pod.
    #[must_use]
    pub fn pod(&self) -> Option<&PodSettings> {
        self.container_spec.as_ref()?.pod.as_deref()
    }

    /// Returns the name of the host's account as which the run executes, if it does.
    #[must_use]
    pub fn submitter(&self) -> Option<&str> {
        self.namespace_user.as_ref()?.submitter.as_deref()
    }

    /// Whether the task is a pilot of an array.
    #[must_use]
    pub fn is_pilot(&self) -> bool {
        self.container_spec.as_ref().is_some_and(|run| run.is_pilot)
    }

    /// Returns a copy that has the text of the script. The task and the checkpoint of a pilot lack it.
    #[must_use]
    pub fn with_script_text(&self, text: String) -> Self {
        let mut spec = self.clone();
        let run = spec.container_spec.as_mut();
        if let Some(script) = run.and_then(|run| run.submission.as_mut()?.script.as_mut()) {
            script.text = text;
        }
        spec
    }

    /// Whether the run stops in the second phase of a shutdown. That takes nothing from other runs,
    /// so it holds in every namespace: storage systems have their own.
    #[must_use]
    pub fn stops_last(&self) -> bool {
        const SYSTEM_PRIORITY_MIN: i32 = 2_000_000_000;
        let requests = self.requests.as_ref();
        self.pod().is_some() && requests.is_some_and(|it| it.priority >= SYSTEM_PRIORITY_MIN)
    }

    /// Returns the name of the run's cgroups. Tools look for that of a Pod by `podUID`, as under a kubelet.
    #[must_use]
    pub fn cgroup_name(&self, id: &RunId) -> String {
        match self.pod().and_then(|pod| RunId::new(&pod.uid, 0)) {
            Some(pod) => format!("pod{}@{id}", pod.uid()),
            None => id.to_string(),
        }
    }

    /// Returns the run's lifecycle policy.
    #[must_use]
    pub fn policy(&self) -> &'static LifecyclePolicy {
        let containers = self.container_spec.as_ref();
        containers.map_or(&LifecyclePolicy::TASK, RunContainers::policy)
    }

    /// Whether the run is a Pod that starts again after a reboot or the loss of its supervisor.
    #[must_use]
    pub fn is_resumable(&self) -> bool {
        self.pod()
            .is_some_and(|pod| pod.restart_policy != RestartPolicy::Never)
    }

    /// Takes the parts of a Pod that can change in place from `wanted`: images, ephemeral
    /// containers, the deadline and, if `may_resize`, resources. Returns true if any has changed.
    pub fn update_pod(&mut self, wanted: &Self, may_resize: bool) -> bool {
        let before = self.clone();
        let Some(own) = &mut self.container_spec else {
            return false;
        };
        let Some(theirs) = &wanted.container_spec else {
            return false;
        };
        own.pod.clone_from(&theirs.pod);
        for container in &theirs.containers {
            let mut known = own.containers.iter_mut();
            let Some(known) = known.find(|known| known.spec.name == container.spec.name) else {
                own.containers.push(container.clone());
                continue;
            };
            known.spec.image.clone_from(&container.spec.image);
            if may_resize {
                known.spec.resources.clone_from(&container.spec.resources);
                let policy = &container.spec.resize_policy;
                known.spec.resize_policy.clone_from(policy);
            }
        }
        if may_resize {
            self.requests = wanted.requests.clone();
            self.limits = wanted.limits;
        }
        *self != before
    }

    /// Returns the time limit that the run was bound with or extended to, in milliseconds.
    #[must_use]
    pub fn run_max_ms(&self) -> Option<u64> {
        self.container_spec.as_ref()?.run_max_ms
    }

    /// Returns the run's time limit, or its Pod's deadline if that is shorter.
    #[must_use]
    pub fn time_limit(&self) -> Option<Span> {
        let of_pod = self.pod().and_then(|pod| pod.active_deadline);
        self.run_max_ms()
            .map(Span::from_ms)
            .into_iter()
            .chain(of_pod)
            .min()
    }

    /// Raises the run's time limit, if it has a shorter one. Returns true if it did.
    pub fn extend_run(&mut self, limit_ms: Option<u64>) -> bool {
        let is_longer = self.run_max_ms().is_some() && self.run_max_ms() < limit_ms;
        if is_longer && let Some(run) = self.container_spec.as_mut() {
            run.run_max_ms = limit_ms;
        }
        is_longer
    }

    /// Whether anything must be fetched or prepared before the run can start.
    #[must_use]
    pub fn needs_fetch(&self) -> bool {
        !self.files.is_empty() || self.container_spec.is_some()
    }

    /// Builds the checkpoint of a run that will not be started.
    #[must_use]
    pub fn empty(task: &Task) -> Self {
        Self {
            namespace: task.metadata.namespace.clone().unwrap_or_default(),
            name: task.metadata.name.clone().unwrap_or_default(),
            reservation: task.spec.reservation.clone(),
            pool: task.spec.pool.clone(),
            origin: PodOrigin::of(task),
            ..Self::default()
        }
    }
}

fn exact_resources(field: &str, list: &ResourceList, problems: &mut Vec<String>) -> Resources {
    list.exact().unwrap_or_else(|errors| {
        problems.extend(
            errors
                .iter()
                .map(|p| format!("spec.{field}.{}: {}", p.key, p.message)),
        );
        Resources::default()
    })
}

/// Builds the command's environment. Nothing is inherited from the agent. A task may override PATH
/// and HOME, but not the `STOA_*` variables.
fn environment(task: &Task, id: &RunId, agent: &str, home: &Path) -> BTreeMap<String, String> {
    let home = home.display().to_string();
    let mut env = BTreeMap::from([
        ("PATH".to_owned(), DEFAULT_PATH.to_owned()),
        ("HOME".to_owned(), home.clone()),
    ]);
    let header = RunSpec::empty(task);
    if task.spec.runs_as_namespace_user() {
        let account = task.spec.host_account().map(str::to_owned);
        let user = account.unwrap_or_else(|| NamespaceUser::name(&header.namespace));
        env.extend(["USER", "LOGNAME"].map(|name| (name.to_owned(), user.clone())));
    }
    env.extend(task.spec.env.clone());
    let ours = [
        ("STOA_TASK", header.name),
        ("STOA_NAMESPACE", header.namespace),
        ("STOA_TASK_UID", id.uid().to_owned()),
        ("STOA_ATTEMPT", id.attempt().to_string()),
        ("STOA_AGENT", agent.to_owned()),
        ("STOA_SANDBOX", home),
        ("STOA_FRAMEWORK", task.spec.framework.clone()),
    ];
    env.extend(ours.map(|(name, value)| (name.to_owned(), value)));
    env
}

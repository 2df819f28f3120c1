//! `RunSpec`: everything a supervisor needs to know, and the checkpoint of a run.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use manifests::kinds::{Task, Uri};
use manifests::resources::{DISK, ResourceList, Resources};
use serde::{Deserialize, Serialize};

use super::asked::Asked;
use super::confine::{self, Abilities, Limited, Step};
use super::id::RunId;
use super::limits::Ceilings;
use super::pod::Pod;

/// Everything a supervisor needs to know: the content of a run's `spec.json`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunSpec {
    /// Namespace of the task.
    pub namespace: String,
    /// Name of the task.
    pub name: String,
    /// The reservation whose resources it uses, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reservation: Option<String>,
    /// The pool that is charged, if it is not its framework's first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Program and arguments.
    pub command: Vec<String>,
    /// The whole environment of the command.
    pub env: BTreeMap<String, String>,
    /// Working directory, with the files `stdout` and `stderr`.
    pub sandbox: PathBuf,
    /// Shares and limits of the run's control groups.
    pub ceilings: Ceilings,
    /// Arguments under which the supervisor's program runs the supervisor.
    pub supervisor: Vec<String>,
    /// The run's control groups: directories, made by the agent. Its processes are found there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cgroups: Vec<PathBuf>,
    /// How many files the command may open unless it asks for more. The agent's own limit is
    /// higher, and not for commands: some cannot cope with large descriptors.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
    /// What the process does to itself before it becomes the command, as [`Self::plan`] made it.
    /// The first release's checkpoints have no such list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<Step>,
    /// Limits that the machine does not enforce, in words.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub not_enforced: Vec<String>,
    /// How much of its output is kept.
    #[serde(default)]
    pub kept: Kept,
    /// Time between asking and force when the run stops by itself, because one of its processes has ended;
    /// none where the task names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grace_ms: Option<u64>,
    /// What is fetched into the sandbox before the command starts.
    #[serde(default, skip_serializing_if = "Files::is_empty")]
    pub files: Files,
    /// What it wants beyond a command; `None` for a plain command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<Pod>,
    /// What it asked for; `None` in checkpoints of earlier releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub asked: Option<Asked>,
    /// Set if its commands without an image run as the user of its namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace_user: Option<NamespaceUser>,
}

/// The unprivileged user of a task's namespace. The agent fills in the fields when it prepares the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamespaceUser {
    /// Its uid and gid.
    pub id: Option<u32>,
    /// The directory that is hidden, except for the sandbox: the data directory, or one above it that is closed to
    /// this user.
    pub hidden: PathBuf,
    /// The directory with copies of [`Self::ACCOUNT_FILES`] that list this user.
    pub accounts: PathBuf,
}

impl NamespaceUser {
    /// Files in `/etc` that name users and groups. Programs such as `whoami` and Hadoop fail without an entry.
    pub const ACCOUNT_FILES: [&str; 2] = ["passwd", "group"];

    /// The user's name, and that of its group.
    #[must_use]
    pub fn name(namespace: &str) -> String {
        format!("stoa-{namespace}")
    }
}

/// Files to fetch into a sandbox.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Files {
    /// Each of them, as the task names it.
    pub uris: Vec<Uri>,
    /// How many bytes all of them may take, with what is unpacked: the disk that the task asked for. Mesos's agents
    /// hold no task to that, so for tasks of its frameworks only a limit counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// True for tasks of Mesos frameworks: every archive is unpacked at the top of the sandbox, and not
    /// beside its file.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub at_top: bool,
}

impl Files {
    fn new(task: &Task, request: &Resources, limits: &Resources) -> Self {
        let bytes = |from: &Resources| Some(from.get(DISK).floor()).filter(|bytes| *bytes > 0);
        let of_mesos = task.spec.mesos.is_some();
        let asked = bytes(request).filter(|_| !of_mesos);
        Self {
            uris: task.spec.uris.clone(),
            bytes_max: bytes(limits).or(asked),
            at_top: of_mesos,
        }
    }

    /// True when there is nothing to fetch.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.uris.is_empty()
    }
}

/// How much is kept of each output of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Kept {
    /// The size at which an output goes on in a new file.
    pub file_bytes: u64,
    /// How many files there are of it; older ones are removed.
    pub files: u32,
}

impl Default for Kept {
    /// As the kubelet.
    fn default() -> Self {
        Self {
            file_bytes: 10 << 20,
            files: 5,
        }
    }
}

/// Where programs are looked for when the task does not say.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl RunSpec {
    /// The checkpoint of a run, without its control groups.
    ///
    /// # Errors
    /// Everything that is wrong with the task, as one text.
    pub fn new(
        task: &Task,
        id: &RunId,
        agent: &str,
        home: &Path,
        pids_max: u64,
    ) -> Result<Self, String> {
        let mut problems = Vec::new();
        // An image says itself what runs in it.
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
            problems.push("spec: a zero byte can be neither in arguments nor in env".to_owned());
        }
        let named = |name: &&String| name.is_empty() || name.contains('=');
        if let Some(name) = task.spec.env.keys().find(named) {
            problems.push(format!("spec.env: {name:?} is no name of a variable"));
        }
        let request = exact("resources", &task.spec.resources, &mut problems);
        let limits = exact("limits", &task.spec.limits, &mut problems);
        if !problems.is_empty() {
            return Err(problems.join("; "));
        }
        let mut spec = Self::empty(task);
        spec.command.clone_from(&task.spec.command);
        spec.ceilings = Ceilings::new(&request, &limits, pids_max);
        spec.files = Files::new(task, &request, &limits);
        let grace = task.spec.kill_policy.as_ref();
        let grace = grace.and_then(|policy| policy.grace_period);
        spec.grace_ms = grace.map(|grace| grace.ms());
        spec.pod = Pod::of(task);
        spec.asked = Some(Asked::new(task, &request));
        spec.namespace_user = task
            .spec
            .runs_as_namespace_user()
            .then(NamespaceUser::default);
        spec.sandbox = home.to_path_buf();
        spec.env = environment(task, id, agent, home);
        Ok(spec)
    }

    /// The steps that confine the run's process on a machine that can do this.
    ///
    /// # Errors
    /// Everything that the machine cannot do, as one text.
    pub fn plan(&self, can: &Abilities) -> Result<Vec<Step>, String> {
        let mut steps = vec![Step::Session];
        let groups = self.cgroups.iter().cloned();
        steps.extend(groups.map(|path| Step::Cgroup { path }));
        // A crash leaves no core file in the sandbox unless the command asks for one.
        steps.push(Step::Limit {
            of: Limited::CoreFile,
            to: 0,
        });
        steps.extend(self.open_files.map(|to| Step::Limit {
            of: Limited::OpenFiles,
            to,
        }));
        steps.push(Step::Umask { mask: 0o022 });
        confine::check(&steps, can).map(|()| steps)
    }

    /// True when something has to be gathered before the run can start.
    #[must_use]
    pub fn lacks_files(&self) -> bool {
        !self.files.is_empty() || self.pod.is_some()
    }

    /// The checkpoint of a run that will not be started.
    #[must_use]
    pub fn empty(task: &Task) -> Self {
        Self {
            namespace: task.metadata.namespace.clone().unwrap_or_default(),
            name: task.metadata.name.clone().unwrap_or_default(),
            reservation: task.spec.reservation.clone(),
            pool: task.spec.pool.clone(),
            ..Self::default()
        }
    }
}

fn exact(field: &str, list: &ResourceList, problems: &mut Vec<String>) -> Resources {
    list.exact().unwrap_or_else(|wrong| {
        problems.extend(
            wrong
                .iter()
                .map(|p| format!("spec.{field}.{}: {}", p.key, p.message)),
        );
        Resources::default()
    })
}

/// The command inherits nothing from the agent. A task may override PATH and HOME, but none of
/// the variables that begin with `STOA_`.
fn environment(task: &Task, id: &RunId, agent: &str, home: &Path) -> BTreeMap<String, String> {
    let home = home.display().to_string();
    let mut env = BTreeMap::from([
        ("PATH".to_owned(), PATH.to_owned()),
        ("HOME".to_owned(), home.clone()),
    ]);
    let header = RunSpec::empty(task);
    if task.spec.runs_as_namespace_user() {
        let user = NamespaceUser::name(&header.namespace);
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

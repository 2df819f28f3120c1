//! The steps that confine a process, as data.
//!
//! [`super::RunSpec::plan`] makes the list for a plain command and [`super::isolate`] for everything else. Both
//! check every step against the machine's abilities, so that a run which the machine cannot confine fails before
//! anything is started. The supervisor's second stage takes the steps in order (`edge/process/steps.rs`). A new
//! step is a variant here, a line in the plan, its check, and its execution there.

use std::fmt;
use std::path::PathBuf;

use manifests::kinds::Ability;
use serde::{Deserialize, Serialize};

use self::filter::Profile;
use self::tree::Tree;

mod calls;
pub(crate) mod capability;
pub mod filter;
pub mod tree;

/// One thing that a process does to itself before it becomes the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum Step {
    /// Leads a session of its own, without a terminal.
    Session,
    /// Joins a control group, which the agent has made.
    Cgroup {
        /// Its directory.
        path: PathBuf,
    },
    /// Sets a limit, which the command may raise as far as the machine allows.
    Limit {
        /// What is limited.
        of: Limited,
        /// In bytes or pieces.
        to: u64,
    },
    /// Withholds permissions from new files.
    Umask {
        /// Their bits.
        mask: u32,
    },
    /// Passes no descriptor on but its input and outputs. Until it is the command, nobody in the same namespaces
    /// looks into it or reaches the machine's program through it.
    Descriptors,
    /// Leaves namespaces of the machine for new ones.
    Namespaces {
        /// Their kinds.
        of: Vec<Namespace>,
    },
    /// Joins a network namespace, which the agent has made.
    Network {
        /// The file that holds it.
        path: PathBuf,
    },
    /// Has a host name of its own.
    Hostname {
        /// The name.
        name: String,
    },
    /// Sees these files and no others, in a mount namespace of its own.
    Root(Tree),
    /// Becomes root of the run's user namespace. The files of [`Step::Root`] are shown as that namespace's.
    Users,
    /// Becomes another user, or gives up rights of its own.
    Identity(Identity),
    /// Becomes the unprivileged user of the task's namespace, without further groups or any capability. Unlike
    /// [`Step::Identity`] it reads no file: the task's volumes may cover `/etc` by now.
    NamespaceUser {
        /// Its uid and gid.
        id: u32,
    },
    /// Gains no rights by starting a program, for ever.
    NoNewPrivileges,
    /// Has its system calls filtered, for ever.
    SystemCalls {
        /// Which are allowed.
        profile: Profile,
    },
    /// A step of a later release. This release refuses to start the run.
    #[serde(other)]
    Unknown,
}

/// A resource that the kernel limits for each process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Limited {
    /// Bytes of the file that a crash leaves.
    CoreFile,
    /// Open files.
    OpenFiles,
}

/// A kind of namespace that a process can leave by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Namespace {
    /// Shared memory, semaphores and message queues.
    Ipc,
    /// The control group in which everything seems to begin.
    Cgroup,
}

/// Who a process is, and what it may do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Identity {
    /// A name or number, perhaps with `:group`. Names are looked up in the files that the process sees.
    /// `None`: it stays who it is.
    pub user: Option<String>,
    /// The number of its group, whatever the user's own is.
    pub group: Option<u32>,
    /// Further groups.
    pub groups: Vec<u32>,
    /// True: it refuses to be root.
    pub not_root: bool,
    /// The capabilities that it keeps, one bit for each. `None`: all.
    pub capabilities: Option<u64>,
    /// A folder that the user may write to, unless that is root.
    pub sandbox: Option<PathBuf>,
}

/// The abilities of a machine that steps depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Abilities {
    /// Most files that a process may have open; `None`: no bound.
    pub open_files_max: Option<u64>,
    /// The agent is root, so that its commands can be others.
    pub users: bool,
    /// It may mount, and the kernel changes mounts before they are seen (5.12 or newer).
    pub mounts: bool,
    /// Layers of images can be laid over each other.
    pub overlay: bool,
    /// System calls can be filtered.
    pub filters: bool,
    /// There may be user namespaces, and layers can be shown as theirs (5.19 or newer).
    pub user_namespaces: bool,
    /// The ids for the users of namespaces exist in the agent's own user namespace.
    pub namespace_user_ids: bool,
}

impl Abilities {
    /// What the agent tells the servers, so that it is given only tasks that it can run.
    #[must_use]
    pub fn told(&self) -> Vec<&'static str> {
        let images = self.users && self.mounts && self.overlay;
        let table = [
            (images, Ability::Images),
            (self.mounts, Ability::Mounts),
            (self.users, Ability::Users),
            (self.filters, Ability::Seccomp),
            (images && self.user_namespaces, Ability::UserNamespaces),
            (self.has_namespace_users(), Ability::NamespaceUser),
        ];
        let able = table.into_iter().filter(|(can, _)| *can);
        able.map(|(_, ability)| ability.name()).collect()
    }

    /// True if commands can run as the user of their namespace. Mounts hide the agent's files from them.
    #[must_use]
    pub const fn has_namespace_users(&self) -> bool {
        self.users && self.mounts && self.namespace_user_ids
    }

    /// What tasks cannot have on this machine, in words.
    #[must_use]
    pub fn missing(&self) -> Vec<String> {
        let table = [
            (self.users, USERS),
            (self.mounts, MOUNTS),
            (self.overlay || !self.mounts, OVERLAY),
            (self.filters, FILTERS),
        ];
        let missing = table.into_iter().filter(|(can, _)| !can);
        missing.map(|(_, words)| words.to_owned()).collect()
    }
}

const USERS: &str = "users: only an agent that runs as root starts commands as another user";
const MOUNTS: &str = "images and volumes: the agent may not mount here; it has to run as root, outside of \
                      containers that forbid it, on Linux 5.12 or newer";
const OVERLAY: &str = "images: this kernel has no overlayfs";
const USER_NAMESPACES: &str =
    "hostUsers: this takes Linux 5.19 or newer, and user.max_user_namespaces above 0";
pub(super) const NAMESPACE_USER: &str = "namespaceUser: this agent cannot run a command as the unprivileged user of its \
                                         namespace; it has to run as the host's root, with the permission to mount";
const FILTERS: &str = "seccomp: this kernel does not filter system calls";

/// Checks that this machine can take all of these steps.
///
/// # Errors
/// Everything that it cannot do, as one text.
pub(super) fn check(steps: &[Step], can: &Abilities) -> Result<(), String> {
    let mut problems: Vec<String> = Vec::new();
    for problem in steps.iter().filter_map(|step| step.problem(can)) {
        // Several steps may want the same of the machine.
        if !problems.contains(&problem) {
            problems.push(problem);
        }
    }
    if problems.is_empty() {
        Ok(())
    } else {
        Err(problems.join("; "))
    }
}

impl Step {
    /// Why this machine cannot take the step.
    fn problem(&self, can: &Abilities) -> Option<String> {
        let unless = |able: bool, words: &str| (!able).then(|| words.to_owned());
        match self {
            Self::Limit {
                of: Limited::OpenFiles,
                to,
            } => {
                let most = can.open_files_max.filter(|most| to > most)?;
                Some(format!("{self}: this machine allows {most}"))
            }
            Self::Unknown => Some(self.to_string()),
            Self::Root(tree) if tree.has_layers() => {
                unless(can.mounts, MOUNTS).or_else(|| unless(can.overlay, OVERLAY))
            }
            Self::Root(_)
            | Self::Namespaces { .. }
            | Self::Network { .. }
            | Self::Hostname { .. } => unless(can.mounts, MOUNTS),
            Self::Users => unless(can.user_namespaces, USER_NAMESPACES),
            Self::Identity(_) => unless(can.users, USERS),
            Self::NamespaceUser { .. } => unless(can.has_namespace_users(), NAMESPACE_USER),
            Self::SystemCalls { .. } => unless(can.filters, FILTERS),
            Self::Session
            | Self::Cgroup { .. }
            | Self::Limit {
                of: Limited::CoreFile,
                ..
            }
            | Self::Umask { .. }
            | Self::Descriptors
            | Self::NoNewPrivileges => None,
        }
    }

    /// True for what a process does to itself alone. The other steps change what it sees, and hold for every
    /// process that joins it there.
    #[must_use]
    pub const fn is_of_process(&self) -> bool {
        match self {
            Self::Session
            | Self::Limit { .. }
            | Self::Umask { .. }
            | Self::Descriptors
            | Self::Users
            | Self::Identity(_)
            | Self::NamespaceUser { .. }
            | Self::NoNewPrivileges
            | Self::SystemCalls { .. }
            | Self::Unknown => true,
            Self::Cgroup { .. }
            | Self::Namespaces { .. }
            | Self::Network { .. }
            | Self::Hostname { .. }
            | Self::Root(_) => false,
        }
    }
}

impl Step {
    /// True for what the processes of a run have in common, as those of a Pod do. Their supervisor takes such a
    /// step before it starts the first of them.
    #[must_use]
    pub fn is_of_run(&self) -> bool {
        match self {
            Self::Namespaces { of } => of.iter().all(|kind| *kind == Namespace::Ipc),
            Self::Network { .. } | Self::Hostname { .. } => true,
            Self::Session
            | Self::Cgroup { .. }
            | Self::Limit { .. }
            | Self::Umask { .. }
            | Self::Descriptors
            | Self::Root(_)
            | Self::Users
            | Self::Identity(_)
            | Self::NamespaceUser { .. }
            | Self::NoNewPrivileges
            | Self::SystemCalls { .. }
            | Self::Unknown => false,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session => write!(f, "a session of its own"),
            Self::Cgroup { path } => write!(f, "the control group {}", path.display()),
            Self::Limit {
                of: Limited::CoreFile,
                to,
            } => write!(f, "a limit of {to} bytes for core files"),
            Self::Limit {
                of: Limited::OpenFiles,
                to,
            } => write!(f, "a limit of {to} open files"),
            Self::Umask { mask } => write!(f, "the file mode mask {mask:03o}"),
            Self::Descriptors => write!(f, "no inherited files"),
            Self::Namespaces { of } => write!(f, "namespaces of its own ({of:?})"),
            Self::Network { path } => write!(f, "the network of {}", path.display()),
            Self::Hostname { name } => write!(f, "the host name {name:?}"),
            Self::Root(tree) => write!(f, "{tree}"),
            Self::Users => write!(f, "users of its own"),
            Self::Identity(identity) => write!(f, "{identity}"),
            Self::NamespaceUser { id } => write!(f, "the user of its namespace ({id})"),
            Self::NoNewPrivileges => write!(f, "no new privileges"),
            Self::SystemCalls { profile } => write!(f, "{profile}"),
            Self::Unknown => write!(f, "a step that this release does not know"),
        }
    }
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => write!(f, "the user {user}")?,
            None => write!(f, "the agent's user")?,
        }
        if let Some(kept) = self.capabilities {
            write!(f, " with the capabilities {}", capability::words(kept))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::task::RunSpec;

    fn spec(open_files: u64) -> RunSpec {
        RunSpec {
            cgroups: vec!["/c/cpu/u.0".into(), "/c/pids/u.0".into()],
            open_files: Some(open_files),
            ..RunSpec::default()
        }
    }

    const CAN: Abilities = Abilities {
        open_files_max: Some(4_096),
        users: false,
        mounts: false,
        overlay: false,
        filters: false,
        user_namespaces: false,
        namespace_user_ids: false,
    };

    #[test]
    fn a_plan_is_a_list_that_reads_and_is_written_whole() {
        let steps = spec(1_024).plan(&CAN).unwrap();
        let words: Vec<String> = steps.iter().map(Step::to_string).collect();
        let wanted = [
            "a session of its own",
            "the control group /c/cpu/u.0",
            "the control group /c/pids/u.0",
            "a limit of 0 bytes for core files",
            "a limit of 1024 open files",
            "the file mode mask 022",
        ];
        assert_eq!(words, wanted);
        let written = serde_json::to_string(&steps).unwrap();
        assert_eq!(
            serde_json::from_str::<Vec<Step>>(&written).unwrap(),
            steps,
            "{written}"
        );
    }

    #[test]
    fn what_the_machine_cannot_do_is_said() {
        let refused = spec(5_000).plan(&CAN).unwrap_err();
        assert_eq!(
            refused,
            "a limit of 5000 open files: this machine allows 4096"
        );
        assert!(spec(5_000).plan(&Abilities::default()).is_ok());
        assert_eq!(CAN.missing(), [USERS, MOUNTS, FILTERS]);
        let identity = Step::Identity(Identity::default());
        assert_eq!(identity.problem(&CAN).as_deref(), Some(USERS));
        let layered = Step::Root(Tree::of_layers(vec!["/l".into()], "/c".into()));
        assert_eq!(layered.problem(&CAN).as_deref(), Some(MOUNTS));
        let mounts = Abilities {
            mounts: true,
            ..CAN
        };
        assert_eq!(layered.problem(&mounts).as_deref(), Some(OVERLAY));
        assert_eq!(Step::Root(Tree::default()).problem(&mounts), None);
    }

    #[test]
    fn a_step_of_a_later_release_is_read_and_refused() {
        let step: Step = serde_json::from_str(r#"{"type": "seccomp", "deny": ["x"]}"#).unwrap();
        assert_eq!(step, Step::Unknown);
        assert!(step.problem(&CAN).is_some());
    }
}

//! The isolation steps applied to a process before exec, as data: cgroups, rlimits, namespaces,
//! mounts, users and seccomp.
//!
//! [`super::RunSpec::plan`] builds the list for a plain command, and [`super::isolate`] for
//! everything else. Both check each step against the host's features, so a run that cannot be
//! isolated fails before anything starts. The supervisor's second stage applies the steps in order
//! (`edge/process/steps.rs`).
//!
//! To add a step, add a variant here, add it to the plan, check it against the host's features, and
//! implement it in `edge/process/steps.rs`.

use std::fmt;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::MesosRlimit;

use self::features::{
    APP_ARMOR_UNSUPPORTED, MOUNTS_UNSUPPORTED, OVERLAY_UNSUPPORTED, SECCOMP_UNSUPPORTED,
    USER_NAMESPACES_UNSUPPORTED,
};
pub use self::features::{HostFeatures, RootlessHost};
pub(crate) use self::features::{NAMESPACE_USER_UNSUPPORTED, USERS_UNSUPPORTED};
use self::rootfs::MountTree;
use self::seccomp::SeccompPolicy;

pub(crate) mod capability;
mod features;
mod i386;
pub mod rootfs;
pub(crate) mod seccomp;
pub(crate) mod syscalls;

/// The name of the AppArmor profile of the type `RuntimeDefault`.
pub const APP_ARMOR_DEFAULT: &str = "stoa-default";

/// One isolation step that a process applies to itself before it execs the command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
pub enum IsolationStep {
    /// Starts a new session without a controlling terminal (`setsid`).
    Session,
    /// Joins a cgroup that the agent has created.
    Cgroup {
        /// The cgroup's directory.
        path: PathBuf,
    },
    /// Sets a soft rlimit, which the command may raise up to the hard limit.
    Limit {
        /// The limited resource.
        of: RlimitResource,
        /// The limit, in bytes or as a count.
        to: u64,
    },
    /// Sets a soft and a hard rlimit.
    Rlimit {
        /// The resource and its limits.
        limit: MesosRlimit,
        /// Whether the hard limit may exceed the agent's.
        may_raise: bool,
    },
    /// Sets the umask.
    Umask {
        /// The mask.
        mask: u32,
    },
    /// Lets the command inherit no file descriptors except stdin, stdout and stderr. Until exec,
    /// the step also stops other processes in the same namespaces from inspecting this process or
    /// using it to reach the host's binary.
    Descriptors,
    /// Unshares these namespaces.
    Namespaces {
        /// The namespace types.
        of: Vec<UnsharedNamespace>,
    },
    /// Joins a network namespace that the agent has created.
    Network {
        /// The namespace's file.
        path: PathBuf,
    },
    /// Sets the hostname in a new UTS namespace.
    Hostname {
        /// The name.
        name: String,
    },
    /// Sets a sysctl of the process's network or IPC namespace.
    Sysctl {
        /// The name, with dots.
        name: String,
        /// The value.
        value: String,
    },
    /// Sets `oom_score_adj`.
    OomScore {
        /// What the score is computed from.
        priority: OomPriority,
    },
    /// Chooses the AppArmor profile of the command. It must precede [`IsolationStep::Root`].
    AppArmor {
        /// The name of a loaded profile.
        profile: String,
    },
    /// Switches to this root file system in a new mount namespace.
    Root(MountTree),
    /// Becomes root of the run's user namespace. The mounts of [`IsolationStep::Root`] are idmapped
    /// to that namespace.
    Users,
    /// Enters a user namespace whose only user and group are these, and stand for the process's
    /// present ones. An agent without root uses it where it has no such user to switch to.
    NestedUser(ProcessIdentity),
    /// Enters a user namespace in which this user and group have changed places with root. Under an
    /// agent without root, they then stand for the agent's user.
    SwapWithRoot(ProcessIdentity),
    /// Enters a user namespace that has the host's IDs. The kernel then lets no process outside it
    /// read this one's memory or variables, even with the same uid.
    PrivateUsers {
        /// The uid of the namespace's user, which the process is about to get.
        id: u32,
    },
    /// Changes user, or drops capabilities.
    Identity(ProcessIdentity),
    /// Switches to the unprivileged user of the task's Kubernetes namespace, with no supplementary
    /// groups or capabilities. Unlike [`IsolationStep::Identity`], this step reads no file, since
    /// the task's volumes may already be mounted over `/etc`.
    NamespaceUser {
        /// The user's uid, which is also its gid.
        id: u32,
        /// The supplementary groups that its devices need.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        groups: Vec<u32>,
    },
    /// Like [`IsolationStep::NamespaceUser`], for the account of the task's submitter and its groups.
    Account(HostAccount),
    /// Denies devices to the cgroups that the process has joined, or else mounts their files `nodev`.
    DenyDevices {
        /// The device files.
        files: Vec<PathBuf>,
        /// The cgroups.
        cgroups: Vec<PathBuf>,
    },
    /// Sets `no_new_privs`, so that exec can never grant privileges.
    NoNewPrivileges,
    /// Installs a seccomp filter, which cannot be removed.
    SystemCalls {
        /// The seccomp profile.
        profile: SeccompPolicy,
    },
    /// A step from a newer release. This release refuses to start the run.
    #[serde(other)]
    Unknown,
}

/// The QoS class of a container's Pod, which orders the victims when the host runs out of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum OomPriority {
    /// Killed last.
    Guaranteed,
    /// Killed the later, the more bytes of memory the container requests.
    Burstable(u64),
    /// Killed first.
    BestEffort,
}

impl OomPriority {
    /// Returns the kubelet's `oom_score_adj` for a host with this much memory.
    pub(crate) fn score(self, host_bytes: u64) -> i64 {
        match self {
            Self::Guaranteed => -997,
            Self::Burstable(bytes) => {
                let permille = bytes.saturating_mul(1_000) / host_bytes.max(1);
                1_000 - permille.clamp(1, 997).cast_signed()
            }
            Self::BestEffort => 1_000,
        }
    }
}

/// A resource with a per-process rlimit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RlimitResource {
    /// The core dump size in bytes.
    CoreFile,
    /// The number of open files.
    OpenFiles,
}

/// A namespace type that a process can unshare by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum UnsharedNamespace {
    /// Shared memory, semaphores and message queues.
    Ipc,
    /// The cgroup namespace, which hides the cgroups above the process's own.
    Cgroup,
}

/// A process's user, groups and capabilities.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProcessIdentity {
    /// A user name or uid, with an optional `:group`. Names are resolved in the process's own root
    /// file system. `None` keeps the current user.
    pub user: Option<String>,
    /// The gid, overriding the user's primary group.
    pub group: Option<u32>,
    /// Supplementary groups.
    pub groups: Vec<u32>,
    /// Whether to leave out the groups that `/etc/group` gives the user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub strict_groups: bool,
    /// Whether to refuse to run as root (`runAsNonRoot`).
    pub not_root: bool,
    /// The capabilities to keep, as a bit mask. `None` keeps all.
    pub capabilities: Option<u64>,
    /// A directory to make writable for the user, unless the user is root.
    pub sandbox: Option<PathBuf>,
    /// The capabilities that the process keeps although its user is not root, as a bit mask.
    #[serde(skip_serializing_if = "is_zero")]
    pub ambient: u64,
    /// A line to add to the image's `/etc/passwd` if that lacks the user's uid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passwd_entry: Option<String>,
}

impl ProcessIdentity {
    /// Whether it changes the user or the groups.
    pub(crate) const fn names_ids(&self) -> bool {
        self.user.is_some() || self.group.is_some() || !self.groups.is_empty()
    }
}

const fn is_zero(mask: &u64) -> bool {
    *mask == 0
}

/// Checks that this host supports all of these steps.
///
/// # Errors
/// One message that lists every unsupported feature.
pub(crate) fn check_supported(
    steps: &[IsolationStep],
    features: &HostFeatures,
) -> Result<(), String> {
    let mut problems: Vec<String> = Vec::new();
    for problem in steps
        .iter()
        .filter_map(|step| step.unsupported_reason(features))
    {
        // Several steps may need the same feature.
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

/// A user of the host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostAccount {
    /// The uid.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// All groups.
    pub groups: Vec<u32>,
}

impl IsolationStep {
    /// Returns why this host cannot apply the step, if it cannot.
    fn unsupported_reason(&self, features: &HostFeatures) -> Option<String> {
        let unless =
            |is_supported: bool, message: &str| (!is_supported).then(|| message.to_owned());
        match self {
            Self::Limit {
                of: RlimitResource::OpenFiles,
                to,
            } => {
                let max = features.open_files_max.filter(|max| to > max)?;
                Some(format!("{self}: this host allows {max}"))
            }
            Self::Unknown => Some(self.to_string()),
            Self::Root(tree) if tree.has_layers() => unless(features.mounts, MOUNTS_UNSUPPORTED)
                .or_else(|| unless(features.overlay, OVERLAY_UNSUPPORTED)),
            Self::Root(_)
            | Self::Namespaces { .. }
            | Self::Network { .. }
            | Self::Sysctl { .. }
            | Self::Hostname { .. } => unless(features.mounts, MOUNTS_UNSUPPORTED),
            Self::Users | Self::PrivateUsers { .. } => {
                unless(features.user_namespaces, USER_NAMESPACES_UNSUPPORTED)
            }
            Self::Identity(_) => unless(features.users, USERS_UNSUPPORTED),
            Self::NamespaceUser { .. } | Self::Account(_) => {
                unless(features.has_namespace_users(), NAMESPACE_USER_UNSUPPORTED)
            }
            Self::AppArmor { .. } => unless(features.app_armor, APP_ARMOR_UNSUPPORTED),
            Self::SystemCalls { .. } => unless(features.seccomp, SECCOMP_UNSUPPORTED),
            Self::Session
            | Self::Cgroup { .. }
            | Self::DenyDevices { .. }
            | Self::Limit {
                of: RlimitResource::CoreFile,
                ..
            }
            | Self::Rlimit { .. }
            | Self::Umask { .. }
            | Self::Descriptors
            | Self::NestedUser(_)
            | Self::SwapWithRoot(_)
            | Self::OomScore { .. }
            | Self::NoNewPrivileges => None,
        }
    }

    /// Whether the step affects only the process itself. The other steps set up the process's
    /// environment, such as its cgroups and namespaces, and so also apply to every process that
    /// joins that environment.
    #[must_use]
    pub(crate) const fn is_per_process(&self) -> bool {
        match self {
            Self::Session
            | Self::Limit { .. }
            | Self::Rlimit { .. }
            | Self::Umask { .. }
            | Self::Descriptors
            | Self::Users
            | Self::PrivateUsers { .. }
            | Self::NestedUser(_)
            | Self::SwapWithRoot(_)
            | Self::Identity(_)
            | Self::NamespaceUser { .. }
            | Self::Account(_)
            | Self::NoNewPrivileges
            | Self::SystemCalls { .. }
            | Self::OomScore { .. }
            | Self::Unknown => true,
            Self::Cgroup { .. }
            | Self::DenyDevices { .. }
            | Self::Namespaces { .. }
            | Self::Network { .. }
            | Self::Hostname { .. }
            | Self::Sysctl { .. }
            | Self::AppArmor { .. }
            | Self::Root(_) => false,
        }
    }
}

impl IsolationStep {
    /// Whether the step is shared by all containers of a run, as in a Pod. The supervisor applies
    /// such steps before it starts the first container.
    #[must_use]
    pub(crate) fn is_per_run(&self) -> bool {
        match self {
            Self::Namespaces { of } => of.iter().all(|kind| *kind == UnsharedNamespace::Ipc),
            Self::Network { .. } | Self::Hostname { .. } | Self::Sysctl { .. } => true,
            Self::Session
            | Self::Cgroup { .. }
            | Self::DenyDevices { .. }
            | Self::Limit { .. }
            | Self::Rlimit { .. }
            | Self::Umask { .. }
            | Self::Descriptors
            | Self::AppArmor { .. }
            | Self::Root(_)
            | Self::Users
            | Self::PrivateUsers { .. }
            | Self::NestedUser(_)
            | Self::SwapWithRoot(_)
            | Self::Identity(_)
            | Self::NamespaceUser { .. }
            | Self::Account(_)
            | Self::NoNewPrivileges
            | Self::SystemCalls { .. }
            | Self::OomScore { .. }
            | Self::Unknown => false,
        }
    }
}

impl fmt::Display for IsolationStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Session => write!(f, "a session of its own"),
            Self::Cgroup { path } => write!(f, "the cgroup {}", path.display()),
            Self::Limit {
                of: RlimitResource::CoreFile,
                to,
            } => write!(f, "a limit of {to} bytes for core files"),
            Self::Limit {
                of: RlimitResource::OpenFiles,
                to,
            } => write!(f, "a limit of {to} open files"),
            Self::Rlimit { limit, .. } => write!(f, "the rlimit {:?}", limit.resource),
            Self::Umask { mask } => write!(f, "the file mode mask {mask:03o}"),
            Self::Descriptors => write!(f, "no inherited files"),
            Self::Namespaces { of } => write!(f, "namespaces of its own ({of:?})"),
            Self::Network { path } => write!(f, "the network of {}", path.display()),
            Self::Hostname { name } => write!(f, "the host name {name:?}"),
            Self::Sysctl { name, value } => write!(f, "the sysctl {name}={value}"),
            Self::OomScore { .. } => write!(f, "its OOM score"),
            Self::AppArmor { profile } => write!(f, "the AppArmor profile {profile:?}"),
            Self::Root(tree) => write!(f, "{tree}"),
            Self::Users => write!(f, "users of its own"),
            Self::PrivateUsers { .. } => write!(f, "a user namespace that hides its variables"),
            Self::NestedUser(identity)
            | Self::SwapWithRoot(identity)
            | Self::Identity(identity) => write!(f, "{identity}"),
            Self::NamespaceUser { id, .. } => write!(f, "the user of its namespace ({id})"),
            Self::Account(account) => write!(f, "the account of its submitter ({})", account.uid),
            Self::DenyDevices { .. } => write!(f, "no access to the GPUs of others"),
            Self::NoNewPrivileges => write!(f, "no new privileges"),
            Self::SystemCalls { profile } => write!(f, "{profile}"),
            Self::Unknown => write!(f, "a step that this release does not know"),
        }
    }
}

impl fmt::Display for ProcessIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.user {
            Some(user) => write!(f, "the user {user}")?,
            None => write!(f, "the agent's user")?,
        }
        if let Some(kept) = self.capabilities {
            write!(
                f,
                " with the capabilities {}",
                capability::format_names(kept)
            )?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RunSpec;

    fn spec(open_files: u64) -> RunSpec {
        RunSpec {
            cgroups: vec!["/c/cpu/u.0".into(), "/c/pids/u.0".into()],
            open_files: Some(open_files),
            ..RunSpec::default()
        }
    }

    const FEATURES: HostFeatures = HostFeatures {
        rootless: None,
        open_files_max: Some(4_096),
        users: false,
        mounts: false,
        overlay: false,
        seccomp: false,
        app_armor: false,
        user_namespaces: false,
        namespace_user_ids: false,
    };

    #[test]
    fn a_plan_round_trips_through_json() {
        let steps = spec(1_024).plan(&FEATURES).unwrap();
        let words: Vec<String> = steps.iter().map(IsolationStep::to_string).collect();
        let wanted = [
            "a session of its own",
            "the cgroup /c/cpu/u.0",
            "the cgroup /c/pids/u.0",
            "a limit of 0 bytes for core files",
            "a limit of 1024 open files",
            "the file mode mask 022",
        ];
        assert_eq!(words, wanted);
        let written = serde_json::to_string(&steps).unwrap();
        assert_eq!(
            serde_json::from_str::<Vec<IsolationStep>>(&written).unwrap(),
            steps,
            "{written}"
        );
    }

    #[test]
    fn unsupported_steps_are_reported() {
        let refused = spec(5_000).plan(&FEATURES).unwrap_err();
        assert_eq!(refused, "a limit of 5000 open files: this host allows 4096");
        assert!(spec(5_000).plan(&HostFeatures::default()).is_ok());
        assert_eq!(
            FEATURES.missing(),
            [USERS_UNSUPPORTED, MOUNTS_UNSUPPORTED, SECCOMP_UNSUPPORTED]
        );
        let identity = IsolationStep::Identity(ProcessIdentity::default());
        assert_eq!(
            identity.unsupported_reason(&FEATURES).as_deref(),
            Some(USERS_UNSUPPORTED)
        );
        let layered = IsolationStep::Root(MountTree::from_layers(vec!["/l".into()], "/c".into()));
        assert_eq!(
            layered.unsupported_reason(&FEATURES).as_deref(),
            Some(MOUNTS_UNSUPPORTED)
        );
        let mounts = HostFeatures {
            mounts: true,
            ..FEATURES
        };
        assert_eq!(
            layered.unsupported_reason(&mounts).as_deref(),
            Some(OVERLAY_UNSUPPORTED)
        );
        assert_eq!(
            IsolationStep::Root(MountTree::default()).unsupported_reason(&mounts),
            None
        );
    }

    #[test]
    fn a_step_from_a_newer_release_is_parsed_and_rejected() {
        let step: IsolationStep =
            serde_json::from_str(r#"{"type": "seccomp", "deny": ["x"]}"#).unwrap();
        assert_eq!(step, IsolationStep::Unknown);
        assert!(step.unsupported_reason(&FEATURES).is_some());
    }
}

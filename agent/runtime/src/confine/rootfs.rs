//! A process's root file system: its base and the mounts on top of it.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A process's root file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MountTree {
    /// The base file system.
    pub base: RootfsBase,
    /// The mounts on top of the base, in order.
    #[serde(default)]
    pub mounts: Vec<RootfsMount>,
    /// Directories to create if they are missing.
    #[serde(default)]
    #[serde(rename = "folders")]
    pub dirs: Vec<PathBuf>,
    /// The image's `VOLUME` directories. They are mounted before `mounts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub image_volumes: Vec<PathBuf>,
    /// Whether the base is read-only. Each mount has its own flag.
    #[serde(default)]
    pub read_only: bool,
    /// What runs after the mounts, while the base is still writable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hooks: Vec<DeviceHook>,
    /// The AppArmor profile of the container, which must not confine the hooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub profile_after_hooks: Option<String>,
}

/// A program of the host that prepares a container's files for a device: a hook of a CDI spec.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceHook {
    /// Its stage in the OCI runtime specification.
    pub hook_name: String,
    /// The program.
    pub path: PathBuf,
    /// Its arguments, starting with its name.
    pub args: Option<Vec<String>>,
    /// Its whole environment, as `NAME=VALUE`.
    pub env: Option<Vec<String>>,
    /// In seconds.
    pub timeout: Option<u32>,
}

/// The base of a root file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum RootfsBase {
    /// The host's root file system. Mount points must already exist.
    #[default]
    #[serde(rename = "machine")]
    Host,
    /// An overlay of image layers.
    #[serde(rename_all = "camelCase")]
    Layers {
        /// The layer directories, the topmost first.
        layers: Vec<PathBuf>,
        /// The directory for the writable layer. It is emptied every time the container starts.
        changes: PathBuf,
    },
}

/// One mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RootfsMount {
    /// The mount point. Symlinks in this path are resolved inside the process's root file system.
    pub at: PathBuf,
    /// What is mounted.
    pub source: MountSource,
}

/// The source of a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MountSource {
    /// A bind mount of a host file or directory.
    Bind(BindMount),
    /// The sandbox, over the files that were sent for the run.
    SentFiles(SentFilesMount),
    /// `/proc`.
    #[serde(rename = "processes")]
    Proc,
    /// A `/proc` that hides other users' processes, because their command lines may contain
    /// secrets.
    #[serde(rename = "ownProcesses")]
    ProcHidePid,
    /// `/sys`.
    #[serde(rename_all = "camelCase")]
    #[serde(rename = "kernel")]
    Sysfs {
        /// Whether `/sys` is mounted read-only. It is writable only for privileged processes.
        read_only: bool,
    },
    /// `/dev`, with the standard devices and `extra`.
    Devices {
        /// Additional host device files.
        extra: Vec<PathBuf>,
        /// The devices that have bind mounts of their own, and that the cgroups must allow too.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        mounted: Vec<DeviceFile>,
        /// The run's cgroups, one of which may restrict devices.
        groups: Vec<PathBuf>,
        /// Whether the cgroups should deny access to other devices. Unless they do, `/dev` is `nodev`.
        #[serde(default)]
        filtered: bool,
    },
    /// `/sys/fs/cgroup`: the process's own cgroups.
    #[serde(rename = "groups")]
    Cgroups {
        /// The directories of the run's cgroups.
        groups: Vec<PathBuf>,
        /// Whether the cgroups are writable, as they are for privileged processes.
        #[serde(default)]
        writable: bool,
    },
    /// An empty tmpfs.
    #[serde(rename = "memory")]
    Tmpfs {
        /// The size limit of the tmpfs, in bytes.
        bytes: u64,
    },
    /// An empty tmpfs in which every user may create files. The cgroups limit its size.
    SharedMemory,
    /// The POSIX message queues of the process's IPC namespace, if the path exists.
    MessageQueues,
    /// Adds the files of a directory to those at the path, if that exists. The result is read-only.
    Overlay {
        /// The directory, as a path in the process's root file system.
        dir: PathBuf,
    },
    /// Masks the path, if it exists.
    #[serde(rename = "hidden")]
    Masked,
    /// Makes the path read-only, if it exists.
    #[serde(rename = "frozen")]
    ReadOnly,
}

/// An overlay whose lower directory has a run's sent files, and whose upper one is its sandbox.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SentFilesMount {
    /// The agent's copy of the files. Empty until the agent has fetched them for the plan's user.
    pub files: PathBuf,
    /// The sandbox.
    pub sandbox: PathBuf,
    /// The work directory of overlayfs.
    pub work: PathBuf,
    /// Whether fsync is skipped. Otherwise each unmount syncs the whole file system.
    pub is_volatile: bool,
}

/// A device of the host that a container gets at a path of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DeviceFile {
    /// The path in the container.
    pub at: PathBuf,
    /// The host path.
    pub path: PathBuf,
    /// Whether the container may only read from the device.
    pub read_only: bool,
}

/// A bind mount of a host file or directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BindMount {
    /// The host path.
    pub path: PathBuf,
    /// A subpath within `path`. Symlinks cannot lead outside `path`.
    pub inner: PathBuf,
    /// For messages: the unexpanded `subPathExpr`, if `inner` has a value from a Secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_inner: Option<String>,
    /// Whether the mount is read-only.
    pub read_only: bool,
    /// Whether the mounts below a read-only mount stay writable (`recursiveReadOnly: Disabled`).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub writable_submounts: bool,
    /// Whether mounts made later on the host propagate into this mount (`HostToContainer`).
    pub follows: bool,
    /// Whether mounts made in this mount also propagate to the host (`Bidirectional`).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub shared: bool,
    /// Whether to skip the mount if the host path does not exist.
    pub optional: bool,
    /// Whether device files in this mount are usable.
    pub devices: bool,
    /// Whether the mount becomes read-only only after the mount points in it have been created.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_mount_points: bool,
    /// Whether a container with an image gets a writable copy of the file instead.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub copied: bool,
    /// Whether to skip the mount unless the host path is a directory itself. A symlink could lead
    /// through directories that only root may enter.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only_directory: bool,
    /// Whether a pilot removes what an index has left there.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_temporary: bool,
}

impl BindMount {
    /// Creates a writable bind mount of a whole file or directory.
    #[must_use]
    pub fn from_path(path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            ..Self::default()
        }
    }

    /// Creates a bind mount of a device. It is read-only, because root in the container could
    /// otherwise chmod the host's file. Reads and writes on the device still work.
    pub(crate) fn from_device(path: &Path) -> Self {
        Self {
            read_only: true,
            devices: true,
            ..Self::from_path(path)
        }
    }
}

impl MountTree {
    /// Creates a root file system from an image's layers, without any mounts.
    #[must_use]
    pub(crate) fn from_layers(layers: Vec<PathBuf>, changes: PathBuf) -> Self {
        Self {
            base: RootfsBase::Layers { layers, changes },
            ..Self::default()
        }
    }

    /// Whether the base is an image.
    #[must_use]
    pub(crate) const fn has_layers(&self) -> bool {
        matches!(self.base, RootfsBase::Layers { .. })
    }
}

impl fmt::Display for MountTree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.base {
            RootfsBase::Host => write!(f, "a private view of the host's files"),
            RootfsBase::Layers { .. } => write!(f, "the files of its image"),
        }
    }
}

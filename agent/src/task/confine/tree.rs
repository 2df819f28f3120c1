//! The files that a process sees: what lies at the bottom, and what is mounted on it.

use std::fmt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

/// A file system of a process's own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Tree {
    /// What lies below everything else.
    pub base: Base,
    /// What is mounted on it, in order.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// Folders that are made where they are missing.
    #[serde(default)]
    pub folders: Vec<PathBuf>,
    /// True: the base cannot be written to. Mounts say for themselves.
    #[serde(default)]
    pub read_only: bool,
}

/// What lies below everything else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Base {
    /// The machine's own files, at their own places. Mounts need a place that is there already.
    #[default]
    Machine,
    /// An image.
    #[serde(rename_all = "camelCase")]
    Layers {
        /// The folders of its layers, the uppermost first.
        layers: Vec<PathBuf>,
        /// The folder that takes what the process changes. It is emptied at every start.
        changes: PathBuf,
    },
}

/// One mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mount {
    /// Where it appears. Links on the way lead to places within the tree.
    pub at: PathBuf,
    /// What appears there.
    pub source: Source,
}

/// What a mount shows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Source {
    /// A file or folder of the machine.
    Bind(Bind),
    /// `/proc`.
    Processes,
    /// `/proc` without the processes of other users, whose command lines may hold secrets.
    OwnProcesses,
    /// `/sys`.
    #[serde(rename_all = "camelCase")]
    Kernel {
        /// False for privileged processes.
        read_only: bool,
    },
    /// `/dev`: the devices that every program expects, and these.
    Devices {
        /// Device files of the machine.
        extra: Vec<PathBuf>,
        /// The run's control groups, one of which may guard devices.
        groups: Vec<PathBuf>,
    },
    /// `/sys/fs/cgroup`: the run's own control groups, to be read.
    Groups {
        /// Their directories.
        groups: Vec<PathBuf>,
    },
    /// An empty folder in memory.
    Memory {
        /// Its most bytes.
        bytes: u64,
    },
    /// Nothing can be seen there, if there is anything.
    Hidden,
    /// What is there, if there is anything, cannot be written to.
    Frozen,
}

/// A file or folder of the machine that appears elsewhere.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Bind {
    /// Where it is on the machine.
    pub path: PathBuf,
    /// A place within it. Links on the way do not lead out of it.
    pub inner: PathBuf,
    /// True: it cannot be written to.
    pub read_only: bool,
    /// True: what the machine mounts there later appears too.
    pub follows: bool,
    /// True: it is left out where the machine has no such file.
    pub optional: bool,
    /// True: its device files work.
    pub devices: bool,
}

impl Bind {
    /// All of a file or folder, to be written to.
    #[must_use]
    pub fn of(path: &Path) -> Self {
        Self {
            path: path.to_path_buf(),
            ..Self::default()
        }
    }
}

impl Tree {
    /// The tree of an image, without any mounts.
    #[must_use]
    pub fn of_layers(layers: Vec<PathBuf>, changes: PathBuf) -> Self {
        Self {
            base: Base::Layers { layers, changes },
            ..Self::default()
        }
    }

    /// True for the tree of an image.
    #[must_use]
    pub const fn has_layers(&self) -> bool {
        matches!(self.base, Base::Layers { .. })
    }
}

impl fmt::Display for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.base {
            Base::Machine => write!(f, "a view of the machine's files of its own"),
            Base::Layers { .. } => write!(f, "the files of its image"),
        }
    }
}

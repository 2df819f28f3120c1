//! The agent's data directory: one agent at a time.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::FlockOperation;

use super::run::RunDir;
use super::tree;
use super::user_ids::UserIds;
use crate::task::{Kept, RunId};

/// Attempts at removing a run's files: a last file of it takes no longer.
const REMOVE_ATTEMPTS: u32 = 50;
const REMOVE_PAUSE: Duration = Duration::from_millis(20);

/// `<data-dir>/{pki,tasks,sandboxes,copies,images,executors,networks,users,lock}`.
#[derive(Debug)]
pub(crate) struct Home {
    root: PathBuf,
    kept: Kept,
    pub(crate) user_ids: UserIds,
    /// Held for as long as the agent lives.
    _lock: File,
}

impl Home {
    /// Makes the directories and takes the lock.
    ///
    /// # Errors
    /// `WouldBlock` when another agent runs here.
    pub(crate) fn open(root: &Path) -> io::Result<Self> {
        for name in ["", "pki", "tasks", "sandboxes", "executors", "networks"] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(root.join(name))?;
        }
        // Absolute, for supervisors and commands have other working directories.
        let root = fs::canonicalize(root)?;
        let lock = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(root.join("lock"))?;
        rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self {
            user_ids: UserIds::new(&root),
            root,
            kept: Kept::default(),
            _lock: lock,
        })
    }

    /// Keeps so much of the output of each run.
    pub(crate) fn keeping(self, kept: Kept) -> Self {
        Self { kept, ..self }
    }

    pub(crate) const fn kept(&self) -> Kept {
        self.kept
    }

    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    pub(crate) fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    pub(crate) fn sandboxes(&self) -> PathBuf {
        self.root.join("sandboxes")
    }

    /// Copies of files that tasks had fetched.
    pub(crate) fn copies(&self) -> PathBuf {
        self.root.join("copies")
    }

    /// Images that tasks run in.
    pub(crate) fn images(&self) -> PathBuf {
        self.root.join("images")
    }

    /// Volumes of runs on disk: a folder for each run.
    pub(crate) fn volumes(&self) -> PathBuf {
        self.root.join("volumes")
    }

    /// The same for volumes with Secrets: memory, where the machine allows that.
    pub(crate) fn memory(&self) -> PathBuf {
        self.root.join("memory")
    }

    /// What this agent knows of executors of Mesos frameworks.
    pub(crate) fn executors(&self) -> PathBuf {
        self.root.join("executors")
    }

    /// Networks of runs: their namespaces, and what has to be taken back.
    pub(crate) fn networks(&self) -> PathBuf {
        self.root.join("networks")
    }

    pub(crate) fn run(&self, id: &RunId) -> RunDir {
        RunDir::new(self.root.join("tasks").join(id.to_string()))
    }

    pub(crate) fn sandbox(&self, id: &RunId) -> PathBuf {
        self.sandboxes().join(id.to_string())
    }

    /// Removes every file of a run.
    pub(crate) fn remove(&self, id: &RunId) -> io::Result<()> {
        for path in [self.run(id).path(), &self.sandbox(id)] {
            remove_tree(path)?;
        }
        Ok(())
    }
}

/// Removes a directory in which a process that is ending may still make its last files.
pub(crate) fn remove_tree(path: &Path) -> io::Result<()> {
    for _ in 0..REMOVE_ATTEMPTS {
        match tree::remove(path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
            Err(e) if e.kind() == ErrorKind::DirectoryNotEmpty => {
                std::thread::sleep(REMOVE_PAUSE);
            }
            other => return other,
        }
    }
    tree::remove(path)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Root may write to every folder, so that this says most when somebody else runs it.
    #[test]
    fn folders_that_nobody_may_write_to_go_too() {
        let root = tempfile::tempdir().unwrap();
        let tree = root.path().join("tree");
        let inner = tree.join("module/inner");
        fs::create_dir_all(&inner).unwrap();
        fs::write(inner.join("file"), "text").unwrap();
        for folder in [&inner, &tree.join("module")] {
            fs::set_permissions(folder, Permissions::from_mode(0o500)).unwrap();
        }
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
    }
}

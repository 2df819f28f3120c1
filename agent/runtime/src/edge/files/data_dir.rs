//! The agent's data directory, locked so that only one agent uses it.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::FlockOperation;

use super::executor_limits::ExecutorLimits;
use super::forced_kills::ForcedKills;
use super::kept_runs::RunReaders;
use super::run::RunDir;
use super::running_runs::RunningRuns;
use super::shared_sync::SharedSync;
use super::user_ids::UserIds;
use super::{sync_dir, tree};
use crate::{LogRotation, RunId, RunSpec};

/// Number of attempts to remove a run's directory. The attempts last long enough for an exiting
/// process to write its last file.
const REMOVE_ATTEMPTS: u32 = 50;
const REMOVE_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The agent's data directory:
/// `<data-dir>/{pki,tasks,sandboxes,kept,copies,images,executors,networks,users,lock}`.
#[derive(Debug)]
pub struct AgentDataDir {
    root: PathBuf,
    log_limits: LogRotation,
    pub(crate) user_ids: UserIds,
    /// The current limits of Mesos executors.
    pub executor_limits: ExecutorLimits,
    /// The runs that this process has killed.
    pub forced_kills: ForcedKills,
    /// The runs whose logs or files are being served.
    pub readers: RunReaders,
    running: RunningRuns,
    /// The sync of `tasks`.
    runs_sync: SharedSync,
    /// The flock, held until the agent exits.
    lock: File,
}

impl AgentDataDir {
    /// Creates the directories and takes the lock.
    ///
    /// # Errors
    /// `WouldBlock` if another agent is using this directory.
    pub fn open(root: &Path) -> io::Result<Self> {
        for name in ["", "pki", "tasks", "sandboxes", "executors", "networks"] {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(root.join(name))?;
        }
        // The path must be absolute, because supervisors and commands have other working
        // directories.
        let root = fs::canonicalize(root)?;
        let lock = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(root.join("lock"))?;
        rustix::fs::flock(&lock, FlockOperation::NonBlockingLockExclusive)?;
        Ok(Self {
            user_ids: UserIds::new(&root),
            executor_limits: ExecutorLimits::default(),
            forced_kills: ForcedKills::default(),
            readers: RunReaders::default(),
            running: RunningRuns::default(),
            runs_sync: SharedSync::default(),
            root,
            log_limits: LogRotation::default(),
            lock,
        })
    }

    /// Checks that the path still leads to the directory that was opened.
    ///
    /// # Errors
    /// It was deleted or unmounted, or cannot be read. A new run would otherwise create it again.
    pub fn verify(&self) -> io::Result<()> {
        let own = self.lock.metadata()?;
        match fs::metadata(self.root.join("lock")) {
            Ok(found) if (found.dev(), found.ino()) == (own.dev(), own.ino()) => Ok(()),
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(_) | Err(_) => Err(io::Error::new(
                ErrorKind::NotFound,
                "the data directory was deleted, replaced or unmounted while the agent ran",
            )),
        }
    }

    /// Sets the log rotation limits for every run.
    pub fn with_log_limits(self, log_limits: LogRotation) -> Self {
        Self { log_limits, ..self }
    }

    pub(crate) const fn log_limits(&self) -> LogRotation {
        self.log_limits
    }

    /// Returns the directory's path.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the directory of the agent's keys and certificates.
    pub fn pki(&self) -> PathBuf {
        self.root.join("pki")
    }

    /// Returns the parent of all sandboxes.
    pub fn sandboxes(&self) -> PathBuf {
        self.root.join("sandboxes")
    }

    /// Directory of the output of deleted Pods.
    pub fn deleted_pods(&self) -> PathBuf {
        self.root.join("deleted-pods")
    }

    /// Directory of the runs that are kept for the rows of a RunHistory.
    pub fn kept(&self) -> PathBuf {
        self.root.join("kept")
    }

    /// Directory of the fetch cache.
    pub fn fetch_cache(&self) -> PathBuf {
        self.root.join("copies")
    }

    /// Directory of the image store.
    pub fn images(&self) -> PathBuf {
        self.root
            .join(crate::edge::kernel::rootless::image_store_name())
    }

    /// Directory of disk-backed volumes, with one subdirectory per run.
    pub fn volumes(&self) -> PathBuf {
        self.root.join("volumes")
    }

    /// Directory of persistent volumes, with one subdirectory per Volume.
    pub fn persistent_volumes(&self) -> PathBuf {
        self.root.join("persistent")
    }

    /// Directory of volumes that contain Secrets. It is a tmpfs if the host allows mounting one.
    pub fn secret_volumes(&self) -> PathBuf {
        self.root.join("memory")
    }

    /// Directory of the Mesos executor API's state.
    pub fn executors(&self) -> PathBuf {
        self.root.join("executors")
    }

    /// Directory of the runs' network namespaces and teardown records.
    pub fn networks(&self) -> PathBuf {
        self.root.join("networks")
    }

    /// Returns a run's record directory, which may not exist.
    pub fn run(&self, id: &RunId) -> RunDir {
        RunDir::new(self.locate("tasks", id))
    }

    /// Returns a run's entry of this directory, or the kept one if that exists.
    fn locate(&self, parent: &str, id: &RunId) -> PathBuf {
        let entry = format!("{parent}/{id}");
        let kept = self.kept().join(&entry);
        if kept.exists() {
            kept
        } else {
            self.root.join(entry)
        }
    }

    /// Like [`RunDir::create`], but runs that are created at the same time share one fsync.
    pub(crate) fn create_run(&self, id: &RunId, spec: &RunSpec) -> io::Result<()> {
        self.run(id).write_checkpoint(spec)?;
        self.running.forget(id);
        self.runs_sync.run(|| sync_dir(&self.root.join("tasks")))
    }

    /// Lists the runs that have started and not exited.
    pub fn running_runs(&self) -> io::Result<BTreeSet<RunId>> {
        self.running.list(&self.root)
    }

    /// Returns a run's sandbox, which may not exist.
    pub fn sandbox(&self, id: &RunId) -> PathBuf {
        self.locate("sandboxes", id)
    }

    /// Removes a run's records and sandbox.
    pub fn remove(&self, id: &RunId) -> io::Result<()> {
        for path in [self.run(id).path(), &self.sandbox(id)] {
            remove_tree(path)?;
        }
        self.forget(id);
        Ok(())
    }

    /// Drops what this process remembers about a run that has left `tasks`.
    pub(super) fn forget(&self, id: &RunId) {
        self.running.forget(id);
        self.forced_kills.forget(id);
    }
}

/// Removes a directory tree, retrying while an exiting process is still creating files in it.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    for _ in 0..REMOVE_ATTEMPTS {
        match tree::remove(path) {
            Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
            Err(e) if e.kind() == ErrorKind::DirectoryNotEmpty => {
                std::thread::sleep(REMOVE_RETRY_INTERVAL);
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

    /// Most meaningful when not run as root, since root can write to any directory.
    #[test]
    fn read_only_directories_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let tree = root.path().join("tree");
        let inner = tree.join("module/inner");
        fs::create_dir_all(&inner).unwrap();
        fs::write(inner.join("file"), "text").unwrap();
        for dir in [&inner, &tree.join("module")] {
            fs::set_permissions(dir, Permissions::from_mode(0o500)).unwrap();
        }
        remove_tree(&tree).unwrap();
        assert!(!tree.exists());
    }
}

//! Creates and removes the directories that hold the volumes of runs. Removal never deletes host
//! files that are mounted inside them.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use rustix::io::Errno;
use rustix::mount::{FsOpenFlags, MountFlags, UnmountFlags, fsopen, mount, unmount};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::data_dir::{AgentDataDir, remove_tree};
use tracing::warn;

use crate::volume::mounts_below;

/// `TMPFS_MAGIC` of statfs(2).
const TMPFS_MAGIC: u32 = 0x0102_1994;

/// Maximum number of unmounts when removing a run's volumes. Without a limit, a task with
/// permission to mount could keep the removal running forever.
const MOUNTS_MAX: u32 = 1_024;

/// The volume directories of all runs.
#[derive(Debug)]
pub(super) struct VolumeDirs {
    data_dir: Arc<AgentDataDir>,
    /// Held while the shared tmpfs is mounted or unmounted.
    tmpfs_lock: Mutex<()>,
}

impl VolumeDirs {
    pub(super) const fn new(data_dir: Arc<AgentDataDir>) -> Self {
        Self {
            data_dir,
            tmpfs_lock: Mutex::new(()),
        }
    }

    /// Returns the directory of a run's disk-backed volumes, which may not exist.
    pub(super) fn disk_dir(&self, id: &RunId) -> PathBuf {
        self.data_dir.volumes().join(id.to_string())
    }

    /// Like [`Self::disk_dir`], but creates the directory if it is missing.
    pub(super) fn ensure_disk_dir(&self, id: &RunId) -> io::Result<PathBuf> {
        create_dir(&self.data_dir.volumes(), 0o700)?;
        let own = self.disk_dir(id);
        create_dir(&own, 0o700).map(|_new| own)
    }

    /// Creates the directory of a run's tmpfs volumes. If the agent cannot mount a tmpfs, the
    /// directory is on disk instead, and only the agent can access it.
    pub(super) fn ensure_tmpfs_dir(&self, id: &RunId) -> io::Result<PathBuf> {
        let _guard = self
            .tmpfs_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let root = self.data_dir.secret_volumes();
        create_dir(&root, 0o700)?;
        if !is_tmpfs(&root)? {
            let flags = MountFlags::NOSUID | MountFlags::NODEV;
            match mount("stoa", &root, "tmpfs", flags, c"mode=0700") {
                // The agent's status already reports the missing permission.
                Ok(()) | Err(Errno::PERM | Errno::ACCESS) => {}
                Err(error) => {
                    let path = root.display();
                    warn!(%error, "cannot mount a tmpfs at {path}; Secrets are stored on disk");
                }
            }
        }
        let own = root.join(id.to_string());
        create_dir(&own, 0o700).map(|_new| own)
    }

    /// Removes a run's volumes after unmounting everything in them. Idempotent.
    pub(super) fn remove(&self, id: &RunId) -> io::Result<()> {
        unmount_and_remove(&self.disk_dir(id))?;
        self.remove_tmpfs_dir(id)
    }

    /// Leaves of a run's volumes what a reboot would leave: the data on disk, and no mounts.
    pub(super) fn unmount(&self, id: &RunId) -> io::Result<()> {
        unmount_below(&self.disk_dir(id))?;
        self.remove_tmpfs_dir(id)
    }

    fn remove_tmpfs_dir(&self, id: &RunId) -> io::Result<()> {
        let _guard = self
            .tmpfs_lock
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let root = self.data_dir.secret_volumes();
        unmount_and_remove(&root.join(id.to_string()))?;
        let is_empty = fs::read_dir(&root).is_ok_and(|mut all| all.next().is_none());
        if is_empty {
            // The unmount fails harmlessly if the shared tmpfs is not mounted. The next run that
            // needs the tmpfs mounts it again.
            let _not_mounted = unmount(&root, UnmountFlags::NOFOLLOW);
        }
        Ok(())
    }

    /// Lists the runs that have volumes.
    pub(super) fn list_runs(&self) -> Vec<RunId> {
        let roots = [self.data_dir.volumes(), self.data_dir.secret_volumes()];
        let entries = roots.iter().filter_map(|root| fs::read_dir(root).ok());
        let names = entries.flatten().filter_map(Result::ok);
        let runs = names.filter_map(|entry| entry.file_name().to_str()?.parse::<RunId>().ok());
        let mut runs: Vec<RunId> = runs.collect();
        runs.sort();
        runs.dedup();
        runs
    }
}

/// Returns a warning that Secrets are stored on disk, if the agent lacks permission to mount a
/// tmpfs.
pub(crate) fn not_enforced() -> Option<String> {
    let refused = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC);
    matches!(refused, Err(Errno::PERM | Errno::ACCESS)).then(|| {
        "Secrets in memory: the agent may not mount a tmpfs, so Secret files are stored on its \
         disk while their task runs"
            .to_owned()
    })
}

/// Creates a directory with exactly this mode. Returns false if it already exists.
pub(super) fn create_dir(path: &Path, mode: u32) -> io::Result<bool> {
    match DirBuilder::new().mode(mode).create(path) {
        Ok(()) => {}
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(false),
        Err(error) => return Err(error),
    }
    fs::set_permissions(path, Permissions::from_mode(mode)).map(|()| true)
}

/// Returns true if this path is a mount point.
pub(super) fn is_mounted(path: &Path) -> io::Result<bool> {
    let table = fs::read("/proc/self/mountinfo")?;
    Ok(mounts_below(&table, path).iter().any(|point| point == path))
}

fn is_tmpfs(path: &Path) -> io::Result<bool> {
    let found = rustix::fs::statfs(path)?;
    Ok(u32::try_from(found.f_type).is_ok_and(|kind| kind == TMPFS_MAGIC))
}

/// Removes a directory tree. Unmounts everything in it first, so that mounted host files are not
/// deleted.
fn unmount_and_remove(dir: &Path) -> io::Result<()> {
    match fs::symlink_metadata(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => _ = found?,
    }
    unmount_below(dir)?;
    remove_tree(dir)
}

pub(super) fn unmount_below(dir: &Path) -> io::Result<()> {
    for _ in 0..MOUNTS_MAX {
        let table = fs::read("/proc/self/mountinfo")?;
        let Some(point) = mounts_below(&table, dir).into_iter().next() else {
            return Ok(());
        };
        unmount(&point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    let text = format!("{} still has mounts in it", dir.display());
    Err(io::Error::other(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_runs_and_removes_their_volumes_completely() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let paths = VolumeDirs::new(Arc::clone(&data_dir));
        assert!(paths.list_runs().is_empty());
        let id = RunId::new("u", 1).unwrap();
        let disk = paths.ensure_disk_dir(&id).unwrap();
        let beside = root.path().join("beside");
        fs::create_dir(&beside).unwrap();
        fs::write(beside.join("file"), "kept").unwrap();
        std::os::unix::fs::symlink(&beside, disk.join("link")).unwrap();
        let memory = paths.ensure_tmpfs_dir(&id).unwrap();
        fs::write(memory.join("secret"), "text").unwrap();
        assert_eq!(paths.list_runs(), std::slice::from_ref(&id));
        for _ in 0..2 {
            paths.remove(&id).unwrap();
            assert!(paths.list_runs().is_empty());
        }
        assert!(!memory.exists() && !disk.exists());
        assert!(!is_mounted(&data_dir.secret_volumes()).unwrap());
        assert_eq!(fs::read_to_string(beside.join("file")).unwrap(), "kept");
    }
}

//! The mounts that keep a command from the directories which all users of the host share.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::mounts::mount;
use crate::PrivateDirs;
use crate::confine::rootfs::{BindMount, MountSource, RootfsMount};

const SHARED_MEMORY: &str = "/dev/shm";

/// Where a command's `/dev/shm` is from.
#[derive(Clone, Copy, Debug)]
pub(super) enum SharedMemory<'a> {
    /// A tmpfs that ends with the command.
    Own,
    /// The run's volume, which its containers share.
    Volume(&'a Path),
    /// The host's. Such a Pod is in the host's IPC namespace too.
    Host,
}

impl PrivateDirs {
    /// Returns the mounts of the run's directories, and of what stays visible below them.
    pub(super) fn mounts(
        &self,
        shared_memory: SharedMemory<'_>,
        working_dir: &Path,
        read_only: bool,
    ) -> Vec<RootfsMount> {
        let temporary = |at: &Path, path: &Path, read_only| {
            let source = BindMount {
                read_only,
                has_mount_points: true,
                is_temporary: true,
                ..BindMount::from_path(path)
            };
            mount(at, MountSource::Bind(source))
        };
        let replaced = self.replaced.iter();
        let mut mounts = Vec::from_iter(replaced.map(|(at, own)| temporary(at, own, read_only)));
        let at = Path::new(SHARED_MEMORY);
        mounts.extend(match shared_memory {
            SharedMemory::Own => Some(mount(at, MountSource::SharedMemory)),
            SharedMemory::Volume(path) => Some(temporary(at, path, false)),
            SharedMemory::Host => None,
        });

        let mut visible = BTreeSet::from_iter(self.owned.iter().cloned());
        let covered = mounts.iter();
        visible.extend(covered.filter_map(|mount| outermost_entry(&mount.at, working_dir)));
        mounts.extend(visible.into_iter().map(|path| {
            let source = BindMount {
                read_only,
                only_directory: true,
                follows: true,
                ..BindMount::from_path(&path)
            };
            mount(path, MountSource::Bind(source))
        }));

        if !matches!(shared_memory, SharedMemory::Host) {
            mounts.push(mount("/dev/mqueue", MountSource::MessageQueues));
        }
        mounts
    }

    /// Whether a file at this path would be in a directory of the run's own.
    pub(super) fn hides(&self, path: &Path, working_dir: &Path) -> bool {
        let mut entries = self.replaced.iter().map(|(at, _)| at);
        entries.any(|at| {
            outermost_entry(at, path).is_some_and(|entry| {
                !self.owned.contains(&entry) && !working_dir.starts_with(&entry)
            })
        })
    }

    /// Whether the run has a directory of its own at exactly this path.
    pub(super) fn replaces(&self, path: &Path) -> bool {
        path == Path::new(SHARED_MEMORY) || self.replaced.iter().any(|(at, _)| at == path)
    }
}

/// Returns the entry of `dir` that `path` is in. Root mounts it, so mounting `path` itself would
/// bypass the permissions of the directories between the two.
fn outermost_entry(dir: &Path, path: &Path) -> Option<PathBuf> {
    let first = path.strip_prefix(dir).ok()?.components().next()?;
    Some(dir.join(Path::new(&first).file_name()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_hidden_unless_it_is_beside_the_working_directory_or_the_users() {
        let dirs = PrivateDirs {
            replaced: vec![("/tmp".into(), "/run/TMP".into())],
            owned: vec!["/tmp/own".into()],
        };
        for (file, is_hidden) in [
            ("/tmp/job.out", true),
            ("/tmp/logs/job.out", true),
            ("/tmp/project/job.out", false),
            ("/tmp/own/job.out", false),
            ("/home/job.out", false),
            ("job.out", false),
        ] {
            let found = dirs.hides(Path::new(file), Path::new("/tmp/project/a"));
            assert_eq!(found, is_hidden, "{file}");
        }
    }

    #[test]
    fn only_the_outermost_directory_of_a_path_is_mounted() {
        for (path, expected) in [
            ("/tmp/a/b/c", Some("/tmp/a")),
            ("/tmp/./a/", Some("/tmp/a")),
            ("/tmp", None),
            ("/tmp/.", None),
            ("/tmp/../tmp/a", None),
            ("/tmpfs/a", None),
        ] {
            let found = outermost_entry(Path::new("/tmp"), Path::new(path));
            assert_eq!(found.as_deref(), expected.map(Path::new), "{path}");
        }
    }
}

//! Measures a run's files: its writable layers, sandbox, logs and `emptyDir`s, and those that it has deleted
//! but keeps open.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::rc::Rc;

use rustix::io::Errno;
use stoa_runtime::RunId;
use stoa_runtime::disk_space::DiskShortage;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::journal::journal_path;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::kernel::procs::{self, ProcStat};
use stoa_runtime::edge::process::{cgroup, kill};

/// Bounds the time and the memory of a periodic measurement.
const FILES_MAX: u64 = 2_000_000;

/// A directory with a longer path is reached through a descriptor, because paths end at 4,096 bytes.
const PATH_BYTES_MAX: usize = 3_000;

/// What files use of the agent's file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileUsage {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
    /// Whether some files were left out for lack of descriptors or memory.
    pub(super) is_partial: bool,
}

impl FileUsage {
    pub(super) const fn amount(self, of: DiskShortage) -> u64 {
        match of {
            DiskShortage::Space => self.bytes,
            DiskShortage::Inodes => self.inodes,
        }
    }

    pub(super) fn add(&mut self, file: &Metadata) {
        self.bytes = self.bytes.saturating_add(file.blocks().saturating_mul(512));
        self.inodes += 1;
    }
}

/// The host's processes that keep a deleted file open. All runs of one measurement share the scan,
/// which takes place only if one of them has no cgroups.
#[derive(Debug, Default)]
pub(crate) struct DeletedFileHolders(OnceCell<Vec<ProcStat>>);

impl DeletedFileHolders {
    /// Returns the processes of a run that may keep a deleted file open.
    fn of_run(&self, dir: &RunDir) -> Option<Vec<i32>> {
        let spec = dir.spec().ok()??;
        if let Some(group) = spec.cgroups.first() {
            return Some(cgroup::pids(group));
        }
        let started = dir.started().ok()??;
        let holders = self.0.get_or_init(|| {
            let mut all = procs::list().unwrap_or_default();
            all.retain(|process| deleted_descriptors(process.pid).next().is_some());
            all
        });
        Some(kill::members_among(holders, &spec, &started))
    }
}

/// Measures up to [`FILES_MAX`] files of a run.
pub(crate) fn run_files(
    data_dir: &AgentDataDir,
    id: &RunId,
    holders: &DeletedFileHolders,
) -> FileUsage {
    measure_run(data_dir, id, holders, FILES_MAX)
}

/// Measures all files of a run. A lower bound would not do for comparing it with other runs.
pub(super) fn all_run_files(
    data_dir: &AgentDataDir,
    id: &RunId,
    holders: &DeletedFileHolders,
) -> FileUsage {
    measure_run(data_dir, id, holders, u64::MAX)
}

/// Measures the files in directories, on the file system of the first.
pub(super) fn files_below(dirs: Vec<PathBuf>) -> FileUsage {
    FileWalk::on_device_of(dirs.first()).finish(dirs, u64::MAX)
}

fn measure_run(
    data_dir: &AgentDataDir,
    id: &RunId,
    holders: &DeletedFileHolders,
    files_max: u64,
) -> FileUsage {
    let sandbox = data_dir.sandbox(id);
    let mut walk = FileWalk::on_device_of(Some(&sandbox));
    let device = walk.device;
    let pids = holders.of_run(&data_dir.run(id)).into_iter().flatten();
    for found in pids.flat_map(|pid| deleted_files(pid, device)) {
        if walk.linked.insert(found.ino()) {
            walk.usage.add(&found);
        }
    }
    let volumes = data_dir.volumes().join(id.to_string());
    let dir = data_dir.run(id);
    // The records of a pilot have what its earlier indexes have left. Its limit is that of one index.
    let records = if journal_path(&dir).exists() {
        dir.writable_layers()
    } else {
        dir.path().to_path_buf()
    };
    walk.finish(vec![records, volumes, sandbox], files_max)
}

/// Does not follow symlinks. Skips other mounted file systems, because they have their own sizes.
#[derive(Default)]
struct FileWalk {
    device: Option<u64>,
    /// The inodes that may be found again.
    linked: BTreeSet<u64>,
    usage: FileUsage,
}

impl FileWalk {
    fn on_device_of(dir: Option<&PathBuf>) -> Self {
        Self {
            device: dir.and_then(|dir| Some(fs::symlink_metadata(dir).ok()?.dev())),
            ..Self::default()
        }
    }

    fn finish(mut self, dirs: Vec<PathBuf>, files_max: u64) -> FileUsage {
        // Each directory has the descriptor at which its path starts, if it needs one.
        let mut dirs = Vec::from_iter(dirs.into_iter().map(|dir| (dir, None)));
        while let Some((mut dir, mut start)) = dirs.pop() {
            if dir.as_os_str().len() > PATH_BYTES_MAX {
                // With the dot, only a directory is opened.
                let Some(opened) = self.check(File::open(dir.join("."))) else {
                    continue;
                };
                dir = format!("/proc/self/fd/{}", opened.as_raw_fd()).into();
                start = Some(Rc::new(opened));
            }
            for entry in self
                .check(fs::read_dir(&dir))
                .into_iter()
                .flatten()
                .flatten()
            {
                let found = self.check(entry.metadata());
                let Some(found) = found.filter(|found| Some(found.dev()) == self.device) else {
                    continue;
                };
                if found.is_dir() {
                    dirs.push((entry.path(), start.clone()));
                } else if found.nlink() > 1 && !self.linked.insert(found.ino()) {
                    continue;
                }
                self.usage.add(&found);
                if self.usage.inodes >= files_max {
                    return self.usage;
                }
            }
        }
        self.usage
    }

    /// Most errors mean that a file was deleted in the meantime, or that a mount is broken.
    fn check<T>(&mut self, result: io::Result<T>) -> Option<T> {
        let errno = result.as_ref().err().and_then(Errno::from_io_error);
        self.usage.is_partial |= matches!(errno, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM));
        result.ok()
    }
}

/// Returns the open files of a process that have no name, on `device` or in a container's writable layer.
fn deleted_files(pid: i32, device: Option<u64>) -> impl Iterator<Item = Metadata> {
    let is_in_layer = move |own: u64| {
        let [root, host] = [&*format!("/proc/{pid}/root/"), "/"]
            .map(|path| fs::metadata(path).ok().map(|it| it.dev()));
        root == Some(own) && root != host
    };
    deleted_descriptors(pid).filter_map(move |path| {
        let found = fs::metadata(path).ok()?;
        (found.nlink() == 0 && (Some(found.dev()) == device || is_in_layer(found.dev())))
            .then_some(found)
    })
}

/// Returns the entries of `/proc/PID/fd` whose files were deleted.
fn deleted_descriptors(pid: i32) -> impl Iterator<Item = PathBuf> {
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.filter_map(|entry| {
        // Reading the link does not wait for a network file system, as following it may.
        let target = fs::read_link(entry.path()).ok()?;
        let is_deleted = target.as_os_str().as_bytes().ends_with(b" (deleted)");
        is_deleted.then(|| entry.path())
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use stoa_runtime::{RunSpec, Started};

    use super::*;

    #[test]
    fn a_deleted_file_counts_while_it_is_open() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"data").unwrap();
        let own = file.metadata().unwrap();
        let has_it = |device| {
            deleted_files(std::process::id().cast_signed(), device).any(|it| it.ino() == own.ino())
        };
        assert!(has_it(Some(own.dev())));
        assert!(!has_it(None));
    }

    #[test]
    fn files_count_however_long_their_path_is() {
        let root = tempfile::tempdir().unwrap();
        let top = root.path().join("top");
        let outer = root.path().join("outer");
        fs::create_dir(&top).unwrap();
        for _ in 0..40 {
            fs::create_dir(&outer).unwrap();
            fs::rename(&top, outer.join("d".repeat(250))).unwrap();
            fs::rename(&outer, &top).unwrap();
        }
        assert_eq!(files_below(vec![top]).inodes, 40);
    }

    #[test]
    fn a_run_without_cgroups_is_charged_for_its_deleted_files() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let mut file = tempfile::tempfile_in(root.path()).unwrap();
        file.write_all(&vec![1; 1 << 20]).unwrap();
        file.sync_all().unwrap();
        let own = procs::stat(std::process::id().cast_signed()).unwrap();
        for (uid, session, is_charged) in [("own", own.session, true), ("other", i32::MAX, false)] {
            let id = RunId::new(uid, 0).unwrap();
            let started = Started {
                pid: session,
                ticks: 0,
                at_us: 0,
            };
            data_dir.run(&id).create(&RunSpec::default()).unwrap();
            data_dir.run(&id).write_pid(&started).unwrap();
            fs::create_dir(data_dir.sandbox(&id)).unwrap();
            let usage = run_files(&data_dir, &id, &DeletedFileHolders::default());
            assert_eq!(usage.bytes >= 1 << 20, is_charged, "{uid}: {usage:?}");
        }
    }
}

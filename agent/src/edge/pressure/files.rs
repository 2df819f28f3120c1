//! Measures a run's files: its writable layers, sandbox, logs and `emptyDir`s, and those that it has deleted
//! but keeps open.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;

use runtime::RunId;
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::process::cgroup;

/// Bounds the time and the memory of one measurement.
const FILES_MAX: u64 = 2_000_000;

/// What files use of the agent's file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FileUsage {
    pub(crate) bytes: u64,
    pub(crate) inodes: u64,
}

impl FileUsage {
    fn add(&mut self, file: &Metadata) {
        self.bytes = self.bytes.saturating_add(file.blocks().saturating_mul(512));
        self.inodes += 1;
    }
}

/// Does not follow symlinks. Skips other mounted file systems, because they have their own sizes.
pub(crate) fn run_files(data_dir: &AgentDataDir, id: &RunId) -> FileUsage {
    let sandbox = data_dir.sandbox(id);
    let volumes = data_dir.volumes().join(id.to_string());
    let device = fs::symlink_metadata(&sandbox).map(|top| top.dev()).ok();
    let mut dirs = vec![data_dir.run(id).path().to_path_buf(), volumes, sandbox];
    let mut usage = FileUsage::default();
    let mut linked = BTreeSet::new();
    let cgroups = data_dir
        .run(id)
        .spec()
        .ok()
        .flatten()
        .map(|spec| spec.cgroups);
    let pids = cgroups
        .iter()
        .flatten()
        .take(1)
        .flat_map(|group| cgroup::pids(group));
    for found in pids.flat_map(|pid| deleted_files(pid, device)) {
        if linked.insert(found.ino()) {
            usage.add(&found);
        }
    }
    while let Some(dir) = dirs.pop() {
        // The directory may have been deleted in the meantime.
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Some(found) = entry.metadata().ok().filter(|it| Some(it.dev()) == device) else {
                continue;
            };
            if found.is_dir() {
                dirs.push(entry.path());
            } else if found.nlink() > 1 && !linked.insert(found.ino()) {
                continue;
            }
            usage.add(&found);
            if usage.inodes >= FILES_MAX {
                return usage;
            }
        }
    }
    usage
}

/// Returns the open files of a process that have no name, on `device` or in a container's writable layer.
fn deleted_files(pid: i32, device: Option<u64>) -> impl Iterator<Item = Metadata> {
    let is_in_layer = move |own: u64| {
        let [root, host] = [&*format!("/proc/{pid}/root/"), "/"]
            .map(|path| fs::metadata(path).ok().map(|it| it.dev()));
        root == Some(own) && root != host
    };
    let descriptors = fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.filter_map(move |entry| {
        // Reading the link does not wait for a network file system, as following it may.
        let target = fs::read_link(entry.path()).ok()?;
        let is_deleted = target.as_os_str().as_bytes().ends_with(b" (deleted)");
        let found = is_deleted.then(|| fs::metadata(entry.path()))?.ok()?;
        (found.nlink() == 0 && (Some(found.dev()) == device || is_in_layer(found.dev())))
            .then_some(found)
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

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
}

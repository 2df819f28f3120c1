//! Measures free disk space and removes files under disk pressure.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};

use stoa_manifests::kinds::{RemovedFiles, RemovedFilesKind};
use tracing::{info, warn};

use super::data_dir::{AgentDataDir, remove_tree};
use super::remove_if_present;
use super::run::RunDir;
use super::segments::log_name_of;
use crate::RunId;
use crate::disk_space::FilesystemStats;

/// Returns the size and free space of the file system that contains `path`.
pub fn measure(path: &Path) -> io::Result<FilesystemStats> {
    let found = rustix::fs::statvfs(path)?;
    Ok(FilesystemStats {
        bytes: found.f_blocks.saturating_mul(found.f_frsize),
        free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        inodes: found.f_files,
        free_inodes: found.f_ffree,
    })
}

/// Removes files from the fetch cache until `enough` returns true.
pub fn clear_fetch_cache(data_dir: &AgentDataDir, enough: impl Fn() -> bool) {
    for path in cached_files(data_dir) {
        if enough() {
            return;
        }
        match fs::remove_file(&path) {
            Ok(()) => info!("low disk space: removed a file from the fetch cache"),
            Err(error) => warn!(%error, "cannot remove {}", path.display()),
        }
    }
}

/// Lists the files in the fetch cache, oldest first. They are safe to delete because they can be
/// downloaded again.
fn cached_files(data_dir: &AgentDataDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(data_dir.fetch_cache())
        .into_iter()
        .flatten()
        .flatten();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    found.sort_by_cached_key(|path| fs::metadata(path).and_then(|file| file.modified()).ok());
    found
}

/// Removes a part of a run's files, and keeps the record of that for the next agent process.
pub fn remove_run_files(
    data_dir: &AgentDataDir,
    id: &RunId,
    removal: RemovedFiles,
    has_ended: bool,
) -> io::Result<()> {
    let records = data_dir.run(id);
    let sandbox = data_dir.sandbox(id);
    let kind = removal.kind;
    remove_with_record(&records, removal, || match kind {
        RemovedFilesKind::Sandbox => clear_except_logs(&sandbox),
        RemovedFilesKind::Logs => remove_logs(&sandbox, records.path(), has_ended),
    })
}

/// Calls `remove`, and keeps the record of that for the next agent process.
pub fn remove_with_record(
    records: &RunDir,
    removal: RemovedFiles,
    remove: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let recorded = records.record_removal(removal.clone());
    let removed = remove();
    // On a full disk, the record only fits after the removal.
    let recorded = recorded.or_else(|_disk_full| records.record_removal(removal));
    removed.and(recorded)
}

/// Lists the log segments in a sandbox, except the active ones of a run that has not ended.
pub fn removable_logs(sandbox: &Path, has_ended: bool) -> impl Iterator<Item = DirEntry> + use<> {
    let entries = fs::read_dir(sandbox).into_iter().flatten().flatten();
    entries.filter(move |entry| {
        let name = entry.file_name();
        let is_active = name.to_str().and_then(log_name_of) == name.to_str();
        is_log(entry) && (has_ended || !is_active)
    })
}

/// The time index of an active segment stays, so that a reader sees how many segments are missing.
fn remove_logs(sandbox: &Path, records: &Path, has_ended: bool) -> io::Result<()> {
    for entry in removable_logs(sandbox, has_ended) {
        remove_if_present(&entry.path())?;
        remove_if_present(&records.join(format!("{}.times", entry.file_name().display())))?;
    }
    Ok(())
}

/// Returns the names of a run's logs, derived from the names of the time index files in `records`.
pub(super) fn log_names(records: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(records).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some(log_name_of(name.strip_suffix(".times")?)?.to_owned())
    });
    names.collect()
}

fn is_log(entry: &DirEntry) -> bool {
    let name = entry.file_name();
    name.to_str().and_then(log_name_of).is_some()
        && entry.file_type().is_ok_and(|kind| !kind.is_dir())
}

/// Removes everything from a sandbox except the logs.
pub fn clear_except_logs(sandbox: &Path) -> io::Result<()> {
    let entries = fs::read_dir(sandbox).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| !is_log(entry)) {
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    use super::*;
    use crate::RunSpec;

    fn names(dir: &Path) -> String {
        let entries = fs::read_dir(dir).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        Vec::from_iter(BTreeSet::from_iter(names)).join(" ")
    }

    #[test]
    fn the_fetch_cache_is_cleared_until_there_is_enough_space() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let cache = data_dir.fetch_cache();
        fs::create_dir(&cache).unwrap();
        for name in ["a", "b", "c"] {
            fs::write(cache.join(name), "text").unwrap();
        }
        let count = || fs::read_dir(&cache).unwrap().count();
        clear_fetch_cache(&data_dir, || count() <= 1);
        assert_eq!(count(), 1);
    }

    #[test]
    fn a_removal_takes_only_its_kind_of_files_and_is_recorded() {
        use RemovedFilesKind::{Logs, Sandbox};
        for (kind, has_ended, left) in [
            (Sandbox, true, "stdout stdout.1"),
            (Logs, true, "dir.stdout stdout.txt"),
            (Logs, false, "dir.stdout stdout stdout.txt"),
        ] {
            let root = tempfile::tempdir().unwrap();
            let data_dir = AgentDataDir::open(root.path()).unwrap();
            let id = RunId::new("u", 0).unwrap();
            let sandbox = data_dir.sandbox(&id);
            data_dir.run(&id).create(&RunSpec::default()).unwrap();
            fs::create_dir_all(sandbox.join("dir.stdout/deep")).unwrap();
            for name in ["stdout", "stdout.1", "stdout.txt"] {
                fs::write(sandbox.join(name), "text").unwrap();
            }

            let removal = RemovedFiles {
                kind,
                at: Time(Timestamp::UNIX_EPOCH),
                message: "full".to_owned(),
            };
            for _ in 0..2 {
                remove_run_files(&data_dir, &id, removal.clone(), has_ended).unwrap();
            }
            assert_eq!(names(&sandbox), left);
            assert_eq!(data_dir.run(&id).removals().unwrap(), [removal]);
        }
    }
}

//! Measures free disk space and reclaims space under disk pressure.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use tracing::{info, warn};

use super::data_dir::{AgentDataDir, remove_tree};
use super::segments::{LogSegments, log_name_of};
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

/// A candidate for deletion.
struct ReclaimCandidate {
    /// Time of last use.
    last_used: SystemTime,
    id: RunId,
    kind: ReclaimKind,
}

enum ReclaimKind {
    /// The sandbox files of a finished task, except its logs.
    SandboxFiles,
    /// A rotated log segment.
    Segment(LogSegments, u32),
}

/// Deletes files to free disk space until `enough` returns true. Deletes the fetch cache first,
/// then the sandbox files of finished tasks, then rotated log segments. Within each group, the
/// oldest files go first.
///
/// The files of deleted tasks are not handled here, because the task manager removes them earlier.
pub fn reclaim(data_dir: &AgentDataDir, enough: impl Fn() -> bool) {
    for path in cached_files(data_dir) {
        if enough() {
            return;
        }
        match fs::remove_file(&path) {
            Ok(()) => info!("low disk space: removed a file from the fetch cache"),
            Err(error) => warn!(%error, "cannot remove {}", path.display()),
        }
    }
    let ids = list_runs(data_dir).unwrap_or_else(|error| {
        warn!(%error, "cannot list runs to reclaim disk space");
        Vec::new()
    });
    for list in [sandbox_candidates, segment_candidates] {
        let mut items: Vec<ReclaimCandidate> =
            ids.iter().flat_map(|id| list(data_dir, id)).collect();
        items.sort_by_key(|item| item.last_used);
        for ReclaimCandidate { id, kind, .. } in items {
            if enough() {
                return;
            }
            let removed = match &kind {
                ReclaimKind::SandboxFiles => clear_except_logs(&data_dir.sandbox(&id)),
                ReclaimKind::Segment(segments, number) => {
                    segments.remove(*number).map(|_was_there| ())
                }
            };
            let kind = match kind {
                ReclaimKind::SandboxFiles => "the sandbox files of a finished task",
                ReclaimKind::Segment(..) => "a rotated log segment",
            };
            match removed {
                Ok(()) => info!(run = %id, "low disk space: removed {kind}"),
                Err(error) => warn!(run = %id, %error, "cannot remove {kind}"),
            }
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

fn list_runs(data_dir: &AgentDataDir) -> io::Result<Vec<RunId>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(data_dir.root().join("tasks"))? {
        found.extend(
            entry?
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok()),
        );
    }
    Ok(found)
}

fn sandbox_candidates(data_dir: &AgentDataDir, id: &RunId) -> Vec<ReclaimCandidate> {
    let records = data_dir.run(id);
    // Skip a run whose exit has not been reported yet, because the servers may still query that
    // run.
    let is_over = records.is_reported().unwrap_or(false);
    let end = records.exit().ok().flatten();
    let is_empty = non_log_entries(&data_dir.sandbox(id)).next().is_none();
    match end {
        Some(end) if is_over && !is_empty => vec![ReclaimCandidate {
            last_used: SystemTime::UNIX_EPOCH
                + Duration::from_micros(end.finished_us.unsigned_abs()),
            id: id.clone(),
            kind: ReclaimKind::SandboxFiles,
        }],
        Some(_) | None => vec![],
    }
}

fn segment_candidates(data_dir: &AgentDataDir, id: &RunId) -> Vec<ReclaimCandidate> {
    let sandbox = data_dir.sandbox(id);
    let records = data_dir.run(id);
    let mut found = Vec::new();
    for name in log_names(records.path()) {
        let segments = LogSegments::new(&sandbox, records.path(), &name);
        for number in segments.numbers().unwrap_or_default() {
            let written =
                fs::metadata(segments.rotated(number)).and_then(|segment| segment.modified());
            found.extend(written.ok().map(|last_used| ReclaimCandidate {
                last_used,
                id: id.clone(),
                kind: ReclaimKind::Segment(segments.clone(), number),
            }));
        }
    }
    found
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

/// Lists everything in a sandbox except log segments.
fn non_log_entries(sandbox: &Path) -> impl Iterator<Item = DirEntry> {
    let is_output = |entry: &DirEntry| {
        let name = entry.file_name();
        name.to_str().and_then(log_name_of).is_some()
    };
    let entries = fs::read_dir(sandbox).into_iter().flatten().flatten();
    entries.filter(move |entry| !is_output(entry))
}

/// Removes everything from a sandbox except the logs.
pub fn clear_except_logs(sandbox: &Path) -> io::Result<()> {
    for entry in non_log_entries(sandbox) {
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
    use std::cell::Cell;

    use super::*;
    use crate::{ExitCause, RunExit, RunSpec};

    /// Creates a run with a rotated segment, an active segment and a task file.
    fn run(data_dir: &AgentDataDir, uid: &str, age_s: u64, is_over: bool) -> RunId {
        let id = RunId::new(uid, 0).unwrap();
        let records = data_dir.run(&id);
        let sandbox = data_dir.sandbox(&id);
        records.create(&RunSpec::default()).unwrap();
        fs::create_dir_all(sandbox.join("dir/deep")).unwrap();
        for name in ["stdout", "stdout.1", "stdout.txt"] {
            fs::write(sandbox.join(name), "text").unwrap();
        }
        fs::write(records.path().join("stdout.1.times"), "").unwrap();
        let at = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000 - age_s);
        let date = |path: &Path| {
            let file = fs::File::options().write(true).open(path).unwrap();
            file.set_modified(at).unwrap();
        };
        date(&sandbox.join("stdout.1"));
        if is_over {
            let end = RunExit::without_start(ExitCause::Forgotten, 1_000 - age_s.cast_signed());
            records.write_exit(&end).unwrap();
            records.mark_reported().unwrap();
        }
        id
    }

    fn remaining_files(data_dir: &AgentDataDir, id: &RunId) -> Vec<String> {
        let entries = fs::read_dir(data_dir.sandbox(id)).unwrap();
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn fetch_cache_is_reclaimed_first() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let id = run(&data_dir, "old", 200, true);
        fs::create_dir(data_dir.fetch_cache()).unwrap();
        for name in ["a", "b"] {
            fs::write(data_dir.fetch_cache().join(name), "text").unwrap();
        }
        let requested = Cell::new(0);
        reclaim(&data_dir, || requested.replace(requested.get() + 1) == 2);
        assert_eq!(fs::read_dir(data_dir.fetch_cache()).unwrap().count(), 0);
        assert_eq!(remaining_files(&data_dir, &id).len(), 4);
    }

    #[test]
    fn finished_sandboxes_are_reclaimed_before_logs_oldest_first() {
        const ALL: &[&str] = &["dir", "stdout", "stdout.1", "stdout.txt"];
        const LOGS: &[&str] = &["stdout", "stdout.1"];
        const LAST: &[&str] = &["stdout"];
        const UNROTATED: &[&str] = &["dir", "stdout", "stdout.txt"];
        // For each number of removals: the remaining files of an old finished run, a recently
        // finished run and a running one.
        let table = [
            (0, ALL, ALL, ALL),
            (1, LOGS, ALL, ALL),
            (2, LOGS, LOGS, ALL),
            (3, LOGS, LOGS, UNROTATED),
            (4, LAST, LOGS, UNROTATED),
            (9, LAST, LAST, UNROTATED),
        ];
        for (removals, old, young, living) in table {
            let root = tempfile::tempdir().unwrap();
            let data_dir = AgentDataDir::open(root.path()).unwrap();
            let ids = [
                run(&data_dir, "old", 200, true),
                run(&data_dir, "young", 100, true),
                run(&data_dir, "living", 300, false),
            ];
            let requested = Cell::new(0);
            reclaim(&data_dir, || {
                requested.replace(requested.get() + 1) == removals
            });
            let found = ids.map(|id| remaining_files(&data_dir, &id));
            assert_eq!(found, [old, young, living], "{removals}");
        }
    }
}

//! Measures free disk space and reclaims space under disk pressure.

use std::collections::BTreeSet;
use std::fs::{self, DirEntry};
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use tracing::{info, warn};

use super::data_dir::{AgentDataDir, remove_tree};
use super::segments::{LogSegments, output_of};
use crate::disk_space::FilesystemStats;
use crate::task::RunId;

/// Returns the size and free space of the file system that contains `path`.
pub(crate) fn measure(path: &Path) -> io::Result<FilesystemStats> {
    let found = rustix::fs::statvfs(path)?;
    Ok(FilesystemStats {
        bytes: found.f_blocks.saturating_mul(found.f_frsize),
        free_bytes: found.f_bavail.saturating_mul(found.f_frsize),
        files: found.f_files,
        free_files: found.f_ffree,
    })
}

/// A candidate for deletion.
struct ReclaimCandidate {
    /// Time of last use.
    at: SystemTime,
    id: RunId,
    kind: ReclaimKind,
}

enum ReclaimKind {
    /// The sandbox files of a finished task, except its logs.
    Leftovers,
    /// A rotated log segment.
    Segment(LogSegments, u32),
}

/// Deletes files until `enough` returns true: first the fetch cache, then the sandbox files of
/// finished tasks, then rotated log segments, oldest first in each group. Files of deleted tasks
/// are not covered, because the task manager removes those earlier.
pub(crate) fn reclaim(home: &AgentDataDir, enough: impl Fn() -> bool) {
    for path in cached_files(home) {
        if enough() {
            return;
        }
        match fs::remove_file(&path) {
            Ok(()) => info!("low disk space: removed a file from the fetch cache"),
            Err(error) => warn!(%error, "cannot remove {}", path.display()),
        }
    }
    let ids = runs(home).unwrap_or_else(|error| {
        warn!(%error, "cannot list runs to reclaim disk space");
        Vec::new()
    });
    for list in [leftovers, segments] {
        let mut items: Vec<ReclaimCandidate> = ids.iter().flat_map(|id| list(home, id)).collect();
        items.sort_by_key(|item| item.at);
        for ReclaimCandidate { id, kind, .. } in items {
            if enough() {
                return;
            }
            let removed = match &kind {
                ReclaimKind::Leftovers => clear(&home.sandbox(&id)),
                ReclaimKind::Segment(segments, number) => {
                    segments.remove(*number).map(|_was_there| ())
                }
            };
            let kind = match kind {
                ReclaimKind::Leftovers => "the sandbox files of a finished task",
                ReclaimKind::Segment(..) => "a rotated log segment",
            };
            match removed {
                Ok(()) => info!(run = %id, "low disk space: removed {kind}"),
                Err(error) => warn!(run = %id, %error, "cannot remove {kind}"),
            }
        }
    }
}

/// Lists the fetch cache, oldest first. Its files can be downloaded again.
fn cached_files(home: &AgentDataDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(home.fetch_cache())
        .into_iter()
        .flatten()
        .flatten();
    let mut found: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    found.sort_by_cached_key(|path| fs::metadata(path).and_then(|file| file.modified()).ok());
    found
}

fn runs(home: &AgentDataDir) -> io::Result<Vec<RunId>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(home.root().join("tasks"))? {
        found.extend(
            entry?
                .file_name()
                .to_str()
                .and_then(|name| name.parse().ok()),
        );
    }
    Ok(found)
}

fn leftovers(home: &AgentDataDir, id: &RunId) -> Vec<ReclaimCandidate> {
    let records = home.run(id);
    // Skip a run whose exit has not been reported yet, because the servers may still query it.
    let is_over = records.is_reported().unwrap_or(false);
    let ended = fs::metadata(records.path().join("exit")).and_then(|end| end.modified());
    let is_empty = non_log_entries(&home.sandbox(id)).next().is_none();
    match ended {
        Ok(at) if is_over && !is_empty => vec![ReclaimCandidate {
            at,
            id: id.clone(),
            kind: ReclaimKind::Leftovers,
        }],
        Ok(_) | Err(_) => vec![],
    }
}

fn segments(home: &AgentDataDir, id: &RunId) -> Vec<ReclaimCandidate> {
    let (sandbox, records) = (home.sandbox(id), home.run(id));
    let mut found = Vec::new();
    for name in outputs(records.path()) {
        let segments = LogSegments::new(&sandbox, records.path(), &name);
        for number in segments.numbers().unwrap_or_default() {
            let written =
                fs::metadata(segments.rotated(number)).and_then(|segment| segment.modified());
            found.extend(written.ok().map(|at| ReclaimCandidate {
                at,
                id: id.clone(),
                kind: ReclaimKind::Segment(segments.clone(), number),
            }));
        }
    }
    found
}

/// Returns the names of a run's logs, found through their time indexes.
fn outputs(records: &Path) -> BTreeSet<String> {
    let entries = fs::read_dir(records).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok()?;
        Some(output_of(name.strip_suffix(".times")?)?.to_owned())
    });
    names.collect()
}

/// Lists everything in a sandbox except log segments.
fn non_log_entries(sandbox: &Path) -> impl Iterator<Item = DirEntry> {
    let is_output = |entry: &DirEntry| {
        let name = entry.file_name();
        name.to_str().and_then(output_of).is_some()
    };
    let entries = fs::read_dir(sandbox).into_iter().flatten().flatten();
    entries.filter(move |entry| !is_output(entry))
}

/// Removes everything from a sandbox except the logs.
pub(crate) fn clear(sandbox: &Path) -> io::Result<()> {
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
    use std::time::Duration;

    use super::*;
    use crate::task::{ExitCause, RunExit, RunSpec};

    /// Creates a run with a rotated segment, an active segment and a task file.
    fn run(home: &AgentDataDir, uid: &str, age_s: u64, is_over: bool) -> RunId {
        let id = RunId::new(uid, 0).unwrap();
        let (records, sandbox) = (home.run(&id), home.sandbox(&id));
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
            let end = RunExit::without_start(ExitCause::Forgotten, 1);
            records.write_end(&end).unwrap();
            records.mark_reported().unwrap();
            date(&records.path().join("exit"));
        }
        id
    }

    fn left(home: &AgentDataDir, id: &RunId) -> Vec<String> {
        let entries = fs::read_dir(home.sandbox(id)).unwrap();
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn copies_of_fetched_files_go_first() {
        let root = tempfile::tempdir().unwrap();
        let home = AgentDataDir::open(root.path()).unwrap();
        let id = run(&home, "old", 200, true);
        fs::create_dir(home.fetch_cache()).unwrap();
        for name in ["a", "b"] {
            fs::write(home.fetch_cache().join(name), "text").unwrap();
        }
        let requested = Cell::new(0);
        reclaim(&home, || requested.replace(requested.get() + 1) == 2);
        assert_eq!(fs::read_dir(home.fetch_cache()).unwrap().count(), 0);
        assert_eq!(left(&home, &id).len(), 4);
    }

    #[test]
    fn leftovers_of_ended_tasks_go_before_logs_and_the_oldest_first() {
        const ALL: &[&str] = &["dir", "stdout", "stdout.1", "stdout.txt"];
        const LOGS: &[&str] = &["stdout", "stdout.1"];
        const LAST: &[&str] = &["stdout"];
        const OWN: &[&str] = &["dir", "stdout", "stdout.txt"];
        // For each number of removals: the remaining files of an old finished run, a recently
        // finished run and a running one.
        let table = [
            (0, ALL, ALL, ALL),
            (1, LOGS, ALL, ALL),
            (2, LOGS, LOGS, ALL),
            (3, LOGS, LOGS, OWN),
            (4, LAST, LOGS, OWN),
            (9, LAST, LAST, OWN),
        ];
        for (removals, old, young, living) in table {
            let root = tempfile::tempdir().unwrap();
            let home = AgentDataDir::open(root.path()).unwrap();
            let ids = [
                run(&home, "old", 200, true),
                run(&home, "young", 100, true),
                run(&home, "living", 300, false),
            ];
            let requested = Cell::new(0);
            reclaim(&home, || requested.replace(requested.get() + 1) == removals);
            let found = ids.map(|id| left(&home, &id));
            assert_eq!(found, [old, young, living], "{removals}");
        }
    }
}

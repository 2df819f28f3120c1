//! The runs of deleted tasks that the agent keeps because the rows of a RunHistory name them.
//!
//! They move below `kept/`, so that the agent's start and its periodic scans do not see them:
//!
//! - `tasks/RUN` and `sandboxes/RUN`: the run's records and sandbox, where [`AgentDataDir`] still finds them
//! - `histories/UID/head.json`: a [`KeptHistory`]
//! - `histories/UID/RUN`: an empty file for each run of that history
//!
//! A run is marked first, then its sandbox moves, and then its records. Each step is durable before the
//! next. So after a crash, a run is either kept and marked, or the agent recovers it and repeats the steps.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use serde::{Deserialize, Serialize};
use stoa_manifests::wire::HistoryHead;
use tracing::warn;

use super::data_dir::{AgentDataDir, remove_tree};
use super::{remove_if_present, sync_dir, write_atomic};
use crate::RunId;

const HEAD_FILE: &str = "head.json";

/// A history for which the agent keeps runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptHistory {
    /// Its head.
    pub head: HistoryHead,
    /// The id of the last cluster that was seen to have it.
    pub cluster: String,
}

/// The runs whose files are being served. A reader opens files by their path as it goes, so these runs
/// must not move.
#[derive(Debug, Default)]
pub struct RunReaders(Mutex<Vec<Weak<RunId>>>);

impl RunReaders {
    /// Keeps a run in its place until the result is dropped.
    pub fn pin(&self, id: RunId) -> Arc<RunId> {
        let pin = Arc::new(id);
        self.pins().push(Arc::downgrade(&pin));
        pin
    }

    fn pins(&self) -> MutexGuard<'_, Vec<Weak<RunId>>> {
        let mut pins = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pins.retain(|pin| pin.strong_count() > 0);
        pins
    }

    /// Renames a directory of a run, if it exists. Returns false if the run is pinned.
    fn rename(&self, id: &RunId, from: &Path, to: &Path) -> io::Result<bool> {
        let pins = self.pins();
        if pins.iter().filter_map(Weak::upgrade).any(|pin| *pin == *id) {
            return Ok(false);
        }
        if from.try_exists()? {
            fs::rename(from, to)?;
        }
        Ok(true)
    }
}

/// Records durably that these runs belong to a history, and which cluster has that.
pub fn mark(data_dir: &AgentDataDir, history: &KeptHistory, runs: &[RunId]) -> io::Result<()> {
    let dir = history_dir(data_dir, &history.head)?;
    if read_history(&dir).as_ref() != Some(history) {
        ensure_dir(&data_dir.kept())?;
        ensure_dir(&histories_dir(data_dir))?;
        ensure_dir(&dir)?;
        write_atomic(&dir.join(HEAD_FILE), &serde_json::to_vec(history)?)?;
    }
    for id in runs {
        File::create(dir.join(id.to_string()))?;
    }
    sync_dir(&dir)
}

/// Moves marked runs below `kept/`, and returns those that are there now. The others need another call.
pub fn keep(data_dir: &AgentDataDir, mut runs: Vec<RunId>) -> io::Result<Vec<RunId>> {
    if runs.is_empty() {
        return Ok(runs);
    }
    for id in &runs {
        if let Err(error) = data_dir.run(id).discard_launch_files() {
            warn!(run = %id, %error, "cannot remove the files that a kept run does not need");
        }
    }
    for parent in ["sandboxes", "tasks"] {
        let from = data_dir.root().join(parent);
        let to = data_dir.kept().join(parent);
        ensure_dir(&to)?;
        runs.retain(|id| {
            let name = id.to_string();
            let moved = data_dir
                .readers
                .rename(id, &from.join(&name), &to.join(&name));
            moved.unwrap_or_else(|error| {
                warn!(run = %id, %error, "cannot move the run to {}", to.display());
                false
            })
        });
        sync_dir(&to)?;
        sync_dir(&from)?;
    }
    runs.iter().for_each(|id| data_dir.forget(id));
    Ok(runs)
}

/// Lists the kept runs.
pub fn list(data_dir: &AgentDataDir) -> impl Iterator<Item = RunId> + use<> {
    runs_in(&data_dir.kept().join("tasks"))
}

/// Lists the directories of the histories, for [`read_history`].
pub fn history_dirs(data_dir: &AgentDataDir) -> Vec<PathBuf> {
    let entries = fs::read_dir(histories_dir(data_dir)).into_iter().flatten();
    entries.flatten().map(|entry| entry.path()).collect()
}

/// Reads the record in a history's directory.
pub fn read_history(dir: &Path) -> Option<KeptHistory> {
    serde_json::from_slice(&fs::read(dir.join(HEAD_FILE)).ok()?).ok()
}

/// Removes at most `runs_max` runs of a history, and after the last one its record. Returns how many
/// runs that were.
pub fn remove(data_dir: &AgentDataDir, head: &HistoryHead, runs_max: usize) -> io::Result<usize> {
    let dir = history_dir(data_dir, head)?;
    let mut count = 0;
    let mut failure = None;
    for id in runs_in(&dir).take(runs_max) {
        let marker = dir.join(id.to_string());
        // One run that cannot be removed must not keep the others.
        match data_dir
            .remove(&id)
            .and_then(|()| remove_if_present(&marker))
        {
            Ok(()) => count += 1,
            Err(error) => failure = Some(error),
        }
    }
    if let Some(error) = failure {
        return Err(error);
    }
    if runs_in(&dir).next().is_none() {
        remove_tree(&dir)?;
    }
    Ok(count)
}

fn runs_in(dir: &Path) -> impl Iterator<Item = RunId> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn histories_dir(data_dir: &AgentDataDir) -> PathBuf {
    data_dir.kept().join("histories")
}

/// The uid comes from a server, and must not lead out of the data directory.
fn history_dir(data_dir: &AgentDataDir, head: &HistoryHead) -> io::Result<PathBuf> {
    if RunId::new(&head.uid, 0).is_none() {
        let message = format!("{:?} is not a valid uid", head.uid);
        return Err(io::Error::new(ErrorKind::InvalidInput, message));
    }
    Ok(histories_dir(data_dir).join(&head.uid))
}

/// Creates a directory durably, unless it exists.
fn ensure_dir(path: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
        Ok(()) => path.parent().map_or(Ok(()), sync_dir),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RunSpec;

    fn history(uid: &str) -> KeptHistory {
        let head = HistoryHead {
            uid: uid.to_owned(),
            ..HistoryHead::default()
        };
        let cluster = "1".to_owned();
        KeptHistory { head, cluster }
    }

    fn create_runs(data_dir: &AgentDataDir, count: u32) -> Vec<RunId> {
        let runs = Vec::from_iter((0..count).map(|attempt| RunId::new("u", attempt).unwrap()));
        for id in &runs {
            data_dir.run(id).create(&RunSpec::default()).unwrap();
            fs::create_dir(data_dir.sandbox(id)).unwrap();
            fs::write(data_dir.sandbox(id).join("stdout"), "text").unwrap();
        }
        runs
    }

    #[test]
    fn a_kept_run_is_found_until_its_history_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let runs = create_runs(&data_dir, 3);
        let history = history("h");
        for _repeated in 0..2 {
            mark(&data_dir, &history, &runs).unwrap();
            assert_eq!(keep(&data_dir, runs.clone()).unwrap(), runs);
        }
        assert_eq!(runs_in(&root.path().join("tasks")).count(), 0);
        assert_eq!(runs_in(&data_dir.sandboxes()).count(), 0);
        assert!(data_dir.run(&runs[0]).spec().unwrap().is_some());
        assert!(data_dir.sandbox(&runs[0]).join("stdout").exists());

        assert_eq!(remove(&data_dir, &history.head, 2).unwrap(), 2);
        let dirs = history_dirs(&data_dir);
        assert_eq!(read_history(&dirs[0]).as_ref(), Some(&history));
        assert_eq!(remove(&data_dir, &history.head, 2).unwrap(), 1);
        assert_eq!(list(&data_dir).count(), 0);
        assert!(history_dirs(&data_dir).is_empty());
        assert!(runs.iter().all(|id| !data_dir.sandbox(id).exists()));
    }

    #[test]
    fn a_run_does_not_move_while_it_is_read() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        let runs = create_runs(&data_dir, 2);
        mark(&data_dir, &history("h"), &runs).unwrap();

        let pin = data_dir.readers.pin(runs[0].clone());
        let log = data_dir.sandbox(&runs[0]).join("stdout");
        assert_eq!(keep(&data_dir, runs.clone()).unwrap(), runs[1..]);
        assert!(log.exists());
        drop(pin);
        assert_eq!(keep(&data_dir, runs.clone()).unwrap(), runs);
    }

    #[test]
    fn a_uid_that_is_a_path_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let data_dir = AgentDataDir::open(root.path()).unwrap();
        assert!(mark(&data_dir, &history("../../pki"), &[]).is_err());
        assert!(remove(&data_dir, &history("../../pki").head, 1).is_err());
    }
}

//! Finds the files of one run of a pilot's index.

use std::path::{Path, PathBuf};
use std::{fs, io};

use axum::http::StatusCode;
use stoa_manifests::kinds::{RemovedFiles, RemovedFilesKind};
use stoa_runtime::edge::files::journal::{JournaledRun, JournaledRuns};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::pilot::IndexRunId;
use tokio::task::spawn_blocking;

/// Why a run's files cannot be sent.
#[derive(Debug, thiserror::Error)]
pub(super) enum IndexFilesError {
    #[error("the agent has no record of this run of the index; it may have been collected")]
    UnknownRun,
    #[error("the agent has removed the run's files for lack of disk space")]
    Removed,
    #[error("cannot find the run's files: {0}")]
    Unreadable(#[from] io::Error),
}

/// Returns the directory with a run's files, or `None` if it has left none.
pub(super) async fn locate(
    dir: RunDir,
    sandbox: PathBuf,
    id: IndexRunId,
) -> Result<Option<PathBuf>, (StatusCode, String)> {
    let found = spawn_blocking(move || find(&dir, sandbox, id)).await;
    let found = found.unwrap_or_else(|error| Err(io::Error::from(error).into()));
    found.map_err(|error| {
        let status = match error {
            IndexFilesError::UnknownRun => StatusCode::NOT_FOUND,
            IndexFilesError::Removed => StatusCode::GONE,
            IndexFilesError::Unreadable(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, format!("{error}\n"))
    })
}

fn find(
    dir: &RunDir,
    sandbox: PathBuf,
    id: IndexRunId,
) -> Result<Option<PathBuf>, IndexFilesError> {
    if dir.removed_index_files()?.contains(&id) {
        return Err(IndexFilesError::Removed);
    }
    // The journal is long, so it is read last.
    let moved = dir.index_files(id);
    if moved.try_exists()? {
        return Ok(Some(moved));
    }

    let run = find_run(dir, id)?.ok_or(IndexFilesError::UnknownRun)?;
    if run.output_end.is_none() {
        let is_sandbox = |removal: &RemovedFiles| removal.kind == RemovedFilesKind::Sandbox;
        // Such a record may also be about the files of other runs.
        if dir.has_exit()? && dir.removals()?.iter().any(is_sandbox) && is_empty(&sandbox) {
            return Err(IndexFilesError::Removed);
        }
        return Ok(Some(sandbox));
    }
    // The run may have ended since the first look.
    Ok(moved.try_exists()?.then_some(moved))
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).into_iter().flatten().next().is_none()
}

fn find_run(dir: &RunDir, id: IndexRunId) -> io::Result<Option<JournaledRun>> {
    let Some(mut journal) = JournaledRuns::open(dir)? else {
        return Ok(None);
    };
    let mut found = None;
    let running = journal.read(|run| {
        if run.id == id {
            found = Some(run);
        }
    })?;
    Ok(running.filter(|run| run.id == id).or(found))
}

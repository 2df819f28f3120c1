//! The version of the agent's data directory, and the numbered steps that raise it.
//!
//! The file `data-version` has the number of the last completed step. Releases up to 0.5.0 did not
//! write it. A step may be killed at any point, and is then repeated. Supervisors of the last
//! release keep running meanwhile, so a step must not replace a record that they write.
//!
//! To change a format, add a file and append its step to [`STEPS`]. Never reorder the table.

mod checkpoints;
mod container_histories;
mod image_names;
mod kill_records;
mod kubelet_port;
mod record_files;
mod shrunk_volumes;
mod volume_records;

pub(crate) mod last_release;
mod old_supervisors;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::{is_disk_full, write_atomic};
use tracing::{info, warn};

const VERSION_FILE: &str = "data-version";

/// Step n turns version n - 1 into version n.
const STEPS: &[Step] = &[
    record_files::STEP,
    kill_records::STEP,
    checkpoints::STEP,
    container_histories::STEP,
    image_names::STEP,
    volume_records::STEP,
    shrunk_volumes::STEP,
    kubelet_port::STEP,
];

const CURRENT_VERSION: usize = STEPS.len();

struct Step {
    name: &'static str,
    /// Idempotent, and its changes are durable on return. It skips records that are corrupt.
    migrate: fn(&AgentDataDir) -> io::Result<()>,
}

/// Why an agent's data directory cannot be brought to the current version.
#[derive(Debug, thiserror::Error)]
pub enum AgentMigrationError {
    /// Another process has the directory's lock.
    #[error("another agent is running with it")]
    Locked,
    /// A later release has written the directory, which is left untouched.
    #[error(
        "its data has version {0}, and this release reads versions up to {CURRENT_VERSION}; run \
         the later release that wrote it, or join again with an empty --data-dir"
    )]
    LaterVersion(usize),
    /// The version file has this text instead of a number.
    #[error("its file {VERSION_FILE} must hold a number, not {0:?}; restore that file")]
    InvalidVersion(String),
    /// These runs have a supervisor that this release cannot direct. The directory is left untouched.
    #[error(
        "a release before 0.5.0 started these runs, and they still run: {}. Wait until they \
         have ended, or stop this host's tasks with `stoa agent shutdown`",
        .0.join(", ")
    )]
    OldSupervisors(Vec<String>),
    /// A step failed. The next start repeats it.
    #[error("step {step} of its migration ({name}) failed")]
    Step {
        /// The step's number.
        step: usize,
        /// The step's name.
        name: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The directory cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Locks a data directory, which is created if necessary, and brings it to the current version.
pub(crate) fn open(root: &Path) -> Result<AgentDataDir, AgentMigrationError> {
    // Taking the lock creates files, which a later release's directory must not get.
    read_version(root)?;
    let is_new = is_new(root)?;
    let data_dir = match AgentDataDir::open(root) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => {
            return Err(AgentMigrationError::Locked);
        }
        opened => opened?,
    };

    // The previous holder of the lock may have changed the version.
    let version = read_version(root)?;
    if version == 0 && is_new {
        write_version(root, CURRENT_VERSION)?;
        return Ok(data_dir);
    }
    if version == 0 {
        let runs = old_supervisors::list_runs(&data_dir)?;
        if !runs.is_empty() {
            return Err(AgentMigrationError::OldSupervisors(runs));
        }
    }

    for (step, &Step { name, migrate }) in (1..).zip(STEPS).skip(version) {
        info!(step, name, "migration started");
        migrate(&data_dir).map_err(|source| AgentMigrationError::Step { step, name, source })?;
        match write_version(root, step) {
            // Only a running agent frees space. Its next start repeats the step.
            Err(error) if is_disk_full(&error) => {
                warn!(%error, "cannot record the version of the data directory");
            }
            written => written?,
        }
    }
    Ok(data_dir)
}

/// Returns a directory's version, unless it is later than the current one. Writes nothing.
pub(crate) fn read_version(root: &Path) -> Result<usize, AgentMigrationError> {
    let text = match fs::read_to_string(root.join(VERSION_FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        read => read?,
    };
    match text.trim().parse() {
        Ok(version) if version <= CURRENT_VERSION => Ok(version),
        Ok(version) => Err(AgentMigrationError::LaterVersion(version)),
        Err(_) => Err(AgentMigrationError::InvalidVersion(text)),
    }
}

fn write_version(root: &Path, version: usize) -> io::Result<()> {
    write_atomic(&root.join(VERSION_FILE), format!("{version}\n").as_bytes())
}

/// Whether the directory has no data. It may be a mount point, and `stoa up` may have locked it.
fn is_new(root: &Path) -> io::Result<bool> {
    let is_not_data = |path: &PathBuf| path.ends_with("lock") || path.ends_with("lost+found");
    Ok(list_dir(root)?.iter().all(is_not_data))
}

/// Returns the entries of a directory, which may not exist.
fn list_dir(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// Returns the runs that have this record in a file of its own, as all had up to release 0.4.0.
fn runs_with_file(data_dir: &AgentDataDir, name: &str) -> io::Result<Vec<RunDir>> {
    let mut paths = list_dir(&data_dir.root().join("tasks"))?;
    paths.retain(|path| path.join(name).is_file());
    paths.sort();
    Ok(paths.into_iter().map(RunDir::new).collect())
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

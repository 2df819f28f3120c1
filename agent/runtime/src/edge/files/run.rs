//! The on-disk records of one run, shared by the agent and the supervisor.
//!
//! - `spec.json`: the checkpointed spec
//! - `claim`: which process may start the run
//! - `pid`: the command's process
//! - `killing`: the reason and deadline of a kill
//! - `exit`: the exit status
//! - `reported`: the servers have the final status
//! - `removals.json`: the files that the agent removed for lack of disk space
//!
//! A run that is more than a plain command also has `plans.json` (how to start each process) and
//! `members/NAME.json` (the status of each process). For such a run, `pid` names the supervisor,
//! which stops the processes in order.
//!
//! Usually all of them are in one file (`run/storage.rs`). The file `paused` names the freezer
//! cgroup while the run is frozen. The file `entered` marks an exec in a run without cgroups.
//!
//! Only the directory's creation (before anything starts) and the exit status are always fsynced.
//! After a reboot, any other record may be missing, corrupt or outdated (`run/reboot.rs`). If a
//! directory from an earlier boot has no exit status, its run may have started.
//!
//! Space for the later records is preallocated before the run starts, so that a full disk cannot
//! prevent stopping, finishing or deleting the run.

mod directives;
mod leftovers;
mod names;
mod reboot;
mod record_file;
mod storage;

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use stoa_manifests::kinds::RemovedFiles;

use self::names::{
    CLAIM, ENTERED, EXIT, KILL, PID, PLANS, PREPARED, PROBES, REMOVALS, REPORTED, SPEC,
};
use self::record_file::RecordSnapshot;
use super::{remove_if_present, replace_json, sync_dir};
use crate::container_spec::{PreparedResources, ProcessPlan, ProcessRecord, RunContainers};
use crate::edge::files::unless_corrupt;
use crate::edge::kernel::procs;
use crate::pilot::IndexRunId;
use crate::{ExitCause, Kill, RunExit, RunSpec, Started};

/// The entries of a run's directory that change when the run starts, gets a kill record or is released.
pub const RUN_STATE_FILES: &[&str] = &[record_file::FILE_NAME, PID, KILL];

/// Records which process decided whether a run starts: either a supervisor that starts the run, or
/// the agent that forbids the start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RunClaim {
    /// PID of the claiming process.
    pub pid: i32,
    /// Start time of the claiming process, in clock ticks since boot.
    pub ticks: u64,
    /// True if the claim prevents the run from starting.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub forbids: bool,
    /// True once the supervisor has recorded the exit and may have moved on to another run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_released: bool,
}

impl RunClaim {
    /// Returns a claim by the current process, to start the run or to forbid its start.
    pub fn for_current_process(forbids: bool) -> io::Result<Self> {
        let pid = rustix::process::getpid().as_raw_nonzero().get();
        let ticks = procs::stat(pid)?.start_ticks;
        Ok(Self {
            pid,
            ticks,
            forbids,
            is_released: false,
        })
    }

    /// Returns true if the claiming process supervises the run for as long as it is alive.
    pub const fn names_supervisor(&self) -> bool {
        !self.forbids && !self.is_released
    }
}

/// The record of a frozen (paused) run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct FreezeRecord {
    /// The freezer cgroup that contains the run's processes.
    pub(crate) group: PathBuf,
    /// The original cgroup, if the processes were moved in order to freeze them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) origin: Option<PathBuf>,
    /// The PID and start time of the agent that froze the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) agent: Option<(i32, u64)>,
}

/// The record directory of one run, and its slots if it is a [`Self::snapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunDir(PathBuf, Option<RecordSnapshot>);

impl RunDir {
    /// Names a directory, which may not exist.
    pub const fn new(path: PathBuf) -> Self {
        Self(path, None)
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns the file that usually has all records.
    pub(crate) fn record_path(&self) -> PathBuf {
        self.0.join(record_file::FILE_NAME)
    }

    /// Returns the directory of the containers' writable layers.
    pub fn writable_layers(&self) -> PathBuf {
        self.0.join("changes")
    }

    /// Returns the directory with the files of the run's batch script.
    pub(crate) fn script_dir(&self) -> PathBuf {
        self.0.join("job")
    }

    /// Returns the directory with the files that a pilot's index has left in the sandbox. It exists
    /// only once that run has ended, and only if it has left any.
    pub fn index_files(&self, id: IndexRunId) -> PathBuf {
        self.all_index_files()
            .join(format!("{}.{}", id.index, id.run))
    }

    /// Returns the parent of those directories. It exists only once an index has left a file.
    pub(crate) fn all_index_files(&self) -> PathBuf {
        self.0.join("indexes")
    }

    /// Creates the directory, unless it exists.
    pub(crate) fn ensure_dir(&self) -> io::Result<()> {
        match fs::create_dir(&self.0) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created,
        }
    }

    /// Creates the run's directory and checkpoints the spec. The directory entry is durable on
    /// return.
    pub fn create(&self, spec: &RunSpec) -> io::Result<()> {
        self.write_checkpoint(spec)?;
        self.0.parent().map_or(Ok(()), sync_dir)
    }

    /// Like [`Self::create`], but the caller must sync the parent directory.
    pub(super) fn write_checkpoint(&self, spec: &RunSpec) -> io::Result<()> {
        match fs::create_dir(&self.0) {
            Err(e) if e.kind() == ErrorKind::AlreadyExists && !self.has_spec()? => {}
            other => other?,
        }
        self.preallocate(spec)?;
        self.write_record(SPEC, spec)
    }

    /// Removes the checkpoint, without which no supervisor starts the run.
    pub(crate) fn remove_checkpoint(&self) -> io::Result<()> {
        self.remove(SPEC)
    }

    /// Reads the checkpoint.
    pub fn spec(&self) -> io::Result<Option<RunSpec>> {
        self.read(SPEC)
    }

    /// Reads the checkpoint. Returns an empty spec if it is missing or corrupt.
    pub fn spec_or_default(&self) -> io::Result<RunSpec> {
        Ok(unless_corrupt(self.spec())?.flatten().unwrap_or_default())
    }

    fn has_spec(&self) -> io::Result<bool> {
        Ok(unless_corrupt(self.spec())?.flatten().is_some())
    }

    /// Reads the claim. Returns `None` while any supervisor may still start the run.
    pub fn read_claim(&self) -> io::Result<Option<RunClaim>> {
        self.read(CLAIM)
    }

    /// Records that the supervisor with this claim is done with the run.
    pub(crate) fn mark_released(&self, claim: &RunClaim) -> io::Result<()> {
        let released = RunClaim {
            is_released: true,
            ..*claim
        };
        self.write_record(CLAIM, &released)
    }

    /// Records the run's start.
    pub fn write_pid(&self, started: &Started) -> io::Result<()> {
        self.write_record(PID, started)
    }

    /// Reads the run's start. Returns `None` before it.
    pub fn started(&self) -> io::Result<Option<Started>> {
        self.read(PID)
    }

    /// Writes the launch plans. Call it before the supervisor starts. The plans' environment
    /// variables may contain secrets.
    pub fn write_plans(&self, plans: &[ProcessPlan]) -> io::Result<()> {
        self.write_record(PLANS, &plans)
    }

    /// Reads the launch plans. Returns `None` for a plain command.
    pub fn plans(&self) -> io::Result<Option<Vec<ProcessPlan>>> {
        self.read(PLANS)
    }

    /// Returns true if the run has launch plans, that is, if it is not a plain command.
    pub fn has_plans(&self) -> io::Result<bool> {
        self.has(PLANS)
    }

    /// Creates the directory for per-process records.
    pub fn ensure_process_dir(&self) -> io::Result<()> {
        match fs::create_dir(self.0.join(PROCESS_DIR)) {
            Err(e) if e.kind() != ErrorKind::AlreadyExists => Err(e),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// Reads the status of the named process. Returns `None` before its first start.
    pub fn process_record(&self, process: &str) -> io::Result<Option<ProcessRecord>> {
        self.read(&process_record_path(process)?)
    }

    /// Replaces the status of the named process.
    pub fn write_process_record(&self, process: &str, progress: &ProcessRecord) -> io::Result<()> {
        self.write_record(&process_record_path(process)?, progress)
    }

    /// Creates the stdin FIFOs of containers with `stdin: true`.
    pub fn create_stdin_fifos(&self, pod: &RunContainers) -> io::Result<()> {
        let processes = pod.containers.iter().map(|process| &process.spec);
        for container in processes.filter(|container| container.stdin == Some(true)) {
            process_record_path(&container.name)?;
            self.ensure_process_dir()?;
            let path = self.stdin_fifo(&container.name);
            match mknodat(CWD, &path, FileType::Fifo, Mode::from_raw_mode(0o600), 0) {
                Ok(()) | Err(Errno::EXIST) => {}
                Err(e) => return Err(e.into()),
            }
        }
        Ok(())
    }

    /// Returns the path of a process's stdin FIFO, which may not exist.
    pub fn stdin_fifo(&self, process: &str) -> PathBuf {
        self.0.join(PROCESS_DIR).join(format!("{process}.stdin"))
    }

    /// Returns the path of a process's failure marker. The agent creates this file when it kills
    /// the process because of a failure. The exit then counts as failed, whatever the exit code.
    /// The supervisor removes the file.
    pub fn failure_marker(&self, process: &str) -> PathBuf {
        self.0.join(PROCESS_DIR).join(format!("{process}.fault"))
    }

    /// Records that the run has processes that are not its supervisor's descendants. The file is
    /// empty, so it needs no disk space.
    pub(crate) fn mark_entered(&self) -> io::Result<()> {
        fs::write(self.0.join(ENTERED), "")
    }

    /// Returns true after [`Self::mark_entered`].
    pub(crate) fn was_entered(&self) -> bool {
        self.0.join(ENTERED).exists()
    }

    /// Writes the exit record, which is durable on return.
    pub fn write_exit(&self, end: &RunExit) -> io::Result<()> {
        self.write_durably(EXIT, EXIT, end)
    }

    /// Like [`Self::write_exit`], for a run whose supervisor may be writing its own exit record at
    /// the same time. The two must not share a temporary file.
    pub(crate) fn write_exit_concurrently(&self, end: &RunExit) -> io::Result<()> {
        self.write_durably(EXIT, "exit.inferred", end)
    }

    /// Reads the exit record. Returns `None` until the run has ended.
    pub fn exit(&self) -> io::Result<Option<RunExit>> {
        self.read(EXIT)
    }

    /// Returns true if the run has an exit record, even a corrupt one.
    pub fn has_exit(&self) -> io::Result<bool> {
        self.has(EXIT)
    }

    /// Returns true if the run has a record of its start, even a corrupt one.
    pub(super) fn has_started(&self) -> io::Result<bool> {
        self.has(PID)
    }

    /// Returns true if the run has exited or its directory no longer exists.
    pub fn is_finished(&self) -> io::Result<bool> {
        Ok(!self.0.exists() || self.exit()?.is_some())
    }

    /// Records the freezer cgroup, before the run is frozen.
    pub(crate) fn write_paused(&self, paused: &FreezeRecord) -> io::Result<()> {
        replace_json(&self.0.join(PAUSED_FILE), serde_json::to_vec(paused)?)
    }

    /// Reads the freeze record, if the run is frozen.
    pub(crate) fn paused(&self) -> io::Result<Option<FreezeRecord>> {
        self.read(PAUSED_FILE)
    }

    /// Returns true while the run is frozen.
    pub fn is_paused(&self) -> bool {
        self.0.join(PAUSED_FILE).exists()
    }

    /// Removes the freeze record.
    pub(crate) fn clear_paused(&self) -> io::Result<()> {
        remove_if_present(&self.0.join(PAUSED_FILE))
    }

    /// Records a kill. Call it before any signal is sent.
    pub fn write_kill(&self, kill: &Kill) -> io::Result<()> {
        self.write_record(KILL, kill)
    }

    /// Makes the kill record durable, if there is one.
    pub(crate) fn sync_kill_record(&self) -> io::Result<()> {
        self.sync(KILL)
    }

    /// Reads the kill in progress.
    pub fn kill_record(&self) -> io::Result<Option<Kill>> {
        self.read(KILL)
    }

    /// Records that the servers have the final status. The run of a deleted task may be gone by now.
    pub fn mark_reported(&self) -> io::Result<()> {
        match self.write_record(REPORTED, &true) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            written => written,
        }
    }

    /// Returns true if the servers have the final status.
    pub fn is_reported(&self) -> io::Result<bool> {
        Ok(self.read::<bool>(REPORTED)?.unwrap_or(false))
    }

    /// Reads the latest removal of each kind of the run's files.
    pub fn removals(&self) -> io::Result<Vec<RemovedFiles>> {
        let removals = unless_corrupt(self.read(REMOVALS))?;
        Ok(removals.flatten().unwrap_or_default())
    }

    pub(super) fn record_removal(&self, removal: RemovedFiles) -> io::Result<()> {
        let mut removals = self.removals()?;
        removals.retain(|earlier| earlier.kind != removal.kind);
        removals.push(removal);
        self.write_durably(REMOVALS, REMOVALS, &removals)
    }

    /// Reads the resources that were prepared for the run before it started.
    pub fn prepared(&self) -> io::Result<Option<PreparedResources>> {
        self.read(PREPARED)
    }

    /// Records the prepared resources, which may contain secrets.
    pub fn write_prepared(&self, prepared: &PreparedResources) -> io::Result<()> {
        self.write_record(PREPARED, prepared)
    }

    /// Reads the probe results of the run's processes.
    pub fn probe_state<T: DeserializeOwned>(&self) -> io::Result<Option<T>> {
        self.read(PROBES)
    }

    /// Saves the probe results for the next agent process.
    pub fn write_probe_state(&self, health: &impl Serialize) -> io::Result<()> {
        self.write_record(PROBES, health)
    }

    /// Permanently forbids the run's start and writes its exit record. Returns false if a
    /// supervisor claimed the run first.
    pub fn abort_before_start(
        &self,
        spec: &RunSpec,
        cause: ExitCause,
        now_us: i64,
    ) -> io::Result<bool> {
        if !self.has_spec()? {
            self.create(spec)?;
        }
        if !self.claim(&RunClaim::for_current_process(true)?)? {
            return Ok(false);
        }
        self.write_exit(&RunExit::without_start(cause, now_us))
            .map(|()| true)
    }
}

const PAUSED_FILE: &str = "paused";

const PROCESS_DIR: &str = "members";

/// Returns the relative path of a process's record. Validates the process name, because it comes
/// from the servers and must not lead outside the run's directory.
fn process_record_path(process: &str) -> io::Result<String> {
    if process.is_empty() || process.starts_with('.') || process.contains(['/', '\0']) {
        let message = format!("{process:?} is not a valid process name");
        return Err(io::Error::new(ErrorKind::InvalidInput, message));
    }
    Ok(format!("{PROCESS_DIR}/{process}.json"))
}

#[cfg(test)]
mod tests;

//! Recovery after an agent restart: reads the records of all runs and removes leftovers.

use std::fs;
use std::io;
use std::path::Path;

use tracing::{info, warn};

use super::cgroup::{self, Cgroups};
use super::downtime;
use super::follow::{self, readable, unless_full};
use super::{freezer, kill};
use crate::edge::files::data_dir::AgentDataDir;
use crate::edge::files::run::{RunClaim, RunDir};
use crate::edge::files::tree;
use crate::edge::kernel::clock;
use crate::task::{DowntimeCause, RunDiskState, RunExit, RunId, RunSpec, lost, reinterpret_exit};

/// A run recovered from disk.
#[derive(Debug)]
pub(crate) struct RecoveredRun {
    pub(crate) id: RunId,
    pub(crate) spec: RunSpec,
    pub(crate) evidence: RunDiskState,
}

/// Recovers every run on disk, and determines the exit of those whose supervisor is dead. Call it
/// before starting any run.
pub(crate) fn runs(home: &AgentDataDir) -> io::Result<Vec<RecoveredRun>> {
    let absence = downtime::since(home.root())?;
    info!(?absence, "recovering runs from disk");
    let mut found = Vec::new();
    for entry in fs::read_dir(home.root().join("tasks"))? {
        let entry = entry?;
        let name = entry.file_name();
        if let Some(id) = name.to_str().and_then(|name| name.parse().ok()) {
            found.extend(recover_run(id, &RunDir::new(entry.path()), absence)?);
        }
    }
    downtime::record_start(home.root())?;
    Ok(found)
}

/// Recovers one run. Returns `None` if the agent died before writing its checkpoint, in which case
/// nothing was started.
fn recover_run(
    id: RunId,
    dir: &RunDir,
    absence: DowntimeCause,
) -> io::Result<Option<RecoveredRun>> {
    // Thaw the run. If the pressure persists, it will be paused again.
    if let Err(error) = freezer::resume(dir) {
        warn!(run = %id, %error, "cannot resume a paused run");
    }
    let spec = readable(dir.spec())?;
    let is_claim_lost = remove_damaged(dir)?;
    let is_given_up = absence == DowntimeCause::Rebooted || is_claim_lost;
    if !is_given_up && spec == Some(None) {
        discard(dir.path());
        return Ok(None);
    }
    let spec = spec.flatten().unwrap_or_default();
    let (claimed, kill, reported) = (dir.claimed()?, dir.killing()?, dir.is_reported()?);
    let end = match dir.end()? {
        Some(end) if reported || kill.is_some() => Some(end),
        Some(end) => Some(review(dir, &end, absence)?),
        None if is_given_up => Some(mark_lost(dir, &spec, absence)?),
        None if claimed.is_some() => follow::conclude(dir, absence)?,
        None => None,
    };
    if end.is_some() && dir.changes().exists() {
        // The writable layers are no longer accessible and may be large.
        discard(&dir.changes());
    }
    let since_us = end.as_ref().map(|end| clock::now_us() - end.finished_us);
    let evidence = RunDiskState {
        claimed: claimed.is_some(),
        started: dir.started()?,
        ended_for_ms: since_us.map_or(0, |us| u64::try_from(us / 1_000).unwrap_or(0)),
        end,
        kill,
        reported,
    };
    Ok(Some(RecoveredRun { id, spec, evidence }))
}

/// Removes corrupt records. Returns true if the claim was one of them, since it is then unknown
/// whether the run has a supervisor.
fn remove_damaged(dir: &RunDir) -> io::Result<bool> {
    let is_claim_lost = readable(dir.claimed())?.is_none();
    for (name, is_damaged) in [
        ("exit", readable(dir.end())?.is_none()),
        ("claim", is_claim_lost),
        ("pid", readable(dir.started())?.is_none()),
        ("killing", readable(dir.killing())?.is_none()),
        ("reported", readable(dir.is_reported())?.is_none()),
    ] {
        if is_damaged {
            warn!(run = %dir.path().display(), name, "removing a corrupt run record");
            fs::remove_file(dir.path().join(name))?;
        }
    }
    Ok(is_claim_lost)
}

/// Removes the leftovers of unknown or finished runs. Every host resource of a run is named after
/// it, so nothing else is touched. The resources, and what removes them:
///
/// - `tasks/RUN` and `sandboxes/RUN` in the data directory: this function if there is no
///   checkpoint, otherwise [`AgentDataDir::remove`];
/// - a cgroup per controller, plus a freezer cgroup while paused: this function;
/// - `networks/RUN`, with a namespace, an address and ports: `NetworkManager::collect_garbage`;
/// - `volumes/RUN` and `memory/RUN`, with mounts: `VolumeManager::run_maintenance`;
/// - `images/runs/RUN`, which pins images: `ImageManager::open`;
/// - `gpus/RUN`: `GpuAllocator::open`.
///
/// The namespaces and mounts of a run's processes disappear with them.
pub(crate) fn sweep(home: &AgentDataDir, cgroups: &Cgroups) -> io::Result<()> {
    let tasks = home.root().join("tasks");
    let is_known = |name: &str| tasks.join(name).exists();
    // A finished run needs no cgroup, but its supervisor may have been killed before removing it.
    let may_run = |name: &str| is_known(name) && !tasks.join(name).join("exit").exists();
    cgroup::clear(&cgroups.orphans(may_run));
    if let Some(home) = cgroups.parent() {
        freezer::clear(home);
    }
    for entry in fs::read_dir(home.sandboxes())? {
        let entry = entry?;
        if !is_known(&entry.file_name().to_string_lossy()) {
            discard(&entry.path());
        }
    }
    Ok(())
}

/// Removes leftover files. A failure is harmless and only logged.
fn discard(path: &Path) {
    if let Err(error) = tree::remove(path) {
        warn!(%error, "cannot remove {}", path.display());
    }
}

/// Marks a run as lost if its supervisor is dead or cannot be identified. It may already have
/// started, so it is not started again.
fn mark_lost(dir: &RunDir, spec: &RunSpec, absence: DowntimeCause) -> io::Result<RunExit> {
    let started = dir.started()?;
    if absence != DowntimeCause::Rebooted {
        kill::orphans(started.as_ref(), spec)?;
    }
    let claimed = RunClaim::for_current_process(true).and_then(|claim| dir.claim(&claim));
    unless_full(claimed, true)?;
    let end = lost(absence, started, clock::now_us());
    unless_full(dir.write_end(&end), ())?;
    Ok(end)
}

/// Reinterprets a supervisor's exit record given what happened while the agent was down. Persists
/// the result, because that information is gone after the next restart.
fn review(dir: &RunDir, end: &RunExit, absence: DowntimeCause) -> io::Result<RunExit> {
    let reviewed = reinterpret_exit(end.clone(), absence);
    if reviewed != *end {
        unless_full(dir.write_end(&reviewed), ())?;
    }
    Ok(reviewed)
}

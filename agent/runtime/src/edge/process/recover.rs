//! Recovery after an agent restart: reads the records of all runs and removes leftovers.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use tracing::{info, warn};

use super::cgroup::{self, Cgroups};
use super::follow;
use super::{downtime, freezer, interrupted, kill, prepare};
use crate::edge::files::data_dir::{AgentDataDir, remove_tree};
use crate::edge::files::run::{RunClaim, RunDir};
use crate::edge::files::tree;
use crate::edge::files::{unless_corrupt, unless_disk_full};
use crate::edge::kernel::clock;
use crate::{DowntimeCause, RunDiskState, RunExit, RunId, RunSpec, lost_exit, reinterpret_exit};

/// A run recovered from disk.
#[derive(Debug)]
pub struct RecoveredRun {
    /// The run.
    pub id: RunId,
    /// Its checkpoint, or an empty spec if that is lost.
    pub spec: RunSpec,
    /// What its other records show.
    pub disk_state: RunDiskState,
}

/// What the agent has found on disk.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The runs that have records.
    pub runs: Vec<RecoveredRun>,
    /// The file of each run whose directory had none. Only the servers know if such a run has started.
    pub empty_records: BTreeMap<RunId, PathBuf>,
}

/// Recovers every run on disk. For each run whose supervisor is dead, determines how the run
/// exited. Call this before starting any run.
pub fn recover_runs(data_dir: &AgentDataDir) -> io::Result<Recovery> {
    let downtime = downtime::detect(data_dir.root())?;
    info!(?downtime, "recovering runs from disk");
    let mut found = Recovery::default();
    for entry in fs::read_dir(data_dir.root().join("tasks"))? {
        let entry = entry?;
        let name = entry.file_name();
        let Some(id) = name.to_str().and_then(|name| name.parse::<RunId>().ok()) else {
            continue;
        };
        let dir = RunDir::new(entry.path());
        if let Some(run) = recover_run(id.clone(), &dir, downtime)? {
            found.runs.push(run);
        } else {
            let file = dir.record_path();
            warn!(run = %id, "removed the run, because {} was empty or missing", file.display());
            found.empty_records.insert(id, file);
        }
    }
    downtime::record_start(data_dir.root())?;
    Ok(found)
}

/// Lets the Pods that will start again do so in the agent's present directory and cgroups.
pub fn relocate_pods(data_dir: &AgentDataDir, cgroups: &Cgroups, runs: &mut [RecoveredRun]) {
    for run in runs.iter_mut().filter(|run| run.spec.is_resumable()) {
        let state = &run.disk_state;
        let is_stopped = !state.claimed && state.end.is_none() && state.kill.is_none();
        if is_stopped
            && let Err(error) = prepare::relocate(data_dir, &run.id, &mut run.spec, cgroups)
        {
            warn!(run = %run.id, %error, "cannot update the paths in the Pod's checkpoint");
        }
    }
}

/// Creates the cgroups that systemd has removed at the agent's stop. A supervisor of 0.5.0 cannot.
pub fn restore_cgroups(cgroups: &Cgroups, runs: &[RecoveredRun]) {
    let is_supervised =
        |run: &&RecoveredRun| run.disk_state.claimed && run.disk_state.end.is_none();
    for run in runs.iter().filter(is_supervised) {
        if cgroups.is_current(&run.spec.cgroups)
            && let Err(error) = cgroups.ensure_run(&run.spec)
        {
            warn!(run = %run.id, %error, "cannot create the run's cgroups again");
        }
    }
}

/// Makes the copy of an agent's directory forget the original's processes, cgroups and networks.
pub fn detach_copy(root: &Path) -> io::Result<()> {
    downtime::record_copy(root)?;
    // This has the key from which the names of the agent's bridge and rules are derived.
    remove_tree(&root.join("networks"))?;
    for entry in fs::read_dir(root.join("tasks")).into_iter().flatten() {
        let dir = RunDir::new(entry?.path());
        dir.clear_paused()?;
        if let Some(mut spec) = unless_corrupt(dir.spec())?.flatten() {
            spec.cgroups.clear();
            // Each agent finds the orphans of a run by this variable, and would kill the other's run.
            spec.env.insert("STOA_TASK_UID".to_owned(), clock::uuid()?);
            dir.replace_spec(&spec)?;
        }
    }
    Ok(())
}

/// Settles the runs that were stopped without their agent, before their mounts and networks are
/// removed. After a reboot, the next agent process does that.
pub fn release_stopped_runs(data_dir: &AgentDataDir) -> io::Result<()> {
    if downtime::detect(data_dir.root())? == DowntimeCause::Rebooted {
        return Ok(());
    }
    recover_runs(data_dir)?;
    interrupted::forget_preparations(data_dir)
}

/// Recovers one run. Returns `None` if the agent died before checkpointing the run, which means
/// that no process was started, or if the disk has lost its records.
fn recover_run(
    id: RunId,
    dir: &RunDir,
    downtime: DowntimeCause,
) -> io::Result<Option<RecoveredRun>> {
    // Thaw the run. If the host is still under resource pressure, the run will be frozen again.
    if let Err(error) = freezer::resume(dir) {
        warn!(run = %id, %error, "cannot resume a paused run");
    }
    let spec = unless_corrupt(dir.spec())?;
    let is_claim_lost = dir.remove_corrupt_records()?;
    let is_lost = downtime == DowntimeCause::Rebooted || is_claim_lost;
    if !is_lost && spec == Some(None) {
        discard(dir.path());
        return Ok(None);
    }
    let spec = spec.flatten();
    if downtime == DowntimeCause::Rebooted && spec.is_none() && dir.exit()?.is_none() {
        dir.discard_checkpoint()?;
        return Ok(Some(RecoveredRun {
            id,
            spec: RunSpec::default(),
            disk_state: RunDiskState::default(),
        }));
    }
    let spec = spec.unwrap_or_default();
    // After a reboot, even a Pod that had no supervisor yet has lost its mounts and its network.
    let is_host_reset = is_lost || downtime == DowntimeCause::Restarted;
    if interrupted::may_resume(dir, &spec)? && (is_host_reset || interrupted::is_interrupted(dir)?)
    {
        interrupted::reset(dir, downtime)?;
        dir.discard_stale_instances(&spec)?;
    }
    let claimed = dir.read_claim()?;
    let kill = dir.kill_record()?;
    let reported = dir.is_reported()?;
    let end = match dir.exit()? {
        Some(end) if reported || kill.is_some() => Some(end),
        Some(end) => Some(revise_exit(dir, &end, downtime)?),
        // If a Pod's supervisor has died just now, the run's monitor finds that out.
        None if interrupted::may_resume(dir, &spec)? => None,
        None if is_lost => Some(mark_lost(dir, &spec, downtime)?),
        None if claimed.is_some() => follow::resolve_exit(dir, downtime)?,
        None => None,
    };
    if end.is_some() && dir.writable_layers().exists() {
        // The writable layers are no longer accessible and may be large.
        discard(&dir.writable_layers());
    }
    let disk_state = RunDiskState {
        claimed: claimed.is_some(),
        started: dir.started()?,
        end,
        kill,
        reported,
    };
    Ok(Some(RecoveredRun {
        id,
        spec,
        disk_state,
    }))
}

/// Removes the leftovers of unknown or finished runs. Every host resource of a run is named after
/// the run, so unrelated resources are not touched. This list shows each resource and the function
/// that removes it:
///
/// - `tasks/RUN` and `sandboxes/RUN` in the data directory: this function if there is no
///   checkpoint, otherwise [`AgentDataDir::remove`];
/// - a cgroup per controller, plus a freezer cgroup while paused: this function;
/// - `networks/RUN`, with a namespace, an address and ports: `NetworkManager::collect_garbage`;
/// - `volumes/RUN` and `memory/RUN`, with mounts: `VolumeManager::run_maintenance`;
/// - `images/runs/RUN`, which pins images: `ImageManager::open`;
/// - `gpus/RUN`: `GpuAllocator::open`.
///
/// Namespaces and mounts that belong to a run's processes disappear when those processes exit.
pub fn remove_leftovers(parent: &AgentDataDir, cgroups: &Cgroups) -> io::Result<()> {
    let tasks = parent.root().join("tasks");
    let is_known = |name: &str| tasks.join(name).exists();
    // A finished run needs no cgroups, but its supervisor may have been killed before it could
    // remove them.
    let has_exit = |name: &str| RunDir::new(tasks.join(name)).has_exit().unwrap_or(false);
    let may_run = |name: &str| is_known(name) && !has_exit(name);
    cgroup::destroy(&cgroups.orphans(may_run));
    if let Some(parent) = cgroups.parent() {
        freezer::remove_leftovers(parent);
    }
    for entry in fs::read_dir(parent.sandboxes())? {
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

/// Marks a run as lost because its supervisor is dead or cannot be identified. The run may already
/// have started, so it is not started again.
fn mark_lost(dir: &RunDir, spec: &RunSpec, downtime: DowntimeCause) -> io::Result<RunExit> {
    let started = dir.started()?;
    if downtime != DowntimeCause::Rebooted {
        kill::kill_orphans(started.as_ref(), spec)?;
    }
    let claimed = RunClaim::for_current_process(true).and_then(|claim| dir.claim(&claim));
    unless_disk_full(claimed, true)?;
    if dir.read_claim()?.is_none() {
        // The disk is full, and the next agent process would start a run that has no claim.
        dir.discard_checkpoint()?;
    }
    let end = lost_exit(downtime, started, clock::now_us());
    let written = if downtime == DowntimeCause::Rebooted {
        dir.write_exit(&end)
    } else {
        // A supervisor whose claim is corrupt may be alive, and record the kill above right now.
        dir.write_exit_concurrently(&end)
    };
    unless_disk_full(written, ())?;
    Ok(end)
}

/// Reinterprets a supervisor's exit record in light of `downtime`, the reason why the agent was
/// down. Writes the result to disk, because that reason is no longer known after the next restart.
fn revise_exit(dir: &RunDir, end: &RunExit, downtime: DowntimeCause) -> io::Result<RunExit> {
    let revised = reinterpret_exit(end.clone(), downtime);
    if revised != *end {
        unless_disk_full(dir.write_exit(&revised), ())?;
    }
    Ok(revised)
}

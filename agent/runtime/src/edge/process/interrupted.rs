//! Prepares a Pod for another start after a reboot, an agent shutdown or the loss of its
//! supervisor. It keeps its run, and thereby its volumes and logs.

use std::io;

use super::follow;
use super::{cgroup, freezer, kill};
use crate::container_spec::{ContainerDirective, ContainerRole, InstanceExit};
use crate::edge::files::data_dir::AgentDataDir;
use crate::edge::files::run::RunDir;
use crate::edge::files::{tree, unless_corrupt, unless_disk_full};
use crate::edge::kernel::clock;
use crate::{DowntimeCause, RunSpec, StopReason};

/// Whether the run is a Pod that starts again once its supervisor is gone.
pub(super) fn may_resume(dir: &RunDir, spec: &RunSpec) -> io::Result<bool> {
    if !spec.is_resumable() || dir.exit()?.is_some() {
        return Ok(false);
    }
    let is_forbidden = dir.read_claim()?.is_some_and(|claim| claim.forbids);
    let stop = dir.kill_record()?.map(|kill| kill.stop);
    Ok(!is_forbidden && stop.is_none_or(|stop| stop == StopReason::AgentStopped))
}

/// Whether the run is a Pod whose supervisor has exited without ending the run.
pub fn is_interrupted(dir: &RunDir) -> io::Result<bool> {
    // Check the supervisor first. Once it is dead, it writes no exit record any more.
    let Some(claim) = dir.read_claim()? else {
        return Ok(false);
    };
    if follow::is_supervised(&claim)? || dir.exit()?.is_some() {
        return Ok(false);
    }
    may_resume(dir, &dir.spec_or_default()?)
}

/// Kills what is left of an interrupted Pod, and makes its run look as if it had not been launched.
/// Only the history of its containers remains. Idempotent.
pub fn reset(dir: &RunDir, downtime: DowntimeCause) -> io::Result<()> {
    let spec = dir.spec_or_default()?;
    if downtime != DowntimeCause::Rebooted {
        freezer::resume(dir)?;
        kill::kill_orphans(dir.started()?.as_ref(), &spec)?;
    }
    cgroup::destroy(&spec.cgroups);
    if let Some(run) = &spec.container_spec {
        for container in &run.containers {
            let marked = mark_interrupted(dir, &ContainerDirective::new(container, run));
            unless_disk_full(marked, ())?;
        }
    }
    unless_disk_full(dir.preallocate(&spec), ())?;
    dir.release_claim(matches!(
        downtime,
        DowntimeCause::Rebooted | DowntimeCause::Restarted
    ))
}

/// Makes every Pod that has stopped with the agent prepare its volumes and network again.
pub fn forget_preparations(data_dir: &AgentDataDir) -> io::Result<()> {
    let entries = match std::fs::read_dir(data_dir.root().join("tasks")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let dir = RunDir::new(entry?.path());
        if dir.has_directives()? && may_resume(&dir, &dir.spec_or_default()?)? {
            dir.release_claim(true)?;
            // Its user could not read these, which would fail a copy or an archive of the directory.
            let _emptied_at_next_start = tree::remove(&dir.writable_layers());
        }
    }
    Ok(())
}

/// Records that a container is not running, and whether it starts again.
fn mark_interrupted(dir: &RunDir, container: &ContainerDirective) -> io::Result<()> {
    let record = unless_corrupt(dir.process_record(&container.name))?;
    let mut record = record.flatten().unwrap_or_default();
    if record.running.take().is_some() {
        record.history.exit = Some(InstanceExit::unknown(&record, Some(clock::now_us())));
    }
    if let Some(exit) = &record.history.exit {
        // Init containers run again, because what they set up may be gone.
        let restarts = container.role == ContainerRole::Init
            || record.history.backoff_ms.is_some()
            || container.restart.after_exit(exit.code).is_some();
        record.history.backoff_ms = restarts.then_some(0);
    }
    dir.ensure_process_dir()?;
    dir.write_process_record(&container.name, &record)
}

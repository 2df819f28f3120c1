//! Makes a container's success durable before it is recorded. Nothing runs a container again once
//! it has succeeded, so a power cut must not lose what it wrote.

mod sandbox;

use std::io;
use std::path::Path;

use rustix::fs::{Mode, OFlags, open, syncfs};
use rustix::io::Errno;
use stoa_manifests::kinds::Volume;

use super::SupervisedRun;
use crate::RunSpec;
use crate::container_spec::{ContainerRole, RunContainer, RunContainers};
use crate::edge::files::run::RunDir;

/// The exit code of a container whose results did not reach the disk: `EX_IOERR` of sysexits(3).
pub(in crate::edge::process) const SYNC_FAILED_CODE: i32 = 74;

impl SupervisedRun<'_> {
    /// Call it when a container has exited with 0. Returns a message if that is no success.
    pub(super) fn sync_results(&mut self, index: usize) -> Result<(), String> {
        let name = &self.containers[index].plan.name;
        let run = self.spec.container_spec.as_ref();
        if self.is_interrupted() || run.is_some_and(|run| !completes(run, name)) {
            return Ok(());
        }
        // The logs are results too, and their pipes may still hold the last lines.
        self.pump.flush(index);
        // Without this record, a command that exits with 0 on SIGTERM would count as finished.
        let _best_effort = self.dir.sync_kill_record();
        sync_result_files(self.dir, self.spec)
            .map_err(|problem| format!("exited with 0, but {problem}"))
    }
}

/// Makes a run's writes durable that may be read after a reboot: those to its volumes, and the logs
/// and files of its sandbox.
///
/// # Errors
/// A message for the task's status.
pub fn sync_result_files(dir: &RunDir, spec: &RunSpec) -> Result<(), String> {
    let run = spec.container_spec.as_ref();
    let synced = if spec.is_pilot() {
        sync_file_system(&dir.all_index_files())
    } else {
        sandbox::sync(&spec.sandbox)
    };
    synced.map_err(|error| format!("the sandbox has lost writes: {error}"))?;

    let volumes = run.map(result_volumes).unwrap_or_default();
    if volumes.is_empty() {
        return Ok(());
    }
    let prepared = dir
        .prepared()
        .map_err(|error| format!("the volumes cannot be found: {error}"))?;
    let paths = prepared.unwrap_or_default().volumes;
    for (name, path) in paths.iter().filter(|(name, _)| volumes.contains(name)) {
        sync_file_system(path)
            .map_err(|error| format!("the volume {name:?} has lost writes: {error}"))?;
    }
    Ok(())
}

fn is_main(container: &&RunContainer) -> bool {
    container.role == ContainerRole::Main
}

/// Whether this is a main container that does not restart after a success.
fn completes(run: &RunContainers, name: &str) -> bool {
    let mut main = run.containers.iter().filter(is_main);
    main.any(|one| one.spec.name == name && run.restart_rules(one).after_exit(0).is_none())
}

/// Returns the names of the writable volumes that may be read after a reboot.
fn result_volumes(run: &RunContainers) -> Vec<&String> {
    let has_siblings = run.pod.is_some() && run.containers.iter().filter(is_main).count() > 1;
    let is_kept = |volume: &&Volume| {
        volume.persistent.is_some()
            || volume.host_path.is_some()
            || run.is_csi(volume)
            || (has_siblings && volume.empty_dir.is_some())
    };
    let kept = run.volumes.iter().filter(is_kept);
    let written = kept.filter(|volume| run.first_writer(volume).is_some());
    written.map(|volume| &volume.name).collect()
}

/// Skips a device, a socket, and a directory that the container has removed or made unreadable.
fn sync_file_system(path: &Path) -> io::Result<()> {
    let dir = if path.is_file() {
        path.parent().unwrap_or(path)
    } else {
        path
    };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    match open(dir, flags, Mode::empty()) {
        Err(Errno::NOTDIR | Errno::NOENT | Errno::ACCESS) => Ok(()),
        opened => Ok(syncfs(opened?)?),
    }
}

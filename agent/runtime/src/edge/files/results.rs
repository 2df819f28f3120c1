//! Syncs what a run has written to its sandbox and its volumes.

mod sandbox;

use std::io;
use std::path::Path;

use rustix::fs::{Mode, OFlags, open, syncfs};
use rustix::io::Errno;
use stoa_manifests::kinds::Volume;

use super::run::RunDir;
use crate::RunSpec;
use crate::container_spec::RunContainers;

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

/// Returns the names of the writable volumes that may be read after a reboot.
fn result_volumes(run: &RunContainers) -> Vec<&String> {
    let has_siblings = run.pod.is_some() && run.main_containers().count() > 1;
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

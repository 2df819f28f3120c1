//! The kubelet's directory of each Pod, `pods/UID`, with bind mounts of its volumes at
//! `volumes/PLUGIN/NAME`. Backup tools read and restore files there.
//!
//! `pod-dirs/RUN` in the data directory has a symlink to each directory that was created for the run.
//! These are only unmounted and removed with `rmdir`, which cannot delete a file.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};
use stoa_manifests::kinds::Volume;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::SHM_VOLUME;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use tracing::warn;

use super::PersistentVolumes;
use crate::edge::kubelet_dirs::{self, unbind};
use crate::volume::is_secret;

const RECORDS: &str = "pod-dirs";

/// The record of the Pod's directory itself. No volume has this name.
const POD_RECORD: &str = ".pod";

#[derive(Debug)]
pub(super) struct KubeletPodDirs {
    data_dir: Arc<AgentDataDir>,
    /// Whether all Pods have their directories. Locked during every change.
    is_complete: Mutex<bool>,
}

impl KubeletPodDirs {
    pub(super) fn new(data_dir: Arc<AgentDataDir>) -> Self {
        Self {
            data_dir,
            is_complete: Mutex::new(false),
        }
    }

    fn lock(&self) -> MutexGuard<'_, bool> {
        self.is_complete
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates the directories of a run that starts, and all that are missing, if this agent has the
    /// kubelet's directory. A failure stops no Pod, and the next call tries again.
    pub(super) fn ensure(&self, starting: Option<&RunId>, persistent: &PersistentVolumes) {
        let Some(pods) = kubelet_dirs::pods(&self.data_dir) else {
            return;
        };
        let mut is_complete = self.lock();
        let mut runs = Vec::from_iter(starting.cloned());
        if !*is_complete {
            if let Err(error) = kubelet_dirs::ensure_shared() {
                return warn!(%error, "cannot share the mounts in {}", pods.display());
            }
            runs = runs_in(&self.data_dir.root().join("tasks"));
        }
        *is_complete = true;
        for id in runs {
            if let Err(error) = self.create(&id, &pods, persistent) {
                warn!(run = %id, %error, "cannot mount volumes in {}; will retry", pods.display());
                *is_complete = false;
            }
        }
    }

    fn create(&self, id: &RunId, pods: &Path, persistent: &PersistentVolumes) -> io::Result<()> {
        let run = self.data_dir.run(id);
        if run.is_finished()? {
            return Ok(());
        }
        let containers = run.spec()?.and_then(|spec| spec.container_spec);
        let Some((pod, volumes)) = containers.and_then(|it| Some((it.pod?, it.volumes))) else {
            return Ok(());
        };
        let records = records_of(&self.data_dir, id);
        fs::create_dir_all(&records)?;
        let dir = pods.join(component(&pod.uid)?);
        create_recorded(&records.join(POD_RECORD), &dir)?;
        // Tasks without an image see the host's files.
        fs::set_permissions(&dir, Permissions::from_mode(0o700))?;
        for volume in &volumes {
            let name = component(&volume.name)?;
            let (source, target) = if let Some(claimed) = &volume.persistent {
                let Some(data) = persistent.data_of_user(id, &claimed.name)? else {
                    continue;
                };
                (
                    data,
                    kubelet_dirs::target_path(&pod.uid, component(&claimed.name)?),
                )
            } else if let Some(plugin) = plugin_of(volume) {
                let root = if is_secret(volume) {
                    self.data_dir.secret_volumes()
                } else {
                    self.data_dir.volumes()
                };
                (
                    root.join(id.to_string()).join(name),
                    dir.join(format!("volumes/kubernetes.io~{plugin}/{name}")),
                )
            } else {
                continue;
            };
            // A run that is not prepared yet calls `ensure` later.
            if fs::exists(&source)? {
                create_recorded(&records.join(name), &target)?;
                ensure_bound(&source, &target)?;
            }
        }
        Ok(())
    }

    /// Removes the directories of a run. Idempotent. [`Self::sweep`] repeats it after a failure.
    pub(super) fn remove(&self, id: &RunId) {
        let _guard = self.lock();
        if let Err(error) = remove(&self.data_dir, id) {
            warn!(run = %id, %error, "cannot remove the Pod's directory; will retry");
        }
    }

    /// Removes the directories of finished runs.
    pub(super) fn sweep(&self) {
        for id in runs_in(&self.data_dir.root().join(RECORDS)) {
            if self.data_dir.run(&id).is_finished().unwrap_or(false) {
                self.remove(&id);
            }
        }
    }
}

/// Removes the directories of all runs, which have stopped.
pub(super) fn remove_all(data_dir: &AgentDataDir) -> io::Result<()> {
    runs_in(&data_dir.root().join(RECORDS))
        .iter()
        .try_for_each(|id| remove(data_dir, id))
}

fn remove(data_dir: &AgentDataDir, id: &RunId) -> io::Result<()> {
    let records = records_of(data_dir, id);
    if !fs::exists(&records)? {
        return Ok(());
    }
    for record in fs::read_dir(&records)? {
        let record = record?.path();
        let target = fs::read_link(&record)?;
        unbind(&target)?;
        // The Pod's directory goes with the last volume in it, which may be a CSI plugin's.
        let _not_empty = kubelet_dirs::remove_mount_point(&target);
        fs::remove_file(record)?;
    }
    fs::remove_dir(records)
}

fn plugin_of(volume: &Volume) -> Option<&'static str> {
    let plugins = [
        (
            volume.empty_dir.is_some() && volume.name != SHM_VOLUME,
            "empty-dir",
        ),
        (volume.config_map.is_some(), "configmap"),
        (volume.secret.is_some(), "secret"),
        (volume.downward_api.is_some(), "downward-api"),
        (volume.projected.is_some(), "projected"),
    ];
    plugins
        .into_iter()
        .find_map(|(is_it, name)| is_it.then_some(name))
}

fn component(name: &str) -> io::Result<&str> {
    if Path::new(name).file_name().is_some_and(|last| last == name) {
        Ok(name)
    } else {
        Err(io::Error::other(format!("{name:?} is not a file name")))
    }
}

fn records_of(data_dir: &AgentDataDir, id: &RunId) -> PathBuf {
    data_dir.root().join(RECORDS).join(id.to_string())
}

fn runs_in(dir: &Path) -> Vec<RunId> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
        .collect()
}

fn create_recorded(record: &Path, dir: &Path) -> io::Result<()> {
    match symlink(dir, record) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        Ok(()) | Err(_) => fs::create_dir_all(dir),
    }
}

fn ensure_bound(source: &Path, target: &Path) -> io::Result<()> {
    let inode = |path| fs::metadata(path).map(|it| (it.dev(), it.ino()));
    if inode(source)? != inode(target)? {
        unbind(target)?;
        mount_bind(source, target)?;
        // Otherwise an unmount here could propagate to mounts inside the volume.
        mount_change(target, MountPropagationFlags::PRIVATE)?;
    }
    Ok(())
}

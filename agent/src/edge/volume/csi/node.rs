//! Stages and publishes volumes for runs. `csi/volumes/KEY` has a volume's record, its staging
//! directory, and one target for each run.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::PersistentVolumeSpec;
use sha2::{Digest, Sha256};
use stoa_client::Backoff;
use stoa_csi::message;
use stoa_manifests::codec;
use stoa_manifests::storage::{READ_WRITE_ONCE_POD, is_block_volume};
use stoa_manifests::wire::{CsiInstruction, CsiRequest, CsiResponse, CsiVolumeAccess};
use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::edge::files::{sync_dir, write_atomic};
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::{RunId, RunSpec};
use tokio::task::spawn_blocking;

use super::host_mount::HostMount;
use super::publish::AttachedVolume;
use super::{BACKOFF_MS, CsiVolumes, CsiWork};
use crate::edge::kubelet_dirs;
use crate::edge::volume::host_path;
use crate::edge::volume::provisioner::volume_gid;
use crate::volume::csi::{
    CsiPublication, CsiRecord, CsiUser, INLINE_PREFIX, is_read_only, wanted_volumes,
};

const RECORD_FILE: &str = "record.json";

const STAGING_DIR: &str = "staging";

/// Maximum backoff of a waiting run. No watch reports that another agent has released its volume.
const MOUNT_BACKOFF_MAX_MS: u64 = 2_000;

/// A run reports only a longer wait, because every first mount waits briefly for its attachment.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The directory of a volume, with its record. Only the holder of the volume's lock changes it.
pub(super) struct CsiVolumeDir {
    pub(super) path: PathBuf,
    pub(super) record: CsiRecord,
}

impl CsiVolumes {
    /// Waits until the run's CSI volumes are published, and returns their host paths. Idempotent.
    ///
    /// Returns `None` once `is_cancelled` completes. A started attempt is finished first, so that no
    /// call overtakes the one that it undoes.
    pub(in crate::edge::volume) async fn acquire(
        &self,
        id: &RunId,
        (spec, pod): (&RunSpec, &RunContainers),
        report: &(dyn Fn(String) + Send + Sync),
        is_cancelled: impl Future<Output = ()>,
    ) -> Option<BTreeMap<String, PathBuf>> {
        let mut paths = BTreeMap::new();
        let mut is_cancelled = pin!(is_cancelled);
        for (key, wanted) in wanted_volumes(id, pod) {
            let name = &wanted.names[0];
            let user = CsiUser {
                namespace: spec.namespace.clone(),
                task: spec.name.clone(),
                volume: name.clone(),
                publication: CsiPublication::NotRequested,
                target: None,
                pod_uid: pod.pod.as_ref().map(|it| it.uid.clone()),
                is_writable: wanted.is_writable,
                fs_group: volume_gid(pod),
            };
            let mut backoff = Backoff::exponential(BACKOFF_MS.0, MOUNT_BACKOFF_MAX_MS);
            let started = Instant::now();
            let target = loop {
                let changed = self.has_changed.notified();
                match Box::pin(self.mount(id, &key, &user)).await {
                    Ok(target) => break target,
                    Err(_) if started.elapsed() < REPORT_DELAY => {}
                    Err(reason) => report(format!("waiting for the volume {name:?}: {reason}")),
                }
                tokio::select! {
                    biased;
                    () = &mut is_cancelled => return None,
                    () = changed => {}
                    () = backoff.sleep() => {}
                }
            };
            paths.extend(wanted.names.into_iter().map(|name| (name, target.clone())));
        }
        Some(paths)
    }

    async fn mount(&self, id: &RunId, key: &str, user: &CsiUser) -> Result<PathBuf, String> {
        let _guard = self.locks.lock(key).await;
        self.state()
            .runs
            .entry(id.clone())
            .or_default()
            .insert(key.to_owned());
        let mut dir = self.release_ended_runs(key).await?;
        let run = id.to_string();
        let boot = clock::boot_id().map_err(|it| it.to_string())?;
        let published = CsiPublication::Published(boot);
        match dir.record.users.get(&run) {
            Some(known) if known.publication == published => return Ok(dir.target(&run)),
            Some(_) => {}
            None => dir.update(|record| _ = record.users.insert(run.clone(), user.clone()))?,
        }
        let (access, response) = self.attach(key, id, user).await?;
        dir.check_single_user(&access.volume, &run)?;
        let group = if user.is_writable {
            user.fs_group
        } else {
            None
        };
        if let Some(source) = HostMount::of(&access.volume) {
            dir.update(|record| {
                record.is_export = true;
                set_publication(record, &run, CsiPublication::Unknown);
            })?;
            let options = (
                access.volume.mount_options.as_deref().unwrap_or_default(),
                !user.is_writable || is_read_only(&access.volume),
            );
            source.mount(options, group, &dir.target(&run)).await?;
        } else if access.volume.csi.is_some() {
            let volume = self.with_plugin(access, response)?;
            dir.record_intent(key, &run, &volume)?;
            volume.publish(&dir, &dir.target(&run), user).await?;
            let access = &volume.access;
            if access.awaits_expansion || access.node_expansion_bytes > dir.record.expanded_bytes {
                self.queue(CsiWork::Node(key.to_owned(), None));
            }
        } else {
            let found =
                spawn_blocking(move || host_path::resolve_provisioned(access.volume, group)).await;
            return found.map_err(|error| error.to_string())?;
        }
        dir.update(|record| set_publication(record, &run, published))?;
        Ok(dir.target(&run))
    }

    /// Requests that a run's volume be attached to this agent.
    pub(super) async fn attach(
        &self,
        key: &str,
        id: &RunId,
        user: &CsiUser,
    ) -> Result<(CsiVolumeAccess, CsiResponse), String> {
        let request = CsiRequest::Mount {
            namespace: user.namespace.clone(),
            task: user.task.clone(),
            uid: id.uid().to_owned(),
            volume: user.volume.clone(),
        };
        let response = self.request(&request).await?;
        let CsiInstruction::Mount(access) = &response.instruction else {
            return Err("the server's response is not for a mount".to_owned());
        };
        let mut access = CsiVolumeAccess::clone(access);
        if key.starts_with(INLINE_PREFIX)
            && let Some(source) = access.volume.csi.as_mut()
        {
            source.volume_handle = format!("csi-{:x}", base16ct::HexDisplay(&Sha256::digest(key)));
        }
        Ok((access, response))
    }

    pub(super) fn with_plugin(
        &self,
        access: CsiVolumeAccess,
        response: CsiResponse,
    ) -> Result<AttachedVolume, String> {
        let source = access.volume.csi.as_ref().ok_or("it is not a CSI volume")?;
        Ok(AttachedVolume {
            plugin: self.plugin(&source.driver)?,
            access,
            response,
        })
    }

    /// Reads a volume's record. That of a volume without one is empty.
    pub(super) fn open(&self, key: &str) -> Result<CsiVolumeDir, String> {
        if key.is_empty() || key.starts_with('.') || key.contains('/') {
            return Err(format!("{key:?} is not the name of a volume"));
        }
        CsiVolumeDir::read(self.root().join("volumes").join(key))
    }
}

/// Makes the runs that start again publish the volumes with these directories again. Without this,
/// they would write to the bare mount point of a volume that was unmounted without its plugin.
pub(in crate::edge::volume) fn forget_publications(dirs: &[PathBuf]) -> io::Result<()> {
    for path in dirs {
        let mut dir = CsiVolumeDir::read(path.clone()).map_err(io::Error::other)?;
        for (run, user) in dir.record.users.clone() {
            if matches!(user.publication, CsiPublication::Published(_)) {
                dir.update(|record| set_publication(record, &run, CsiPublication::Unknown))
                    .map_err(io::Error::other)?;
            }
        }
    }
    Ok(())
}

fn set_publication(record: &mut CsiRecord, run: &str, publication: CsiPublication) {
    if let Some(user) = record.users.get_mut(run) {
        user.publication = publication;
    }
}

impl CsiVolumeDir {
    fn read(path: PathBuf) -> Result<Self, String> {
        let record = match fs::read(path.join(RECORD_FILE)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(CsiRecord::default()),
            bytes => bytes.and_then(|bytes| Ok(codec::from_slice(&bytes)?)),
        };
        let record = record.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Ok(Self { path, record })
    }

    fn check_single_user(&self, volume: &PersistentVolumeSpec, run: &str) -> Result<(), String> {
        let is_single = volume
            .access_modes
            .iter()
            .flatten()
            .any(|mode| mode == READ_WRITE_ONCE_POD);
        let mut users = self.record.users.iter();
        match users.find(|(other, it)| {
            is_single && *other != run && it.publication != CsiPublication::NotRequested
        }) {
            Some((_, other)) => Err(format!(
                "it is {READ_WRITE_ONCE_POD}, and {} uses it",
                other.task
            )),
            None => Ok(()),
        }
    }

    /// Records that the plugin may stage and publish the volume, and where. One that has registered sees
    /// only the kubelet's directory.
    fn record_intent(
        &mut self,
        key: &str,
        run: &str,
        volume: &AttachedVolume,
    ) -> Result<(), String> {
        let plugin = &volume.plugin.description;
        let source = volume.access.volume.csi.clone().unwrap_or_default();
        let stages =
            plugin.node.contains(&message::STAGE_UNSTAGE_VOLUME) && !key.starts_with(INLINE_PREFIX);
        let is_registered = plugin.published.registered;
        self.update(|record| {
            if is_registered && stages && !record.may_be_staged {
                record.staging = Some(kubelet_dirs::staging_path(
                    &source.driver,
                    &source.volume_handle,
                ));
            }
            if let Some(user) = record.users.get_mut(run) {
                if is_registered && user.publication == CsiPublication::NotRequested {
                    let owner = user.pod_uid.as_deref().unwrap_or(run);
                    user.target = Some(if is_block_volume(&volume.access.volume) {
                        kubelet_dirs::device_path(owner, key)
                    } else if key.starts_with(INLINE_PREFIX) {
                        kubelet_dirs::target_path(owner, &user.volume)
                    } else {
                        // Backup tools look for the name of the PersistentVolume.
                        kubelet_dirs::target_path(owner, key)
                    });
                }
                user.publication = CsiPublication::Unknown;
            }
            (record.driver, record.handle) = (source.driver, source.volume_handle);
            record.may_be_staged |= stages;
            record.requires_republish = volume.access.requires_republish;
        })?;
        let target = self.target(run);
        let created = fs::create_dir_all(target.parent().unwrap_or(&self.path));
        created.map_err(|error| {
            format!(
                "cannot create the directory of {}: {error}",
                target.display()
            )
        })
    }

    pub(super) fn target(&self, run: &str) -> PathBuf {
        let own = self
            .record
            .users
            .get(run)
            .and_then(|user| user.target.clone());
        own.unwrap_or_else(|| self.path.join(run))
    }

    /// Changes the record durably.
    pub(super) fn update(&mut self, change: impl FnOnce(&mut CsiRecord)) -> Result<(), String> {
        change(&mut self.record);
        let write = || -> io::Result<()> {
            fs::create_dir_all(&self.path)?;
            fs::create_dir_all(self.staging())?;
            if !self.path.join(RECORD_FILE).exists() {
                self.path
                    .ancestors()
                    .skip(1)
                    .take(3)
                    .try_for_each(sync_dir)?;
            }
            write_atomic(
                &self.path.join(RECORD_FILE),
                &serde_json::to_vec(&self.record)?,
            )
        };
        write().map_err(|error| format!("cannot write to {}: {error}", self.path.display()))
    }

    /// Removes the directory, but never a file on a volume that is still mounted in it.
    pub(super) fn remove(self) -> Result<(), String> {
        let draft = self.path.join(format!("{RECORD_FILE}.draft"));
        removed(&self.staging(), kubelet_dirs::remove_mount_point)?;
        removed(&self.path.join(STAGING_DIR), fs::remove_dir)?;
        removed(&draft, fs::remove_file)?;
        removed(&self.path.join(RECORD_FILE), fs::remove_file)?;
        removed(&self.path, fs::remove_dir)
    }

    pub(super) fn staging(&self) -> PathBuf {
        self.record
            .staging
            .clone()
            .unwrap_or_else(|| self.path.join(STAGING_DIR))
    }

    /// Returns the staging path for a call: empty for a plugin that does not stage.
    pub(super) fn staging_argument(&self) -> String {
        let path = self
            .record
            .may_be_staged
            .then(|| path_text(&self.staging()));
        path.unwrap_or_default()
    }
}

/// Removes a path that may be missing.
pub(super) fn removed<'a>(
    path: &'a Path,
    remove: impl FnOnce(&'a Path) -> io::Result<()>,
) -> Result<(), String> {
    match remove(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {error}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

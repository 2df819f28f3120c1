//! Stages and publishes volumes for runs. `csi/volumes/KEY` has a volume's record, its staging
//! directory, and one target for each run.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::Backoff;
use csi::message::{
    self, CapacityRange, NodeExpandVolumeRequest, NodePublishVolumeRequest, NodeStageVolumeRequest,
    VolumeCapability,
};
use manifests::codec;
use manifests::csi::{CsiSecret, RESERVED_PREFIX};
use manifests::storage::READ_WRITE_ONCE_POD;
use manifests::wire::{CsiInstruction, CsiRequest, CsiResponse, CsiVolumeAccess};
use runtime::container_spec::RunContainers;
use runtime::edge::files::{sync_dir, write_atomic};
use runtime::edge::kernel::clock;
use runtime::{RunId, RunSpec};
use sha2::{Digest, Sha256};
use tokio::task::spawn_blocking;

use super::plugins::PluginClient;
use super::{BACKOFF_MS, CsiVolumes, CsiWork, secrets};
use crate::edge::volume::fs_group;
use crate::edge::volume::provisioner::volume_gid;
use crate::volume::csi::{
    CsiPublication, CsiRecord, CsiUser, INLINE_PREFIX, is_read_only, takes_fs_group, wanted_volumes,
};

const RECORD_FILE: &str = "record.json";

/// Maximum backoff of a waiting run. No watch reports that another agent has released its volume.
const MOUNT_BACKOFF_MAX_MS: u64 = 2_000;

/// A run reports only a longer wait, because every first mount waits briefly for its attachment.
const REPORT_DELAY: Duration = Duration::from_secs(2);

/// The directory of a volume, with its record. Only the holder of the volume's lock has one.
pub(super) struct CsiVolumeDir {
    pub(super) path: PathBuf,
    pub(super) record: CsiRecord,
}

/// A volume that is attached to this agent.
pub(super) struct AttachedVolume {
    plugin: Arc<PluginClient>,
    access: CsiVolumeAccess,
    response: CsiResponse,
}

/// How a run mounts a volume.
struct CsiMountOptions {
    user: CsiUser,
    is_writable: bool,
    fs_group: Option<u32>,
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
        let (mut paths, mut is_cancelled) = (BTreeMap::new(), pin!(is_cancelled));
        for (key, wanted) in wanted_volumes(id, pod) {
            let name = &wanted.names[0];
            let options = CsiMountOptions {
                user: CsiUser {
                    namespace: spec.namespace.clone(),
                    task: spec.name.clone(),
                    volume: name.clone(),
                    publication: CsiPublication::NotRequested,
                },
                is_writable: wanted.is_writable,
                fs_group: volume_gid(pod),
            };
            let mut backoff = Backoff::exponential(BACKOFF_MS.0, MOUNT_BACKOFF_MAX_MS);
            let started = Instant::now();
            let target = loop {
                let changed = self.has_changed.notified();
                match Box::pin(self.mount(id, &key, &options)).await {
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

    async fn mount(
        &self,
        id: &RunId,
        key: &str,
        options: &CsiMountOptions,
    ) -> Result<PathBuf, String> {
        let _guard = self.locks.lock(key).await;
        self.state()
            .runs
            .entry(id.clone())
            .or_default()
            .insert(key.to_owned());
        let mut dir = self.release_ended_runs(key).await?;
        let (run, boot) = (
            id.to_string(),
            clock::boot_id().map_err(|it| it.to_string())?,
        );
        let (target, published) = (dir.path.join(&run), CsiPublication::Published(boot));
        match dir.record.users.get(&run) {
            Some(user) if user.publication == published => return Ok(target),
            Some(_) => {}
            None => {
                dir.update(|record| _ = record.users.insert(run.clone(), options.user.clone()))?
            }
        }
        let volume = self.attach(key, id, &options.user).await?;
        let mut modes = volume.access.volume.access_modes.iter().flatten();
        let mut others = dir.record.users.iter().filter(|(other, _)| **other != run);
        if modes.any(|mode| mode == READ_WRITE_ONCE_POD)
            && let Some((_, other)) =
                others.find(|(_, it)| it.publication != CsiPublication::NotRequested)
        {
            return Err(format!(
                "it is {READ_WRITE_ONCE_POD}, and {} uses it",
                other.task
            ));
        }
        let source = volume.access.volume.csi.clone().unwrap_or_default();
        let stages = volume
            .plugin
            .description
            .node
            .contains(&message::STAGE_UNSTAGE_VOLUME);
        dir.update(|record| {
            (record.driver, record.handle) = (source.driver, source.volume_handle);
            record.may_be_staged |= stages && !key.starts_with(INLINE_PREFIX);
            set_publication(record, &run, CsiPublication::Unknown);
        })?;
        volume.publish(&dir, &target, options).await?;
        dir.update(|record| set_publication(record, &run, published))?;
        if volume.access.node_expansion_bytes > dir.record.expanded_bytes {
            self.queue(CsiWork::Node(key.to_owned(), None));
        }
        Ok(target)
    }

    /// Requests that a run's volume be attached to this agent.
    pub(super) async fn attach(
        &self,
        key: &str,
        id: &RunId,
        user: &CsiUser,
    ) -> Result<AttachedVolume, String> {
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
        let source = access.volume.csi.get_or_insert_default();
        if key.starts_with(INLINE_PREFIX) {
            source.volume_handle = format!("csi-{:x}", Sha256::digest(key));
        }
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

    /// Changes the record durably.
    pub(super) fn update(&mut self, change: impl FnOnce(&mut CsiRecord)) -> Result<(), String> {
        change(&mut self.record);
        let write = || -> io::Result<()> {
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
        removed(&self.staging(), fs::remove_dir)?;
        removed(&draft, fs::remove_file)?;
        removed(&self.path.join(RECORD_FILE), fs::remove_file)?;
        removed(&self.path, fs::remove_dir)
    }

    pub(super) fn staging(&self) -> PathBuf {
        self.path.join("staging")
    }

    /// Returns the staging path for a call: empty for a plugin that does not stage.
    fn staging_argument(&self) -> String {
        let path = self
            .record
            .may_be_staged
            .then(|| path_text(&self.staging()));
        path.unwrap_or_default()
    }
}

/// Removes a path that may be missing.
pub(super) fn removed(path: &Path, remove: fn(PathBuf) -> io::Result<()>) -> Result<(), String> {
    match remove(path.to_owned()) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(format!("cannot remove {}: {error}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

impl AttachedVolume {
    /// Staging is repeated for each run. It is idempotent, and a reboot may have undone it.
    async fn publish(
        &self,
        dir: &CsiVolumeDir,
        target: &Path,
        options: &CsiMountOptions,
    ) -> Result<(), String> {
        let (plugin, access) = (&self.plugin, &self.access);
        let readonly = !options.is_writable || is_read_only(&access.volume);
        let mut group = options.fs_group.filter(|_| !readonly);
        let mut capability = self.capability();
        if plugin
            .description
            .node
            .contains(&message::VOLUME_MOUNT_GROUP)
        {
            let text = group.take().map(|group| group.to_string());
            capability.mount.get_or_insert_default().volume_mount_group = text.unwrap_or_default();
        }
        let source = access.volume.csi.clone().unwrap_or_default();
        let request = NodePublishVolumeRequest {
            volume_id: dir.record.handle.clone(),
            publish_context: access.publish_context.clone(),
            staging_target_path: dir.staging_argument(),
            target_path: path_text(target),
            volume_capability: Some(capability),
            readonly,
            secrets: secrets(
                &self.response,
                CsiSecret::NodePublish,
                source.node_publish_secret_ref,
            )?,
            volume_context: source.volume_attributes.unwrap_or_default(),
        };
        if dir.record.may_be_staged {
            let mut volume_context = request.volume_context.clone();
            volume_context.retain(|key, _| !key.starts_with(RESERVED_PREFIX));
            let stage = NodeStageVolumeRequest {
                volume_id: request.volume_id.clone(),
                publish_context: request.publish_context.clone(),
                staging_target_path: request.staging_target_path.clone(),
                volume_capability: request.volume_capability.clone(),
                secrets: secrets(
                    &self.response,
                    CsiSecret::NodeStage,
                    source.node_stage_secret_ref,
                )?,
                volume_context,
            };
            plugin
                .call(stage)
                .await
                .map_err(|error| error.to_string())?;
        }
        plugin
            .call(request)
            .await
            .map_err(|error| error.to_string())?;
        if !target.is_dir() {
            return Err(format!(
                "the plugin has published it, but {} does not exist; a plugin in a container needs a Bidirectional mount of that path",
                target.display()
            ));
        }
        if let Some(group) = group.filter(|_| takes_fs_group(access)) {
            let target = target.to_owned();
            let applied = spawn_blocking(move || fs_group::apply(&target, group)).await;
            let applied = applied.map_err(io::Error::other).flatten();
            applied.map_err(|error| format!("cannot give it to the group {group}: {error}"))?;
        }
        Ok(())
    }

    /// Enlarges the file system that is published at `target`, if the volume has grown.
    pub(super) async fn expand(&self, dir: &mut CsiVolumeDir, target: &Path) -> Result<(), String> {
        let wanted = self.access.node_expansion_bytes;
        let can_expand = self
            .plugin
            .description
            .node
            .contains(&message::NODE_EXPAND_VOLUME);
        if wanted <= dir.record.expanded_bytes || !can_expand {
            return Ok(());
        }
        let source = self.access.volume.csi.clone().unwrap_or_default();
        let request = NodeExpandVolumeRequest {
            volume_id: dir.record.handle.clone(),
            volume_path: path_text(target),
            capacity_range: wanted.map(|required_bytes| CapacityRange { required_bytes }),
            staging_target_path: dir.staging_argument(),
            volume_capability: Some(self.capability()),
            secrets: secrets(
                &self.response,
                CsiSecret::NodeExpand,
                source.node_expand_secret_ref,
            )?,
        };
        self.plugin
            .call(request)
            .await
            .map_err(|error| error.to_string())?;
        dir.update(|record| record.expanded_bytes = wanted)
    }

    fn capability(&self) -> VolumeCapability {
        self.plugin.description.capability(&self.access.volume)
    }
}

//! Watches the Volumes of this agent, makes the disk match them, and reports their status.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher};
use stoa_manifests::kinds::{VOLUME_FINALIZER, VolumeObject, VolumePhase, VolumeStatus};
use stoa_runtime::edge::kernel::host;
use tracing::info;

use super::directory::{self, CREATION, DELETION, NEW, OLD, PersistentDir};
use super::import::STAGING;
use super::{PersistentVolumes, allocation, workers};
use crate::edge::sync::inventory::InventoryUploader;
use crate::volume::persistent::{
    PersistentDiskState, PersistentHealth, PersistentStep, full_name, image_size, next_step,
    observed_status, size_text,
};

/// Maximum backoff between attempts to list or watch Volumes.
const BACKOFF_MAX_MS: u64 = 2_000;

/// What the agent reports after it has reconciled a Volume.
#[derive(Debug, PartialEq)]
pub(in crate::edge::volume) enum VolumeReport {
    Status(Box<VolumeStatus>),
    /// The data is permanently gone.
    Deleted,
}

impl PersistentVolumes {
    /// Runs forever.
    pub(crate) async fn run(
        self: Arc<Self>,
        client: kube::Client,
        agent: String,
        inventory: Arc<InventoryUploader>,
    ) {
        let workers = workers::run(Arc::clone(&self), client.clone());
        tokio::join!(self.watch(&client, &agent, &inventory), workers);
    }

    async fn watch(&self, client: &kube::Client, agent: &str, inventory: &InventoryUploader) {
        let mut cluster = inventory.subscribe_synced();
        let own = format!("spec.agent={agent}");
        let backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        let mut watcher = ObjectWatcher::selected(client, None, &own, backoff);
        let local =
            |volume: &VolumeObject| volume.spec.csi.is_none().then(|| volume.clone().into());
        loop {
            tokio::select! {
                biased;
                Ok(()) = cluster.changed() => watcher.relist(),
                // An object that is gone never causes a deletion: the cluster may have been restored
                // from a snapshot that is older than the volume.
                update = watcher.next_retrying() => {
                    if let ListWatchUpdate::Synced(_) = update {
                        inventory.ensure_uploaded(client).await;
                        if cluster.has_changed().unwrap_or(false) {
                            continue;
                        }
                    }
                    self.objects.send_if_modified(|all| !all.apply(&update, local).is_empty());
                }
            }
        }
    }

    /// Finishes what a killed agent has left undone, for volumes with or without an object.
    pub(in crate::edge::volume) fn sweep(&self) -> io::Result<()> {
        self.sweep_directories(&self.directories()?)
    }

    /// Like [`Self::sweep`], for the volume at `path` alone.
    pub(super) fn sweep_volume(&self, path: &Path) -> io::Result<()> {
        let mut paths = Vec::from(["", NEW, OLD, STAGING].map(|name| path.with_extension(name)));
        paths.retain(|path| path.exists());
        self.sweep_directories(&paths)
    }

    fn sweep_directories(&self, paths: &[PathBuf]) -> io::Result<()> {
        let sweep = |path: &Path| {
            let dir = PersistentDir::lock(path)?;
            self.sweep_transfers(path, dir.as_ref())?;
            if path.extension().is_some() {
                return directory::remove_leftovers(path);
            }
            dir.map_or(Ok(()), |dir| {
                self.live_users(&dir)?;
                dir.unmount_if_unused()
            })
        };
        let results: Vec<_> = paths.iter().map(|path| sweep(path)).collect();
        results.into_iter().collect()
    }

    /// Performs the next step for a Volume.
    pub(super) fn reconcile(&self, volume: &VolumeObject) -> io::Result<VolumeReport> {
        let path = self.path(volume)?;
        let dir = PersistentDir::lock(&path)?;
        let (disk, users) = match &dir {
            Some(dir) => (dir.state_with(volume)?, self.live_users(dir)?),
            None => (PersistentDiskState::Absent, Default::default()),
        };
        let users: Vec<String> = users.into_values().map(|user| user.task).collect();
        let failed = |verb: &str, error: io::Error| format!("cannot {verb}: {error}");
        let problem = match (next_step(volume, &disk, &users), &dir, &disk) {
            (PersistentStep::Create(bytes), ..) => {
                let created = self.create(&path, volume, bytes);
                created.err().map(|error| failed("create it", error))
            }
            // An import changes `reserved` without the lock, and could write to a released block.
            (PersistentStep::Resize(_), ..) if self.transfers.is_importing(&path) => {
                Some("resized when its import has ended".to_owned())
            }
            (PersistentStep::Resize(bytes), Some(dir), PersistentDiskState::Present(record))
                if dir.image().failure().is_none() =>
            {
                let verb = format!("resize it to {} yet", size_text(bytes));
                dir.resize(record, bytes, self.min_free)
                    .err()
                    .map(|error| failed(&verb, error))
            }
            (PersistentStep::Delete, ..) => {
                if dir.is_some() {
                    info!(volume = full_name(volume), "deleting a persistent volume");
                }
                match DELETION.iter().try_for_each(|step| step(&path)) {
                    Ok(()) => return Ok(VolumeReport::Deleted),
                    Err(error) => Some(failed("delete it", error)),
                }
            }
            (PersistentStep::AwaitRuns(message), ..) => Some(message),
            (PersistentStep::Keep | PersistentStep::Resize(_), ..) => None,
        };
        drop(dir);
        let (disk, health) = match PersistentDir::lock(&path)? {
            Some(dir) => (dir.state()?, self.ensure_healthy(volume, &dir)?),
            None => (PersistentDiskState::Absent, PersistentHealth::default()),
        };
        let status = observed_status(volume, &disk, problem, health, Time(Timestamp::now()));
        let was = volume.status.as_ref().map(|status| status.phase);
        if status.phase == VolumePhase::Ready && was != Some(VolumePhase::Ready) {
            // An agent that was killed may have renamed the directory without making that durable.
            directory::sync_parent(&path)?;
        }
        Ok(VolumeReport::Status(Box::new(status)))
    }

    pub(super) fn create(&self, path: &Path, volume: &VolumeObject, bytes: u64) -> io::Result<()> {
        let name = full_name(volume);
        if host::features().has_loop_mounts() {
            allocation::check_space(self.data_dir.root(), image_size(bytes), self.min_free)?;
        }
        info!(volume = name, bytes, "creating a persistent volume");
        let mut record = directory::initial_record(volume, bytes);
        CREATION
            .iter()
            .try_for_each(|step| step(path, &mut record, self.min_free))
    }
}

/// Writes a report, unless the object already has it. The write fails if the object has changed.
pub(in crate::edge::volume) async fn send_report(
    client: &kube::Client,
    volume: &VolumeObject,
    report: VolumeReport,
) -> kube::Result<()> {
    let namespace = volume.namespace().unwrap_or_default();
    let volumes = Api::<VolumeObject>::namespaced(client.clone(), &namespace);
    let name = volume.name_any();
    let params = PatchParams::default();
    let mut patch = json!({"metadata": {"resourceVersion": volume.resource_version()}});
    match report {
        VolumeReport::Status(status) if *status != volume.status.clone().unwrap_or_default() => {
            patch["status"] = json!({
                "phase": status.phase, "size": status.size, "message": status.message,
                "notEnforced": status.not_enforced, "conditions": status.conditions,
            });
            volumes
                .patch_status(&name, &params, &Patch::Merge(patch))
                .await?;
        }
        VolumeReport::Deleted
            if volume
                .finalizers()
                .iter()
                .any(|one| one == VOLUME_FINALIZER) =>
        {
            let others = volume
                .finalizers()
                .iter()
                .filter(|one| *one != VOLUME_FINALIZER);
            patch["metadata"]["finalizers"] = json!(others.collect::<Vec<_>>());
            volumes.patch(&name, &params, &Patch::Merge(patch)).await?;
        }
        VolumeReport::Status(_) | VolumeReport::Deleted => {}
    }
    Ok(())
}

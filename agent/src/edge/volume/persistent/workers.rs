//! Gives each volume a worker, so that a repair, a resize or an export of one delays no other.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use stoa_client::error_chain;
use stoa_manifests::kinds::VolumeObject;
use stoa_runtime::edge::keyed_mutex::KeyedMutex;
use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::directory::{self, PersistentDir};
use super::{PersistentVolumes, VolumeReport, send_report};
use crate::volume::persistent::{failure_message, full_name};

/// Interval between reconciliations without an event. They find lost directories and failed file
/// systems, and repeat steps that failed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// Delay after a failed write to the servers, and while the users of a failed volume stop.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How many volumes are reconciled at once. Each may run an `e2fsck`, and all share one disk.
pub(super) const RECONCILIATIONS_MAX: usize = 8;

/// The latest version of a worker's Volume, or `None` for a directory without one. It is also sent
/// unchanged, to request a reconciliation.
type VolumeUpdates = watch::Receiver<Option<Arc<VolumeObject>>>;

/// What the workers share.
struct VolumeWorkers {
    volumes: Arc<PersistentVolumes>,
    client: kube::Client,
    slots: Semaphore,
    /// Each worker holds that of its path. A volume that is being created or deleted has no
    /// directory to lock, and may get a new worker while the last one is still finishing.
    owners: KeyedMutex<()>,
}

/// Keeps one worker for each volume that has an object or a directory. Runs forever.
pub(super) async fn run(volumes: Arc<PersistentVolumes>, client: kube::Client) {
    let mut objects = volumes.objects.subscribe();
    let shared = Arc::new(VolumeWorkers {
        volumes,
        client,
        slots: Semaphore::new(RECONCILIATIONS_MAX),
        owners: KeyedMutex::default(),
    });
    let mut workers = JoinSet::new();
    let mut senders: BTreeMap<PathBuf, watch::Sender<_>> = BTreeMap::new();
    loop {
        objects.mark_unchanged();
        let all = shared.list().await;
        senders.retain(|path, sender| all.contains_key(path) && !sender.is_closed());
        for (path, volume) in all {
            match senders.entry(path) {
                Entry::Occupied(entry) => _ = entry.get().send_replace(volume),
                Entry::Vacant(entry) => {
                    let (sender, updates) = watch::channel(volume);
                    workers.spawn(Arc::clone(&shared).work(entry.key().clone(), updates));
                    entry.insert(sender);
                }
            }
        }
        while workers.try_join_next().is_some() {}
        let _changed_or_due = timeout(RESYNC_INTERVAL, objects.changed()).await;
    }
}

impl VolumeWorkers {
    /// Returns the path of each volume, with its object if it has one.
    async fn list(&self) -> BTreeMap<PathBuf, Option<Arc<VolumeObject>>> {
        let mut all = BTreeMap::new();
        match self.run_blocking(PersistentVolumes::directories).await {
            Ok(paths) => all.extend(paths.iter().map(|path| (path.with_extension(""), None))),
            Err(error) => warn!(%error, "cannot list persistent volumes; will retry"),
        }
        for volume in self.volumes.objects.borrow().records().values() {
            match self.volumes.path(volume) {
                Ok(path) => _ = all.insert(path, Some(Arc::clone(volume))),
                Err(error) => warn!(volume = full_name(volume), %error, "cannot read a volume"),
            }
        }
        all
    }

    /// Reconciles the volume at `path` until `updates` is closed.
    async fn work(self: Arc<Self>, path: PathBuf, mut updates: VolumeUpdates) {
        let key = path.display().to_string();
        let _owner = self.owners.lock(&key).await;
        while updates.has_changed().is_ok() {
            match self.sync(&path, &mut updates).await {
                Ok(Some(delay)) => _ = timeout(delay, updates.changed()).await,
                Ok(None) => _ = updates.changed().await,
                Err(error) => {
                    warn!(volume = key, %error, "cannot read a volume");
                    _ = updates.changed().await;
                }
            }
        }
    }

    /// Cleans up and reconciles a volume, and reports its status. Returns a delay if that must be
    /// repeated before the next update.
    async fn sync(&self, path: &Path, updates: &mut VolumeUpdates) -> io::Result<Option<Duration>> {
        let slot = self.wait_for_slot(path).await?;
        let own = path.to_owned();
        let swept = self.run_blocking(move |volumes| volumes.sweep_volume(&own));
        if let Err(error) = swept.await {
            warn!(%error, "cannot clean up {}; will retry", path.display());
        }

        // The Volume may have changed or gone during the wait.
        let volume = updates.borrow_and_update().clone();
        let Some(volume) = volume else {
            return Ok(None);
        };
        if updates.has_changed().is_err() {
            return Ok(None);
        }
        let object = Arc::clone(&volume);
        let report = self.run_blocking(move |volumes| volumes.reconcile(&object));
        let report = report.await?;
        let (is_news, has_failed) = match &report {
            VolumeReport::Status(status) => (
                **status != volume.status.clone().unwrap_or_default(),
                failure_message(status).is_some(),
            ),
            VolumeReport::Deleted => (false, false),
        };
        if let Err(error) = send_report(&self.client, &volume, report).await {
            debug!(error = %error_chain(&error), "cannot update a Volume; retrying");
            return Ok(Some(RETRY_DELAY));
        }
        let object = Arc::clone(&volume);
        let stopped = self.run_blocking(move |volumes| volumes.stop_users(&object));
        let has_users = has_failed && stopped.await?;
        drop(slot);

        if is_news {
            wait_for_next_version(updates.clone(), &volume).await;
        }
        Ok(has_users.then_some(RETRY_DELAY))
    }

    /// An export holds a volume's lock during its copy. A worker waits for that without a slot,
    /// so that no number of exports can delay the other volumes.
    async fn wait_for_slot(&self, path: &Path) -> io::Result<SemaphorePermit<'_>> {
        loop {
            let slot = self.slots.acquire().await.map_err(io::Error::other)?;
            let own = path.to_owned();
            if !spawn_blocking(move || directory::is_locked(&own)).await? {
                return Ok(slot);
            }
            drop(slot);
            let own = path.to_owned();
            spawn_blocking(move || PersistentDir::lock(&own).map(drop)).await??;
        }
    }

    async fn run_blocking<T, F>(&self, job: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&PersistentVolumes) -> io::Result<T> + Send + 'static,
    {
        let volumes = Arc::clone(&self.volumes);
        spawn_blocking(move || job(&volumes)).await?
    }
}

/// Waits briefly until the watch shows a write. The version before it may still report a failure,
/// which would repeat a repair that has just succeeded.
async fn wait_for_next_version(mut updates: VolumeUpdates, written: &VolumeObject) {
    let next = updates.wait_for(|volume| volume.as_deref() != Some(written));
    let _is_shown = timeout(RETRY_DELAY, next).await.is_ok();
}

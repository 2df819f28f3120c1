//! Persistent volumes: directories that outlive the runs that mount them.
//!
//! `reconcile.rs` watches the agent's Volumes and creates, resizes and deletes their directories.
//! `workers.rs` does that for each volume independently.
//! `directory.rs` has the layout on disk, and `filesystem.rs` the ext4 image that enforces the size.
//! `allocation.rs` keeps the image's space, and `health.rs` has a failed image repaired.
//! `transfer.rs` exports and imports volumes.
//! This file gives volumes to runs. An image is mounted only while a run uses it, so a restart or a
//! reboot needs no recovery.

mod allocation;
mod directory;
mod export;
mod filesystem;
mod health;
mod import;
pub(super) mod migrations;
mod reconcile;
mod reserved;
mod snapshot;
mod stats;
pub(super) mod transfer;
mod workers;

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::restore::KnownVolume;
use stoa_manifests::storage::VOLUME_NAMESPACE;
use stoa_runtime::container_spec::RunContainers;
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::id_map::file_owner;
use stoa_runtime::{RunId, RunSpec};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use self::directory::{PersistentDir, PersistentUser};
pub(super) use self::reconcile::{VolumeReport, send_report};
use super::empty_dir::disk_usage;
use crate::task::Event;
use crate::volume::persistent::{
    PersistentBacking, PersistentDiskState, PersistentStep, next_step, reported_failure, size_text,
    wait_reason,
};

/// Interval at which a waiting run tries again after an I/O error.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// A shorter wait is not reported. Every new volume has one.
const SILENT_WAIT: Duration = Duration::from_secs(2);

/// The Volumes of this agent, by namespace and name.
type VolumeCache = stoa_client::Reflector<Arc<VolumeObject>>;

/// The persistent volumes of this agent.
#[derive(Debug)]
pub(crate) struct PersistentVolumes {
    data_dir: Arc<AgentDataDir>,
    /// Also marked as changed when a run releases a volume.
    objects: watch::Sender<VolumeCache>,
    /// The disk space that no image may take.
    min_free: DiskThreshold,
    /// The channel to the task manager, which stops the users of a failed volume.
    events: Option<mpsc::Sender<Event>>,
    transfers: transfer::VolumeTransfers,
}

/// A Volume that a run mounts.
#[derive(Debug)]
struct WantedVolume {
    object: Arc<VolumeObject>,
    /// Its names in the task's `volumes`.
    names: Vec<String>,
    is_writable: bool,
}

/// The owner that a volume gets at launch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PersistentOwner {
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    /// The task's `fsGroup`, which replaces `gid` and may write.
    pub(crate) fs_group: Option<u32>,
}

impl PersistentVolumes {
    pub(super) fn new(
        data_dir: Arc<AgentDataDir>,
        min_free: DiskThreshold,
        events: Option<mpsc::Sender<Event>>,
    ) -> Self {
        Self {
            data_dir,
            objects: watch::Sender::default(),
            min_free,
            events,
            transfers: transfer::VolumeTransfers::default(),
        }
    }

    /// Waits until the run can have all its persistent volumes, and returns their host paths. It
    /// takes all or none, so that two runs cannot wait for each other. Idempotent.
    ///
    /// Returns `None` once `is_cancelled` completes. A started attempt is finished first, so that
    /// [`Self::release`] finds what it took.
    pub(super) async fn acquire(
        self: &Arc<Self>,
        id: &RunId,
        (spec, pod): (&RunSpec, &RunContainers),
        report: &(dyn Fn(String) + Send + Sync),
        is_cancelled: impl Future<Output = ()>,
    ) -> Option<BTreeMap<String, PathBuf>> {
        if pod.volumes.iter().all(|one| one.persistent.is_none()) {
            return Some(BTreeMap::new());
        }
        let mut is_cancelled = std::pin::pin!(is_cancelled);
        let mut objects = self.objects.subscribe();
        let began = Instant::now();
        loop {
            let wanted = wanted_volumes(&objects.borrow_and_update(), &spec.namespace, pod);
            let has_failed = wanted
                .iter()
                .flatten()
                .any(|one| reported_failure(&one.object).is_some());
            let this = Arc::clone(self);
            let run = id.clone();
            let task = spec.name.clone();
            let taken = spawn_blocking(move || this.take_all(&run, &task, &wanted?)).await;
            let delay = match taken.map_err(|error| error.to_string()).flatten() {
                Ok(paths) => return Some(paths),
                Err(_) if !has_failed && began.elapsed() < SILENT_WAIT => SILENT_WAIT,
                Err(reason) => {
                    report(format!("waiting for {reason}"));
                    RETRY_INTERVAL
                }
            };
            tokio::select! {
                () = &mut is_cancelled => return None,
                _changed_or_due = timeout(delay, objects.changed()) => {}
            }
        }
    }

    fn take_all(
        &self,
        id: &RunId,
        task: &str,
        wanted: &[WantedVolume],
    ) -> Result<BTreeMap<String, PathBuf>, String> {
        let mut locked = Vec::new();
        for one in wanted {
            let dir = self.lock_if_free(id, task, &one.object);
            locked.push(dir.map_err(|reason| describe(&one.object, &reason))?);
        }
        let mut paths = BTreeMap::new();
        for (one, dir) in wanted.iter().zip(&locked) {
            match take(dir, id, task, one, self.min_free) {
                Ok(path) => paths.extend(one.names.iter().map(|name| (name.clone(), path.clone()))),
                Err(error) => {
                    // The next reconciliation repeats a release that fails here.
                    locked.iter().for_each(|dir| _ = dir.remove_user(id));
                    let reason = format!("cannot be mounted: {error}");
                    return Err(describe(&one.object, &reason));
                }
            }
        }
        Ok(paths)
    }

    /// Locks a volume's directory, or returns why the run must wait.
    fn lock_if_free(
        &self,
        id: &RunId,
        task: &str,
        volume: &VolumeObject,
    ) -> Result<PersistentDir, String> {
        // A repair holds the lock, possibly for minutes.
        if let Some(reason) = wait_reason(volume, &[]) {
            return Err(reason);
        }
        let unreadable = |error: io::Error| format!("cannot be read: {error}");
        let path = self.path(volume).map_err(unreadable)?;
        let dir = PersistentDir::lock(&path).map_err(unreadable)?;
        self.transfers.admit_run(&path)?;
        let users = dir.as_ref().map(|dir| self.live_users(dir)).transpose();
        let mut others = users.map_err(unreadable)?.unwrap_or_default();
        others.remove(id);
        let others: Vec<String> = others.into_values().map(|user| user.task).collect();
        // After a restore or a forced deletion, a Pod's predecessor may still be stopping.
        if others.iter().any(|other| other == task) {
            return Err(format!("an earlier run of {task:?} still uses"));
        }
        match wait_reason(volume, &others) {
            Some(reason) => Err(reason),
            None => dir.ok_or_else(|| "has no directory on this agent".to_owned()),
        }
    }

    /// Returns the runs that use a volume, and forgets those that ended while the agent was down.
    fn live_users(&self, dir: &PersistentDir) -> io::Result<BTreeMap<RunId, PersistentUser>> {
        let mut live = BTreeMap::new();
        for (id, user) in dir.users()? {
            if self.data_dir.run(&id).is_finished()? {
                dir.remove_user(&id)?;
            } else {
                live.insert(id, user);
            }
        }
        Ok(live)
    }

    /// Gives the volume whose data is at `data` to the run's user, unless another run uses it. Like
    /// Mesos, this does not change the files in the volume.
    pub(crate) fn chown(id: &RunId, data: &Path, owner: PersistentOwner) -> io::Result<()> {
        let dir = PersistentDir::lock_by_data(data)?;
        if dir.users()?.keys().any(|other| other != id) {
            return Ok(());
        }
        let group = owner.fs_group.unwrap_or(owner.gid);
        chown(data, Some(file_owner(owner.uid)?), Some(file_owner(group)?))?;
        if owner.fs_group.is_some() {
            let mode = fs::metadata(data)?.permissions().mode();
            fs::set_permissions(data, Permissions::from_mode(mode | 0o2070))?;
        }
        Ok(())
    }

    /// Lets a container of a Pod write to the volume whose data is at `data`. Like an `emptyDir`, an
    /// unused volume is opened to every user, because the containers and their `subPath`s differ.
    pub(crate) fn open_to_pod(data: &Path, owner: PersistentOwner) -> io::Result<()> {
        let found = fs::metadata(data)?;
        if found.uid() == 0 && fs::read_dir(data)?.next().is_none() {
            fs::set_permissions(data, Permissions::from_mode(found.mode() | 0o777))?;
            chown(data, Some(file_owner(owner.uid)?), None)?;
        }
        let group = owner.fs_group;
        group.map_or(Ok(()), |group| super::fs_group::apply(data, group))
    }

    /// Returns the data of a claim's Volume, if the run has it. Needs no lock and no server.
    pub(super) fn data_of_user(&self, id: &RunId, name: &str) -> io::Result<Option<PathBuf>> {
        let volume = format!("{VOLUME_NAMESPACE}/{name}");
        Ok(self
            .directories()?
            .iter()
            .find_map(|path| directory::data_of_user(path, id, &volume)))
    }

    /// Unmounts every volume, once all runs have stopped. A Pod that resumes mounts its own again.
    pub(super) fn unmount_all(&self) -> io::Result<()> {
        self.sweep()?;
        for path in self.directories()? {
            PersistentDir::lock(&path)?.map_or(Ok(()), |dir| dir.unmount())?;
        }
        Ok(())
    }

    /// Releases the volumes of a finished run. Idempotent.
    pub(super) fn release(&self, id: &RunId) -> io::Result<()> {
        for path in self.directories()? {
            if directory::has_user(&path, id)
                && let Some(dir) = PersistentDir::lock(&path)?
            {
                let removed = dir.remove_user(id);
                self.objects.send_modify(|_| {});
                removed?;
            }
        }
        Ok(())
    }

    /// Returns the runs that write to a measured volume that has exceeded its size, with a message
    /// for each.
    pub(super) fn size_violations(&self) -> Vec<(RunId, String)> {
        let paths = self.directories().unwrap_or_default();
        let found = paths.iter().filter_map(|path| {
            let found = size_violations(path);
            found
                .inspect_err(|error| debug!(%error, "cannot measure {}", path.display()))
                .ok()
        });
        found.flatten().collect()
    }

    /// Returns the bytes that the volumes take on the host, as far as their sizes account for them.
    pub(crate) fn charged_disk_usage(data_dir: &AgentDataDir) -> u64 {
        let entries = fs::read_dir(data_dir.persistent_volumes())
            .into_iter()
            .flatten()
            .flatten();
        entries
            .filter_map(|entry| directory::charged_bytes(&entry.path()))
            .sum()
    }

    fn path(&self, volume: &VolumeObject) -> io::Result<PathBuf> {
        let is_plain = |b: u8| b.is_ascii_alphanumeric() || b == b'-';
        let uid = volume.metadata.uid.as_deref();
        let uid = uid.filter(|uid| !uid.is_empty() && uid.bytes().all(is_plain));
        let uid = uid.ok_or_else(|| io::Error::other("the Volume has an invalid uid"))?;
        Ok(self.data_dir.persistent_volumes().join(uid))
    }

    fn directories(&self) -> io::Result<Vec<PathBuf>> {
        directories(&self.data_dir)
    }
}

/// Lists the directories of all volumes, also of those that are being created or deleted.
fn directories(data_dir: &AgentDataDir) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(data_dir.persistent_volumes()) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.path())).collect(),
    }
}

/// Returns the volumes for the agent's inventory.
pub(crate) fn known_volumes(data_dir: &AgentDataDir) -> io::Result<Vec<KnownVolume>> {
    let complete = directories(data_dir)?
        .into_iter()
        .filter(|path| path.extension().is_none());
    let known = complete.filter_map(|path| {
        let record = directory::read_record(&path)?;
        Some(record.into_known(path.file_name()?.to_str()?))
    });
    Ok(known.collect())
}

/// Looks up a run's Volumes. They are sorted by name, which is the order of locking.
fn wanted_volumes(
    objects: &VolumeCache,
    namespace: &str,
    pod: &RunContainers,
) -> Result<Vec<WantedVolume>, String> {
    let mut wanted = BTreeMap::new();
    for volume in &pod.volumes {
        let Some(source) = &volume.persistent else {
            continue;
        };
        let name = &source.name;
        let namespace = match volume.persistent_volume_claim {
            Some(_) => VOLUME_NAMESPACE,
            None => namespace,
        };
        let key = (namespace.to_owned(), name.clone());
        let object = objects.records().get(&key);
        let object =
            object.ok_or_else(|| format!("the Volume {name:?}, which is not on this agent"))?;
        let entry = wanted.entry(key).or_insert_with(|| WantedVolume {
            object: Arc::clone(object),
            names: Vec::new(),
            is_writable: false,
        });
        entry.names.push(volume.name.clone());
        entry.is_writable |= pod.first_writer(volume).is_some();
    }
    Ok(wanted.into_values().collect())
}

fn describe(volume: &VolumeObject, reason: &str) -> String {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    format!("the Volume {name:?}, which {reason}")
}

/// Records the run as a user of the volume and mounts it. Returns the path of its data.
fn take(
    dir: &PersistentDir,
    id: &RunId,
    task: &str,
    wanted: &WantedVolume,
    min_free: DiskThreshold,
) -> io::Result<PathBuf> {
    let disk = dir.state_with(&wanted.object)?;
    let PersistentDiskState::Present(record) = &disk else {
        return Err(io::Error::other("its directory is incomplete"));
    };
    // This may be the only time that no run uses the volume. The status reports a failure.
    if let PersistentStep::Resize(bytes) = next_step(&wanted.object, &disk, &[])
        && let Err(error) = dir.resize(record, bytes, min_free)
    {
        warn!(volume = record.volume, %error, "cannot resize the volume");
    }
    let is_measured = matches!(record.backing, PersistentBacking::Directory { .. });
    let user = PersistentUser {
        task: task.to_owned(),
        found_bytes: (is_measured && wanted.is_writable).then(|| disk_usage(&dir.data(), u64::MAX)),
    };
    dir.add_user(id, &user)?;
    dir.mount(record)?;
    Ok(dir.data())
}

fn size_violations(path: &Path) -> io::Result<Vec<(RunId, String)>> {
    // The kernel enforces the size of an image, whose lock a repair may hold.
    if path.join("image").exists() {
        return Ok(Vec::new());
    }
    let Some(dir) = PersistentDir::lock(path)? else {
        return Ok(Vec::new());
    };
    let state = dir.state()?;
    let users = dir.users()?;
    let PersistentDiskState::Present(record) = state else {
        return Ok(Vec::new());
    };
    let data = dir.data();
    drop(dir);
    // A task may start on a volume that is too full, so that it can delete files.
    let limits = users
        .into_iter()
        .filter_map(|(id, user)| Some((id, user.found_bytes?.max(record.bytes))));
    let limits: Vec<(RunId, u64)> = limits.collect();
    let highest = limits.iter().map(|(_, limit)| *limit).max();
    let used = highest.map_or(0, |limit| disk_usage(&data, limit));
    let volume = &record.volume;
    let size = size_text(record.bytes);
    let message = format!("the Volume {volume} exceeds its size of {size}; its data is kept");
    let exceeded = limits.into_iter().filter(|(_, limit)| used > *limit);
    Ok(exceeded.map(|(id, _)| (id, message.clone())).collect())
}

#[cfg(test)]
mod tests;

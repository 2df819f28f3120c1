//! The exports and imports that are in progress. They hold a volume's lock only at their start and
//! end, so a slow client delays no other work of the agent.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use serde::Deserialize;
use stoa_image::edge::volume_archive::OmissionSink;
use stoa_manifests::kinds::{VolumeObject, VolumePhase};
use tokio::time::timeout;

use super::directory::{PersistentDir, is_imported};
use super::{PersistentVolumes, VolumeCache};
use crate::volume::persistent::{PersistentRecord, wait_reason};

/// Each export has a copy that no pool is charged for. With two, a stalled one prevents no backup.
const EXPORTS_PER_VOLUME_MAX: usize = 2;

/// Each transfer has a thread and about 1 MB of buffers.
const TRANSFERS_PER_NAMESPACE_MAX: usize = 16;

/// How long a transfer waits for the creation of its volume.
const CREATION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TransferDirection {
    Export,
    Import,
}

/// What a server requests for an authorised user.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct TransferRequest {
    pub(crate) direction: TransferDirection,
    /// The Volume's uid.
    pub(crate) uid: String,
    /// The claim's namespace.
    pub(crate) namespace: String,
    pub(crate) overwrite: bool,
    pub(crate) allow_inconsistent: bool,
    /// The longest time for which an export may freeze writes. 0 is no limit.
    pub(crate) max_pause_ms: Option<u64>,
}

/// The streams of a transfer's client.
pub(crate) struct TransferStreams<'a> {
    pub(crate) input: &'a mut dyn Read,
    pub(crate) output: &'a mut dyn Write,
    pub(crate) check_connected: &'a dyn Fn() -> io::Result<()>,
    /// Sends a line for the user.
    pub(crate) report: &'a dyn Fn(String),
    pub(crate) omit: OmissionSink<'a>,
}

/// A transfer. It is in progress until it is dropped.
#[derive(Debug)]
pub(super) struct VolumeTransfer {
    pub(super) request: TransferRequest,
    /// The volume's directory.
    pub(super) path: PathBuf,
    /// Whether a task or an import has got the volume in the meantime.
    pub(super) has_changed: AtomicBool,
}

#[derive(Debug, Default)]
pub(super) struct VolumeTransfers(Mutex<Vec<Weak<VolumeTransfer>>>);

impl VolumeTransfers {
    fn lock(&self) -> MutexGuard<'_, Vec<Weak<VolumeTransfer>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn start(&self, request: TransferRequest, path: PathBuf) -> io::Result<Arc<VolumeTransfer>> {
        let mut all = self.lock();
        all.retain(|one| one.strong_count() > 0);
        let others = || all.iter().filter_map(Weak::upgrade);
        let same =
            others().filter(|it| it.path == path && it.request.direction == request.direction);
        let of_namespace = others().filter(|it| it.request.namespace == request.namespace);
        let busy = |what| {
            Err(io::Error::other(format!(
                "{what} in progress; try again later"
            )))
        };
        match (request.direction, same.count()) {
            (TransferDirection::Import, 1..) => return busy("another import of it is"),
            (TransferDirection::Export, EXPORTS_PER_VOLUME_MAX..) => {
                return busy("other exports of it are");
            }
            _ if of_namespace.count() >= TRANSFERS_PER_NAMESPACE_MAX => {
                return busy("its agent has too many transfers of this namespace");
            }
            _ => {}
        }
        let transfer = Arc::new(VolumeTransfer {
            request,
            path,
            has_changed: AtomicBool::new(false),
        });
        all.push(Arc::downgrade(&transfer));
        Ok(transfer)
    }

    fn of(&self, path: &Path) -> Vec<Arc<VolumeTransfer>> {
        self.lock()
            .iter()
            .filter_map(Weak::upgrade)
            .filter(|it| it.path == path)
            .collect()
    }

    pub(super) fn is_importing(&self, path: &Path) -> bool {
        self.of(path)
            .iter()
            .any(|it| it.request.direction == TransferDirection::Import)
    }

    pub(super) fn mark_changed(&self, path: &Path) {
        for transfer in self.of(path) {
            transfer.has_changed.store(true, Ordering::SeqCst);
        }
    }

    /// Lets a run have the locked volume, or returns why it must wait.
    pub(super) fn admit_run(&self, path: &Path) -> Result<(), String> {
        if self.is_importing(path) {
            return Err("is being imported".to_owned());
        }
        self.mark_changed(path);
        Ok(())
    }
}

impl PersistentVolumes {
    /// Waits for a limited time until this agent has created the Volume.
    pub(crate) async fn wait_for_creation(&self, uid: &str) {
        let mut objects = self.objects.subscribe();
        let created = objects.wait_for(|all| find(all, uid).is_some_and(|it| is_usable(&it)));
        let _reported_by_transfer = timeout(CREATION_TIMEOUT, created).await;
    }

    /// Exports or imports a volume. Blocks. The error is a message about its claim.
    pub(crate) fn transfer(
        &self,
        request: TransferRequest,
        streams: &mut TransferStreams<'_>,
    ) -> io::Result<()> {
        let volume = self.usable_volume(&request.uid)?;
        let transfer = self.transfers.start(request, self.path(&volume)?)?;
        if transfer.request.direction == TransferDirection::Export {
            // An empty archive could replace the backup that the claim waits for.
            if volume.awaits_import() && !is_imported(&transfer.path) {
                return Err(io::Error::other(
                    "it awaits an import, so it has no data yet",
                ));
            }
            return self.export(&transfer, streams);
        }
        let imported = self.import(&volume, &transfer, streams);
        drop(transfer);
        // This wakes the runs that wait, and reports a volume that is no longer lost.
        self.objects.send_modify(|_| {});
        imported
    }

    pub(super) fn usable_volume(&self, uid: &str) -> io::Result<Arc<VolumeObject>> {
        let volume = find(&self.objects.borrow(), uid);
        let volume =
            volume.ok_or_else(|| io::Error::other("its agent does not have its Volume"))?;
        if !is_usable(&volume)
            && let Some(reason) = wait_reason(&volume, &[])
        {
            return Err(io::Error::other(format!("its volume {reason}")));
        }
        Ok(volume)
    }

    /// Returns the name of a task that uses the volume.
    pub(super) fn first_user(&self, dir: &PersistentDir) -> io::Result<Option<String>> {
        Ok(self
            .live_users(dir)?
            .into_values()
            .next()
            .map(|user| user.task))
    }
}

fn find(all: &VolumeCache, uid: &str) -> Option<Arc<VolumeObject>> {
    all.records()
        .values()
        .find(|it| it.metadata.uid.as_deref() == Some(uid))
        .cloned()
}

fn is_usable(volume: &VolumeObject) -> bool {
    volume.metadata.deletion_timestamp.is_none()
        && volume
            .status
            .as_ref()
            .is_some_and(|it| it.phase != VolumePhase::Pending)
}

/// The open directory that contains `data`. It keeps an unmounted file system usable, and the kernel
/// releases that however the agent ends.
#[derive(Debug)]
pub(super) struct OpenVolumeRoot(pub(super) File);

impl OpenVolumeRoot {
    pub(super) fn open(dir: &PersistentDir, record: &PersistentRecord) -> io::Result<Self> {
        dir.mount(record)?;
        let root = File::open(dir.data().with_file_name(""));
        dir.unmount_if_unused().and(root).map(Self)
    }

    pub(super) fn join(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.0.as_raw_fd()).into()
    }
}

//! Imports an archive into a volume, completely or not at all.
//!
//! The files are unpacked into `root/incoming`, synced, and renamed over the empty `root/data`. If
//! the volume has files or is lost, that happens in a new volume, `UID.import/volume`, and a second
//! rename exchanges the two. `UID.import` exists for as long as there may be leftovers.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use rustix::fs::{CWD, RenameFlags, renameat_with, syncfs};
use rustix::process::{getegid, geteuid};
use stoa_image::edge::volume_archive::{VolumeUnpackRules, unpack};
use stoa_manifests::kinds::VolumeObject;
use stoa_runtime::edge::files::data_dir::remove_tree;
use tracing::warn;

use super::directory::{PersistentDir, mark_imported, sync_parent};
use super::transfer::{OpenVolumeRoot, TransferStreams, VolumeTransfer};
use super::{PersistentVolumes, filesystem, snapshot};
use crate::edge::volume::volume_dirs::{create_dir, unmount_below};
use crate::volume::persistent::{
    PersistentBacking, PersistentDiskState, PersistentRecord, size_text,
};

pub(super) const STAGING: &str = "import";
const INCOMING: &str = "incoming";

impl PersistentVolumes {
    pub(super) fn import(
        &self,
        volume: &VolumeObject,
        transfer: &VolumeTransfer,
        streams: &mut TransferStreams<'_>,
    ) -> io::Result<()> {
        let path = &transfer.path;
        let empty = self.open_if_empty(transfer)?;
        create_dir(&self.data_dir.persistent_volumes(), 0o700)?;
        create_dir(&path.with_extension(STAGING), 0o700)?;
        sync_parent(path)?;
        let imported = match empty {
            Some((root, record)) => self.fill(&root, &record, transfer, streams),
            None => self.replace(volume, transfer, streams),
        };
        let imported = imported.and_then(|()| mark_imported(path));
        if let Err(error) = PersistentDir::lock(path).and_then(|dir| clean_up(path, dir.as_ref())) {
            warn!(%error, "cannot clean up after an import; will retry");
        }
        imported
    }

    /// Cleans up after the transfers of a killed agent. `dir` is the locked directory at `path`.
    pub(super) fn sweep_transfers(
        &self,
        path: &Path,
        dir: Option<&PersistentDir>,
    ) -> io::Result<()> {
        snapshot::clean_up(path)?;
        let volume = path.with_extension("");
        if self.transfers.is_importing(&volume) {
            Ok(())
        } else if path == volume {
            clean_up(path, dir)
        } else if !fs::exists(&volume)? {
            clean_up(&volume, None)
        } else {
            Ok(())
        }
    }

    /// Checks that the import is allowed. Returns the volume if it can take the files itself.
    fn open_if_empty(
        &self,
        transfer: &VolumeTransfer,
    ) -> io::Result<Option<(OpenVolumeRoot, PersistentRecord)>> {
        let Some(dir) = PersistentDir::lock(&transfer.path)? else {
            let _excludes_the_sweep = PersistentDir::lock(&transfer.path.with_extension(STAGING))?;
            return clean_up(&transfer.path, None).map(|()| None);
        };
        if let Some(task) = self.first_user(&dir)? {
            return Err(io::Error::other(format!(
                "the task {task:?} uses it; stop that task first"
            )));
        }
        clean_up(&transfer.path, Some(&dir))?;
        let content = match open(&dir) {
            Ok((root, record)) if !has_files(&root)? => {
                return Ok(Some((root, record)));
            }
            Ok(_) => "it already has files".to_owned(),
            Err(_) if !dir.image().file().exists() && !dir.data().exists() => return Ok(None),
            Err(error) => format!("it may have files, but {error}"),
        };
        if transfer.request.overwrite {
            Ok(None)
        } else {
            Err(io::Error::other(format!(
                "{content}; pass --overwrite to replace them all"
            )))
        }
    }

    /// Gives an empty volume the files of the archive. Those of a full volume may need a little more
    /// space than they had, because their directories and extents are laid out differently.
    fn fill(
        &self,
        root: &OpenVolumeRoot,
        record: &PersistentRecord,
        transfer: &VolumeTransfer,
        streams: &mut TransferStreams<'_>,
    ) -> io::Result<()> {
        let limit = |bytes| match record.backing {
            PersistentBacking::Image { empty_bytes, .. } => {
                filesystem::limit(&root.join("."), bytes, empty_bytes)
            }
            PersistentBacking::Directory { .. } => Ok(()),
        };
        limit(with_margin(record.bytes))?;
        let filled = self.unpack_into(root, record, transfer, streams);
        remove_tree(&root.join(INCOMING))?;
        let _fails_if_the_files_need_the_margin = limit(record.bytes);
        filled
    }

    fn unpack_into(
        &self,
        root: &OpenVolumeRoot,
        record: &PersistentRecord,
        transfer: &VolumeTransfer,
        streams: &mut TransferStreams<'_>,
    ) -> io::Result<()> {
        let incoming = root.join(INCOMING);
        remove_tree(&incoming)?;
        // The mode of an empty claim, for an archive without a top directory.
        create_dir(&incoming, 0o777)?;
        let is_image = matches!(record.backing, PersistentBacking::Image { .. });
        let rules = VolumeUnpackRules {
            bytes_max: if is_image {
                u64::MAX
            } else {
                with_margin(record.bytes)
            },
            is_nosuid: is_image,
            owner: &|owner| Ok(local_owner(owner)),
        };
        let needs_files = transfer.request.overwrite
            || self.usable_volume(&transfer.request.uid)?.awaits_import();
        match unpack(streams.input, &incoming, &rules, streams.omit) {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                let size = size_text(record.bytes);
                return Err(io::Error::other(format!(
                    "the files do not fit into its {size}; request more storage"
                )));
            }
            // `tar` writes such an archive when it cannot read its input. That of an empty
            // directory has one entry. It must not replace files, or start a database empty.
            Ok(0) if needs_files => {
                return Err(io::Error::other(
                    "the archive has no entries, so nothing was imported; check the command that wrote it",
                ));
            }
            Ok(0) => (streams.report)("warning: the archive has no entries".to_owned()),
            Ok(_) => {}
            Err(error) => return Err(error),
        }
        syncfs(&root.0)?;
        self.usable_volume(&transfer.request.uid)?;
        fs::rename(&incoming, root.join("data"))?;
        root.0.sync_all()
    }

    /// Builds a new volume from the archive, and puts it in the place of the present one.
    fn replace(
        &self,
        volume: &VolumeObject,
        transfer: &VolumeTransfer,
        streams: &mut TransferStreams<'_>,
    ) -> io::Result<()> {
        let path = &transfer.path;
        let staged = path.with_extension(STAGING).join("volume");
        let size = volume
            .allocated_size()
            .ok_or_else(|| io::Error::other("its Volume has no space allocated yet"))?;
        self.create(&staged, volume, size.floor())?;
        let new = PersistentDir::lock(&staged)?.ok_or(ErrorKind::NotFound)?;
        let (root, record) = open(&new)?;
        self.fill(&root, &record, transfer, streams)?;
        drop(root);
        let old = PersistentDir::lock(path)?;
        self.usable_volume(&transfer.request.uid)?;
        self.transfers.mark_changed(path);
        let flags = if old.is_some() {
            RenameFlags::EXCHANGE
        } else {
            RenameFlags::empty()
        };
        renameat_with(CWD, &staged, CWD, path, flags)?;
        sync_parent(path)
    }
}

/// Without root, all files are the agent's.
fn local_owner(owner: (u32, u32)) -> (u32, u32) {
    if geteuid().is_root() {
        owner
    } else {
        (geteuid().as_raw(), getegid().as_raw())
    }
}

const fn with_margin(bytes: u64) -> u64 {
    bytes.saturating_add(bytes / 256 + (128 << 10))
}

fn has_files(root: &OpenVolumeRoot) -> io::Result<bool> {
    Ok(fs::read_dir(root.join("data"))?.next().is_some())
}

fn open(dir: &PersistentDir) -> io::Result<(OpenVolumeRoot, PersistentRecord)> {
    let PersistentDiskState::Present(record) = dir.state()? else {
        return Err(io::Error::other("its directory is incomplete"));
    };
    Ok((OpenVolumeRoot::open(dir, &record)?, record))
}

/// Removes what an import has left beside the volume at `path`, and in it.
pub(super) fn clean_up(path: &Path, dir: Option<&PersistentDir>) -> io::Result<()> {
    let staging = path.with_extension(STAGING);
    if !fs::exists(&staging)? {
        return Ok(());
    }
    if let Some(Ok((root, _))) = dir.map(open) {
        remove_tree(&root.join(INCOMING))?;
        root.0.sync_all()?;
        // The agent may have been killed just after the rename that completes an import.
        if has_files(&root).unwrap_or(false) {
            mark_imported(path)?;
        }
    }
    // An exchange must be durable before the former files are deleted.
    sync_parent(path)?;
    unmount_below(&staging)?;
    remove_tree(&staging)
}

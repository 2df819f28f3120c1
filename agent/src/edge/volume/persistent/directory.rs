//! The directory of one persistent volume, `persistent/UID`:
//!
//! - `volume.json`: its record;
//! - `image`: its file system, unless it is a plain directory;
//! - `root/data`: what tasks see. The image is mounted at `root`;
//! - `runs/RUN`: one file for each run that uses it;
//! - `imported`: an empty file, once the volume has got the import that it awaited.
//!
//! It is built as `UID.new` and removed as `UID.old`. A rename commits each of these, so after a
//! crash a volume is either complete or absent, and the other two names never hold wanted data.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_manifests::kinds::VolumeObject;
use stoa_manifests::restore::volume_record;
use stoa_runtime::RunId;
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::data_dir::remove_tree;
use stoa_runtime::edge::files::{sync_dir, write_atomic};
use tracing::{info, warn};

use super::allocation::allocated_bytes;
use super::filesystem::VolumeImage;
use crate::edge::volume::empty_dir::disk_usage;
use crate::edge::volume::volume_dirs::{create_dir, unmount_below};
use crate::volume::persistent::{
    PersistentBacking, PersistentDiskState, PersistentRecord, full_name, image_size, size_text,
};

pub(super) const NEW: &str = "new";
pub(super) const OLD: &str = "old";
const RECORD: &str = "volume.json";
const IMPORTED: &str = "imported";
const USERS: &str = "runs";

/// A step of creation. It takes the volume's path, its record, and the disk space to leave free.
type DiskStep = fn(&Path, &mut PersistentRecord, DiskThreshold) -> io::Result<()>;

/// The steps of creation, in order.
pub(super) const CREATION: [DiskStep; 4] = [begin_creation, create_data, write_record, commit];

/// The steps of deletion, in order.
pub(super) const DELETION: [fn(&Path) -> io::Result<()>; 3] =
    [unmount_below, retire, remove_leftovers];

/// A volume's directory, locked with flock. Child processes that work on the image inherit the
/// lock, so it also excludes those of an agent that was killed.
#[derive(Debug)]
pub(super) struct PersistentDir {
    path: PathBuf,
    lock: File,
}

/// The content of `runs/RUN`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct PersistentUser {
    /// The name of the run's task.
    pub(super) task: String,
    /// For a run that can write to a measured volume: the volume's usage before the run.
    pub(super) found_bytes: Option<u64>,
}

impl PersistentDir {
    /// Waits for the lock. Returns `None` if the directory does not exist.
    pub(super) fn lock(path: &Path) -> io::Result<Option<Self>> {
        let lock = match File::open(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        lock.lock()?;
        // An import may have exchanged the directory.
        let locked = lock.metadata()?.ino();
        if fs::metadata(path).is_ok_and(|now| now.ino() != locked) {
            return Self::lock(path);
        }
        let path = path.to_owned();
        // The previous holder of the lock may have deleted the volume.
        Ok(fs::exists(&path)?.then_some(Self { path, lock }))
    }

    /// Locks the directory whose [`Self::data`] is `data`.
    pub(super) fn lock_by_data(data: &Path) -> io::Result<Self> {
        let path = data.ancestors().nth(2).unwrap_or(data);
        Self::lock(path)?.ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Returns the directory that tasks see. It does not exist while the image is unmounted, so no
    /// task can write to the bare mount point.
    pub(super) fn data(&self) -> PathBuf {
        self.path.join("root/data")
    }

    pub(super) fn image(&self) -> VolumeImage<'_> {
        VolumeImage::new(&self.path, &self.lock)
    }

    pub(super) fn state(&self) -> io::Result<PersistentDiskState> {
        let text = match fs::read(self.path.join(RECORD)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let Ok(record) = codec::from_slice::<PersistentRecord>(&text) else {
            return Ok(PersistentDiskState::Damaged);
        };
        let content = match record.backing {
            PersistentBacking::Image { .. } => self.image().file(),
            PersistentBacking::Directory { .. } => self.data(),
        };
        Ok(if fs::exists(content)? {
            PersistentDiskState::Present(record)
        } else {
            PersistentDiskState::Damaged
        })
    }

    /// Like [`Self::state`], after bringing the record up to date with the Volume. A full disk must not
    /// make the volume unusable, so a failed write is left to the next call.
    pub(super) fn state_with(&self, volume: &VolumeObject) -> io::Result<PersistentDiskState> {
        let mut state = self.state()?;
        let object = Box::new(volume_record(volume));
        if let PersistentDiskState::Present(record) = &mut state
            && record.object != object
        {
            record.object = object;
            record.volume = full_name(volume);
            if let Err(error) = write_atomic(&self.path.join(RECORD), &serde_json::to_vec(record)?)
            {
                warn!(volume = record.volume, %error, "cannot update the volume's record");
            }
        }
        Ok(state)
    }

    pub(super) fn users(&self) -> io::Result<BTreeMap<RunId, PersistentUser>> {
        let entries = match fs::read_dir(self.path.join(USERS)) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
            entries => entries?,
        };
        let mut users = BTreeMap::new();
        for entry in entries {
            let entry = entry?;
            let name = entry.file_name();
            if let Some(id) = name.to_str().and_then(|name| name.parse().ok()) {
                // A crash can leave the file empty. Its name is what matters.
                let user = codec::from_slice(&fs::read(entry.path())?);
                users.insert(id, user.unwrap_or_default());
            }
        }
        Ok(users)
    }

    /// Records a user. The file needs no fsync, because a Pod writes it again after a reboot.
    pub(super) fn add_user(&self, id: &RunId, user: &PersistentUser) -> io::Result<()> {
        create_dir(&self.path.join(USERS), 0o700)?;
        fs::write(user_file(&self.path, id), serde_json::to_vec(user)?)
    }

    /// Forgets a user, and unmounts the image after the last one. Idempotent.
    pub(super) fn remove_user(&self, id: &RunId) -> io::Result<()> {
        match fs::remove_file(user_file(&self.path, id)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => self.unmount_if_unused(),
        }
    }

    pub(super) fn mount(&self, record: &PersistentRecord) -> io::Result<()> {
        match record.backing {
            PersistentBacking::Image { .. } => self.image().mount(),
            PersistentBacking::Directory { .. } => Ok(()),
        }
    }

    pub(super) fn unmount_if_unused(&self) -> io::Result<()> {
        if self.users()?.is_empty() {
            self.unmount()?;
        }
        Ok(())
    }

    pub(super) fn unmount(&self) -> io::Result<()> {
        let image = self.image();
        if image.file().exists() {
            image.unmount()?;
        }
        Ok(())
    }

    /// Changes the size. Fails, and changes nothing for tasks, if the data does not fit.
    pub(super) fn resize(
        &self,
        record: &PersistentRecord,
        bytes: u64,
        min_free: DiskThreshold,
    ) -> io::Result<()> {
        let mut record = record.clone();
        match record.backing {
            PersistentBacking::Image {
                image_bytes,
                empty_bytes,
            } => {
                self.unmount_if_unused()?;
                let image_bytes = self.image().grow(image_bytes, bytes, min_free)?;
                record.backing = PersistentBacking::Image {
                    image_bytes,
                    empty_bytes,
                };
                self.image().mount()?;
                let sizes = (image_bytes, empty_bytes);
                let resized = self.image().resize(record.bytes, bytes, sizes, min_free);
                self.unmount_if_unused().and(resized)?;
            }
            PersistentBacking::Directory { .. } => {
                if bytes < record.bytes && disk_usage(&self.data(), bytes) > bytes {
                    let size = size_text(bytes);
                    let text = format!("its files need more than {size}; delete some of them");
                    return Err(io::Error::other(text));
                }
            }
        }
        record.bytes = bytes;
        write_atomic(&self.path.join(RECORD), &serde_json::to_vec(&record)?)
    }
}

fn user_file(path: &Path, id: &RunId) -> PathBuf {
    path.join(USERS).join(id.to_string())
}

/// Whether [`PersistentDir::lock`] would wait now.
pub(super) fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|dir| matches!(dir.try_lock(), Err(TryLockError::WouldBlock)))
}

/// Returns true if the run uses the volume at `path`. Needs no lock.
pub(super) fn has_user(path: &Path, id: &RunId) -> bool {
    user_file(path, id).exists()
}

/// Whether the volume at `path` has got the import that it awaited. Needs no lock.
pub(super) fn is_imported(path: &Path) -> bool {
    path.join(IMPORTED).exists()
}

/// Records a complete import, if the volume at `path` awaits one. Idempotent.
pub(super) fn mark_imported(path: &Path) -> io::Result<()> {
    if read_record(path).is_some_and(|record| record.object.awaits_import()) {
        File::create(path.join(IMPORTED))?;
        sync_dir(path)?;
    }
    Ok(())
}

/// Returns the record of the volume at `path`. Needs no lock.
pub(super) fn read_record(path: &Path) -> Option<PersistentRecord> {
    codec::from_slice(&fs::read(path.join(RECORD)).ok()?).ok()
}

/// Returns the data at `path`, if it is that of `volume` and the run uses it. Needs no lock.
pub(super) fn data_of_user(path: &Path, id: &RunId, volume: &str) -> Option<PathBuf> {
    (has_user(path, id) && read_record(path)?.volume == volume).then(|| path.join("root/data"))
}

/// Returns what the volume at `path` takes on the host, up to its size. Needs no lock.
pub(super) fn charged_bytes(path: &Path) -> Option<u64> {
    let record = read_record(path)?;
    Some(match allocated_bytes(&path.join("image")) {
        Ok(bytes) => bytes.min(image_size(record.bytes)),
        Err(_) => disk_usage(path, record.bytes).min(record.bytes),
    })
}

/// Returns the record with which the steps of [`CREATION`] start.
pub(super) fn initial_record(volume: &VolumeObject, bytes: u64) -> PersistentRecord {
    let reason = String::new();
    PersistentRecord {
        volume: full_name(volume),
        bytes,
        backing: PersistentBacking::Directory { reason },
        object: Box::new(volume_record(volume)),
    }
}

fn begin_creation(path: &Path, _: &mut PersistentRecord, _: DiskThreshold) -> io::Result<()> {
    let root = path.parent().unwrap_or(path);
    create_dir(root, 0o700)?;
    root.parent().map_or(Ok(()), sync_dir)?;
    remove_leftovers(path)?;
    create_dir(&path.with_extension(NEW), 0o700).map(|_is_new| ())
}

fn create_data(
    path: &Path,
    record: &mut PersistentRecord,
    min_free: DiskThreshold,
) -> io::Result<()> {
    let dir = PersistentDir::lock(&path.with_extension(NEW))?.ok_or(ErrorKind::NotFound)?;
    record.backing = match dir.image().create(record.bytes, &dir.data(), min_free)? {
        Ok(backing) => backing,
        Err(reason) => {
            info!(volume = record.volume, "using a plain directory: {reason}");
            let root = dir.path.join("root");
            create_dir(&root, 0o700)?;
            create_dir(&dir.data(), 0o755)?;
            sync_dir(&root)?;
            PersistentBacking::Directory { reason }
        }
    };
    Ok(())
}

fn write_record(path: &Path, record: &mut PersistentRecord, _: DiskThreshold) -> io::Result<()> {
    let file = path.with_extension(NEW).join(RECORD);
    write_atomic(&file, &serde_json::to_vec(record)?)
}

fn commit(path: &Path, _: &mut PersistentRecord, _: DiskThreshold) -> io::Result<()> {
    fs::rename(path.with_extension(NEW), path)?;
    sync_parent(path)
}

fn retire(path: &Path) -> io::Result<()> {
    match fs::rename(path, path.with_extension(OLD)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        renamed => renamed,
    }
}

/// Removes what an interrupted creation or a deletion has left of the volume at `path`.
pub(super) fn remove_leftovers(path: &Path) -> io::Result<()> {
    for leftover in [NEW, OLD].map(|extension| path.with_extension(extension)) {
        if fs::exists(&leftover)? {
            // Make the rename durable first. Otherwise a power failure could bring back the volume
            // without some of its files.
            sync_parent(path)?;
            unmount_below(&leftover)?;
            remove_tree(&leftover)?;
            sync_parent(path)?;
        }
    }
    Ok(())
}

pub(super) fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), sync_dir)
}

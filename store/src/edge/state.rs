//! The on-disk state. Each checkpoint generation is a directory with a base file, deltas on top of
//! it, and a manifest that lists the valid files.
//!
//! Files are immutable once the manifest lists them. A write adds a file and then replaces the
//! manifest, so the old image stays valid until then, whatever fails. Every block has a checksum,
//! and the rebuilt image must match the digest that it was written with. Any mismatch is a
//! `GenerationError`, and the caller falls back to the other generation, the log or another
//! replica.

mod load;
mod manifest;
mod reader;
mod residence;
mod spill;
mod writer;

use std::cell::Cell;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use tokio::time::Instant;

use crate::archive::{Blocks, DirtyKeys};
use crate::edge::files;
use crate::faults::{Faults, Point};
use crate::image::{Header, StateImage};

use manifest::{GenerationManifest, ManifestFile, ManifestFileKind};

pub(crate) use load::{load_file, scan_file};
pub(crate) use residence::ValueMemoryPolicy;
pub(crate) use spill::ValueSpill;
pub(crate) use writer::CheckpointThrottle;

use residence::GenerationValueFiles;

/// The keys that may differ from the old image, or `None` for all.
pub(crate) type ChangedKeys<'a> = Option<&'a DirtyKeys>;

/// Why a generation cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct GenerationError(pub(crate) String);

/// Storage for one checkpoint generation.
pub(crate) trait GenerationStorage: Send + Sync {
    /// The header of the image, if a write was ever finished. Cheap: the image is not checked.
    fn peek(&self) -> Result<Option<Header>, GenerationError>;
    /// The image, after all checks.
    fn load(&self) -> Result<Option<StateImage>, GenerationError>;
    /// Replaces the image durably. `changed` lists every key that may differ from the old image;
    /// without it, the whole image is written. If the write fails, the old image stays. Afterwards,
    /// values over the memory budget are read from here.
    fn write(&self, image: &StateImage, changed: ChangedKeys<'_>) -> io::Result<()>;
    /// Returns the id that marks a value file as belonging to this generation.
    fn owner(&self) -> u64;
    /// Redirects the image's values that are read from the older generation `owner` to this one.
    fn adopt(&self, image: &StateImage, owner: u64) -> Result<(), GenerationError>;
    /// Bytes of the image on disk.
    fn bytes(&self) -> u64;
    /// Fails if this image would not fit on disk, even after deleting the old one.
    fn require_space(&self, image: &StateImage) -> io::Result<()>;
    /// Removes the image.
    fn clear(&self) -> io::Result<()>;
    /// Moves the directory's content out of the way.
    fn set_aside(&self) -> Result<(), GenerationError>;
}

/// A generation stored in a directory.
#[derive(Debug)]
pub(crate) struct StateDir {
    dir: PathBuf,
    cluster_id: u128,
    faults: Faults,
    throttle: CheckpointThrottle,
    value_files: GenerationValueFiles,
}

impl StateDir {
    pub(crate) fn new(
        dir: PathBuf,
        cluster_id: u128,
        faults: Faults,
        memory_policy: ValueMemoryPolicy,
    ) -> Self {
        Self {
            dir,
            cluster_id,
            value_files: GenerationValueFiles::new(memory_policy, faults.clone()),
            faults,
            throttle: CheckpointThrottle::default(),
        }
    }

    /// Sets the write throttle.
    pub(crate) fn with_throttle(self, throttle: CheckpointThrottle) -> Self {
        Self { throttle, ..self }
    }

    /// Returns the directory's manifest. Sets a corrupt directory aside, because no delta can be
    /// added to it.
    fn valid_manifest(&self) -> io::Result<Option<GenerationManifest>> {
        let error = match GenerationManifest::read(&self.dir, self.cluster_id) {
            Ok(manifest) => return Ok(manifest),
            Err(error) => error,
        };
        tracing::warn!(dir = %self.dir.display(), %error, "setting a corrupt checkpoint aside and rewriting it in full");
        files::set_aside(&self.dir)?;
        Ok(None)
    }

    fn add_file(
        &self,
        existing: Option<&GenerationManifest>,
        image: &StateImage,
        changed: ChangedKeys<'_>,
    ) -> io::Result<()> {
        let number = existing.map_or(0, GenerationManifest::last_number) + 1;
        let header = image.header(self.cluster_id);
        let mut listed = ManifestFile {
            kind: if changed.is_some() {
                ManifestFileKind::Delta
            } else {
                ManifestFileKind::Base
            },
            number,
            bytes: 0,
            digest: header.digest,
        };
        let path = self.dir.join(listed.name());
        let blocks = Blocks::new(image.clone(), self.cluster_id, changed);
        let written =
            writer::write(&path, blocks, &self.faults, &self.throttle).and_then(|bytes| {
                listed.bytes = bytes;
                self.faults.hit(Point::CheckpointCommit)?;
                let under = if changed.is_some() { existing } else { None };
                let manifest = GenerationManifest::new(under, listed, header);
                manifest.write(&self.dir)?;
                Ok(manifest)
            });
        match written {
            Ok(manifest) => {
                // The image is durable now, so failures of eviction and cleanup are not fatal.
                if let Err(error) = self.evict(&path, image, changed) {
                    tracing::warn!(%error, dir = %self.dir.display(), "values stay in memory until the next checkpoint");
                }
                if let Err(error) = self.remove_unlisted(&manifest) {
                    tracing::warn!(%error, dir = %self.dir.display(), "files of an old checkpoint stay until the next");
                }
                Ok(())
            }
            Err(error) => {
                self.remove_failed(&path);
                Err(error)
            }
        }
    }

    fn evict(&self, path: &Path, image: &StateImage, changed: ChangedKeys<'_>) -> io::Result<()> {
        let began = Cell::new(Instant::now());
        self.value_files.evict(path, image, changed, || {
            self.throttle.sleep_after(began.get().elapsed());
            began.set(Instant::now());
        })
    }

    /// Removes the partial file, so that it does not keep a full disk full. It stays if the
    /// manifest names it, which may be so even though replacing the manifest failed.
    fn remove_failed(&self, path: &Path) {
        let names = |manifest: &GenerationManifest| {
            manifest.files().any(|file| self.dir.join(file) == path)
        };
        match GenerationManifest::read(&self.dir, self.cluster_id) {
            Ok(manifest) if manifest.as_ref().is_none_or(|manifest| !names(manifest)) => {
                if let Err(error) = fs::remove_file(path) {
                    tracing::debug!(%error, "there is no partial checkpoint to remove");
                }
            }
            Ok(_) | Err(_) => {}
        }
    }

    /// Removes files that the manifest no longer names, once that manifest is durable.
    fn remove_unlisted(&self, manifest: &GenerationManifest) -> io::Result<()> {
        let listed: Vec<String> = manifest.files().collect();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if name != manifest::FILE && !listed.contains(&name) {
                let path = entry.path();
                if self.value_files.is_in_use(&path) {
                    fs::remove_file(&path)?
                } else {
                    files::remove_in_steps(&path, |took| self.throttle.sleep_after(took))?
                }
            }
        }
        Ok(())
    }
}

impl GenerationStorage for StateDir {
    fn peek(&self) -> Result<Option<Header>, GenerationError> {
        let manifest = GenerationManifest::read(&self.dir, self.cluster_id)?;
        Ok(manifest.map(|manifest| manifest.header))
    }

    fn load(&self) -> Result<Option<StateImage>, GenerationError> {
        match GenerationManifest::read(&self.dir, self.cluster_id)? {
            Some(manifest) => {
                let dir = &self.dir;
                let faults = &self.faults;
                let policy = self.value_files.memory_policy();
                load::load(dir, &manifest, faults, policy, |path| {
                    self.value_files.open(path)
                })
                .map(Some)
            }
            None => Ok(None),
        }
    }

    fn write(&self, image: &StateImage, changed: ChangedKeys<'_>) -> io::Result<()> {
        let existing = self.valid_manifest()?;
        files::ensure_dir(&self.dir)?;
        let accepts_deltas = existing
            .as_ref()
            .is_some_and(GenerationManifest::accepts_deltas);
        let changed = if accepts_deltas { changed } else { None };
        self.add_file(existing.as_ref(), image, changed)
    }

    fn owner(&self) -> u64 {
        self.value_files.owner()
    }

    fn adopt(&self, image: &StateImage, owner: u64) -> Result<(), GenerationError> {
        let manifest = GenerationManifest::read(&self.dir, self.cluster_id)?
            .ok_or_else(|| GenerationError("it holds nothing".into()))?;
        self.value_files.adopt(image, owner, &self.dir, &manifest)
    }

    fn bytes(&self) -> u64 {
        match GenerationManifest::read(&self.dir, self.cluster_id) {
            Ok(Some(manifest)) => manifest.bytes(),
            // An unreadable directory is set aside, not removed, so it frees no space.
            Ok(None) | Err(_) => 0,
        }
    }

    fn require_space(&self, image: &StateImage) -> io::Result<()> {
        files::require_space(&self.dir, image.bytes().saturating_sub(self.bytes()))
    }

    fn clear(&self) -> io::Result<()> {
        // Remove the manifest first, so that it never lists missing files.
        files::remove(&self.dir.join(manifest::FILE))?;
        files::sync_dir(&self.dir)?;
        fs::remove_dir_all(&self.dir)
    }

    fn set_aside(&self) -> Result<(), GenerationError> {
        files::set_aside(&self.dir).map_err(|error| GenerationError(error.to_string()))
    }
}

#[cfg(test)]
mod tests;

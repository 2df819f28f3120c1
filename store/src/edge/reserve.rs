//! Reserves disk space for the checkpoint that a full disk would otherwise prevent. Without a
//! checkpoint the log cannot be purged, and eventually even deletions fail.
//!
//! While the reserve is released, the log creates no new segments, so that it does not take the
//! space. Afterwards it creates only those that it needs to make progress.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::edge::files::{self, is_full};
use crate::edge::log::LogStore;
use crate::edge::wal::pool::DiskSpaceClaim;

const NAME: &str = "reserve";

/// The reserve in a data directory.
pub(crate) struct DiskReserve {
    dir: PathBuf,
    /// Its full size.
    size: u64,
    log: LogStore,
    missing: AtomicBool,
}

impl DiskReserve {
    /// A reserve that holds no space yet.
    pub(crate) fn new(dir: &Path, bytes: u64, log: LogStore) -> Self {
        Self {
            dir: dir.to_owned(),
            size: bytes,
            log,
            missing: AtomicBool::new(false),
        }
    }

    /// Its present size.
    pub(crate) fn bytes(&self) -> u64 {
        fs::metadata(path(&self.dir)).map_or(0, |it| it.len())
    }

    /// Returns true if the reserve could not be allocated, or has been released.
    pub(crate) fn is_missing(&self) -> bool {
        self.missing.load(Ordering::Relaxed)
    }

    /// Allocates the reserve if it is missing. Blocks.
    pub(crate) fn allocate(&self) {
        match ensure(&self.dir, self.size) {
            Ok(()) => self.set_claim(DiskSpaceClaim::Nothing),
            Err(error) if is_full(&error) => {
                if !self.is_missing() {
                    tracing::warn!(%error, "cannot reserve disk space; the log will not grow until that succeeds");
                }
                self.set_claim(DiskSpaceClaim::Later);
            }
            Err(error) => tracing::warn!(%error, "cannot reserve disk space"),
        }
    }

    /// Releases the space for the caller's exclusive use, until it is allocated again. Returns true
    /// if there was any. Blocks.
    pub(crate) fn release(&self) -> bool {
        if self.size > 0 {
            self.set_claim(DiskSpaceClaim::Now);
        }
        remove_file(&self.dir).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot release the reserved disk space");
            false
        })
    }

    fn set_claim(&self, claim: DiskSpaceClaim) {
        let missing = claim != DiskSpaceClaim::Nothing;
        self.missing.store(missing, Ordering::Relaxed);
        self.log.yield_space(claim);
    }
}

fn ensure(dir: &Path, bytes: u64) -> io::Result<()> {
    let path = path(dir);
    if bytes == 0 || fs::metadata(&path).is_ok_and(|it| it.len() >= bytes) {
        return Ok(());
    }
    // An attempt that fails half-way would take space that others need meanwhile.
    files::require_space(dir, bytes)?;
    let fresh = path.with_extension("new");
    let taken = allocate_file(&fresh, bytes).and_then(|()| fs::rename(&fresh, &path));
    if taken.is_err() {
        fs::remove_file(&fresh).ok();
    }
    taken
}

fn remove_file(dir: &Path) -> io::Result<bool> {
    match fs::remove_file(path(dir)) {
        Ok(()) => files::sync_dir(dir).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

fn path(dir: &Path) -> PathBuf {
    dir.join(NAME)
}

fn allocate_file(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::create(path)?;
    match fallocate(&file, FallocateFlags::empty(), 0, bytes) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => write_zeros(&file, bytes)?,
        claimed => claimed?,
    }
    file.sync_all()
}

/// Writes zeros, because a hole would take no space.
fn write_zeros(mut file: &File, bytes: u64) -> io::Result<()> {
    let zeros = vec![0; 1 << 20];
    let mut left = bytes;
    while left > 0 {
        let part = left.min(zeros.len() as u64);
        file.write_all(&zeros[..part as usize])?;
        left -= part;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn space_is_allocated_once_and_released() {
        let dir = tempfile::TempDir::new().unwrap();
        assert!(!remove_file(dir.path()).unwrap());
        for _ in 0..2 {
            ensure(dir.path(), 3 << 20).unwrap();
            let taken = fs::metadata(path(dir.path())).unwrap();
            assert_eq!(taken.len(), 3 << 20);
            assert!(taken.blocks() * 512 >= 3 << 20, "a hole takes no space");
        }
        assert!(remove_file(dir.path()).unwrap());
        assert!(!remove_file(dir.path()).unwrap());
        ensure(dir.path(), 0).unwrap();
        assert!(!path(dir.path()).exists());
    }

    #[test]
    fn a_reserve_larger_than_the_free_space_is_not_attempted() {
        let dir = tempfile::TempDir::new().unwrap();
        let refused = ensure(dir.path(), u64::MAX).unwrap_err();
        assert!(is_full(&refused), "{refused}");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}

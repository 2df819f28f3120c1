//! Limits the disk space of fetched files to the task's disk request and the agent's free space.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use stoa_runtime::disk_space::{DiskThreshold, shortage};
use stoa_runtime::edge::files::disk_space::measure;

use crate::fetch::error::FetchError;

/// A disk space budget shared by concurrent downloads.
#[derive(Debug)]
pub(crate) struct DiskBudget {
    /// Limit on the total size in bytes, if any.
    limit: Option<u64>,
    used: AtomicU64,
    /// Bytes written since free space was last checked.
    unchecked: AtomicU64,
    dir: PathBuf,
    min_free: DiskThreshold,
}

/// Number of bytes written between two checks of free disk space. A check takes about a
/// microsecond.
const CHECK_EVERY_BYTES: u64 = 16 << 20;

/// Number of files created between two checks of free disk space. Files are counted because even
/// small ones can exhaust the inodes.
const CHECK_EVERY_FILES: u64 = 1_024;

impl DiskBudget {
    /// Creates a budget of `limit` bytes on the file system that contains `dir`.
    pub(crate) const fn new(limit: Option<u64>, dir: PathBuf, min_free: DiskThreshold) -> Self {
        Self {
            limit,
            used: AtomicU64::new(0),
            // Start at the threshold, so that the first write triggers a check of free disk space.
            unchecked: AtomicU64::new(CHECK_EVERY_BYTES),
            dir,
            min_free,
        }
    }

    /// Charges the budget for bytes that are about to be written.
    ///
    /// # Errors
    /// The budget is exceeded or the disk is full.
    pub(crate) fn charge(&self, bytes: u64) -> Result<(), FetchError> {
        let taken = self.used.fetch_add(bytes, Ordering::Relaxed);
        self.check_limit(taken.saturating_add(bytes))?;
        self.record_write(bytes)
    }

    /// Counts one new file, regardless of its size, towards the next check of free disk space.
    ///
    /// # Errors
    /// The disk is full.
    pub(crate) fn charge_file(&self) -> Result<(), FetchError> {
        self.record_write(CHECK_EVERY_BYTES / CHECK_EVERY_FILES)
    }

    /// Checks that an additional `bytes` bytes would fit, without charging the budget.
    ///
    /// # Errors
    /// The bytes would exceed the budget or fill the disk.
    pub(crate) fn check_fits(&self, bytes: u64) -> Result<(), FetchError> {
        let taken = self.used.load(Ordering::Relaxed);
        self.check_limit(taken.saturating_add(bytes))?;
        self.check_free_space(bytes)
    }

    /// Gives discarded bytes back to the budget.
    pub(crate) fn refund(&self, bytes: u64) {
        self.used.fetch_sub(bytes, Ordering::Relaxed);
    }

    fn check_limit(&self, used: u64) -> Result<(), FetchError> {
        match self.limit {
            Some(max) if used > max => Err(FetchError::OverQuota(max)),
            Some(_) | None => Ok(()),
        }
    }

    fn record_write(&self, bytes: u64) -> Result<(), FetchError> {
        let unchecked = self.unchecked.fetch_add(bytes, Ordering::Relaxed);
        if unchecked.saturating_add(bytes) < CHECK_EVERY_BYTES {
            return Ok(());
        }
        self.unchecked.store(0, Ordering::Relaxed);
        self.check_free_space(0)
    }

    /// Checks that the disk would still have enough free space after `more` bytes.
    fn check_free_space(&self, more: u64) -> Result<(), FetchError> {
        let what = "check its free disk space";
        let mut usage = measure(&self.dir).map_err(FetchError::disk(what))?;
        let free = usage.free_bytes;
        usage.free_bytes = free.saturating_sub(more);
        if more > free || shortage(usage, self.min_free, false).is_some() {
            return Err(FetchError::NoSpace { free });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_limited_by_disk_request_and_free_space() {
        let root = tempfile::tempdir().unwrap();
        let none = DiskThreshold {
            bytes: 0,
            inodes: 0,
        };
        let of = |max| DiskBudget::new(max, root.path().to_path_buf(), none);
        let small = of(Some(10));
        assert!(small.charge(6).is_ok() && small.check_fits(4).is_ok());
        assert!(matches!(
            small.check_fits(5),
            Err(FetchError::OverQuota(10))
        ));
        small.refund(6);
        assert!(small.charge(10).is_ok());
        assert!(matches!(small.charge(1), Err(FetchError::OverQuota(10))));
        let free = measure(root.path()).unwrap().bytes;
        let floor = DiskThreshold {
            bytes: u64::MAX,
            inodes: 0,
        };
        let strict = DiskBudget::new(None, root.path().to_path_buf(), floor);
        assert!(matches!(
            strict.check_fits(free),
            Err(FetchError::NoSpace { .. })
        ));
        assert!(of(None).charge(1).is_ok() && of(None).charge_file().is_ok());
    }
}

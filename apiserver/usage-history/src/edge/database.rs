//! Extents of keys in sled, and the workarounds for sled 0.34 (decision 045).

use std::fs;
use std::path::PathBuf;

use sled::IVec;

use super::directory::UsageDirectory;
use super::{HistoryResult, UsageHistoryError};
use crate::catalog::KeyExtent;

/// Each of the cache's 256 shards keeps one page whatever its capacity, and that is enough here.
const CACHE_BYTES: u64 = 256 << 10;

/// A shard of sled's cache evicts only at every 64th access, so a scan, which accesses each page
/// once, would leave 16,000 pages in memory. Reading each page this often makes it evict at once.
const ACCESSES_PER_EVICTION: usize = 64;

/// The keys in a page that was filled in ascending order.
const KEYS_PER_PAGE: usize = 8;

/// The size of such a page with the journal's values.
const FULL_PAGE_BYTES: u64 = 8 << 10;

const ID_BYTES: usize = size_of::<u32>();

/// An open sled database.
#[derive(Debug)]
pub(super) struct UsageDatabase {
    sled: sled::Db,
    directory: UsageDirectory,
    path: PathBuf,
}

impl UsageDatabase {
    pub(super) fn open(directory: &UsageDirectory, generation: u64) -> HistoryResult<Self> {
        let path = directory.database(generation);
        let config = sled::Config::new().path(&path).cache_capacity(CACHE_BYTES);
        // sled's flusher would sync twice a second, even when nothing was written.
        let sled = config.flush_every_ms(None).open()?;
        // sled syncs neither its configuration nor the snapshot that it has just written.
        for entry in fs::read_dir(&path)? {
            directory.sync(&entry?.path())?;
        }
        directory.sync(&path)?;
        let directory = directory.clone();
        Ok(Self {
            sled,
            directory,
            path,
        })
    }

    /// Adds a key to an extent. The keys must ascend.
    pub(super) fn append(&self, extent: &mut KeyExtent, key: &[u8], value: &[u8]) -> HistoryResult {
        let stored = stored_key(extent.id, key);
        self.sled.insert(&stored, value)?;
        let pages_before = extent.bytes / FULL_PAGE_BYTES;
        extent.add(key, value);
        // Otherwise the cache would keep growing for hours, by all that is written.
        if extent.bytes / FULL_PAGE_BYTES > pages_before {
            self.force_eviction(&stored)?;
        }
        Ok(())
    }

    /// Makes the cache's shard of this key's page evict its other pages.
    fn force_eviction(&self, key: &[u8]) -> HistoryResult {
        for _ in 0..ACCESSES_PER_EVICTION {
            self.sled.contains_key(key)?;
        }
        Ok(())
    }

    /// Returns an extent's keys with this prefix, from `first` on, and their values.
    pub(super) fn scan<'a>(
        &'a self,
        id: u32,
        prefix: &[u8],
        first: &[u8],
    ) -> impl Iterator<Item = HistoryResult<(Vec<u8>, Vec<u8>)>> + use<'a> {
        let first = stored_key(id, first.max(prefix));
        let prefix = stored_key(id, prefix);
        let entries = self.entries(first);
        let is_within = move |entry: &HistoryResult<(IVec, IVec)>| {
            !entry
                .as_ref()
                .is_ok_and(|(key, _)| !key.starts_with(&prefix))
        };
        let owned = |(key, value): (IVec, IVec)| (key[ID_BYTES..].to_vec(), value.to_vec());
        entries
            .take_while(is_within)
            .map(move |entry| entry.map(owned))
    }

    fn entries(&self, first: Vec<u8>) -> impl Iterator<Item = HistoryResult<(IVec, IVec)>> {
        self.sled.range(first..).enumerate().map(|(index, entry)| {
            let (key, value) = entry?;
            if index % KEYS_PER_PAGE == 0 {
                self.force_eviction(&key)?;
            }
            Ok((key, value))
        })
    }

    /// Checks that an extent is as it was written. sled skips what it cannot read without an error.
    pub(super) fn verify(&self, written: KeyExtent) -> HistoryResult {
        let mut found = KeyExtent::empty(written.id);
        for entry in self.scan(written.id, b"", b"") {
            let (key, value) = entry?;
            found.add(&key, &value);
        }
        let differs = || UsageHistoryError::Damaged("samples are missing or altered".to_owned());
        (found == written).then_some(()).ok_or_else(differs)
    }

    /// Removes the keys of all extents but these, whose ids ascend.
    pub(super) fn retain(&self, ids: &[u32]) -> HistoryResult {
        let starts = [0].into_iter().chain(ids.iter().map(|id| id + 1));
        for (start, end) in starts.zip(ids.iter().copied().chain([u32::MAX])) {
            if start < end {
                self.remove(start..end)?;
            }
        }
        Ok(())
    }

    pub(super) fn remove(&self, ids: std::ops::Range<u32>) -> HistoryResult {
        let end = stored_key(ids.end, b"");
        for entry in self.entries(stored_key(ids.start, b"")) {
            let (key, _) = entry?;
            if *key >= *end {
                break;
            }
            self.sled.remove(key)?;
        }
        Ok(())
    }

    pub(super) fn flush(&self) -> HistoryResult {
        self.sled.flush()?;
        // On Linux, sled only calls sync_file_range, which is not durable.
        Ok(self.directory.sync(&self.path.join("db"))?)
    }
}

fn stored_key(id: u32, key: &[u8]) -> Vec<u8> {
    [&id.to_be_bytes(), key].concat()
}

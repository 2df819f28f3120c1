//! The fetch cache: keeps downloaded files for later tasks.
//!
//! Concurrent requests for one file share a single download.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use stoa_manifests::codec;
use stoa_runtime::edge::files::write_atomic;
use tokio::sync::Mutex as Turn;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tracing::{debug, warn};

use super::download::{DownloadOutcome, DownloadRequest, Downloader};
use super::sink::DownloadSink;
use crate::fetch::address::FetchUrl;
use crate::fetch::error::FetchError;
use crate::fetch::fetch_cache::{CachedFile, FetchCacheRecord, key, to_evict};

/// Cache size limit in bytes, the same as Mesos's default.
pub(crate) const CACHE_BYTES_MAX: u64 = 2 << 30;

/// Per-file lock that guards the result of the file's last fetch. The lock holder downloads or
/// revalidates the file.
type CacheEntryLock = Turn<Option<LastFetch>>;

/// The result of the last download or revalidation of a file.
#[derive(Debug)]
struct LastFetch {
    at: Instant,
    /// The error, if the fetch failed. `None` means that the cached file is current.
    error: Option<String>,
}

/// The on-disk cache of fetched files.
#[derive(Debug)]
pub(crate) struct FetchCache {
    dir: PathBuf,
    bytes_max: u64,
    locks: Mutex<BTreeMap<String, Arc<CacheEntryLock>>>,
}

impl FetchCache {
    pub(crate) const fn new(dir: PathBuf, bytes_max: u64) -> Self {
        let locks = Mutex::new(BTreeMap::new());
        Self {
            dir,
            bytes_max,
            locks,
        }
    }

    /// Returns the file at `address`, from the cache if the cached version is current. `sink` is an
    /// empty file at `staging_path`.
    pub(crate) async fn get(
        &self,
        downloader: &Downloader,
        address: &FetchUrl,
        digest: Option<&str>,
        sink: DownloadSink,
        staging_path: &Path,
    ) -> Result<File, FetchError> {
        let requested = Instant::now();
        let key = cache_key(address, digest);
        let lock = self.entry_lock(&key);
        let mut last_fetch = lock.lock().await;
        // Reuse the result of another fetch of this file, if that fetch finished while this call
        // waited for the lock.
        let last = last_fetch.as_ref().filter(|last| last.at >= requested);
        if let Some(reason) = last.and_then(|last| last.error.clone()) {
            return Err(FetchError::Invalid(reason));
        }
        let copy = self.lookup(&key).await;
        let is_present = digest.is_some() || last.is_some();
        let file = match copy {
            Some((_, file)) if is_present => Ok(file),
            copy => {
                let (validators, copy) = copy.map(|(record, file)| (record.stamp, file)).unzip();
                let request = DownloadRequest {
                    address,
                    cached: validators
                        .as_ref()
                        .filter(|validators| !validators.is_empty()),
                    has_digest: digest.is_some(),
                };
                self.revalidate(
                    downloader,
                    request,
                    copy,
                    digest,
                    sink,
                    (&key, staging_path),
                )
                .await
            }
        };
        *last_fetch = Some(LastFetch {
            at: Instant::now(),
            error: file
                .as_ref()
                .err()
                .map(|error| stoa_client::error_chain(error)),
        });
        file
    }

    /// Downloads the file. Returns the cached copy instead if the file is unmodified or the server
    /// is temporarily unavailable.
    async fn revalidate(
        &self,
        downloader: &Downloader,
        request: DownloadRequest<'_>,
        copy: Option<File>,
        digest: Option<&str>,
        mut sink: DownloadSink,
        (key, staging_path): (&str, &Path),
    ) -> Result<File, FetchError> {
        match (downloader.download(request, &mut sink).await, copy) {
            (Ok(DownloadOutcome::File(validators)), _) => {
                let size = sink.received();
                let file = sink.finish(digest).await?;
                self.insert(
                    key,
                    staging_path,
                    file,
                    FetchCacheRecord {
                        size,
                        stamp: validators,
                    },
                )
                .await
            }
            (Ok(DownloadOutcome::NotModified), Some(file)) => Ok(file),
            (Err(error), Some(file)) if error.is_transient() => {
                let address = request.address;
                warn!(%address, %error, "cannot check for a newer version; using the cached file");
                Ok(file)
            }
            (Ok(DownloadOutcome::NotModified), None) => Err(FetchError::Invalid(
                "the cached copy no longer exists".to_owned(),
            )),
            (Err(error), _) => Err(error),
        }
    }

    fn entry_lock(&self, key: &str) -> Arc<CacheEntryLock> {
        let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the locks that no fetch holds or waits for.
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(key.to_owned()).or_default())
    }

    /// Opens the cached file, if it is complete, and marks it as recently used.
    async fn lookup(&self, key: &str) -> Option<(FetchCacheRecord, File)> {
        let path = self.dir.join(key);
        let opened = spawn_blocking(move || open(&path)).await;
        opened
            .ok()?
            .inspect_err(|error| debug!(%error, "fetch cache miss"))
            .ok()
    }

    /// Adds a downloaded file to the cache. Returns the open file, even if it is too large to stay
    /// cached.
    async fn insert(
        &self,
        key: &str,
        staging_path: &Path,
        file: File,
        record: FetchCacheRecord,
    ) -> Result<File, FetchError> {
        let path = self.dir.join(key);
        let staging_path = staging_path.to_path_buf();
        let max = self.bytes_max;
        let stored = spawn_blocking(move || store(file, &staging_path, &path, &record, max)).await;
        let stored = stored.map_err(io::Error::other).flatten();
        stored.map_err(FetchError::disk("cache it"))
    }
}

/// Returns the cache key of a file. The key depends on the URL's credentials, so that a protected
/// file is shared only between tasks with the same credentials.
fn cache_key(address: &FetchUrl, digest: Option<&str>) -> String {
    let credentials = address.credentials().unwrap_or_default();
    let identity = format!("{credentials}\n{}{}", address.origin(), address.path());
    key(&identity, digest)
}

fn store(
    file: File,
    staging_path: &Path,
    path: &Path,
    record: &FetchCacheRecord,
    max: u64,
) -> io::Result<File> {
    let dir = path.parent().unwrap_or(path);
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    file.sync_all()?;
    fs::rename(staging_path, path)?;
    write_atomic(&record_path(path), &serde_json::to_vec(record)?)?;
    if let Err(error) = evict(dir, max) {
        warn!(%error, "cannot evict files from the fetch cache");
    }
    Ok(file)
}

/// Returns the path of a cached file's metadata record. The record's mtime is the time when the
/// cached file was last used.
fn record_path(path: &Path) -> PathBuf {
    path.with_extension("json")
}

fn open(path: &Path) -> io::Result<(FetchCacheRecord, File)> {
    let record: FetchCacheRecord = codec::from_slice(&fs::read(record_path(path))?)?;
    let file = File::open(path)?;
    if file.metadata()?.len() != record.size {
        return Err(io::Error::other("the cached file is incomplete"));
    }
    let used = File::options().append(true).open(record_path(path))?;
    used.set_modified(SystemTime::now())?;
    Ok((record, file))
}

/// Evicts the least recently used files until the cache fits in its limit.
fn evict(dir: &Path, max: u64) -> io::Result<()> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some() {
            continue;
        }
        let used = fs::metadata(record_path(&path)).and_then(|record| record.modified());
        let used = used.ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let name = path.file_name().unwrap_or_default();
        files.push(CachedFile {
            key: name.to_string_lossy().into_owned(),
            size: fs::metadata(&path)?.len(),
            used_ms: used.map_or(0, |used| {
                used.as_secs() * 1_000 + u64::from(used.subsec_millis())
            }),
        });
    }
    for key in to_evict(files, max) {
        let path = dir.join(key);
        // Remove the metadata record first: without it, the cached file is no longer valid.
        let _gone = fs::remove_file(record_path(&path));
        fs::remove_file(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use stoa_runtime::disk_space::DiskThreshold;

    use super::super::disk_budget::DiskBudget;
    use super::super::download::DownloadTimeouts;
    use super::super::sink::FetchMeter;
    use super::*;

    #[tokio::test]
    async fn waiters_receive_the_error_of_a_shared_download() {
        let root = tempfile::tempdir().unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}/a", listener.local_addr().unwrap());
        let address = FetchUrl::parse(&address).unwrap();
        let floor = DiskThreshold {
            bytes: 0,
            inodes: 0,
        };
        let capacity = DiskBudget::new(None, root.path().to_path_buf(), floor);
        let meter = FetchMeter {
            progress: Arc::default(),
            index: 0,
        };
        let staging = root.path().join("draft");
        let sink = DownloadSink::create(&staging, Arc::new(capacity), meter)
            .await
            .unwrap();
        let downloader = Downloader::new(DownloadTimeouts::default(), Arc::default());
        let cache = FetchCache::new(root.path().join("copies"), CACHE_BYTES_MAX);
        let guard = cache.entry_lock(&cache_key(&address, None));
        let mut first = guard.lock().await;
        let fails = async {
            // References held by the map, this test and the waiter.
            while Arc::strong_count(&guard) < 3 {
                tokio::task::yield_now().await;
            }
            *first = Some(LastFetch {
                at: Instant::now(),
                error: Some("no such file".to_owned()),
            });
            drop(first);
        };
        let (got, ()) = tokio::join!(
            cache.get(&downloader, &address, None, sink, &staging),
            fails
        );
        assert_eq!(got.unwrap_err().to_string(), "no such file");
    }
}

//! Fetches the files of one run. Downloads are concurrent, but files are installed in the order in
//! which the task lists them.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::{StreamExt, stream};
use rustix::fs::{Mode, fchmod};
use stoa_client::error_chain;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::cache::FetchCache;
use super::disk_budget::DiskBudget;
use super::download::{DownloadRequest, Downloader};
use super::sandbox::Sandbox;
use super::sink::{DownloadSink, FetchMeter};
use super::unpack::Extractor;
use crate::fetch::error::FetchError;
use crate::fetch::item::{FetchItem, FetchSource};
use crate::fetch::progress::{FetchProgress, FetchStage};

/// Maximum concurrent downloads per run.
const CONCURRENCY: usize = 4;

/// State shared by all downloads of one run.
pub(super) struct FetchJob {
    /// Staging directory for downloads, on the same file system as the sandbox.
    pub(super) staging_dir: PathBuf,
    pub(super) sandbox: PathBuf,
    pub(super) downloader: Downloader,
    pub(super) cache: Arc<FetchCache>,
    /// Limits concurrent archive extractions across all runs.
    pub(super) extraction_slots: Arc<Semaphore>,
    /// Disk budget of the sandbox.
    pub(super) budget: Arc<DiskBudget>,
    /// Disk budget for cached files, which do not count against the task.
    pub(super) cache_budget: Arc<DiskBudget>,
    pub(super) progress: Arc<Mutex<FetchProgress>>,
    pub(super) stop: CancellationToken,
}

/// A completely downloaded file.
struct DownloadedFile {
    file: std::fs::File,
    /// The file's path in the staging directory. `None` for an archive that is extracted directly
    /// from the cache.
    staging_path: Option<PathBuf>,
}

impl FetchJob {
    /// Fetches all files.
    ///
    /// # Errors
    /// Returns the error of the first file that cannot be fetched.
    pub(super) async fn run(self: &Arc<Self>, items: Vec<FetchItem>) -> Result<(), FetchFailure> {
        let downloads = stream::iter(items.into_iter().map(Arc::new).enumerate());
        let downloads = downloads.map(|(index, item)| {
            let job = Arc::clone(self);
            let wanted = Arc::clone(&item);
            // Spawn the download, so that it continues while another file is being extracted.
            let download = tokio::spawn(async move { job.obtain(index, &wanted).await });
            let download = AbortOnDropHandle::new(download);
            async move { (index, item, download.await) }
        });
        let mut downloads = downloads.buffered(CONCURRENCY);
        while let Some((index, item, download)) = downloads.next().await {
            let failed = |error| FetchFailure {
                display_uri: item.redacted_url.clone(),
                error,
            };
            let download = download.map_err(|panic| failed(from_panic(panic)))?;
            let download = download.map_err(failed)?;
            let job = Arc::clone(self);
            let installed = Arc::clone(&item);
            let permit = self.extraction_permit(&item).await;
            let installed = spawn_blocking(move || {
                // Hold the permit until the thread finishes, even if the fetch is cancelled first.
                let _permit = permit;
                job.install(index, &installed, &download)
            });
            let installed = installed.await;
            let installed = installed.map_err(|panic| failed(from_panic(panic)))?;
            installed.map_err(failed)?;
        }
        Ok(())
    }

    /// Returns the progress message.
    pub(super) fn progress_message(&self) -> String {
        let progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        progress.describe()
    }

    /// Downloads or copies a file to local disk.
    async fn obtain(&self, index: usize, item: &FetchItem) -> Result<DownloadedFile, FetchError> {
        let staging_path = self.staging_dir.join(index.to_string());
        let digest = item.digest.as_deref();
        let address = match &item.source {
            FetchSource::Local(path) => {
                let from = open(path).await?;
                return self
                    .copy_to_staging(index, from, staging_path, digest)
                    .await;
            }
            FetchSource::Web(address) => address,
        };
        if !item.is_cached {
            let mut sink = self.create_sink(index, &staging_path, &self.budget).await?;
            let request = DownloadRequest {
                address,
                cached: None,
                has_digest: digest.is_some(),
            };
            self.downloader.download(request, &mut sink).await?;
            let file = sink.finish(digest).await?;
            let staging_path = Some(staging_path);
            return Ok(DownloadedFile { file, staging_path });
        }
        let cache_staging_path = self.staging_dir.join(format!("{index}.kept"));
        let sink = self
            .create_sink(index, &cache_staging_path, &self.cache_budget)
            .await?;
        let got = self
            .cache
            .get(&self.downloader, address, digest, sink, &cache_staging_path);
        let mut file = got.await?;
        if item.unpack.is_some() {
            return Ok(DownloadedFile {
                file,
                staging_path: None,
            });
        }
        let rewound = io::Seek::rewind(&mut file);
        rewound.map_err(FetchError::disk("read its copy"))?;
        let from = tokio::fs::File::from_std(file);
        self.copy_to_staging(index, from, staging_path, None).await
    }

    async fn copy_to_staging(
        &self,
        index: usize,
        from: tokio::fs::File,
        staging_path: PathBuf,
        digest: Option<&str>,
    ) -> Result<DownloadedFile, FetchError> {
        let mut sink = self.create_sink(index, &staging_path, &self.budget).await?;
        sink.copy(from).await?;
        let file = sink.finish(digest).await?;
        let staging_path = Some(staging_path);
        Ok(DownloadedFile { file, staging_path })
    }

    async fn create_sink(
        &self,
        index: usize,
        path: &Path,
        budget: &Arc<DiskBudget>,
    ) -> Result<DownloadSink, FetchError> {
        DownloadSink::create(path, Arc::clone(budget), self.meter(index)).await
    }

    fn meter(&self, index: usize) -> FetchMeter {
        let progress = Arc::clone(&self.progress);
        FetchMeter { progress, index }
    }

    /// Waits for an extraction permit, if the file is an archive.
    async fn extraction_permit(&self, item: &FetchItem) -> Option<OwnedSemaphorePermit> {
        item.unpack.as_ref()?;
        // The semaphore is never closed.
        Arc::clone(&self.extraction_slots)
            .acquire_owned()
            .await
            .ok()
    }

    /// Moves a file into the sandbox and extracts it if it is an archive.
    fn install(
        &self,
        index: usize,
        item: &FetchItem,
        downloaded: &DownloadedFile,
    ) -> Result<(), FetchError> {
        let sandbox = Sandbox::open(&self.sandbox).map_err(FetchError::disk("open the sandbox"))?;
        if let Some(staging_path) = &downloaded.staging_path {
            let mode = if item.is_executable { 0o755 } else { 0o644 };
            let permitted = fchmod(&downloaded.file, Mode::from_raw_mode(mode));
            let moved = permitted.map_err(io::Error::from);
            let moved = moved.and_then(|()| sandbox.move_in(staging_path, &item.destination));
            let what = format!("write {}", item.destination.path().display());
            moved.map_err(FetchError::disk(what))?;
        }
        if let Some((format, dir)) = &item.unpack {
            self.meter(index).set(FetchStage::Unpacking);
            let target = Extractor::new(&sandbox, dir, &self.budget, &self.stop);
            target.unpack(*format, &downloaded.file, &item.name())?;
        }
        self.meter(index).set(FetchStage::Done);
        Ok(())
    }
}

/// Opens a regular file on this host. Rejects pipes and devices, which may never reach EOF.
async fn open(path: &Path) -> Result<tokio::fs::File, FetchError> {
    let what = || FetchError::disk(format!("read {}", path.display()));
    let found = tokio::fs::metadata(path).await.map_err(what())?;
    if found.is_dir() {
        let reason = "it is a directory; pack it with tar and fetch the archive instead";
        return Err(FetchError::Invalid(reason.to_owned()));
    }
    if !found.is_file() {
        return Err(FetchError::Invalid("it is not a regular file".to_owned()));
    }
    tokio::fs::File::open(path).await.map_err(what())
}

fn from_panic(panic: tokio::task::JoinError) -> FetchError {
    FetchError::disk("finish the download")(io::Error::other(panic))
}

/// The error for a file that could not be fetched.
#[derive(Debug)]
pub(super) struct FetchFailure {
    display_uri: String,
    pub(super) error: FetchError,
}

impl FetchFailure {
    /// Returns a message with the URI, the cause and the remedy.
    pub(super) fn message(&self) -> String {
        let Self { display_uri, error } = self;
        format!("cannot fetch {display_uri}: {}", error_chain(error))
    }
}

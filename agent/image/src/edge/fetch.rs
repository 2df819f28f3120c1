//! The fetcher: downloads a task's URIs into its sandbox before the command starts.
//!
//! `job.rs` fetches all files of one run, `download.rs` downloads one file, `cache.rs` is the fetch
//! cache, and `sandbox.rs` prevents writes outside the sandbox.

pub(crate) mod disk_budget;
pub(crate) mod sink;

pub(crate) mod cache;
pub mod download;
pub(crate) mod transfer_slots;

pub(crate) mod decompress;
pub mod sandbox;
pub(crate) mod unpack;

mod job;

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::data_dir::{AgentDataDir, remove_tree};
use stoa_runtime::edge::files::disk_space::clear_except_logs;
use stoa_runtime::{FetchSpec, RunId};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::cache::{CACHE_BYTES_MAX, FetchCache};
use self::disk_budget::DiskBudget;
use self::download::{DownloadTimeouts, Downloader};
use self::job::FetchJob;
use self::transfer_slots::TransferSlots;
use crate::fetch::error::FetchError;
use crate::fetch::item::{FetchItem, items};
use crate::fetch::progress::FetchProgress;

/// Maximum number of archives extracted concurrently. Each extraction takes CPU, up to 128 MiB of
/// memory, and a thread from the blocking pool. Killing a run needs a thread from the same pool.
const EXTRACTIONS_MAX: usize = 8;

/// Initial interval between progress reports to the servers. It doubles after each report.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum interval between progress reports. Each report is a write to the servers, and thousands
/// of agents may be fetching at once.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(8);

/// The result of fetching a run's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FetchOutcome {
    /// All files are in the sandbox.
    Fetched,
    /// The fetch was cancelled. The caller that cancelled it reports the reason.
    Stopped,
    /// A file could not be fetched. The message gives the cause and the remedy.
    Failed(String),
}

/// Fetches files for the runs of this agent.
#[derive(Debug)]
pub struct Fetcher {
    data_dir: Arc<AgentDataDir>,
    min_free: DiskThreshold,
    timeouts: DownloadTimeouts,
    cache: Arc<FetchCache>,
    transfer_slots: Arc<TransferSlots>,
    extraction_slots: Arc<Semaphore>,
    cancel_tokens: Mutex<BTreeMap<RunId, CancellationToken>>,
}

impl Fetcher {
    /// Creates a fetcher that leaves at least `min_free` free on the disk.
    pub fn new(
        data_dir: Arc<AgentDataDir>,
        min_free: DiskThreshold,
        timeouts: DownloadTimeouts,
    ) -> Self {
        Self {
            min_free,
            timeouts,
            cache: Arc::new(FetchCache::new(data_dir.fetch_cache(), CACHE_BYTES_MAX)),
            transfer_slots: Arc::default(),
            extraction_slots: Arc::new(Semaphore::new(EXTRACTIONS_MAX)),
            cancel_tokens: Mutex::default(),
            data_dir,
        }
    }

    /// Registers a run's fetch, so that [`Self::stop`] can cancel it.
    pub fn register(&self, id: &RunId, stop: &CancellationToken) {
        self.cancel_tokens().insert(id.clone(), stop.clone());
    }

    /// Cancels a run's fetch, if one is in progress.
    pub fn stop(&self, id: &RunId) {
        if let Some(stop) = self.cancel_tokens().remove(id) {
            stop.cancel();
        }
    }

    /// Unregisters a run's fetch.
    pub fn unregister(&self, id: &RunId) {
        self.cancel_tokens().remove(id);
    }

    /// Cancels all fetches.
    pub fn stop_all(&self) {
        let all = std::mem::take(&mut *self.cancel_tokens());
        all.into_values().for_each(|stop| stop.cancel());
    }

    /// Fetches all files of a run and reports progress to `report`.
    pub async fn fetch(
        &self,
        id: &RunId,
        stop: CancellationToken,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> FetchOutcome {
        let outcome = tokio::select! {
            biased;
            () = stop.cancelled() => FetchOutcome::Stopped,
            outcome = self.run(id, stop.clone(), report) => outcome,
        };
        let staging_dir = self.staging_dir(id);
        let removed = spawn_blocking(move || remove_tree(&staging_dir)).await;
        if let Err(error) = removed.map_err(io::Error::other).flatten() {
            warn!(run = %id, %error, "cannot remove the fetcher's staging directory");
        }
        outcome
    }

    async fn run(
        &self,
        id: &RunId,
        stop: CancellationToken,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> FetchOutcome {
        let staging_dir = self.staging_dir(id);
        let sandbox = self.data_dir.sandbox(id);
        let data_dir = Arc::clone(&self.data_dir);
        let run = id.clone();
        let sandbox_dir = sandbox.clone();
        let staging = staging_dir.clone();
        let prepared =
            spawn_blocking(move || prepare(&data_dir, &run, &sandbox_dir, &staging)).await;
        let files = match prepared.map_err(io::Error::other).flatten() {
            Ok(files) => files,
            Err(error) => {
                return FetchOutcome::Failed(format!("cannot start fetching files: {error}"));
            }
        };
        if files.is_empty() {
            return FetchOutcome::Fetched;
        }
        let items = match items(&files) {
            Ok(items) => items,
            Err(reason) => return FetchOutcome::Failed(reason),
        };
        let staging = |max| Arc::new(DiskBudget::new(max, sandbox.clone(), self.min_free));
        let progress = FetchProgress::new(items.iter().map(FetchItem::name));
        let job = Arc::new(FetchJob {
            staging_dir,
            downloader: Downloader::new(self.timeouts.clone(), Arc::clone(&self.transfer_slots)),
            cache: Arc::clone(&self.cache),
            extraction_slots: Arc::clone(&self.extraction_slots),
            budget: staging(files.bytes_max),
            cache_budget: staging(None),
            progress: Arc::new(Mutex::new(progress)),
            stop,
            sandbox,
        });
        let fetched = tokio::select! {
            fetched = job.run(items) => fetched,
            () = report_progress(&job, report) => return FetchOutcome::Stopped,
        };
        match fetched {
            Ok(()) => FetchOutcome::Fetched,
            Err(failed) if matches!(failed.error, FetchError::Cancelled) => FetchOutcome::Stopped,
            Err(failed) => FetchOutcome::Failed(failed.message()),
        }
    }

    fn staging_dir(&self, id: &RunId) -> PathBuf {
        self.data_dir.run(id).path().join("fetched")
    }

    fn cancel_tokens(&self) -> MutexGuard<'_, BTreeMap<RunId, CancellationToken>> {
        self.cancel_tokens
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// Empties the sandbox and creates the staging directory. If the agent was restarted before the
/// run's command started, the earlier fetch may have left files behind, including read-only
/// directories.
fn prepare(
    data_dir: &AgentDataDir,
    id: &RunId,
    sandbox: &Path,
    staging_dir: &Path,
) -> io::Result<FetchSpec> {
    let run = data_dir.run(id);
    if run.read_claim()?.is_some() {
        // A supervisor that was spawned before the agent restarted has already claimed the run.
        // Fetch nothing: the run's command already has its files and may have modified them.
        return Ok(FetchSpec::default());
    }
    remove_tree(staging_dir)?;
    clear_except_logs(sandbox)?;
    DirBuilder::new().mode(0o700).create(staging_dir)?;
    Ok(run.spec()?.unwrap_or_default().files)
}

/// Reports fetch progress until the future is dropped.
async fn report_progress(job: &FetchJob, report: &(dyn Fn(String) + Send + Sync)) {
    let mut reported = String::new();
    let mut interval = REPORT_INTERVAL;
    loop {
        let text = job.progress_message();
        if text != reported {
            reported.clone_from(&text);
            report(text);
        }
        tokio::time::sleep(interval).await;
        interval = (interval * 2).min(REPORT_INTERVAL_MAX);
    }
}

#[cfg(test)]
mod tests;

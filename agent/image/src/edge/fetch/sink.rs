//! Writes a download to disk. Its bytes are counted, hashed and charged to the disk budget as they
//! arrive.

use std::fs::File;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use aws_lc_rs::digest::{Context, SHA256};
use tokio::fs;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncSeekExt, AsyncWriteExt};

use super::disk_budget::DiskBudget;
use crate::fetch::error::FetchError;
use crate::fetch::progress::{FetchProgress, FetchStage};

/// Handle for reporting the fetch progress of one of a run's files.
#[derive(Clone, Debug)]
pub(crate) struct FetchMeter {
    pub(crate) progress: Arc<Mutex<FetchProgress>>,
    pub(crate) index: usize,
}

impl FetchMeter {
    pub(crate) fn set(&self, stage: FetchStage) {
        let mut progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        progress.set(self.index, stage);
    }
}

/// The destination file of a download.
pub(crate) struct DownloadSink {
    file: fs::File,
    hash: Context,
    received: u64,
    total: Option<u64>,
    budget: Arc<DiskBudget>,
    meter: FetchMeter,
}

/// Buffer size for copies, in bytes.
const CHUNK_BYTES: usize = 256 << 10;

impl DownloadSink {
    /// Creates an empty file with mode 0600. The final mode is set when the file is installed.
    pub(crate) async fn create(
        path: &Path,
        budget: Arc<DiskBudget>,
        meter: FetchMeter,
    ) -> Result<Self, FetchError> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(true);
        let file = options.mode(0o600).open(path).await;
        Ok(Self {
            file: file.map_err(FetchError::disk("create a file for it"))?,
            hash: Context::new(&SHA256),
            received: 0,
            total: None,
            budget,
            meter,
        })
    }

    /// Returns the number of bytes received.
    pub(crate) const fn received(&self) -> u64 {
        self.received
    }

    /// Restarts the download at offset 0 and discards any bytes already received.
    pub(crate) async fn restart(&mut self, total: Option<u64>) -> Result<(), FetchError> {
        if self.received > 0 {
            let emptied = self.file.set_len(0).await;
            emptied.map_err(FetchError::disk("truncate its file"))?;
            let rewound = self.file.rewind().await;
            rewound.map_err(FetchError::disk("rewind its file"))?;
            self.budget.refund(self.received);
            self.hash = Context::new(&SHA256);
            self.received = 0;
        }
        self.resume(total)
    }

    /// Resumes the download at the current offset.
    pub(crate) fn resume(&mut self, total: Option<u64>) -> Result<(), FetchError> {
        self.total = total;
        self.report_progress();
        let rest = total.map_or(0, |total| total.saturating_sub(self.received));
        self.budget.check_fits(rest)
    }

    /// Appends bytes.
    pub(crate) async fn append(&mut self, bytes: &[u8]) -> Result<(), FetchError> {
        let count = bytes.len() as u64;
        self.budget.charge(count)?;
        let written = self.file.write_all(bytes).await;
        written.map_err(FetchError::disk("write it"))?;
        self.hash.update(bytes);
        self.received += count;
        self.report_progress();
        Ok(())
    }

    /// Appends everything from a reader.
    pub(crate) async fn copy(
        &mut self,
        mut from: impl AsyncRead + Unpin,
    ) -> Result<(), FetchError> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = from.read(&mut chunk).await;
            match count.map_err(FetchError::disk("read it"))? {
                0 => return Ok(()),
                count => self.append(&chunk[..count]).await?,
            }
        }
    }

    /// Returns how many bytes of the length announced by the server have not been received yet.
    pub(crate) fn missing_bytes(&self) -> u64 {
        self.total
            .map_or(0, |total| total.saturating_sub(self.received))
    }

    /// Flushes the file, verifies it against `digest` if one is given, and returns it.
    pub(crate) async fn finish(mut self, digest: Option<&str>) -> Result<File, FetchError> {
        let flushed = self.file.flush().await;
        flushed.map_err(FetchError::disk("write it"))?;
        let found = base16ct::lower::encode_string(self.hash.finish().as_ref());
        match digest {
            Some(wanted) if wanted != found => Err(FetchError::DigestMismatch {
                found,
                wanted: wanted.to_owned(),
            }),
            Some(_) | None => Ok(self.file.into_std().await),
        }
    }

    fn report_progress(&self) {
        let Self {
            received, total, ..
        } = *self;
        self.meter.set(FetchStage::Downloading { received, total });
    }
}

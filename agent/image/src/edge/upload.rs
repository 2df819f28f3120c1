//! Unpacks an Upload into the image store, once for all runs that name it.
//!
//! A run may chmod or overwrite its sent files, so they must be its user's. Each owner therefore has a
//! copy of them, and only the first copy comes from the servers.

mod files;

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::{fs, thread};

use bytes::{Buf, Bytes};
use futures::{Stream, StreamExt};
use stoa_manifests::kinds::upload::{UploadContent, UploadSpec};
use stoa_runtime::RunId;
use stoa_runtime::edge::files::item_list::ItemList;
use stoa_runtime::edge::kernel::clock;
use tokio::sync::{mpsc, oneshot};

use super::ImageManager;
use super::fetch::disk_budget::DiskBudget;
use super::image_store::{ImageStore, with_store};
use crate::digest::Digest;
use crate::fetch::error::FetchError;

/// A run's request for an Upload.
#[derive(Clone, Copy, Debug)]
pub struct UploadRequest<'a> {
    /// The Upload's namespace. No other one shares its copies.
    pub namespace: &'a str,
    /// What the servers have.
    pub spec: &'a UploadSpec,
    /// The UID and GID of sent files.
    pub owner: (u32, u32),
}

impl UploadRequest<'_> {
    fn id(&self) -> io::Result<Digest> {
        let identity = (clock::boot_id()?, self.namespace, self.spec);
        Ok(Digest::compute(&serde_json::to_vec(&identity)?))
    }

    fn copy_name(&self) -> String {
        match self.spec.content {
            UploadContent::Files => format!("{}.{}", self.owner.0, self.owner.1),
            UploadContent::Items => "items".to_owned(),
        }
    }
}

impl ImageManager {
    /// Returns the directory with an Upload's files or its [`ItemList`], and marks it as used by the
    /// run. `chunks` is the verified content, and is polled only if this host lacks the Upload.
    ///
    /// # Errors
    /// An error of `chunks`, `InvalidData` for invalid content, or `StorageFull`.
    pub async fn provide_upload(
        &self,
        request: UploadRequest<'_>,
        run: &RunId,
        chunks: impl Stream<Item = io::Result<Bytes>>,
    ) -> io::Result<PathBuf> {
        let id = request.id()?;
        let reserved = id.clone();
        let run = run.clone();
        let dir = with_store(&self.store, move |store| {
            store.reserve_upload(&reserved, &run)
        });
        let dir = dir.await?;
        let copy = dir.join(request.copy_name());
        if copy.try_exists()? {
            return Ok(copy);
        }
        let lock = self.layer_locks.lock(id.hex()).await;
        if copy.try_exists()? {
            return Ok(copy);
        }

        let bytes = request.spec.bytes();
        let budget = self.disk_budget();
        while let Err(error) = budget.check_fits(bytes) {
            if !with_store(&self.store, ImageStore::free_space).await? {
                return Err(from_budget(error));
            }
        }
        let (sender, receiver) = mpsc::channel(1);
        let source = match fs::read_dir(&dir)?.next() {
            Some(other) => UploadSource::OtherCopy(other?.path()),
            None => UploadSource::Chunks(request.spec.content, ChunkReader::new(receiver, bytes)),
        };
        let needs_chunks = matches!(source, UploadSource::Chunks(..));

        let staging = self.store.staging_path();
        let target = copy.clone();
        let owner = request.owner;
        let (done, unpacked) = oneshot::channel();
        // While it waits for the servers, a thread of the pool would be missing for kills.
        thread::Builder::new().spawn(move || {
            let _lock = lock;
            let unpacked = source.unpack(staging.path(), owner, &budget);
            let _cancelled = done.send(unpacked.and_then(|()| fs::rename(staging.path(), target)));
        })?;
        if needs_chunks {
            forward(chunks, sender).await?;
        }
        unpacked.await.map_err(io::Error::other)??;
        Ok(copy)
    }
}

/// Stops early if the receiver has failed.
async fn forward(
    chunks: impl Stream<Item = io::Result<Bytes>>,
    sender: mpsc::Sender<Bytes>,
) -> io::Result<()> {
    let mut chunks = pin!(chunks);
    while let Some(chunk) = chunks.next().await {
        if sender.send(chunk?).await.is_err() {
            break;
        }
    }
    Ok(())
}

enum UploadSource {
    Chunks(UploadContent, ChunkReader),
    /// The files, as unpacked for another owner.
    OtherCopy(PathBuf),
}

impl UploadSource {
    fn unpack(self, dir: &Path, owner: (u32, u32), budget: &DiskBudget) -> io::Result<()> {
        fs::create_dir(dir)?;
        match self {
            Self::Chunks(UploadContent::Items, reader) => ItemList::write(dir, reader),
            Self::Chunks(UploadContent::Files, reader) => files::unpack(reader, dir, owner, budget),
            Self::OtherCopy(other) => files::copy(&other, dir, owner, budget),
        }
    }
}

/// Reads the chunks. Their early end is an error, so a cancelled fetch never looks whole.
struct ChunkReader {
    receiver: mpsc::Receiver<Bytes>,
    current: Bytes,
    /// The size of the chunks that are still to come.
    bytes_left: u64,
}

impl ChunkReader {
    const fn new(receiver: mpsc::Receiver<Bytes>, bytes_left: u64) -> Self {
        Self {
            receiver,
            current: Bytes::new(),
            bytes_left,
        }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() && self.bytes_left > 0 {
            self.current = self.receiver.blocking_recv().ok_or(ErrorKind::BrokenPipe)?;
            self.bytes_left = self.bytes_left.saturating_sub(self.current.len() as u64);
        }
        (&mut self.current).reader().read(to)
    }
}

fn from_budget(error: FetchError) -> io::Error {
    if matches!(error, FetchError::NoSpace { .. }) {
        io::Error::new(ErrorKind::StorageFull, error)
    } else {
        io::Error::other(error)
    }
}

#[cfg(test)]
mod tests;

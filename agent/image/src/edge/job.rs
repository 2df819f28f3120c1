//! Fetches the layers of one image. Layers are downloaded and unpacked concurrently, then committed
//! from the base layer up.
//!
//! If another pull is already fetching a layer, this pull waits for that layer. Committing in order
//! prevents a deadlock between pulls that share layers.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::{StreamExt, stream};
use stoa_runtime::edge::keyed_mutex::KeyedMutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::task::{JoinError, spawn_blocking};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::image_store::{ImageStore, StagingPath, with_store};
use super::layer::{LayerLimits, unpack};
use super::local::FileRangeReader;
use super::origin::{LayerOrigin, ResolvedImage};
use crate::digest::{Digest, chain_ids};
use crate::edge::fetch::disk_budget::DiskBudget;
use crate::edge::fetch::sink::{DownloadSink, FetchMeter};
use crate::error::ImageErrorKind;
use crate::fetch::error::FetchError;
use crate::fetch::progress::{FetchProgress, FetchStage};
use crate::manifest::digest_of;

/// Maximum number of layers of one image fetched concurrently.
const CONCURRENCY: usize = 4;

/// The usual space for a download and its unpacked files, as a multiple of the download.
const SPACE_PER_PACKED_BYTE: u64 = 3;

/// State shared by all layer fetches of one image.
pub(super) struct LayerPullJob {
    pub(super) store: Arc<ImageStore>,
    pub(super) image: ResolvedImage,
    /// Per-layer locks, keyed by chain ID.
    pub(super) layer_locks: Arc<KeyedMutex<()>>,
    /// Limits concurrent layer extractions across all images.
    pub(super) extraction_slots: Arc<Semaphore>,
    pub(super) budget: Arc<DiskBudget>,
    pub(super) progress: Arc<Mutex<FetchProgress>>,
    pub(super) stop: CancellationToken,
}

/// A layer that is unpacked but not yet committed.
struct StagedLayer {
    /// The directory that holds the unpacked layer. `None` once the layer's commit has started.
    staging: Option<StagingPath>,
    implied: BTreeSet<PathBuf>,
    _lock: Option<OwnedMutexGuard<()>>,
}

/// Deletes an abandoned layer on a blocking thread, because it may have many files and would stall
/// the async runtime.
impl Drop for StagedLayer {
    fn drop(&mut self) {
        if let Some(staging) = self.staging.take()
            && let Ok(runtime) = Handle::try_current()
        {
            drop(runtime.spawn_blocking(move || drop(staging)));
        }
    }
}

impl LayerPullJob {
    /// Fetches all missing layers, and removes unused images if the disk space is short.
    pub(super) async fn run(self: &Arc<Self>) -> Result<(), ImageErrorKind> {
        let layers = chain_ids(&self.image.diff_ids)
            .into_iter()
            .zip(self.image.origin.sizes());
        let missing = layers.filter(|(chain, _)| !self.store.layer_path(chain).exists());
        let sizes = Vec::from_iter(missing.map(|(_, size)| size));
        let packed = sizes.iter().copied().fold(0, u64::saturating_add);
        let needed = packed.saturating_mul(SPACE_PER_PACKED_BYTE);
        while self.budget.check_fits(needed).is_err() && self.free_space().await {}
        // A download stays until it is unpacked. One that cannot fit must not fill the disk first.
        if let LayerOrigin::Registry(..) = &self.image.origin
            && let Some(largest) = sizes.iter().max()
        {
            let fits = self.budget.check_fits(largest.saturating_mul(2));
            fits.map_err(|error| self.image_error(&error))?;
        }
        loop {
            let fetched = self.fetch_missing().await;
            if !matches!(fetched, Err(ImageErrorKind::NoSpace { .. })) || !self.free_space().await {
                return fetched;
            }
        }
    }

    /// Returns false if no image is unused.
    async fn free_space(&self) -> bool {
        with_store(&self.store, ImageStore::free_space)
            .await
            .unwrap_or(false)
    }

    async fn fetch_missing(self: &Arc<Self>) -> Result<(), ImageErrorKind> {
        let chains = chain_ids(&self.image.diff_ids);
        let pending = stream::iter(chains.clone().into_iter().enumerate());
        let pending = pending.map(|(index, chain)| {
            let job = Arc::clone(self);
            // Spawn the fetch, so that it continues while another layer is being committed.
            let staged = tokio::spawn(async move { job.stage_layer(index, &chain).await });
            AbortOnDropHandle::new(staged)
        });
        let mut pending = pending.buffered(CONCURRENCY);
        let mut index = 0;
        while let Some(staged) = pending.next().await {
            if let Some(unpacked) = staged.map_err(from_panic)?? {
                self.commit(unpacked, &chains[..=index]).await?;
            }
            self.meter(index).set(FetchStage::Done);
            index += 1;
        }
        Ok(())
    }

    /// Downloads and unpacks a layer. Returns `None` if it is already in the store. A stored layer
    /// that this pull may not reuse is downloaded too, which proves that the pull has access to it.
    async fn stage_layer(
        &self,
        index: usize,
        chain: &Digest,
    ) -> Result<Option<StagedLayer>, ImageErrorKind> {
        let lock = self.layer_locks.lock(chain.hex()).await;
        let own = chain.clone();
        let keys = self.image.origin.access_keys();
        let found = with_store(&self.store, move |store| {
            let may_reuse = store.may_reuse(&own, &keys);
            Ok((store.layer_path(&own).is_dir(), may_reuse))
        });
        let found = found.await.map_err(ImageErrorKind::host("look up a layer"));
        let (is_stored, may_reuse) = found?;
        if is_stored && may_reuse {
            return Ok(None);
        }
        // The check of a stored layer needs no lock, and a slow registry must not delay other pulls.
        let lock = (!is_stored).then_some(lock);
        let unpacked = self.unpack_layer(index, lock).await?;
        for key in self.image.origin.access_keys() {
            let own = chain.clone();
            let noted = with_store(&self.store, move |store| store.allow_reuse(&own, &key)).await;
            noted.map_err(ImageErrorKind::host("store a layer"))?;
        }
        Ok((!is_stored).then_some(unpacked))
    }

    /// Fetches a layer, unpacks it into a staging directory and verifies its digest.
    async fn unpack_layer(
        &self,
        index: usize,
        lock: Option<OwnedMutexGuard<()>>,
    ) -> Result<StagedLayer, ImageErrorKind> {
        let from = self.fetch_blob(index).await?;
        // The semaphore is never closed.
        let permit = Arc::clone(&self.extraction_slots)
            .acquire_owned()
            .await
            .ok();
        self.meter(index).set(FetchStage::Unpacking);
        let staging = self.store.staging_path();
        let content = self.image.diff_ids.get(index).cloned();
        let content =
            content.ok_or_else(|| ImageErrorKind::Malformed("a layer is missing".to_owned()))?;
        let budget = Arc::clone(&self.budget);
        let stop = self.stop.clone();
        let unpacked = spawn_blocking(move || -> Result<StagedLayer, FetchError> {
            // Hold the permit until the thread finishes, even if the pull is cancelled first.
            let _permit = permit;
            let created = std::fs::create_dir(staging.path());
            created.map_err(FetchError::disk("create a directory for a layer"))?;
            let limits = LayerLimits {
                budget: &budget,
                stop: &stop,
            };
            let LayerBlob { reader, download } = from;
            let implied = unpack(reader, &content, staging.path(), limits)?;
            drop(download);
            Ok(StagedLayer {
                staging: Some(staging),
                implied,
                _lock: lock,
            })
        });
        let unpacked = unpacked.await.map_err(from_panic)?;
        unpacked.map_err(|error| self.image_error(&error))
    }

    /// Returns the compressed layer, downloading it first if it is in a registry.
    async fn fetch_blob(&self, index: usize) -> Result<LayerBlob, ImageErrorKind> {
        let missing = || ImageErrorKind::Malformed("a layer is missing".to_owned());
        match &self.image.origin {
            LayerOrigin::Local(source, layers) => {
                let (name, _) = layers.get(index).ok_or_else(missing)?.clone();
                let source = Arc::clone(source);
                let reader = spawn_blocking(move || source.open_file(&name)).await;
                let reader = reader.map_err(from_panic)??;
                Ok(LayerBlob {
                    reader,
                    download: None,
                })
            }
            LayerOrigin::Registry(registry, layers) => {
                let digest = &digest_of(layers.get(index).ok_or_else(missing)?)?;
                let staging = self.store.staging_path();
                let downloaded = async {
                    let mut sink = self.create_sink(index, staging.path()).await?;
                    registry.download(digest, &mut sink).await?;
                    let file = sink.finish(Some(digest.hex())).await?;
                    FileRangeReader::from_file(file).map_err(FetchError::disk("read a layer"))
                };
                let reader = downloaded
                    .await
                    .map_err(|error| registry.image_error(&error))?;
                let download = Some(staging);
                Ok(LayerBlob { reader, download })
            }
        }
    }

    async fn create_sink(&self, index: usize, path: &Path) -> Result<DownloadSink, FetchError> {
        DownloadSink::create(path, Arc::clone(&self.budget), self.meter(index)).await
    }

    async fn commit(&self, unpacked: StagedLayer, chains: &[Digest]) -> Result<(), ImageErrorKind> {
        let Some((own, below)) = chains.split_last() else {
            return Ok(());
        };
        let own = own.clone();
        let below: Vec<PathBuf> = below
            .iter()
            .rev()
            .map(|one| self.store.layer_path(one))
            .collect();
        let committed = with_store(&self.store, move |store| {
            // Move the whole `StagedLayer` into the closure. Its layer lock is then held until this
            // thread finishes, even if the pull is cancelled.
            let mut unpacked = unpacked;
            let staging = unpacked.staging.take();
            staging.map_or(Ok(()), |staging| {
                store.commit_layer(&staging, &unpacked.implied, &own, &below)
            })
        });
        committed
            .await
            .map_err(ImageErrorKind::host("store a layer"))
    }

    fn meter(&self, index: usize) -> FetchMeter {
        let progress = Arc::clone(&self.progress);
        FetchMeter { progress, index }
    }

    /// Returns the size and progress of each layer.
    pub(super) fn stages(&self) -> Vec<(u64, FetchStage)> {
        let progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let sizes = self.image.origin.sizes().into_iter();
        sizes.zip(progress.stages()).collect()
    }

    fn image_error(&self, error: &FetchError) -> ImageErrorKind {
        match &self.image.origin {
            LayerOrigin::Registry(registry, _) => registry.image_error(error),
            LayerOrigin::Local(..) => ImageErrorKind::from_fetch_error(error, "this host"),
        }
    }
}

/// A compressed layer on local disk.
struct LayerBlob {
    reader: FileRangeReader,
    /// The downloaded file, deleted once the layer is unpacked.
    download: Option<StagingPath>,
}

fn from_panic(panic: JoinError) -> ImageErrorKind {
    ImageErrorKind::host("finish the pull")(io::Error::other(panic))
}

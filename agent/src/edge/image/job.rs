//! Fetches the layers of one image. Layers are downloaded and unpacked concurrently, then committed
//! from the base layer up.
//!
//! A pull that needs a layer which another pull is fetching waits for it. Committing in order
//! prevents a deadlock between pulls that share layers.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use futures::{StreamExt, stream};
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, Semaphore};
use tokio::task::{JoinError, spawn_blocking};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::image_store::{ImageStore, StagingPath, with_store};
use super::layer::{LayerLimits, unpack};
use super::local::FileRangeReader;
use super::origin::{LayerOrigin, ResolvedImage};
use crate::edge::fetch::disk_budget::DiskBudget;
use crate::edge::fetch::sink::{DownloadSink, FetchMeter};
use crate::edge::keyed_mutex::KeyedMutex;
use crate::fetch::error::FetchError;
use crate::fetch::progress::{FetchProgress, FetchStage};
use crate::image::digest::{Digest, chains};
use crate::image::error::ImageErrorKind;

/// Maximum number of layers of one image fetched concurrently.
const CONCURRENCY: usize = 4;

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
    /// `None` once the commit has started.
    draft: Option<StagingPath>,
    implied: BTreeSet<PathBuf>,
    _lock: OwnedMutexGuard<()>,
}

/// Deletes an abandoned layer on a blocking thread, because it may have many files and would stall
/// the async runtime.
impl Drop for StagedLayer {
    fn drop(&mut self) {
        if let (Some(draft), Ok(runtime)) = (self.draft.take(), Handle::try_current()) {
            drop(runtime.spawn_blocking(move || drop(draft)));
        }
    }
}

impl LayerPullJob {
    /// Fetches all missing layers.
    pub(super) async fn run(self: &Arc<Self>) -> Result<(), ImageErrorKind> {
        let chains = chains(&self.image.contents);
        let coming = stream::iter(chains.clone().into_iter().enumerate());
        let coming = coming.map(|(index, chain)| {
            let job = Arc::clone(self);
            // Spawned, so that the fetch continues while another layer is committed.
            let came = tokio::spawn(async move { job.stage_layer(index, &chain).await });
            AbortOnDropHandle::new(came)
        });
        let mut coming = coming.buffered(CONCURRENCY);
        let mut index = 0;
        while let Some(came) = coming.next().await {
            if let Some(unpacked) = came.map_err(from_panic)?? {
                self.commit(unpacked, &chains[..=index]).await?;
            }
            self.meter(index).set(FetchStage::Done);
            index += 1;
        }
        Ok(())
    }

    /// Downloads and unpacks a layer. Returns `None` if it is already in the store.
    async fn stage_layer(
        &self,
        index: usize,
        chain: &Digest,
    ) -> Result<Option<StagedLayer>, ImageErrorKind> {
        let place = self.store.layer(chain);
        let turn = self.layer_locks.lock(chain.digits()).await;
        let is_there = with_store(&self.store, move |_| Ok(place.is_dir())).await;
        if is_there.map_err(ImageErrorKind::host("look up a layer"))? {
            return Ok(None);
        }
        let from = self.obtain(index).await?;
        // The semaphore is never closed.
        let hand = Arc::clone(&self.extraction_slots)
            .acquire_owned()
            .await
            .ok();
        self.meter(index).set(FetchStage::Unpacking);
        let draft = self.store.staging_path();
        let content = self.image.contents.get(index).cloned();
        let content =
            content.ok_or_else(|| ImageErrorKind::Malformed("a layer is missing".to_owned()))?;
        let (allowance, stop) = (Arc::clone(&self.budget), self.stop.clone());
        let unpacked = spawn_blocking(move || -> Result<StagedLayer, FetchError> {
            // Hold the permit until the thread finishes, even if the pull is cancelled first.
            let _hand = hand;
            let made = std::fs::create_dir(draft.path());
            made.map_err(FetchError::disk("create a directory for a layer"))?;
            let bounds = LayerLimits {
                budget: &allowance,
                stop: &stop,
            };
            let LayerBlob { part, packed } = from;
            let implied = unpack(part, &content, draft.path(), bounds)?;
            drop(packed);
            Ok(StagedLayer {
                draft: Some(draft),
                implied,
                _lock: turn,
            })
        });
        let unpacked = unpacked.await.map_err(from_panic)?;
        unpacked.map(Some).map_err(|problem| self.fault(&problem))
    }

    /// Returns the compressed layer, downloading it first if it is in a registry.
    async fn obtain(&self, index: usize) -> Result<LayerBlob, ImageErrorKind> {
        let missing = || ImageErrorKind::Malformed("a layer is missing".to_owned());
        match &self.image.origin {
            LayerOrigin::Local(place, layers) => {
                let (name, _) = layers.get(index).ok_or_else(missing)?.clone();
                let place = Arc::clone(place);
                let part = spawn_blocking(move || place.part(&name)).await;
                let part = part.map_err(from_panic)??;
                Ok(LayerBlob { part, packed: None })
            }
            LayerOrigin::Registry(registry, layers) => {
                let digest = &layers.get(index).ok_or_else(missing)?.digest;
                let draft = self.store.staging_path();
                let downloaded = async {
                    let mut sink = self.sink(index, draft.path()).await?;
                    registry.download(digest, &mut sink).await?;
                    let file = sink.finish(Some(digest.digits())).await?;
                    FileRangeReader::whole(file).map_err(FetchError::disk("read a layer"))
                };
                let part = downloaded
                    .await
                    .map_err(|problem| registry.fault(&problem))?;
                let packed = Some(draft);
                Ok(LayerBlob { part, packed })
            }
        }
    }

    async fn sink(&self, index: usize, path: &Path) -> Result<DownloadSink, FetchError> {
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
            .map(|one| self.store.layer(one))
            .collect();
        let settled = with_store(&self.store, move |store| {
            // Move the whole struct into the closure, so that the lock is held until this thread
            // finishes, even if the pull is cancelled.
            let mut unpacked = unpacked;
            let draft = unpacked.draft.take();
            draft.map_or(Ok(()), |draft| {
                store.commit_layer(&draft, &unpacked.implied, &own, &below)
            })
        });
        settled.await.map_err(ImageErrorKind::host("store a layer"))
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

    fn fault(&self, problem: &FetchError) -> ImageErrorKind {
        match &self.image.origin {
            LayerOrigin::Registry(registry, _) => registry.fault(problem),
            LayerOrigin::Local(..) => ImageErrorKind::of(problem, "this host"),
        }
    }
}

/// A compressed layer on local disk.
struct LayerBlob {
    part: FileRangeReader,
    /// The downloaded file, deleted once the layer is unpacked.
    packed: Option<StagingPath>,
}

fn from_panic(panic: JoinError) -> ImageErrorKind {
    ImageErrorKind::host("finish the pull")(io::Error::other(panic))
}

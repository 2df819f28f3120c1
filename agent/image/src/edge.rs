//! Container images: pulls, verifies and unpacks each image once, and shares it between runs.
//!
//! `pull.rs` chooses a source, `registry.rs` and `local.rs` resolve an image there, `job.rs` fetches its layers, `layer.rs` unpacks
//! one layer, and `image_store.rs` stores them. `load.rs` stores uploaded images, and `upload.rs` sent
//! files and items. References and manifests are parsed in `crate`.
#![allow(
    clippy::disallowed_methods,
    reason = "the I/O layer reads the clock and spawns processes"
)]

pub mod fetch;

mod layer_dir;
mod lower_links;
mod tar_reader;

mod layer;

mod host;
mod local;
mod origin;
mod providers;
mod registry;

mod image_store;
mod job;
pub mod load;
pub mod migrations;
mod pull;
pub mod upload;
pub mod volume_archive;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use stoa_runtime::RunId;
use stoa_runtime::container_spec::UnpackedImage;
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::keyed_mutex::KeyedMutex;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use self::image_store::{ImageStore, with_store};
use self::providers::CachingProvider;
use self::pull::LastPull;
use crate::edge::fetch::download::DownloadTimeouts;
use crate::edge::fetch::transfer_slots::TransferSlots;
use crate::error::{ImageError, ImageErrorKind};
use crate::image_store::ImageGcPressure;
use crate::login::PullSecret;
use crate::name::PullPolicy;
use crate::sources::RegistryOptions;

/// Maximum number of layers unpacked concurrently. Unpacking a layer takes CPU, up to 128 MiB of
/// memory, and a thread from the blocking pool. Killing a run needs a thread from the same pool.
const EXTRACTIONS_MAX: usize = 4;

/// A request for an image.
#[derive(Clone, Debug, Default)]
pub struct ImageRequest {
    /// The image reference as written in the task.
    pub name: String,
    /// The `imagePullPolicy`.
    pub policy: PullPolicy,
    /// The contents of the task's `imagePullSecrets`.
    pub credentials: Vec<PullSecret>,
}

/// Callback that receives pull progress messages.
pub type PullProgressFn<'a> = &'a (dyn Fn(String) + Send + Sync);

/// Pulls and garbage-collects this host's images.
#[derive(Debug)]
pub struct ImageManager {
    store: Arc<ImageStore>,
    min_free: DiskThreshold,
    timeouts: DownloadTimeouts,
    registries: RegistryOptions,
    providers: Vec<CachingProvider>,
    transfer_slots: Arc<TransferSlots>,
    extraction_slots: Arc<Semaphore>,
    name_locks: KeyedMutex<Option<LastPull>>,
    layer_locks: Arc<KeyedMutex<()>>,
}

impl ImageManager {
    /// Opens the image store and removes the incomplete pulls left over from before the agent
    /// restarted.
    ///
    /// # Errors
    /// The image directory cannot be read or written.
    pub fn open(data_dir: Arc<AgentDataDir>) -> io::Result<Self> {
        Ok(Self {
            store: Arc::new(ImageStore::open(data_dir, host::platform())?),
            min_free: DiskThreshold::from_bytes(0),
            timeouts: DownloadTimeouts::default(),
            registries: RegistryOptions::default(),
            providers: Vec::new(),
            transfer_slots: Arc::default(),
            extraction_slots: Arc::new(Semaphore::new(EXTRACTIONS_MAX)),
            name_locks: KeyedMutex::default(),
            layer_locks: Arc::default(),
        })
    }

    /// Sets the disk space to keep free.
    pub fn with_min_free(self, min_free: DiskThreshold) -> Self {
        Self { min_free, ..self }
    }

    /// Sets the operator's settings for registries.
    pub fn with_registries(self, registries: RegistryOptions) -> Self {
        Self {
            providers: registries
                .credential_providers
                .iter()
                .map(CachingProvider::new)
                .collect(),
            registries,
            ..self
        }
    }

    /// Pulls an image and marks it as used by the run. Returns immediately if the image is present
    /// and the pull policy allows that. Calls `on_progress` at most once a second.
    ///
    /// # Errors
    /// The pull failed. The message gives the cause and the remedy.
    pub async fn pull(
        &self,
        request: &ImageRequest,
        run: &RunId,
        on_progress: PullProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<UnpackedImage, ImageError> {
        let own = stop.child_token();
        // If this future is dropped, the guard also cancels the threads that unpack layers.
        let _guard = own.clone().drop_guard();
        let pulled = tokio::select! {
            biased;
            () = stop.cancelled() => Err(ImageErrorKind::Cancelled),
            pulled = Box::pin(self.ensure_present(request, run, on_progress, own)) => pulled,
        };
        let name = request.name.clone();
        match pulled {
            Ok(image) => Ok(UnpackedImage { name, ..image }),
            Err(fault) => Err(ImageError { image: name, fault }),
        }
    }

    /// Removes a run's references to its images. Idempotent.
    pub fn release(&self, run: &RunId) {
        if let Err(error) = self.store.release(run) {
            warn!(%run, %error, "cannot release the run's images; will retry when the agent restarts");
        }
    }

    /// Removes a run's references to the images whose top layer is not among `needed`.
    pub async fn release_except(&self, run: &RunId, needed: BTreeSet<String>) {
        let id = run.clone();
        let released = with_store(&self.store, move |store| store.release_except(&id, &needed));
        if let Err(error) = released.await {
            warn!(%run, %error, "cannot release the run's unused images");
        }
    }

    /// Removes images that have been unused for a week, or all unused images under disk pressure.
    /// Blocks on disk I/O and may be slow.
    pub fn collect_garbage(&self, pressure: ImageGcPressure) {
        if let Err(error) = self.store.collect_garbage(pressure, &[]) {
            warn!(%error, "cannot remove unused images");
        }
    }
}

#[cfg(test)]
mod tests;

//! Container images: pulls, verifies and unpacks each image once, and shares it between runs.
//!
//! `registry.rs` and `local.rs` resolve an image, `job.rs` fetches its layers, `layer.rs` unpacks
//! one layer, and `image_store.rs` stores them. `load.rs` stores uploaded images. References and
//! manifests are parsed in `crate`.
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
mod registry;

mod image_store;
mod job;
pub mod load;
pub mod volume_archive;

use std::convert::Infallible;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use runtime::RunId;
use runtime::container_spec::UnpackedImage;
use runtime::disk_space::DiskThreshold;
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::keyed_mutex::KeyedMutex;
use rustix::process::geteuid;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use self::image_store::{ImageStore, with_store};
use self::job::LayerPullJob;
use self::origin::{ResolvedImage, resolve_local};
use self::registry::RegistryClient;
use crate::edge::fetch::disk_budget::DiskBudget;
use crate::edge::fetch::download::{DownloadTimeouts, Downloader};
use crate::edge::fetch::transfer_slots::TransferSlots;
use crate::error::{ImageError, ImageErrorKind};
use crate::fetch::progress::FetchProgress;
use crate::image_store::{ImageGcPressure, ImageNameRecord, key};
use crate::login::PullSecret;
use crate::name::{ImageName, PullPolicy};
use crate::progress::describe;
use crate::sources::{PullSource, RegistryOptions, explain_refusal};

/// Maximum number of layers unpacked concurrently. Unpacking a layer takes CPU, up to 128 MiB of
/// memory, and a thread from the blocking pool. Killing a run needs a thread from the same pool.
const EXTRACTIONS_MAX: usize = 4;

/// Interval between pull progress reports.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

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
    transfer_slots: Arc<TransferSlots>,
    extraction_slots: Arc<Semaphore>,
    name_locks: KeyedMutex<Option<LastPull>>,
    layer_locks: Arc<KeyedMutex<()>>,
}

/// The result of the last pull of an image reference.
#[derive(Debug)]
struct LastPull {
    at: Instant,
    /// The error, if the pull failed. `None` means that the image is present.
    error: Option<ImageErrorKind>,
}

/// One run's pull of an image.
#[derive(Clone)]
struct PullContext<'a> {
    request: &'a ImageRequest,
    /// The key under which the image store records this image reference. It depends on the
    /// credentials.
    key: String,
    run: &'a RunId,
    on_progress: PullProgressFn<'a>,
    stop: CancellationToken,
}

impl PullContext<'_> {
    /// Returns the context of a pull from this source.
    fn for_source(&self, source: &PullSource) -> Self {
        Self {
            key: key(&self.request.name, source.credentials.as_deref()),
            ..self.clone()
        }
    }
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
        Self { registries, ..self }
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
        pulled.map_err(|error| ImageError {
            image: request.name.clone(),
            fault: error,
        })
    }

    /// Removes a run's references to its images. Idempotent.
    pub fn release(&self, run: &RunId) {
        if let Err(error) = self.store.release(run) {
            warn!(%run, %error, "cannot release the run's images; will retry when the agent restarts");
        }
    }

    /// Removes images that have been unused for a week, or all unused images under disk pressure.
    /// Blocks on disk I/O and may be slow.
    pub fn collect_garbage(&self, pressure: ImageGcPressure) {
        if let Err(error) = self.store.collect_garbage(pressure, &[]) {
            warn!(%error, "cannot remove unused images");
        }
    }

    async fn ensure_present(
        &self,
        request: &ImageRequest,
        run: &RunId,
        on_progress: PullProgressFn<'_>,
        stop: CancellationToken,
    ) -> Result<UnpackedImage, ImageErrorKind> {
        let name = ImageName::parse(&request.name).map_err(ImageErrorKind::InvalidName)?;
        if let Some(loaded) = self.acquire_loaded(&request.name, run).await? {
            return Ok(loaded);
        }
        let sources = match &name {
            ImageName::Registry(image) => self.registries.sources(image, &request.credentials),
            ImageName::Local(_) => Vec::new(),
        };
        let anonymous = PullContext {
            key: key(&request.name, None),
            request,
            run,
            on_progress,
            stop,
        };
        if request.policy != PullPolicy::Always {
            let logins = sources.iter().filter(|one| one.credentials.is_some());
            let mut pulls: Vec<_> = logins.map(|one| anonymous.for_source(one)).collect();
            pulls.push(anonymous.clone());
            for pull in &pulls {
                if let Some(image) = self.cached(pull).await? {
                    return Ok(image);
                }
            }
        }
        if request.policy == PullPolicy::Never {
            return Err(ImageErrorKind::Absent);
        }
        if !geteuid().is_root() {
            return Err(ImageErrorKind::NotRoot);
        }
        let ignored = request.credentials.iter().filter_map(PullSecret::problem);
        let ignored: String = ignored.map(|problem| format!("; {problem}")).collect();
        on_progress(format!("pulling {}{ignored}", request.name));
        match name {
            ImageName::Local(local) => {
                let fetch = async {
                    let found = resolve_local(local, self.store.platform().clone()).await?;
                    self.fetch_layers(found, &anonymous).await
                };
                self.share("", &anonymous, Box::pin(fetch)).await
            }
            ImageName::Registry(image) => {
                let pulled = self.pull_from_any(&sources, &anonymous).await;
                pulled.map_err(|error| explain_refusal(error, &image, &request.credentials))
            }
        }
    }

    /// Tries the sources in order. Returns the error of the last one that was tried.
    async fn pull_from_any(
        &self,
        sources: &[PullSource],
        anonymous: &PullContext<'_>,
    ) -> Result<UnpackedImage, ImageErrorKind> {
        let mut last = ImageErrorKind::Absent;
        for source in sources {
            let pull = anonymous.for_source(source);
            let (place, fetch) = (source.image.to_string(), self.fetch(source, &pull));
            last = match self.share(&place, &pull, Box::pin(fetch)).await {
                Ok(image) => return Ok(image),
                Err(error) => error,
            };
            if source.is_mirror {
                info!(error = %last, "cannot pull {place} from a mirror");
            } else if !last.is_refusal() {
                break;
            }
        }
        Err(last)
    }

    /// Runs `fetch`, unless another run pulls the image from the same place with the same
    /// credentials.
    async fn share(
        &self,
        place: &str,
        pull: &PullContext<'_>,
        fetch: impl Future<Output = Result<UnpackedImage, ImageErrorKind>>,
    ) -> Result<UnpackedImage, ImageErrorKind> {
        let may_use_cache = pull.request.policy != PullPolicy::Always;
        let requested = Instant::now();
        let mut known = self.name_locks.lock(&format!("{}{place}", pull.key)).await;
        // Reuse the result of another pull of this image, if that pull finished while this call
        // waited for the lock.
        let last = known.as_ref().filter(|last| last.at >= requested);
        if let Some(error) = last.and_then(|last| last.error.clone()) {
            return Err(error);
        }
        if (may_use_cache || last.is_some())
            && let Some(image) = self.cached(pull).await?
        {
            return Ok(image);
        }
        let pulled = fetch.await;
        // Do not share a cancelled pull's result with the other runs that are waiting for this
        // image.
        let is_shareable = !matches!(pulled, Err(ImageErrorKind::Cancelled));
        *known = is_shareable.then(|| LastPull {
            at: Instant::now(),
            error: pulled.as_ref().err().cloned(),
        });
        pulled
    }

    /// Returns the image that the reference last resolved to, if it is complete on disk.
    async fn cached(
        &self,
        pull: &PullContext<'_>,
    ) -> Result<Option<UnpackedImage>, ImageErrorKind> {
        let (key, run) = (pull.key.clone(), pull.run.clone());
        let kept = with_store(&self.store, move |store| match store.record(&key) {
            Some(record) => store.acquire(&record, &run),
            None => Ok(None),
        });
        kept.await
            .map_err(ImageErrorKind::host("look it up in the image store"))
    }

    async fn fetch(
        &self,
        source: &PullSource,
        pull: &PullContext<'_>,
    ) -> Result<UnpackedImage, ImageErrorKind> {
        let registry = self.connect(source).await?;
        if self.is_up_to_date(&registry, pull).await
            && let Some(image) = self.cached(pull).await?
        {
            return Ok(image);
        }
        let found = registry.resolve(self.store.platform()).await?;
        self.fetch_layers(found, pull).await
    }

    /// Returns true if the reference still resolves to the same digest as at the last pull.
    async fn is_up_to_date(&self, registry: &RegistryClient, pull: &PullContext<'_>) -> bool {
        let key = pull.key.clone();
        let record = with_store(&self.store, move |store| Ok(store.record(&key))).await;
        match record.ok().flatten().and_then(|record| record.version) {
            Some(known) => registry.current_digest().await == Some(known),
            None => false,
        }
    }

    /// Fetches the missing layers.
    async fn fetch_layers(
        &self,
        found: ResolvedImage,
        pull: &PullContext<'_>,
    ) -> Result<UnpackedImage, ImageErrorKind> {
        let record = ImageNameRecord {
            name: pull.request.name.clone(),
            id: found.id.clone(),
            version: found.resolved_digest.clone(),
        };
        if found.may_reuse_layers(&self.store).await
            && let Some(image) = self.acquire(&record, pull).await?
        {
            return Ok(image);
        }
        let (id, bytes, run) = (
            found.id.clone(),
            found.config_json.clone(),
            pull.run.clone(),
        );
        let noted = with_store(&self.store, move |store| store.reserve(&id, &bytes, &run)).await;
        noted.map_err(ImageErrorKind::host("store its configuration"))?;
        let job = self.layer_job(found, pull.stop.clone());
        tokio::select! {
            done = job.run() => done?,
            never = report_progress(&job, pull) => match never {},
        }
        let taken = self.acquire(&record, pull).await?;
        taken.ok_or_else(|| {
            ImageErrorKind::Host("part of it was deleted during the pull".to_owned())
        })
    }

    fn layer_job(&self, image: ResolvedImage, stop: CancellationToken) -> Arc<LayerPullJob> {
        let names = image.diff_ids.iter().map(ToString::to_string);
        Arc::new(LayerPullJob {
            store: Arc::clone(&self.store),
            layer_locks: Arc::clone(&self.layer_locks),
            extraction_slots: Arc::clone(&self.extraction_slots),
            budget: self.disk_budget(),
            progress: Arc::new(Mutex::new(FetchProgress::new(names))),
            stop,
            image,
        })
    }

    fn disk_budget(&self) -> Arc<DiskBudget> {
        let dir = self.store.dir().to_path_buf();
        Arc::new(DiskBudget::new(None, dir, self.min_free))
    }

    /// Returns the image if it is complete on disk, and records that the reference resolves to it.
    async fn acquire(
        &self,
        record: &ImageNameRecord,
        pull: &PullContext<'_>,
    ) -> Result<Option<UnpackedImage>, ImageErrorKind> {
        let (record, key, run) = (record.clone(), pull.key.clone(), pull.run.clone());
        let taken = with_store(&self.store, move |store| {
            let taken = store.acquire(&record, &run)?;
            if taken.is_some() && store.record(&key).as_ref() != Some(&record) {
                store.write_record(&key, &record)?;
            }
            Ok(taken)
        });
        taken
            .await
            .map_err(ImageErrorKind::host("update the image store"))
    }

    async fn connect(&self, source: &PullSource) -> Result<RegistryClient, ImageErrorKind> {
        let PullSource {
            image, credentials, ..
        } = source.clone();
        let dir = self.registries.certs_dir.join(&image.host);
        let cas = spawn_blocking(move || host::private_cas(&dir)).await;
        let cas = cas.map_err(|panic| ImageErrorKind::Host(panic.to_string()))??;
        // A registry that has a CA uses HTTPS.
        let is_plain = cas.is_empty() && self.registries.allows_http(&image.host);
        let downloader = Downloader::new(self.timeouts.clone(), Arc::clone(&self.transfer_slots));
        let downloader = downloader.with_private_cas(cas);
        let retry_delays = self.timeouts.retry_delays.clone();
        let registry = RegistryClient::new(downloader, image, credentials, is_plain, retry_delays);
        registry.detect_scheme().await;
        Ok(registry)
    }
}

/// Reports pull progress until the future is dropped.
async fn report_progress(job: &LayerPullJob, pull: &PullContext<'_>) -> Infallible {
    let mut last = String::new();
    loop {
        sleep(REPORT_INTERVAL).await;
        let now = describe(&pull.request.name, job.stages().into_iter());
        if now != last {
            (pull.on_progress)(now.clone());
            last = now;
        }
    }
}

#[cfg(test)]
mod tests;

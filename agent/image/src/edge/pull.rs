//! The steps of one pull: the store, then each source in turn, shared with other pulls of the image.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::process::geteuid;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::UnpackedImage;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::fetch::disk_budget::DiskBudget;
use super::fetch::download::Downloader;
use super::image_store::with_store;
use super::job::LayerPullJob;
use super::origin::{ResolvedImage, resolve_local};
use super::registry::RegistryClient;
use super::{ImageManager, ImageRequest, PullProgressFn, host, providers};
use crate::error::ImageErrorKind;
use crate::fetch::progress::FetchProgress;
use crate::image_store::{ImageLookup, ImageNameRecord, key};
use crate::login::PullSecret;
use crate::name::{ImageName, PullPolicy};
use crate::progress::describe;
use crate::sources::{PullSource, explain_refusal};

/// Interval between pull progress reports.
pub(super) const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The result of the last pull of an image reference.
#[derive(Debug)]
pub(super) struct LastPull {
    at: Instant,
    /// The error, if the pull failed. `None` means that the image is present.
    error: Option<ImageErrorKind>,
}

/// One run's pull of an image.
#[derive(Clone)]
struct PullContext<'a> {
    request: &'a ImageRequest,
    lookup: ImageLookup,
    run: &'a RunId,
    on_progress: PullProgressFn<'a>,
    stop: CancellationToken,
}

impl PullContext<'_> {
    /// Returns the context of a pull from this source.
    fn for_source(&self, source: &PullSource) -> Self {
        let mut pull = self.clone();
        pull.lookup.holders.clone_from(&source.holders);
        pull
    }
}

impl ImageManager {
    pub(super) async fn ensure_present(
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
        let (full_name, sources) = match &name {
            ImageName::Registry(image) => (
                image.to_string(),
                self.registries.sources(image, &request.credentials),
            ),
            ImageName::Local(_) => (request.name.clone(), Vec::new()),
        };
        let anonymous = PullContext {
            lookup: ImageLookup {
                name: full_name,
                holders: vec![String::new()],
            },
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
                let (sources, failures) = providers::add_sources(&self.providers, &sources).await;
                let pulled = self.pull_from_any(&sources, &anonymous).await;
                pulled.map_err(|error| {
                    explain_refusal(error, &image, &request.credentials, &failures)
                })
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
            let place = source.image.to_string();
            let fetch = self.fetch(source, &pull);
            let login = source.credentials.as_deref().unwrap_or_default();
            last = match self
                .share(&key(&place, login), &pull, Box::pin(fetch))
                .await
            {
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
        source_key: &str,
        pull: &PullContext<'_>,
        fetch: impl Future<Output = Result<UnpackedImage, ImageErrorKind>>,
    ) -> Result<UnpackedImage, ImageErrorKind> {
        let may_use_cache = pull.request.policy != PullPolicy::Always;
        let requested = Instant::now();
        let mut known = self
            .name_locks
            .lock(&format!("{}{source_key}", pull.lookup.name))
            .await;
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
        let lookup = pull.lookup.clone();
        let run = pull.run.clone();
        let kept = with_store(&self.store, move |store| {
            store.acquire_by_name(&lookup, &run)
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
        let lookup = pull.lookup.clone();
        let record = with_store(&self.store, move |store| {
            Ok(store.find(&lookup).map(|it| it.0))
        })
        .await;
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
            name: pull.lookup.name.clone(),
            id: found.id.clone(),
            version: found.resolved_digest.clone(),
        };
        if found.may_reuse_layers(&self.store).await
            && let Some(image) = self.acquire(&record, pull).await?
        {
            return Ok(image);
        }
        let id = found.id.clone();
        let bytes = found.config_json.clone();
        let run = pull.run.clone();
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

    pub(super) fn layer_job(
        &self,
        image: ResolvedImage,
        stop: CancellationToken,
    ) -> Arc<LayerPullJob> {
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

    pub(super) fn disk_budget(&self) -> Arc<DiskBudget> {
        let dir = self.store.dir().to_path_buf();
        Arc::new(DiskBudget::new(None, dir, self.min_free))
    }

    /// Returns the image if it is complete on disk, and records that the reference resolves to it.
    async fn acquire(
        &self,
        record: &ImageNameRecord,
        pull: &PullContext<'_>,
    ) -> Result<Option<UnpackedImage>, ImageErrorKind> {
        let record = record.clone();
        let lookup = pull.lookup.clone();
        let run = pull.run.clone();
        let taken = with_store(&self.store, move |store| {
            let taken = store.acquire(&record, &run)?;
            if taken.is_some() {
                store.add_names(&record, &lookup.holders)?;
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

//! Loads the images of an uploaded archive under their names. A loaded name takes precedence over
//! the registry, whatever the pull policy.

use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use rustix::process::geteuid;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::UnpackedImage;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::fetch::decompress::decompressed;
use super::fetch::disk_budget::DiskBudget;
use super::fetch::sink::{DownloadSink, FetchMeter};
use super::image_store::{ImageStore, StagingPath, with_store};
use super::job::LayerPullJob;
use super::local::LocalImageSource;
use super::origin::ResolvedImage;
use super::pull::REPORT_INTERVAL;
use super::{ImageManager, PullProgressFn};
use crate::digest::Digest;
use crate::error::ImageErrorKind;
use crate::fetch::error::FetchError;
use crate::fetch::progress::{FetchProgress, FetchStage};
use crate::image_store::ImageNameRecord;
use crate::loaded::{ArchiveListing, LoadOrigin, LoadedImage, assign_names, full_name};
use crate::magic::StreamCompression;
use crate::manifest::Platform;

/// Buffer size for decompressing an archive.
const CHUNK_BYTES: usize = 256 << 10;

/// An archive that is being received. Dropping it deletes what has arrived.
pub struct ImageUpload {
    sink: DownloadSink,
    file: StagingPath,
    name: Option<String>,
    /// Whether `name` may also select one of several images.
    selects: bool,
    /// The archive's id on the servers.
    archive: Option<String>,
    listing: ArchiveListing,
}

impl std::fmt::Debug for ImageUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.file.fmt(f)
    }
}

impl ImageUpload {
    /// Of an archive with several images, loads only the one that has the upload's name.
    #[must_use]
    pub fn selecting(self) -> Self {
        Self {
            selects: true,
            ..self
        }
    }

    /// Records the archive's id on the servers, and what those had before the upload.
    #[must_use]
    pub fn with_origin(self, archive: Option<String>, listing: ArchiveListing) -> Self {
        Self {
            archive,
            listing,
            ..self
        }
    }

    /// Appends the next bytes of the archive.
    ///
    /// # Errors
    /// The disk is full.
    pub async fn append(&mut self, bytes: &[u8]) -> Result<(), ImageErrorKind> {
        self.sink
            .append(bytes)
            .await
            .map_err(|error| disk_error(&error))
    }
}

impl ImageManager {
    /// Prepares to receive an archive. `name` replaces the names of its only image.
    ///
    /// # Errors
    /// The name is invalid, or this agent cannot store images.
    pub async fn start_upload(&self, name: Option<&str>) -> Result<ImageUpload, ImageErrorKind> {
        let name = name
            .map(full_name)
            .transpose()
            .map_err(ImageErrorKind::InvalidName)?;
        if !geteuid().is_root() {
            return Err(ImageErrorKind::NotRoot);
        }
        let progress = Arc::new(Mutex::new(FetchProgress::new([String::new()])));
        let file = self.store.staging_path();
        let meter = FetchMeter { progress, index: 0 };
        let sink = DownloadSink::create(file.path(), self.disk_budget(), meter).await;
        let sink = sink.map_err(|error| disk_error(&error))?;
        Ok(ImageUpload {
            sink,
            file,
            name,
            selects: false,
            archive: None,
            listing: ArchiveListing::default(),
        })
    }

    /// Verifies and unpacks all images of a complete upload, and then names them durably. The future
    /// must run to completion.
    ///
    /// # Errors
    /// An image is damaged or does not fit. No name has changed, and no layer is left.
    pub async fn load(
        &self,
        upload: ImageUpload,
        on_progress: PullProgressFn<'_>,
    ) -> Result<Vec<LoadedImage>, ImageErrorKind> {
        let ImageUpload {
            sink,
            file,
            name,
            selects,
            archive,
            listing,
        } = upload;
        let received = sink
            .finish(None)
            .await
            .map_err(|error| disk_error(&error))?;
        // The open file keeps the content, and a crash leaves nothing.
        drop(file);
        let budget = self.disk_budget();
        let saved = with_store(&self.store, move |store| {
            let plain = decompress(
                received,
                || File::create_new(store.staging_path().path()),
                Some(&budget),
            );
            Ok(plain.and_then(|plain| LocalImageSource::saved_images(plain, store.platform())))
        });
        let mut saved = saved
            .await
            .map_err(ImageErrorKind::host("read the archive"))??;
        if selects
            && saved.len() > 1
            && let Some(name) = name.as_ref()
        {
            saved.retain(|(names, _)| {
                assign_names(std::slice::from_ref(names), None)
                    .is_ok_and(|all| all.concat().contains(name))
            });
        }
        let (names, images): (Vec<_>, Vec<_>) = saved.into_iter().unzip();
        let names = assign_names(&names, name.as_deref()).map_err(ImageErrorKind::InvalidName)?;

        let mut started = Vec::new();
        let origin = |name: &str| listing.origin(name, archive.clone());
        let images = names.into_iter().zip(images);
        let stored = self.store_all(images, &origin, &mut started, on_progress);
        let (loaded, replaced) = match Box::pin(stored).await {
            Ok((loaded, replaced)) => (Ok(loaded), replaced),
            Err(error) => (Err(error), Vec::new()),
        };
        let ended = with_store(&self.store, move |store| {
            store.end_load(&started, &replaced)
        });
        if let Err(error) = ended.await {
            warn!(%error, "cannot remove unused images");
        }
        loaded
    }

    /// Returns the loaded images, ordered by name.
    ///
    /// # Errors
    /// The image store cannot be read.
    pub async fn loaded(&self) -> io::Result<Vec<LoadedImage>> {
        with_store(&self.store, ImageStore::loaded).await
    }

    /// Removes a full name. Running containers keep the image. Returns what was removed.
    ///
    /// # Errors
    /// The image store cannot be changed.
    pub async fn unload(&self, name: String) -> io::Result<Option<LoadedImage>> {
        with_store(&self.store, move |store| store.unload(&name)).await
    }

    /// Removes the names that were loaded again or removed without this agent. Running containers
    /// keep their images.
    ///
    /// # Errors
    /// The image store cannot be changed.
    pub async fn reconcile_loaded(&self, listing: ArchiveListing) -> io::Result<()> {
        with_store(&self.store, move |store| store.reconcile_loaded(&listing)).await
    }

    /// Returns the image that was loaded under this name, and marks it as used by the run.
    pub(super) async fn acquire_loaded(
        &self,
        name: &str,
        run: &RunId,
    ) -> Result<Option<UnpackedImage>, ImageErrorKind> {
        let Ok(full) = full_name(name) else {
            return Ok(None);
        };
        let name = name.to_owned();
        let run = run.clone();
        let acquired = with_store(&self.store, move |store| {
            let mut tried = None;
            // A concurrent load may replace the image between the two steps.
            while let Some(id) = store.loaded_id(&full)? {
                if tried.replace(id.clone()).as_ref() == Some(&id) {
                    let part = store.missing_layer(&id).map_or_else(
                        || "configuration".to_owned(),
                        |layer| format!("layer {}", layer.display()),
                    );
                    return Err(io::Error::other(format!(
                        "its {part} is damaged or missing; load it again"
                    )));
                }
                let name = name.clone();
                let version = None;
                if let Some(image) = store.acquire(&ImageNameRecord { name, id, version }, &run)? {
                    return Ok(Some(image));
                }
            }
            Ok(None)
        });
        acquired
            .await
            .map_err(ImageErrorKind::host("use the loaded image"))
    }

    /// Returns the new names, and the images that had them before. Adds each image to `started`.
    async fn store_all(
        &self,
        images: impl Iterator<Item = (Vec<String>, ResolvedImage)>,
        origin: &(dyn Fn(&str) -> LoadOrigin + Sync),
        started: &mut Vec<Digest>,
        on_progress: PullProgressFn<'_>,
    ) -> Result<(Vec<LoadedImage>, Vec<Digest>), ImageErrorKind> {
        let mut loaded = Vec::new();
        for (names, image) in images {
            let id = image.id.clone();
            let config = image.config_json.clone();
            started.push(id.clone());
            let noted = with_store(&self.store, move |store| store.start_load(&id, &config)).await;
            noted.map_err(ImageErrorKind::host("store its configuration"))?;
            let stop = CancellationToken::new();
            // After an error, the other layers stop too.
            let _guard = stop.clone().drop_guard();
            let job = self.layer_job(image, stop);
            let title = names.first().cloned().unwrap_or_default();
            tokio::select! {
                done = job.run() => done?,
                never = report_layers(&job, &title, on_progress) => match never {},
            }
            loaded.extend(names.into_iter().map(|name| LoadedImage {
                origin: origin(&name),
                name,
                id: job.image.id.to_string(),
                size_bytes: job.image.origin.sizes().iter().sum(),
                loaded_at: Timestamp::now(),
            }));
        }
        let named = with_store(&self.store, move |store| {
            let replaced = store.name_loaded(&loaded)?;
            for LoadedImage { name, id, .. } in &loaded {
                info!(name, id, "loaded an image");
            }
            Ok((loaded, replaced))
        });
        named
            .await
            .map_err(ImageErrorKind::host("update the image store"))
    }
}

/// Returns the full names that an agent would load from an archive, without unpacking its layers.
/// `scratch` takes the archive if that is compressed. Blocks.
///
/// # Errors
/// The archive is damaged, or for no platform that Stoa runs on.
pub fn archive_image_names(
    archive: File,
    scratch: File,
    name: Option<&str>,
) -> Result<Vec<String>, ImageErrorKind> {
    let plain = decompress(archive, || Ok(scratch), None)?;
    let read = |architecture| {
        let file = (&plain).rewind().and_then(|()| plain.try_clone());
        let file = file.map_err(ImageErrorKind::host("read the archive"))?;
        LocalImageSource::saved_images(file, &Platform::from_rust_arch(architecture))
    };
    let saved = read("x86_64").or_else(|first| read("aarch64").or(Err(first)))?;
    let names: Vec<_> = saved.into_iter().map(|(names, _)| names).collect();
    let names = assign_names(&names, name).map_err(ImageErrorKind::InvalidName)?;
    Ok(names.concat())
}

/// Returns the plain archive, which is a new file without a name if the upload was compressed.
fn decompress(
    mut file: File,
    create: impl FnOnce() -> io::Result<File>,
    budget: Option<&DiskBudget>,
) -> Result<File, ImageErrorKind> {
    let failed = || ImageErrorKind::host("decompress the archive");
    let mut start = [0; 6];
    let count = file.read_at(&mut start, 0).map_err(failed())?;
    if count == 0 {
        return Err(ImageErrorKind::InvalidArchive(
            "the archive is empty".to_owned(),
        ));
    }
    file.rewind().map_err(failed())?;
    let mut reader = match StreamCompression::detect(&start[..count]) {
        StreamCompression::Plain => return Ok(file),
        compression @ (StreamCompression::Gzip
        | StreamCompression::Bzip2
        | StreamCompression::Xz
        | StreamCompression::Zstd) => decompressed(compression, file),
    };
    let mut plain = create().map_err(failed())?;
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = reader.read(&mut chunk).map_err(|error| {
            ImageErrorKind::InvalidArchive(format!("the archive is truncated or damaged ({error})"))
        })?;
        if count == 0 {
            return plain.rewind().map(|()| plain).map_err(failed());
        }
        budget
            .map_or(Ok(()), |budget| budget.charge(count as u64))
            .map_err(|error| disk_error(&error))?;
        plain.write_all(&chunk[..count]).map_err(failed())?;
    }
}

fn disk_error(error: &FetchError) -> ImageErrorKind {
    ImageErrorKind::Host(stoa_client::error_chain(error))
}

/// Reports the number of unpacked layers until the future is dropped.
async fn report_layers(
    job: &LayerPullJob,
    name: &str,
    on_progress: PullProgressFn<'_>,
) -> Infallible {
    loop {
        let stages = job.stages();
        let done = stages
            .iter()
            .filter(|(_, stage)| matches!(stage, FetchStage::Done));
        on_progress(format!(
            "unpacking {name}: {} of {} layers",
            done.count(),
            stages.len()
        ));
        sleep(REPORT_INTERVAL).await;
    }
}

//! Gets from the servers an image that `stoa image load` uploaded before this agent joined.

use std::time::Duration;

use bytes::Bytes;
use client::edge::exchange;
use client::{ApiRequestError, error_chain};
use http::Request;
use image::edge::{ImageRequest, PullProgressFn};
use image::error::{ImageError, ImageErrorKind};
use image::loaded::full_name;
use image::name::PullPolicy;
use manifests::codec;
use manifests::wire::{ArchivedImage, ArchivedImageList};
use runtime::RunId;
use runtime::container_spec::UnpackedImage;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::RunPreparer;

/// Enough for a chunk at 1 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

impl RunPreparer {
    /// Pulls an image. A loaded name takes precedence over the registry, so an agent that has no
    /// image of the name queries the servers first. One that has an image needs no server.
    pub(super) async fn obtain_image(
        &self,
        request: &ImageRequest,
        run: &RunId,
        on_progress: PullProgressFn<'_>,
        stop: &CancellationToken,
    ) -> Result<UnpackedImage, ImageError> {
        let local = ImageRequest {
            policy: PullPolicy::Never,
            ..request.clone()
        };
        match self.images.pull(&local, run, on_progress, stop).await {
            Ok(image) if request.policy != PullPolicy::Always => return Ok(image),
            Err(ImageError {
                image,
                fault: ImageErrorKind::Absent,
            }) => {
                let loading = Box::pin(self.load_archived(&request.name, on_progress));
                if let Some(Err(fault)) = stop.run_until_cancelled(loading).await {
                    return Err(ImageError { image, fault });
                }
            }
            Ok(_) | Err(_) => {}
        }
        self.images.pull(request, run, on_progress, stop).await
    }

    /// Loads the image if the servers have an archive for its name.
    async fn load_archived(
        &self,
        name: &str,
        on_progress: PullProgressFn<'_>,
    ) -> Result<(), ImageErrorKind> {
        let Some(client) = self.client.get() else {
            return Ok(());
        };
        let Ok(name) = full_name(name) else {
            return Ok(());
        };
        let Some(image) = find(client, &name).await? else {
            return Ok(());
        };
        let lock = self.archive_locks.lock(&name).await;
        let loaded = self.images.loaded().await.unwrap_or_default();
        if loaded.iter().any(|one| one.name == name) {
            return Ok(());
        }
        on_progress(format!("loading {name} from the servers"));
        let mut upload = self.images.start_upload(Some(&name)).await?.selecting();
        for index in 0..image.chunks() {
            let chunk = get(client, &ArchivedImage::chunk_path(&image.archive, index)).await;
            upload
                .append(&chunk.map_err(|error| transient(&error))?)
                .await?;
        }
        let images = self.images.clone();
        // A load must run to completion, also if the run is stopped.
        let unpacked = tokio::spawn(async move {
            let _lock = lock;
            images.load(upload, &|_| {}).await.map(drop)
        });
        unpacked.await.map_err(|error| transient(&error))?
    }
}

async fn find(client: &kube::Client, name: &str) -> Result<Option<ArchivedImage>, ImageErrorKind> {
    let body = match get(client, &format!("{}?name={name}", ArchivedImage::PATH)).await {
        // The servers are of a release without archives.
        Err(error) if matches!(error.code(), Some(403 | 404)) => return Ok(None),
        body => body.map_err(|error| transient(&error))?,
    };
    let mut list: ArchivedImageList =
        codec::from_slice(&body).map_err(|error| transient(&error))?;
    Ok(list.items.pop())
}

async fn get(client: &kube::Client, path: &str) -> Result<Bytes, ApiRequestError> {
    let request = Request::get(path).body(Vec::new().into());
    let request = request.map_err(kube::Error::HttpError)?;
    let body = async { exchange::read_body(exchange::open(client, request).await?).await };
    let body = timeout(REQUEST_TIMEOUT, body).await;
    body.map_err(|late| kube::Error::Service(late.into()))?
}

fn transient(error: &(dyn std::error::Error + 'static)) -> ImageErrorKind {
    ImageErrorKind::Unreachable {
        host: "the cluster's servers".to_owned(),
        why: error_chain(error),
    }
}

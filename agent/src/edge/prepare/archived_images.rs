//! Gets from the servers an image that `stoa image load` uploaded without this agent.

use stoa_client::error_chain;
use stoa_image::edge::{ImageRequest, PullProgressFn};
use stoa_image::error::{ImageError, ImageErrorKind};
use stoa_image::loaded::full_name;
use stoa_image::name::PullPolicy;
use stoa_manifests::wire::ArchivedImage;
use stoa_runtime::RunId;
use stoa_runtime::container_spec::UnpackedImage;
use tokio_util::sync::CancellationToken;

use super::RunPreparer;
use crate::edge::sync::loaded_images::to_listing;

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
        let Ok(name) = full_name(&request.name) else {
            return self.images.pull(request, run, on_progress, stop).await;
        };
        let is_missing = Box::pin(self.loaded_images.is_missing(&name));
        let mut is_absent = stop.run_until_cancelled(is_missing).await == Some(true);
        if !is_absent {
            let local = ImageRequest {
                policy: PullPolicy::Never,
                ..request.clone()
            };
            match self.images.pull(&local, run, on_progress, stop).await {
                Ok(image) if request.policy != PullPolicy::Always => return Ok(image),
                Ok(_) => {}
                Err(error) => is_absent = matches!(error.fault, ImageErrorKind::Absent),
            }
        }

        if is_absent {
            let loading = Box::pin(self.load_archived(&name, on_progress));
            if let Some(Err(fault)) = stop.run_until_cancelled(loading).await {
                let image = request.name.clone();
                return Err(ImageError { image, fault });
            }
        }
        self.images.pull(request, run, on_progress, stop).await
    }

    /// Loads the image if the servers have an archive for its full name.
    async fn load_archived(
        &self,
        name: &str,
        on_progress: PullProgressFn<'_>,
    ) -> Result<(), ImageErrorKind> {
        let client = &self.loaded_images.client;
        if !client.has_joined() {
            return Ok(());
        }
        let list = client.list(Some(name)).await;
        let list = list.map_err(|error| transient(&error))?;
        let Some(image) = list.items.last() else {
            return Ok(());
        };
        let lock = self.archive_locks.lock(name).await;
        if self.loaded_images.is_loaded(name).await {
            return Ok(());
        }
        on_progress(format!("loading {name} from the servers"));
        let mut upload = self
            .images
            .start_upload(Some(name))
            .await?
            .selecting()
            .with_origin(Some(image.archive.clone()), to_listing(&list));
        for index in 0..image.chunks() {
            let path = ArchivedImage::chunk_path(&image.archive, index);
            let chunk = client.get(&path).await;
            upload
                .append(&chunk.map_err(|error| transient(&error))?)
                .await?;
        }
        let sync = self.loaded_images.clone();
        // A load must run to completion, also if the run is stopped.
        let unpacked = tokio::spawn(async move {
            let _lock = lock;
            let loaded = sync.images.load(upload, &|_| {}).await;
            sync.on_loaded();
            loaded.map(drop)
        });
        unpacked.await.map_err(|error| transient(&error))?
    }
}

fn transient(error: &(dyn std::error::Error + 'static)) -> ImageErrorKind {
    ImageErrorKind::Unreachable {
        host: "the cluster's servers".to_owned(),
        why: error_chain(error),
    }
}

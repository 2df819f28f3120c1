//! Keeps the loaded images in step with the servers' archives, because `stoa image` misses an agent
//! that is down or cut off. The response to a heartbeat shows when the archives must be listed again.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use stoa_client::ApiRequestError;
use stoa_client::edge::exchange;
use stoa_image::edge::ImageManager;
use stoa_image::loaded::ArchiveListing;
use stoa_manifests::codec;
use stoa_manifests::wire::{ArchivedImage, ArchivedImageList};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;
use tracing::debug;

/// Enough for a chunk at 1 Mbit/s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a container waits for the servers before it starts from the agent's image. A supervisor
/// waits 5 s for the plan of a restart.
const START_DELAY_MAX: Duration = Duration::from_secs(3);

/// Shared by the heartbeat loop, the preparation of runs, and `stoa image load`.
#[derive(Debug)]
pub(crate) struct LoadedImageSync {
    pub(crate) images: Arc<ImageManager>,
    state: watch::Sender<ArchiveState>,
    pub(crate) client: ArchiveClient,
    /// Held from a request until its response is applied, so that no listing follows a newer one.
    listing_lock: Mutex<()>,
}

#[derive(Debug, Default)]
struct ArchiveState {
    /// The version in the last response to a heartbeat.
    version: Option<String>,
    has_heartbeat_result: bool,
    /// Counts the reasons to list the archives again.
    changes: u64,
    /// The value of `changes` before the last listing.
    reconciled: u64,
    listing: ArchiveListing,
}

/// Reads the servers' archives, once the agent has joined.
pub(crate) struct ArchiveClient(Arc<OnceLock<kube::Client>>);

impl std::fmt::Debug for ArchiveClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ArchiveClient").finish_non_exhaustive()
    }
}

impl LoadedImageSync {
    pub(crate) fn new(images: Arc<ImageManager>, client: Arc<OnceLock<kube::Client>>) -> Self {
        Self {
            images,
            state: watch::Sender::default(),
            client: ArchiveClient(client),
            listing_lock: Mutex::default(),
        }
    }

    /// Takes the version in the response to a heartbeat.
    pub(super) fn on_ack(&self, version: String) {
        self.state.send_modify(|state| {
            state.has_heartbeat_result = true;
            state.changes += u64::from(state.version.as_ref() != Some(&version));
            state.version = Some(version);
        });
    }

    /// Records that the last listing may no longer hold: a heartbeat has failed.
    pub(super) fn on_failure(&self) {
        self.state.send_modify(|state| {
            state.has_heartbeat_result = true;
            state.changes += 1;
        });
    }

    /// Records that an image was loaded. Its name may have changed on the servers meanwhile.
    pub(crate) fn on_loaded(&self) {
        self.state.send_modify(|state| state.changes += 1);
    }

    pub(super) fn is_current(&self) -> bool {
        let state = self.state.borrow();
        state.has_heartbeat_result && state.reconciled == state.changes
    }

    /// Whether the servers have an archive for a full name that is not loaded here. An outdated image
    /// is removed first, unless no server responds. Sends no request while the agent is up to date.
    pub(crate) async fn is_missing(&self, name: &str) -> bool {
        if !self.is_current() {
            let reconciled = async {
                let mut state = self.state.subscribe();
                let has_result = |state: &ArchiveState| state.has_heartbeat_result;
                let _sender_is_alive = state.wait_for(has_result).await.is_ok();
                self.reconcile().await;
            };
            let _late = timeout(START_DELAY_MAX, Box::pin(reconciled)).await;
        }
        let is_listed = self.state.borrow().listing.archives.contains_key(name);
        is_listed && !self.is_loaded(name).await
    }

    pub(crate) async fn is_loaded(&self, name: &str) -> bool {
        let loaded = self.images.loaded().await.unwrap_or_default();
        loaded.iter().any(|image| image.name == name)
    }

    /// Returns what the servers have before an upload, or an unknown cluster if none responds.
    pub(crate) async fn listing_before_upload(&self) -> ArchiveListing {
        let listed = async {
            let _lock = self.listing_lock.lock().await;
            self.client.list(None).await
        };
        match timeout(START_DELAY_MAX, Box::pin(listed)).await {
            Ok(Ok(list)) => to_listing(&list),
            Ok(Err(_)) | Err(_) => ArchiveListing::default(),
        }
    }

    /// Removes the outdated images. After a failure, the next heartbeat tries again.
    pub(super) async fn reconcile(&self) {
        if let Err(error) = Box::pin(self.try_reconcile()).await {
            debug!(%error, "cannot compare the loaded images with the servers' archives");
        }
    }

    async fn try_reconcile(&self) -> io::Result<()> {
        let _lock = self.listing_lock.lock().await;
        if self.is_current() {
            return Ok(());
        }
        let changes = self.state.borrow().changes;
        let has_no_archives = self.state.borrow().version.as_deref() == Some("");
        let listing = if has_no_archives && self.images.loaded().await?.is_empty() {
            ArchiveListing::default()
        } else {
            to_listing(&self.client.list(None).await?)
        };

        // The listing has no cluster if the servers were not asked.
        if !listing.cluster.is_empty() {
            self.images.reconcile_loaded(listing.clone()).await?;
        }
        self.state.send_modify(|state| {
            state.listing = listing;
            state.reconciled = changes;
        });
        Ok(())
    }
}

impl ArchiveClient {
    pub(crate) fn has_joined(&self) -> bool {
        self.0.get().is_some()
    }

    /// Returns all archives, or that of one full name.
    pub(crate) async fn list(&self, name: Option<&str>) -> io::Result<ArchivedImageList> {
        let query = name.map(|name| format!("?name={name}")).unwrap_or_default();
        let path = format!("{}{query}", ArchivedImage::PATH);
        match self.get(&path).await {
            Ok(body) => codec::from_slice(&body).map_err(io::Error::other),
            Err(error) => Err(io::Error::other(stoa_client::error_chain(&error))),
        }
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Bytes, ApiRequestError> {
        let not_joined = || kube::Error::Service("the agent has not joined".into());
        let client = self.0.get().ok_or_else(not_joined)?;
        let request = Request::get(path).body(Vec::new().into());
        let request = request.map_err(kube::Error::HttpError)?;
        let body = async { exchange::read_body(exchange::open(client, request).await?).await };
        let body = timeout(REQUEST_TIMEOUT, body).await;
        body.map_err(|late| kube::Error::Service(late.into()))?
    }
}

pub(crate) fn to_listing(list: &ArchivedImageList) -> ArchiveListing {
    let entry = |image: &ArchivedImage| (image.name.clone(), image.archive.clone());
    ArchiveListing {
        cluster: list.cluster.clone(),
        archives: list.items.iter().map(entry).collect(),
    }
}

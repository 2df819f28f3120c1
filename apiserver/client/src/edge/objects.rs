//! Lists and watches the objects of one kind, without `metadata.managedFields`. Only the last step,
//! the decoding of one object, is compiled for each kind.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use http::Response;
use http_body_util::BodyExt;
use kube::api::{ListParams, WatchParams};
use kube::client::Body;
use kube::core::PartialObjectMeta;
use kube::{Client, Resource};
use serde::de::DeserializeOwned;
use stoa_manifests::codec;

use super::exchange;
use super::list_watch::{ListWatchSource, ListWatcher, WatchEventStream};
use crate::backoff::Backoff;
use crate::error::ApiRequestError;
use crate::list_watch::{ListWatchUpdate, ListedPage};
use crate::path::CollectionPath;
use crate::raw_objects::{WatchLines, split_event, split_page, split_page_untrimmed};

/// Page size of a list. A page of 500 tasks is about a megabyte.
const PAGE_SIZE: u32 = 500;

/// Server-side timeout requested for a watch.
pub const WATCH_TIMEOUT_S: u32 = 280;

/// Interval between lists while an object cannot be decoded, which lasts until somebody changes it.
const UNDECODABLE_DELAY: Duration = Duration::from_secs(5);

/// A list-watch that decodes each object as a `K`.
#[derive(Debug)]
pub struct ObjectWatcher<K> {
    raw: ListWatcher<ObjectSource>,
    kind: PhantomData<fn() -> K>,
}

/// The objects of a collection, as JSON text.
pub struct ObjectSource {
    client: Client,
    path: CollectionPath,
    field_selector: Option<String>,
    label_selector: Option<String>,
    is_metadata_only: bool,
    trims_lists: bool,
}

impl<K: Resource<DynamicType = ()>> ObjectWatcher<K> {
    /// Watches all objects of the kind. `backoff` applies after failures.
    #[must_use]
    pub fn all(client: &Client, backoff: Backoff) -> Self {
        Self::new(ObjectSource::new(client, K::url_path(&(), None)), backoff)
    }

    /// Watches the objects that match a field selector, such as `spec.agent=a1`, in one namespace
    /// or in all.
    #[must_use]
    pub fn selected(
        client: &Client,
        namespace: Option<&str>,
        fields: &str,
        backoff: Backoff,
    ) -> Self {
        let mut source = ObjectSource::of(client, CollectionPath::of::<K>(namespace));
        source.field_selector = Some(fields.to_owned());
        Self::new(source, backoff)
    }
}

impl ObjectWatcher<PartialObjectMeta> {
    /// Watches the metadata of the collection at this URL path.
    #[must_use]
    pub fn metadata(client: &Client, path: String, backoff: Backoff) -> Self {
        let mut source = ObjectSource::new(client, path);
        source.is_metadata_only = true;
        Self::new(source, backoff)
    }
}

impl<K> ObjectWatcher<K> {
    /// Watches the objects of a source.
    #[doc(hidden)]
    #[must_use]
    pub fn new(source: ObjectSource, backoff: Backoff) -> Self {
        Self {
            raw: ListWatcher::new(source, backoff),
            kind: PhantomData,
        }
    }

    /// Starts again with a list, as is needed after the cluster was restored from a snapshot.
    pub fn relist(&mut self) {
        self.raw.relist_after(Duration::ZERO);
    }

    /// Returns the number of consecutive failures to open a watch or read a page.
    #[must_use]
    pub const fn failures(&self) -> u32 {
        self.raw.failures()
    }
}

impl<K: DeserializeOwned> ObjectWatcher<K> {
    /// Returns the next change. Cancel safe.
    ///
    /// # Errors
    /// A request failed, or an object is not a `K`. The next call retries after a backoff.
    pub async fn next(&mut self) -> Result<ListWatchUpdate<K>, ApiRequestError> {
        let update = self.raw.next().await?;
        self.decode(update)
    }

    /// Returns the next change, and only logs failures. Cancel safe.
    pub async fn next_retrying(&mut self) -> ListWatchUpdate<K> {
        self.next_decoded_by(|update| update.try_map(|text| codec::from_slice(&text)))
            .await
    }

    /// Like [`Self::next_retrying`], with the caller's decoder.
    #[doc(hidden)]
    pub async fn next_decoded_by<T>(
        &mut self,
        mut decode: impl FnMut(ListWatchUpdate<Bytes>) -> serde_json::Result<T>,
    ) -> T {
        loop {
            let Ok(update) = self.raw.next().await else {
                continue;
            };
            match decode(update) {
                Ok(decoded) => return decoded,
                Err(error) => drop(on_undecodable(&mut self.raw, error)),
            }
        }
    }

    /// Returns a change that has already arrived, without waiting.
    pub fn try_next(&mut self) -> Option<ListWatchUpdate<K>> {
        let update = self.raw.try_next()?;
        self.decode(update).ok()
    }

    fn decode(
        &mut self,
        update: ListWatchUpdate<Bytes>,
    ) -> Result<ListWatchUpdate<K>, ApiRequestError> {
        let decoded = update.try_map(|text| codec::from_slice(&text));
        decoded.map_err(|error| on_undecodable(&mut self.raw, error))
    }
}

/// The object is not skipped, because a list without it would report it as deleted.
fn on_undecodable(
    raw: &mut ListWatcher<ObjectSource>,
    error: serde_json::Error,
) -> ApiRequestError {
    tracing::warn!(name = raw.name(), %error, "cannot decode an object; will list again");
    raw.relist_after(UNDECODABLE_DELAY);
    kube::Error::SerdeError(error).into()
}

impl ObjectSource {
    /// Selects all objects of the collection at this URL path.
    #[must_use]
    pub fn new(client: &Client, path: String) -> Self {
        Self::of(client, CollectionPath::at(path))
    }

    /// Selects only the objects that match a label selector.
    #[must_use]
    pub fn with_labels(mut self, selector: &str) -> Self {
        self.label_selector = Some(selector.to_owned());
        self
    }

    /// Leaves the managedFields of listed objects to a `ListDecoder`.
    #[doc(hidden)]
    #[must_use]
    pub fn for_list_decoder(mut self) -> Self {
        self.trims_lists = false;
        self
    }

    fn of(client: &Client, path: CollectionPath) -> Self {
        Self {
            client: client.clone(),
            path,
            field_selector: None,
            label_selector: None,
            is_metadata_only: false,
            trims_lists: true,
        }
    }

    /// The future is boxed, so that it does not enlarge the future of every watch.
    fn open(
        &self,
        request: Result<http::Request<Vec<u8>>, kube::core::request::Error>,
    ) -> BoxFuture<'_, Result<Response<Body>, ApiRequestError>> {
        Box::pin(async {
            let request = request.map_err(kube::Error::BuildRequest)?;
            exchange::open(&self.client, request.map(Body::from)).await
        })
    }
}

impl std::fmt::Debug for ObjectSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ObjectSource").field(&self.name()).finish()
    }
}

impl ListWatchSource for ObjectSource {
    type Item = Bytes;

    fn name(&self) -> &str {
        self.path.as_str()
    }

    async fn list(&self, token: Option<&str>) -> Result<ListedPage<Bytes>, ApiRequestError> {
        let mut params = ListParams::default().limit(PAGE_SIZE);
        params.continue_token = token.map(str::to_owned);
        params.field_selector.clone_from(&self.field_selector);
        params.label_selector.clone_from(&self.label_selector);
        let response = self.open(if self.is_metadata_only {
            self.path.requests()?.list_metadata(&params)
        } else {
            self.path.requests()?.list(&params)
        });
        let body = exchange::read_body(response.await?).await?;
        if self.trims_lists {
            split_page(&body)
        } else {
            split_page_untrimmed(&body)
        }
    }

    async fn watch(&self, version: &str) -> Result<WatchEventStream<Bytes>, ApiRequestError> {
        let mut params = WatchParams::default().timeout(WATCH_TIMEOUT_S);
        params.field_selector.clone_from(&self.field_selector);
        params.label_selector.clone_from(&self.label_selector);
        let response = self.open(if self.is_metadata_only {
            self.path.requests()?.watch_metadata(&params, version)
        } else {
            self.path.requests()?.watch(&params, version)
        });
        Ok(events(response.await?.into_body()))
    }
}

/// A broken connection ends the stream. The watch then resumes after its last complete event.
fn events(body: Body) -> WatchEventStream<Bytes> {
    let next = |(mut body, mut lines): (Body, WatchLines)| async move {
        loop {
            if let Some(line) = lines.next_line() {
                return Some((split_event(&line), (body, lines)));
            }
            lines.push(body.frame().await?.ok()?.into_data().unwrap_or_default());
        }
    };
    stream::unfold((body, WatchLines::default()), next).boxed()
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use k8s_openapi::api::core::v1::ConfigMap;

    use super::*;

    #[tokio::test]
    async fn a_list_with_an_undecodable_object_never_completes() {
        let server = tower::service_fn(|_: http::Request<Body>| async {
            let list = br#"{"metadata": {"resourceVersion": "1"}, "items": [{"data": 1}, {}]}"#;
            Ok::<_, Infallible>(Response::new(Body::from(list.to_vec())))
        });
        let client = Client::new(server, "default");
        let mut watcher = ObjectWatcher::<ConfigMap>::all(&client, Backoff::constant(1));
        for _ in 0..2 {
            assert_eq!(watcher.next().await.unwrap(), ListWatchUpdate::Reset);
            assert!(watcher.next().await.is_err());
            assert_eq!(watcher.try_next(), None);
            watcher.relist();
        }
    }
}

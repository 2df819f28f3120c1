//! `KindSource`: lists and watches any of the watched kinds.

use client::edge::list_watch::{ListWatchSource, WatchEventStream};
use client::list_watch::{Event, ListedPage};
use client::{ApiRequestError, FailureStatus, ListWatchUpdate};
use futures::StreamExt;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Client;
use kube::api::{ListParams, WatchEvent, WatchParams};
use kube::core::Request;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::cache::{CachedObject, WatchedKind};

const PAGE_SIZE: u32 = 500;

/// Shorter than the timeout of `ListWatcher`.
const WATCH_TIMEOUT_S: u32 = 280;

/// One kind in all namespaces.
pub(super) struct KindSource {
    client: Client,
    kind: &'static WatchedKind,
    request: Request,
}

#[derive(Deserialize)]
struct UndecodedList {
    metadata: ListMeta,
    items: Vec<Box<RawValue>>,
}

impl KindSource {
    pub(super) fn new(client: Client, kind: &'static WatchedKind) -> Self {
        Self {
            client,
            kind,
            request: Request::new((kind.path)()),
        }
    }
}

impl ListWatchSource for KindSource {
    type Item = CachedObject;

    fn name(&self) -> &str {
        self.kind.plural
    }

    async fn list(&self, token: Option<&str>) -> Result<ListedPage<CachedObject>, ApiRequestError> {
        let mut params = ListParams::default().limit(PAGE_SIZE);
        params.continue_token = token.map(str::to_owned);
        let request = self.request.list(&params);
        let request = request.map_err(kube::Error::BuildRequest)?;
        let list: UndecodedList = self.client.request(request).await?;
        let items = list.items.iter();
        Ok(ListedPage {
            items: items.filter_map(|json| decode(self.kind, json)).collect(),
            version: list.metadata.resource_version.unwrap_or_default(),
            next: list.metadata.continue_.filter(|token| !token.is_empty()),
        })
    }

    async fn watch(
        &self,
        version: &str,
    ) -> Result<WatchEventStream<CachedObject>, ApiRequestError> {
        let params = WatchParams::default().timeout(WATCH_TIMEOUT_S);
        let request = self.request.watch(&params, version);
        let request = request.map_err(kube::Error::BuildRequest)?;
        let events = self.client.request_events(request).await?;
        let kind = self.kind;
        let events = events.filter_map(move |event| std::future::ready(to_event(kind, event)));
        Ok(events.boxed())
    }
}

fn to_event(
    kind: &WatchedKind,
    event: kube::Result<WatchEvent<Box<RawValue>>>,
) -> Option<Result<Event<CachedObject>, ApiRequestError>> {
    let changed = |json: &RawValue, update: fn(CachedObject) -> ListWatchUpdate<CachedObject>| {
        let object = decode(kind, json)?;
        Some(Ok(Event {
            version: object.metadata().resource_version.clone()?,
            change: Some(update(object)),
        }))
    };
    match event {
        Ok(WatchEvent::Added(json) | WatchEvent::Modified(json)) => {
            changed(&json, ListWatchUpdate::Item)
        }
        Ok(WatchEvent::Deleted(json)) => changed(&json, ListWatchUpdate::Deleted),
        Ok(WatchEvent::Bookmark(bookmark)) => Some(Ok(Event {
            change: None,
            version: bookmark.metadata.resource_version,
        })),
        Ok(WatchEvent::Error(status)) => Some(Err(FailureStatus::from(*status).into())),
        Err(error) => Some(Err(error.into())),
    }
}

/// Decodes an object. One that fails is skipped, so that it does not stop the others.
fn decode(kind: &WatchedKind, json: &RawValue) -> Option<CachedObject> {
    let log = |error: &_| tracing::error!(kind.plural, %error, "cannot decode an object");
    (kind.decode)(json.get()).inspect_err(log).ok()
}

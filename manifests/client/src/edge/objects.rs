//! List-watch sources for the objects of one kind, either full objects or metadata only. Both
//! omit `metadata.managedFields`.

use std::fmt::Debug;

use futures::StreamExt;
use kube::api::{Api, DynamicObject, ListParams, ObjectList, WatchEvent, WatchParams};
use kube::core::{PartialObjectMeta, Request};
use kube::{Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;

use super::list_watch::{ListWatchSource, WatchEventStream};
use crate::error::{ApiRequestError, FailureStatus};
use crate::list_watch::{Event, ListWatchUpdate, ListedPage};
use crate::managed_fields::WithoutManagedFields;

/// Page size of a list. A page of 500 tasks is about a megabyte.
const PAGE_SIZE: u32 = 500;

/// Server-side timeout requested for a watch.
pub const WATCH_TIMEOUT_S: u32 = 280;

/// Full objects of one kind.
#[derive(Clone, Debug)]
pub struct ObjectSource<K> {
    api: Api<K>,
    field_selector: Option<String>,
}

impl<K> ObjectSource<K> {
    /// Selects all objects in the scope of `api`.
    #[must_use]
    pub const fn all(api: Api<K>) -> Self {
        Self {
            api,
            field_selector: None,
        }
    }

    /// Selects the objects that match a field selector, such as `spec.agent=a1`.
    #[must_use]
    pub const fn with_field_selector(api: Api<K>, fields: String) -> Self {
        Self {
            api,
            field_selector: Some(fields),
        }
    }
}

impl<K> ListWatchSource for ObjectSource<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
{
    type Item = K;

    fn name(&self) -> &str {
        self.api.resource_url()
    }

    async fn list(&self, token: Option<&str>) -> Result<ListedPage<K>, ApiRequestError> {
        let mut params = list_params(token);
        params.field_selector.clone_from(&self.field_selector);
        list(
            self.api.clone().into(),
            Request::new(self.name()).list(&params),
        )
        .await
    }

    async fn watch(&self, version: &str) -> Result<WatchEventStream<K>, ApiRequestError> {
        let mut params = WatchParams::default().timeout(WATCH_TIMEOUT_S);
        params.field_selector.clone_from(&self.field_selector);
        let request = Request::new(self.name()).watch(&params, version);
        watch(self.api.clone().into(), request).await
    }
}

/// The metadata of objects of any kind.
#[derive(Clone, Debug)]
pub struct MetadataSource(pub Api<DynamicObject>);

impl ListWatchSource for MetadataSource {
    type Item = PartialObjectMeta;

    fn name(&self) -> &str {
        self.0.resource_url()
    }

    async fn list(&self, token: Option<&str>) -> Result<ListedPage<Self::Item>, ApiRequestError> {
        let request = Request::new(self.name()).list_metadata(&list_params(token));
        list(self.0.clone().into(), request).await
    }

    async fn watch(&self, version: &str) -> Result<WatchEventStream<Self::Item>, ApiRequestError> {
        let params = WatchParams::default().timeout(WATCH_TIMEOUT_S);
        let request = Request::new(self.name()).watch_metadata(&params, version);
        watch(self.0.clone().into(), request).await
    }
}

fn list_params(token: Option<&str>) -> ListParams {
    let params = ListParams::default().limit(PAGE_SIZE);
    match token {
        Some(token) => params.continue_token(token),
        None => params,
    }
}

type BuiltRequest = Result<http::Request<Vec<u8>>, kube::core::request::Error>;

async fn list<K: Clone + DeserializeOwned>(
    client: Client,
    request: BuiltRequest,
) -> Result<ListedPage<K>, ApiRequestError> {
    let request = request.map_err(kube::Error::BuildRequest)?;
    let list: ObjectList<WithoutManagedFields<K>> = client.request(request).await?;
    Ok(ListedPage {
        items: list.items.into_iter().map(|item| item.0).collect(),
        version: list.metadata.resource_version.unwrap_or_default(),
        next: list.metadata.continue_.filter(|token| !token.is_empty()),
    })
}

async fn watch<K: ResourceExt + Clone + DeserializeOwned + Send + 'static>(
    client: Client,
    request: BuiltRequest,
) -> Result<WatchEventStream<K>, ApiRequestError> {
    let request = request.map_err(kube::Error::BuildRequest)?;
    let changes = client.request_events(request).await?;
    let events = changes.map(|event| match event? {
        WatchEvent::Added(object) | WatchEvent::Modified(object) => {
            Ok(to_event(object, ListWatchUpdate::Item))
        }
        WatchEvent::Deleted(object) => Ok(to_event(object, ListWatchUpdate::Deleted)),
        WatchEvent::Bookmark(bookmark) => Ok(Event {
            change: None,
            version: bookmark.metadata.resource_version,
        }),
        WatchEvent::Error(status) => Err(FailureStatus::from(*status).into()),
    });
    Ok(events.boxed())
}

fn to_event<K: ResourceExt>(
    WithoutManagedFields(object): WithoutManagedFields<K>,
    change: fn(K) -> ListWatchUpdate<K>,
) -> Event<K> {
    Event {
        version: object.resource_version().unwrap_or_default(),
        change: Some(change(object)),
    }
}

//! Lists. A large one waits for its turn, and leaves most of its objects to a cursor.

use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt};
use stoa_objects::keys;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_registry::read::{
    self, ListCursor, ListPage, ListRequest, ListRest, PageScan, ReadRevision,
};
use stoa_store::{KvItem, StoreView};

use super::ApiEngine;
use crate::ambient;
use crate::call::{EngineReply, ResourceCall, STREAMED_BYTES_MIN};
use crate::flow_control::current;

/// Stored bytes of a list that are converted at once. A larger chunk needs fewer calls to the webhook, but
/// stays decoded until that responds.
const CONVERTED_CHUNK_BYTES: usize = 1 << 20;

/// The objects of a list that follow its loaded ones. An error means that the list is incomplete.
pub(crate) type ListChunks = BoxStream<'static, Result<Vec<KvItem>, StatusError>>;

/// Returns how many bytes of a list are loaded before the response starts. If their conversion fails,
/// the status code says so.
pub(super) fn loaded_bytes_max(resource: &ResourceDescriptor) -> usize {
    if resource.webhook().is_some() {
        CONVERTED_CHUNK_BYTES
    } else {
        STREAMED_BYTES_MIN
    }
}

impl ApiEngine {
    pub(super) async fn list(&self, call: &ResourceCall) -> Result<EngineReply, StatusError> {
        let ResourceCall {
            resource, params, ..
        } = call;
        if !resource.serves("list") {
            return Err(StatusError::method_not_allowed(
                &resource.group_resource(),
                "list",
            ));
        }
        let mut selector =
            Selector::parse(&params.label_selector, &params.field_selector, resource)?;
        let versioned = selector.take_versioned(resource);
        let wanted = read::list_request(params)?;
        let needs_webhook = resource.webhook().is_some();
        let bytes_max = loaded_bytes_max(resource);
        let open = |view| {
            let cursor = self.cursor(view, (resource, call.namespace.as_deref()), &selector);
            PageScan::new(cursor, &wanted, bytes_max)
        };
        let mut scan = open(self.list_view(&wanted).await?);
        if scan.is_large() {
            drop(scan);
            current::start_list(needs_webhook).await?;
            scan = open(match wanted.at {
                ReadRevision::Exact(_) => self.list_view(&wanted).await?,
                ReadRevision::Latest | ReadRevision::Any | ReadRevision::NotOlderThan(_) => {
                    self.store.view()
                }
            });
        }
        let omits_healthy = params.flag("omitHealthy");
        if omits_healthy {
            let namespace = call.namespace.as_deref();
            let listed =
                (self.health).listed_keys(scan.view(), resource, namespace, ambient::now());
            let listed = listed.await?;
            scan.narrow(listed);
        }
        let mut list = loop {
            match scan.step() {
                Some(page) => break page,
                None => current::end_turn().await,
            }
        };
        if needs_webhook {
            current::charge_held_list(list.items.iter().map(|item| item.value.len()).sum())?;
        }
        list.items = self
            .convert_matching(resource, list.items, &versioned)
            .await?;
        if omits_healthy || !versioned.is_everything() {
            // The page may now be shorter than its limit, which the API allows.
            list.remaining = None;
        }
        list.versioned_selector = versioned;
        Ok(EngineReply::List(list))
    }

    /// Takes the objects that a page has not loaded. They are converted if that needs a webhook, and
    /// otherwise stay in their stored version.
    pub(crate) fn take_rest(
        &self,
        resource: &Arc<ResourceDescriptor>,
        list: &mut ListPage,
    ) -> Option<ListChunks> {
        let rest = list.rest.take()?;
        if resource.webhook().is_none() {
            return Some(stream::iter(rest).map(Ok).boxed());
        }

        let conversion = RestConversion {
            engine: self.clone(),
            resource: Arc::clone(resource),
            selector: std::mem::take(&mut list.versioned_selector),
            rest,
        };
        Some(stream::try_unfold(conversion, RestConversion::next_chunk).boxed())
    }

    async fn convert_matching(
        &self,
        resource: &Arc<ResourceDescriptor>,
        items: Vec<KvItem>,
        selector: &Selector,
    ) -> Result<Vec<KvItem>, StatusError> {
        let mut items = self.convert_items(resource, items).await?;
        items.retain(|item| read::matches(item, selector));
        Ok(items)
    }

    /// Returns a cursor for the objects of a resource, in one namespace or in all.
    pub(crate) fn cursor(
        &self,
        view: StoreView,
        collection: (&ResourceDescriptor, Option<&str>),
        selector: &Selector,
    ) -> ListCursor {
        let candidates = self.candidates(&view, collection, selector);
        let prefix = keys::list_prefix(collection.0, collection.1);
        ListCursor::new(
            (view, Arc::clone(&self.vault)),
            prefix,
            selector.clone(),
            candidates,
        )
    }

    async fn list_view(&self, wanted: &ListRequest) -> Result<StoreView, StatusError> {
        match self.view(wanted.at).await {
            Err(failure) if wanted.continued && failure.code() == 410 => {
                let token = read::continue_token(None, &wanted.start, None);
                Err(StatusError::expired_continue(token))
            }
            other => other,
        }
    }
}

/// Converts the rest of a page, one chunk at a time.
struct RestConversion {
    engine: ApiEngine,
    resource: Arc<ResourceDescriptor>,
    selector: Selector,
    rest: Box<ListRest>,
}

impl RestConversion {
    async fn next_chunk(mut self) -> Result<Option<(Vec<KvItem>, Self)>, StatusError> {
        let mut items = Vec::new();
        let mut bytes = 0;
        while bytes < CONVERTED_CHUNK_BYTES {
            let Some(batch) = self.rest.next() else {
                break;
            };
            bytes += batch.iter().map(|item| item.value.len()).sum::<usize>();
            items.extend(batch);
            current::end_turn().await;
        }
        if items.is_empty() {
            return Ok(None);
        }

        let converted = self
            .engine
            .convert_matching(&self.resource, items, &self.selector)
            .await;
        if let Err(failure) = &converted {
            // The client sees only that the response is aborted.
            tracing::warn!(%failure, "cannot convert the rest of a list");
        }
        Ok(Some((converted?, self)))
    }
}

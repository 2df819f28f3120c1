//! Serves `?view=true` on a list route.

use std::collections::HashMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use stoa_objects::registry::{ColumnSource, ResourceDescriptor};
use stoa_objects::status::StatusError;
use stoa_registry::read::{self, ReadRevision};
use stoa_store::{Revision, StoreView};
use tokio::time::Instant;

use super::live_response::{self, LiveSource};
use crate::ambient;
use crate::edge::context::ApiContext;
use crate::edge::extract::RequestInfo;
use crate::edge::live::{self, KeyFeed, SharedIndex};
use crate::object_index::ObjectIndex;
use crate::scope::ReadScope;
use crate::view::index::ViewIndex;
use crate::view::{self, ViewPage, ViewRequest};

/// How often a page is computed without a change, for health and for ages such as `2 (5m ago)`.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// The failure for a route that has no view.
pub(crate) fn unavailable() -> StatusError {
    StatusError::bad_request("view: only a list of stored objects has views")
}

/// Responds with one page, and for a watch with each change of it.
pub(super) async fn handle(
    context: &Arc<ApiContext>,
    info: RequestInfo,
    resource: Arc<ResourceDescriptor>,
    request: Request,
) -> Result<Response, StatusError> {
    let wanted = Arc::new(ViewRequest::parse(&info.params, &resource)?);
    let at = read::read_revision(&info.params)?;
    let scope = ReadScope::new(&resource, info.grant.attributes());
    let namespace = info.path.namespace.clone();
    let open = || ViewSource {
        context: Arc::clone(context),
        feed: KeyFeed::new(&context.hub, &resource, namespace.as_deref()),
        index: context
            .live
            .open_view(&resource, namespace.as_deref(), &wanted.query),
        wanted: Arc::clone(&wanted),
        scope,
        first_read: Some(at),
        sent: None,
        refreshed: Instant::now(),
    };
    live_response::respond(context, (info, request), Vec::new(), open).await
}

struct ViewSource {
    context: Arc<ApiContext>,
    wanted: Arc<ViewRequest>,
    scope: ReadScope,
    feed: KeyFeed,
    index: Arc<SharedIndex<ViewIndex>>,
    /// The state that the first page must show.
    first_read: Option<ReadRevision>,
    sent: Option<Arc<ViewPage>>,
    /// When all rows were last encoded.
    refreshed: Instant,
}

impl ViewSource {
    /// The columns of a custom resource can change, and the resource can be removed.
    fn check_definition(&self) -> Result<(), StatusError> {
        let own = &self.index.resource;
        let registry = self.context.engine.registry();
        match registry.lookup(&own.group, &own.version, &own.plural) {
            Some(now) if now.crd_revision == own.crd_revision => Ok(()),
            Some(_) => Err(StatusError::unavailable(
                "the resource's definition has changed; request the view again",
            )),
            None => Err(StatusError::no_such_resource()),
        }
    }
}

impl LiveSource for ViewSource {
    async fn next_line(&mut self) -> Result<Option<Bytes>, StatusError> {
        match self.first_read.take() {
            Some(at) => drop(self.context.engine.view(at).await?),
            None => self.check_definition()?,
        }
        let changed = self.feed.take();
        let engine = self.context.engine.clone();
        let resource = Arc::clone(&self.index.resource);
        let wanted = Arc::clone(&self.wanted);
        let scope = self.scope.clone();
        let is_aged = self.refreshed.elapsed() >= REFRESH_INTERVAL
            && resource.columns.iter().any(|column| {
                matches!(column.source, ColumnSource::Strategy | ColumnSource::Health)
            });
        if is_aged {
            self.refreshed = Instant::now();
        }
        let sent = self.sent.clone();
        let encode = move |index: &ViewIndex, view: &StoreView| {
            let mut rows: HashMap<Revision, Bytes> = if is_aged {
                HashMap::new()
            } else {
                sent.iter().flat_map(|page| &page.rows).cloned().collect()
            };
            let keys = index
                .page(wanted.window)
                .into_iter()
                .filter(|key| scope.contains(key));
            let keys: Vec<_> = keys
                .filter_map(|key| Some((view.revision_of(key)?, key)))
                .collect();
            let missing = keys
                .iter()
                .filter(|(revision, _)| !rows.contains_key(revision));
            let missing = missing.filter_map(|(_, key)| view.get(key)).collect();
            for item in live::served_items(&engine, &resource, missing)? {
                // The object can be newer than the index, and a permission can rest on the selector.
                if read::matches(&item, &wanted.query.selector) {
                    let row = view::row(&resource, &item, ambient::now());
                    rows.insert(item.mod_revision, row.to_string().into());
                }
            }
            let page = ViewPage {
                total: index.keys().len(),
                rows: keys
                    .iter()
                    .filter_map(|(at, _)| rows.remove_entry(at))
                    .collect(),
            };
            let is_new = sent.as_deref() != Some(&page);
            Ok::<_, StatusError>((is_new.then(|| page.encode(&resource, wanted.window)), page))
        };
        let (line, page) = self
            .index
            .read(&self.context.engine, &self.context.live, changed, encode)
            .await??;
        self.sent = Some(Arc::new(page));
        Ok(line)
    }

    async fn changed(&mut self) {
        let changed = poll_fn(|cx| self.feed.poll_changed(cx));
        let _or_elapsed = tokio::time::timeout(REFRESH_INTERVAL, changed).await;
    }
}

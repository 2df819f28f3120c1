//! List-and-watch of a collection for CLI commands, with failover between servers.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use serde_json::Value;
use stoa_client::edge::list_watch::{ListWatchSource, WatchEventStream};
use stoa_client::list_watch::{Event, ListedPage};
use stoa_client::{
    ApiRequestError, Backoff, FailureStatus, ListWatchUpdate, ListWatcher, ObjectSource,
};

use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::exit::CliResult;
use crate::header::ObjectIdentity;

/// Retry interval after a failure: about the duration of an election.
const RETRY_INTERVAL_MS: u64 = 300;

/// Consecutive failures before giving up: half a minute, which is ample for an election.
const FAILURES_MAX: u32 = 100;

/// Page size for lists.
const PAGE_SIZE: &str = "500";

/// A collection of objects, read through any of the servers of one cluster.
#[derive(Debug)]
pub(crate) struct FailoverCollection<S = JsonCollection> {
    /// The collection on each server.
    sources: Vec<S>,
    /// Index of the server in use, modulo the number of servers.
    current: AtomicUsize,
}

impl FailoverCollection {
    /// Lists and watches `path`. If `accept` requests tables, yields one table per page and per
    /// change.
    pub(crate) fn follow(
        clusters: Vec<ClusterConnection>,
        path: String,
        accept: &'static str,
    ) -> ListWatcher<Self> {
        let paths = std::iter::repeat(path);
        Self::watcher(
            clusters
                .into_iter()
                .zip(paths)
                .map(|(cluster, path)| JsonCollection {
                    cluster,
                    path,
                    accept,
                }),
        )
    }
}

impl FailoverCollection<ObjectSource> {
    /// Lists and watches `path`, which has no query. Yields the text of each object without its
    /// managedFields, for collections that are too busy for JSON trees.
    pub(crate) fn follow_text(clusters: &[ClusterConnection], path: &str) -> ListWatcher<Self> {
        let clients = clusters.iter().map(ClusterConnection::client);
        Self::watcher(clients.map(|client| ObjectSource::new(client, path.to_owned())))
    }
}

impl<S: ListWatchSource> FailoverCollection<S> {
    fn watcher(sources: impl Iterator<Item = S>) -> ListWatcher<Self> {
        let collection = Self {
            sources: sources.collect(),
            current: AtomicUsize::new(0),
        };
        ListWatcher::new(collection, Backoff::constant(RETRY_INTERVAL_MS))
    }

    /// Returns the collection on the server in use.
    fn source(&self) -> &S {
        &self.sources[self.current.load(Ordering::Relaxed) % self.sources.len()]
    }
}

impl<S: ListWatchSource> ListWatchSource for FailoverCollection<S> {
    type Item = S::Item;

    fn name(&self) -> &str {
        self.source().name()
    }

    async fn list(&self, token: Option<&str>) -> Result<ListedPage<S::Item>, ApiRequestError> {
        let page = self.source().list(token).await;
        if page.is_err() {
            self.current.fetch_add(1, Ordering::Relaxed);
        }
        page
    }

    async fn watch(&self, version: &str) -> Result<WatchEventStream<S::Item>, ApiRequestError> {
        let events = self.source().watch(version).await;
        // Use another server for the next watch, in case this one hangs.
        self.current.fetch_add(1, Ordering::Relaxed);
        events
    }
}

/// A collection on one server, whose objects or tables are read as JSON trees.
#[derive(Debug)]
pub(crate) struct JsonCollection {
    cluster: ClusterConnection,
    /// The collection's path, including selectors.
    path: String,
    accept: &'static str,
}

impl ListWatchSource for JsonCollection {
    type Item = Value;

    fn name(&self) -> &str {
        &self.path
    }

    async fn list(&self, token: Option<&str>) -> Result<ListedPage<Value>, ApiRequestError> {
        let token = token.map(|token| ("continue", token));
        let pairs: Vec<_> = std::iter::once(("limit", PAGE_SIZE)).chain(token).collect();
        let request = CliRequest::get(with_query(&self.path, &pairs)).accept(self.accept);
        let mut list = self.cluster.send(request).await?.value;
        let text = |name: &str| {
            list["metadata"][name]
                .as_str()
                .unwrap_or_default()
                .to_owned()
        };
        let version = text("resourceVersion");
        let next = text("continue");
        let items = match list.get_mut("items").and_then(Value::as_array_mut) {
            Some(items) => std::mem::take(items),
            None => vec![list],
        };
        Ok(ListedPage {
            items,
            version,
            next: Some(next).filter(|next| !next.is_empty()),
        })
    }

    async fn watch(&self, version: &str) -> Result<WatchEventStream<Value>, ApiRequestError> {
        let seconds = stoa_client::edge::objects::WATCH_TIMEOUT_S.to_string();
        let pairs = [
            ("watch", "1"),
            ("resourceVersion", version),
            ("allowWatchBookmarks", "1"),
            ("timeoutSeconds", &seconds),
        ];
        let path = with_query(&self.path, &pairs);
        let events = self.cluster.watch(&path, self.accept).await;
        Ok(events?.map(|event| parse_watch_event(event?)).boxed())
    }
}

fn parse_watch_event(mut event: Value) -> Result<Event<Value>, ApiRequestError> {
    let object = event["object"].take();
    let change = match event["type"].as_str() {
        Some("ADDED" | "MODIFIED") => {
            Some(ListWatchUpdate::Item as fn(Value) -> ListWatchUpdate<Value>)
        }
        Some("DELETED") => Some(ListWatchUpdate::Deleted as fn(Value) -> ListWatchUpdate<Value>),
        Some("ERROR") => {
            let code = object["code"]
                .as_u64()
                .and_then(|code| u16::try_from(code).ok());
            let denial =
                FailureStatus::from_response(code.unwrap_or(500), object.to_string().as_bytes());
            return Err(denial.into());
        }
        Some(_) | None => None,
    };
    // The rows of a table carry the metadata of their objects.
    let row = object["rows"].as_array().and_then(|rows| rows.last());
    let shown = row.map_or(&object, |row| &row["object"]);
    let version = ObjectIdentity::of(shown).resource_version;
    Ok(Event {
        version: version.unwrap_or_default().to_owned(),
        change: change.map(|change| change(object)),
    })
}

/// A list-and-watch stream for interactive commands, with user-facing errors.
#[derive(Debug)]
pub(crate) struct ChangeFeed {
    watcher: ListWatcher<FailoverCollection>,
    cluster: ClusterConnection,
    /// Consecutive failures before giving up.
    failures_max: u32,
    listed: bool,
}

impl ChangeFeed {
    /// Lists and watches `path`.
    pub(crate) fn new(cluster: &ClusterConnection, path: String, accept: &'static str) -> Self {
        Self {
            watcher: FailoverCollection::follow(vec![cluster.clone()], path, accept),
            cluster: cluster.clone(),
            failures_max: FAILURES_MAX,
            listed: false,
        }
    }

    /// Retries indefinitely during server outages.
    pub(crate) const fn retry_forever(mut self) -> Self {
        self.failures_max = u32::MAX;
        self
    }

    /// Returns the next change. After the first successful list, retries during server outages.
    pub(crate) async fn next(&mut self) -> CliResult<ListWatchUpdate<Value>> {
        loop {
            match self.watcher.next().await {
                Ok(change) => {
                    self.listed |= matches!(change, ListWatchUpdate::Synced(_));
                    return Ok(change);
                }
                Err(refused) => {
                    let outage = self.listed && refused.is_transient();
                    if !outage || self.watcher.failures() > self.failures_max {
                        return Err(self.cluster.to_cli_error(refused));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn events_are_read_with_their_versions() {
        let head = |version: &str| json!({"metadata": {"resourceVersion": version}});
        let rows = json!({"rows": [{"object": head("1")}, {"object": head("2")}]});
        for (kind, object, version, changes) in [
            ("ADDED", head("3"), "3", true),
            ("MODIFIED", rows, "2", true),
            ("DELETED", head("4"), "4", true),
            ("BOOKMARK", head("5"), "5", false),
        ] {
            let event = parse_watch_event(json!({"type": kind, "object": object})).unwrap();
            assert_eq!(
                (&*event.version, event.change.is_some()),
                (version, changes)
            );
        }
        let gone = json!({"type": "ERROR", "object": {"code": 410, "message": "too old"}});
        assert!(parse_watch_event(gone).unwrap_err().is_expired());
    }
}

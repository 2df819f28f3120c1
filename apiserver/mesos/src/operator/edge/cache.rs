//! `OperatorCache`: watches the cluster's objects on demand, shared by all operator API requests.
//!
//! All reads come from this server's local state, so polling puts no load on the leader.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use kube::Client;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher};
use stoa_manifests::kinds::{
    Agent, Framework, Offer, Reservation, ResourcePool, Task, VolumeObject,
};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, timeout};

use super::response_cache::RenderedResponseCache;
use super::stream::OperatorEvent;
use crate::auth::MesosCaller;
use crate::operator::error::OperatorError;
use crate::operator::snapshot::{KINDS, OperatorSnapshot, SnapshotKind, key};
use crate::operator::visibility::CallerVisibility;

/// Maximum number of events by which a subscriber may fall behind. A slower subscriber is
/// disconnected.
const EVENT_BACKLOG_MAX: usize = 16_384;

/// How long the watches stay open after the last request. Tools typically poll once a minute.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);

/// Interval between idle checks.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// How long a request waits for the initial list.
const INITIAL_LIST_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a request waits for its own write to appear in the cache. The write is committed either
/// way.
const READ_YOUR_WRITES_TIMEOUT: Duration = Duration::from_secs(2);

/// This server's cache of the cluster. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct OperatorCache(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    state: Mutex<OperatorCacheState>,
    /// The cached resourceVersion of each kind, or 0 until its initial list is complete.
    versions: watch::Sender<[u64; KINDS.len()]>,
    /// The event channel. It is created only when the first subscriber arrives, because it
    /// allocates its whole backlog up front.
    events: OnceLock<broadcast::Sender<Arc<OperatorEvent>>>,
    responses: RenderedResponseCache,
}

#[derive(Debug)]
struct OperatorCacheState {
    snapshot: OperatorSnapshot,
    /// True while the watches are running.
    is_watching: bool,
    /// Time of the last request.
    last_request: Instant,
}

impl Default for OperatorCache {
    fn default() -> Self {
        let state = OperatorCacheState {
            snapshot: OperatorSnapshot::default(),
            is_watching: false,
            last_request: Instant::now(),
        };
        Self(Arc::new(Inner {
            state: Mutex::new(state),
            versions: watch::Sender::new([0; KINDS.len()]),
            events: OnceLock::new(),
            responses: RenderedResponseCache::default(),
        }))
    }
}

impl OperatorCache {
    /// Returns the snapshot, filtered to what the caller may list.
    ///
    /// # Errors
    /// 503 until the cache has synced.
    pub(crate) async fn visible_snapshot(
        &self,
        client: &Client,
        caller: &MesosCaller,
    ) -> Result<OperatorSnapshot, OperatorError> {
        let snapshot = self.snapshot(client).await?;
        Ok(caller_visibility(&snapshot, caller).filter(&snapshot))
    }

    /// Returns the unfiltered snapshot. Use it to plan changes, never for a response.
    ///
    /// # Errors
    /// 503 until the cache has synced.
    pub(super) async fn snapshot(
        &self,
        client: &Client,
    ) -> Result<OperatorSnapshot, OperatorError> {
        self.wait_until_synced(client).await?;
        Ok(self.lock().snapshot.clone())
    }

    /// Returns the current snapshot and a receiver for all later events.
    ///
    /// # Errors
    /// 503 until the cache has synced.
    pub(super) async fn subscribe(
        &self,
        client: &Client,
    ) -> Result<(OperatorSnapshot, broadcast::Receiver<Arc<OperatorEvent>>), OperatorError> {
        self.wait_until_synced(client).await?;
        // Subscribe while holding the lock, so that each change is either in the snapshot or in an
        // event, and never in both.
        let state = self.lock();
        let events = self
            .0
            .events
            .get_or_init(|| broadcast::Sender::new(EVENT_BACKLOG_MAX));
        Ok((state.snapshot.clone(), events.subscribe()))
    }

    /// Returns the number of subscribers.
    pub(crate) fn subscriber_count(&self) -> usize {
        self.0
            .events
            .get()
            .map_or(0, broadcast::Sender::receiver_count)
    }

    /// Renders a response from the objects that the caller may list. Concurrent callers with the
    /// same permissions share the response.
    ///
    /// # Errors
    /// 503 until the cache has synced, or while the response memory budget is exhausted.
    pub(crate) async fn render_cached(
        &self,
        client: &Client,
        caller: &MesosCaller,
        name: &str,
        write: impl FnOnce(&OperatorSnapshot) -> Vec<u8> + Send + 'static,
    ) -> Result<Bytes, OperatorError> {
        let visibility = caller_visibility(&self.snapshot(client).await?, caller);
        let name = format!("{name} {visibility:?}");
        let snapshot = || self.lock().snapshot.clone();
        let write = move |snapshot: &OperatorSnapshot| write(&visibility.filter(snapshot));
        self.0.responses.get(name, snapshot, write).await
    }

    /// Renders an uncached response from a given snapshot.
    ///
    /// # Errors
    /// 503 while the response memory budget is exhausted.
    pub(crate) async fn render_uncached(
        &self,
        snapshot: OperatorSnapshot,
        write: impl FnOnce(&OperatorSnapshot) -> Vec<u8> + Send + 'static,
    ) -> Result<Bytes, OperatorError> {
        self.0.responses.render_uncached(snapshot, write).await
    }

    /// Waits until the cache has caught up with `version`, the resourceVersion of a write made
    /// through this server. The next request then sees that write.
    pub(crate) async fn wait_for_version(&self, plural: &str, version: u64) {
        self.0.responses.clear();
        let Some(index) = KINDS.iter().position(|kind| *kind == plural) else {
            return;
        };
        let mut seen = self.0.versions.subscribe();
        let reached = seen.wait_for(|seen| seen[index] == 0 || seen[index] >= version);
        // A timeout is harmless: the write is committed and appears a little later.
        _ = timeout(READ_YOUR_WRITES_TIMEOUT, reached).await;
        self.0.responses.clear();
    }

    async fn wait_until_synced(&self, client: &Client) -> Result<(), OperatorError> {
        self.ensure_watching(client);
        let mut seen = self.0.versions.subscribe();
        let complete = seen.wait_for(|seen| seen.iter().all(|version| *version > 0));
        match timeout(INITIAL_LIST_TIMEOUT, complete).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(OperatorError::unavailable(
                "This server has not loaded the cluster state yet",
            )),
        }
    }

    /// Starts the watches unless they are running.
    fn ensure_watching(&self, client: &Client) {
        let mut state = self.lock();
        state.last_request = Instant::now();
        if !std::mem::replace(&mut state.is_watching, true) {
            tokio::spawn(self.clone().run(client.clone()));
        }
    }

    /// Watches all kinds of objects until the cache is idle.
    async fn run(self, client: Client) {
        let follow: [BoxFuture<'_, ()>; KINDS.len()] = [
            self.watch_kind::<Framework>(&client).boxed(),
            self.watch_kind::<Task>(&client).boxed(),
            self.watch_kind::<Agent>(&client).boxed(),
            self.watch_kind::<ResourcePool>(&client).boxed(),
            self.watch_kind::<Offer>(&client).boxed(),
            self.watch_kind::<Reservation>(&client).boxed(),
            self.watch_kind::<VolumeObject>(&client).boxed(),
        ];
        tokio::select! {
            _ = join_all(follow) => {}
            () = self.wait_until_idle() => {}
        }
    }

    /// Completes after `IDLE_TIMEOUT` without requests, and clears the cache.
    async fn wait_until_idle(&self) {
        loop {
            sleep(IDLE_CHECK_INTERVAL).await;
            self.0.responses.evict_expired();
            let mut state = self.lock();
            if self.subscriber_count() == 0 && state.last_request.elapsed() > IDLE_TIMEOUT {
                state.is_watching = false;
                state.snapshot = OperatorSnapshot::default();
                self.0.versions.send_replace([0; KINDS.len()]);
                return;
            }
        }
    }

    async fn watch_kind<K: SnapshotKind>(&self, client: &Client) {
        let mut watcher = ObjectWatcher::all(client, Backoff::exponential(100, 5_000));
        let mut stale = BTreeSet::new();
        loop {
            self.apply::<K>(watcher.next_retrying().await, &mut stale);
        }
    }

    /// Applies a list-watch update to the cache. During a relist, `stale` holds the keys of cached
    /// objects that the new list has not returned yet.
    fn apply<K: SnapshotKind>(
        &self,
        change: ListWatchUpdate<K>,
        stale: &mut BTreeSet<(String, String)>,
    ) {
        let mut state = self.lock();
        match change {
            ListWatchUpdate::Reset => {
                *stale = K::index(&mut state.snapshot).keys().cloned().collect()
            }
            ListWatchUpdate::Item(object) => {
                let key = key(object.meta());
                stale.remove(&key);
                let version = parse_version(object.meta().resource_version.as_deref());
                self.put::<K>(&mut state, &key, object.into_cached());
                self.record_version::<K>(version, false);
            }
            ListWatchUpdate::Deleted(object) => {
                let version = parse_version(object.meta().resource_version.as_deref());
                self.put::<K>(&mut state, &key(object.meta()), None);
                self.record_version::<K>(version, false);
            }
            ListWatchUpdate::Synced(at) => {
                for key in std::mem::take(stale) {
                    self.put::<K>(&mut state, &key, None);
                }
                self.record_version::<K>(parse_version(Some(&at)).max(1), true);
            }
        }
    }

    fn put<K: SnapshotKind>(
        &self,
        state: &mut OperatorCacheState,
        key: &(String, String),
        entry: Option<K::Cached>,
    ) {
        let namespace = key.0.clone();
        let has_subscribers = self.subscriber_count() > 0;
        let event = state.snapshot.put::<K>(key, entry, has_subscribers);
        if let Some(event) = event
            && let Some(events) = self.0.events.get()
        {
            // Fails only if the last subscriber has just left.
            _ = events.send(Arc::new(OperatorEvent::new(K::PLURAL, namespace, event)));
        }
    }

    /// Records the cached resourceVersion of a kind. It stays 0 until the initial list is complete.
    fn record_version<K: SnapshotKind>(&self, version: u64, complete: bool) {
        let index = KINDS.iter().position(|kind| *kind == K::PLURAL);
        self.0.versions.send_if_modified(|seen| {
            let Some(known) = index.and_then(|index| seen.get_mut(index)) else {
                return false;
            };
            let newer = version > *known && (complete || *known > 0);
            if newer {
                *known = version;
            }
            newer
        });
    }

    fn lock(&self) -> MutexGuard<'_, OperatorCacheState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn caller_visibility(snapshot: &OperatorSnapshot, caller: &MesosCaller) -> CallerVisibility {
    CallerVisibility::compute(snapshot, |plural, namespace| {
        caller.may("list", plural, (namespace, ""))
    })
}

fn parse_version(text: Option<&str>) -> u64 {
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

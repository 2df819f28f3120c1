//! The watch hub (watch cache fan-out). One task tails the store and puts every change into the
//! queues of the watches that it matches.
//!
//! A watch subscribes at a known revision (`HubSubscription::at`). Later changes arrive through its
//! queue and earlier ones are replayed, so none is lost or repeated. Queues are bounded: a watch
//! with a full queue is closed, and its client resumes from the last resourceVersion that it saw.

pub(crate) mod event;
pub(crate) mod index;
pub(crate) mod mailbox;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use mailbox::WatchMailbox;
use registry::vault::Vault;
use store::{Compacted, ReplicatedStore, Revision};

pub(crate) use event::Event;
pub(crate) use event::WatchEventType;
pub(crate) use index::{WatchFilter, WatchIndex};
pub(crate) use mailbox::WatchCloseReason;

/// Recent events that are kept in memory. When a server fails, its watches reconnect to others at
/// once and share these decoded events, instead of each reading the store's history.
const RECENT_EVENTS_MAX: usize = 256;

/// How long to collect changes after a batch that woke no watch. The next changes probably match no
/// watch either. If one does, it is delayed by this much.
const IDLE_DELAY: Duration = Duration::from_millis(5);

/// Changes that are distributed under one lock.
const BATCH: usize = 64;

/// How many changes are distributed between yields while the feeder is behind. Writers add hundreds
/// each time they run, and a feeder that falls out of the store's history ends every watch on the
/// server. Half a queue leaves readers some headroom.
const CATCH_UP_BATCH: usize = mailbox::QUEUE_CAPACITY / 2;

/// Distributes changes to watches. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct WatchHub {
    state: Arc<Mutex<WatchHubState>>,
    vault: Arc<Vault>,
}

#[derive(Debug)]
struct WatchHubState {
    index: WatchIndex<Arc<HubWatcher>>,
    /// All changes up to this revision are distributed.
    dispatched: Revision,
    recent: VecDeque<Arc<Event>>,
    /// True once the server stops.
    closed: bool,
}

#[derive(Debug)]
struct HubWatcher {
    filter: WatchFilter,
    mailbox: WatchMailbox,
}

/// The receiving end of a watch's queue. Dropping it unsubscribes.
#[derive(Debug)]
pub(crate) struct HubSubscription {
    /// Later changes come through the queue.
    pub at: Revision,
    /// The matching changes up to `at`, if they are still in memory. If `None`, read them from the
    /// store's history.
    pub replay: Option<VecDeque<Arc<Event>>>,
    watcher: Arc<HubWatcher>,
    id: u64,
    state: Arc<Mutex<WatchHubState>>,
}

/// Follows the store and feeds the hub.
#[derive(Debug)]
pub(crate) struct WatchHubFeeder {
    state: Arc<Mutex<WatchHubState>>,
    store: ReplicatedStore,
    vault: Arc<Vault>,
}

/// Readers to wake after the lock is released, when all queues are filled.
type PendingWakers = Vec<Waker>;

impl WatchHub {
    /// A hub that starts at the store's present revision. The feeder must run.
    #[must_use]
    pub(crate) fn new(store: ReplicatedStore, vault: Arc<Vault>) -> (Self, WatchHubFeeder) {
        let state = WatchHubState::new(store.view().revision());
        let state = Arc::new(Mutex::new(state));
        let feeder = WatchHubFeeder {
            state: Arc::clone(&state),
            store,
            vault: Arc::clone(&vault),
        };
        (Self { state, vault }, feeder)
    }

    /// Returns the vault, for watches that read encrypted objects from the store themselves.
    #[must_use]
    pub(crate) fn vault(&self) -> &Arc<Vault> {
        &self.vault
    }

    /// Adds a watch. With `after`, later changes are replayed from memory if possible.
    #[must_use]
    pub(crate) fn subscribe(
        &self,
        filter: WatchFilter,
        after: Option<Revision>,
    ) -> HubSubscription {
        let watcher = Arc::new(HubWatcher {
            filter,
            mailbox: WatchMailbox::default(),
        });
        let mut state = lock(&self.state);
        let replay = after.and_then(|after| state.replay_after(after, &watcher.filter));
        let id = state.index.insert(&watcher.filter, Arc::clone(&watcher));
        let (at, closed) = (state.dispatched, state.closed);
        drop(state);
        if closed {
            watcher.mailbox.close(WatchCloseReason::Resume);
        }
        HubSubscription {
            at,
            replay,
            watcher,
            id,
            state: Arc::clone(&self.state),
        }
    }

    /// The revision up to which all changes are in the queues. Read it before taking a queue's
    /// events: then these include every change up to it.
    #[must_use]
    pub(crate) fn dispatched_revision(&self) -> Revision {
        lock(&self.state).dispatched
    }

    /// Number of watchers.
    #[must_use]
    pub(crate) fn watchers(&self) -> usize {
        lock(&self.state).index.iter().count()
    }

    /// Ends all present and future watches.
    pub(crate) fn close(&self) {
        let mut wakers = PendingWakers::new();
        let mut state = lock(&self.state);
        state.closed = true;
        state.close_all(WatchCloseReason::Resume, &mut wakers);
        drop(state);
        wake(wakers);
    }
}

impl HubSubscription {
    /// Moves the queued events to the end of `into`, waiting for at least one.
    ///
    /// # Errors
    /// The reason why the watch was closed, after its last event.
    pub(crate) fn poll_take(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut VecDeque<Arc<Event>>,
    ) -> Poll<Result<(), WatchCloseReason>> {
        self.watcher.mailbox.poll_take(cx, into)
    }

    /// Moves the waiting events, if any, to the end of `into`.
    pub(crate) fn take(&mut self, into: &mut VecDeque<Arc<Event>>) {
        self.watcher.mailbox.take(into);
    }

    /// What this watch covers.
    #[must_use]
    pub(crate) fn filter(&self) -> &WatchFilter {
        &self.watcher.filter
    }
}

impl Drop for HubSubscription {
    fn drop(&mut self) {
        lock(&self.state)
            .index
            .remove(&self.watcher.filter, self.id);
    }
}

impl WatchHubState {
    fn new(dispatched: Revision) -> Self {
        Self {
            index: WatchIndex::default(),
            dispatched,
            recent: VecDeque::new(),
            closed: false,
        }
    }

    /// Returns the changes in `(after, dispatched]` that match the watch, or `None` if some are no
    /// longer in memory.
    fn replay_after(&self, after: Revision, filter: &WatchFilter) -> Option<VecDeque<Arc<Event>>> {
        let missing = usize::try_from(self.dispatched.saturating_sub(after)).ok()?;
        let skip = self.recent.len().checked_sub(missing)?;
        let wanted = self
            .recent
            .iter()
            .skip(skip)
            .filter(|event| filter.covers(event));
        Some(wanted.cloned().collect())
    }

    fn dispatch(&mut self, event: Arc<Event>, wakers: &mut PendingWakers) {
        let mut cut = Vec::new();
        for (id, watcher) in self.index.route(&event) {
            match watcher.mailbox.push(Arc::clone(&event)) {
                Ok(sleeper) => wakers.extend(sleeper),
                Err(_full) => cut.push((id, Arc::clone(watcher))),
            }
        }
        if let Some((group, plural)) = removed_resource(&event) {
            let orphans = self.index.of_resource(&group, &plural);
            cut.extend(orphans.map(|(id, watcher)| (id, Arc::clone(watcher))));
        }
        self.close_watchers(cut, WatchCloseReason::Resume, wakers);
        self.dispatched = event.revision();
        self.recent.push_back(event);
        if self.recent.len() > RECENT_EVENTS_MAX {
            self.recent.pop_front();
        }
    }

    /// Closes some queues. Their remaining events are still delivered.
    fn close_watchers(
        &mut self,
        watchers: Vec<(u64, Arc<HubWatcher>)>,
        reason: WatchCloseReason,
        wakers: &mut PendingWakers,
    ) {
        for (id, watcher) in watchers {
            self.index.remove(&watcher.filter, id);
            wakers.extend(watcher.mailbox.close(reason));
        }
    }

    fn close_all(&mut self, reason: WatchCloseReason, wakers: &mut PendingWakers) {
        let all = self.index.iter();
        let all = all.map(|(id, watcher)| (id, Arc::clone(watcher))).collect();
        self.close_watchers(all, reason, wakers);
    }
}

fn wake(wakers: PendingWakers) {
    wakers.into_iter().for_each(Waker::wake);
}

/// The resource of a deleted definition, whose name is `plural.group`.
fn removed_resource(event: &Event) -> Option<(String, String)> {
    let parts = event.parts().filter(|_| event.is_delete())?;
    let definition =
        parts.group == "apiextensions.k8s.io" && parts.plural == "customresourcedefinitions";
    let (plural, group) = parts.name.split_once('.').filter(|_| definition)?;
    Some((group.to_owned(), plural.to_owned()))
}

impl WatchHubFeeder {
    /// Tails the store forever.
    pub(crate) async fn run(self) {
        loop {
            let from = lock(&self.state).dispatched;
            let Compacted { oldest } = self.follow(from).await;
            // A snapshot replaced the store, so this replica does not know the changes before it.
            let from = lock(&self.state).dispatched;
            tracing::info!(
                from,
                oldest,
                "restarting all watches: the history was replaced"
            );
            let mut wakers = PendingWakers::new();
            {
                let mut state = lock(&self.state);
                state.close_all(WatchCloseReason::Expired, &mut wakers);
                state.recent.clear();
                state.dispatched = self.store.view().revision().max(oldest);
            }
            wake(wakers);
        }
    }

    async fn follow(&self, from: Revision) -> Compacted {
        let mut cursor = match self.store.changes(from) {
            Ok(cursor) => cursor,
            Err(compacted) => return compacted,
        };
        loop {
            match cursor.next().await {
                Ok(changes) => {
                    let is_few = changes.len() < BATCH;
                    if !self.dispatch(changes).await && is_few {
                        tokio::time::sleep(IDLE_DELAY).await;
                    }
                }
                Err(compacted) => return compacted,
            }
        }
    }

    /// Distributes changes in small batches, because new watches wait for the lock and other tasks
    /// wait for this thread. Returns true if any watch was woken.
    async fn dispatch(&self, changes: Vec<Arc<store::KeyChange>>) -> bool {
        let mut waited = false;
        let is_behind = changes.len() > CATCH_UP_BATCH;
        for turn in changes.chunks(if is_behind { CATCH_UP_BATCH } else { BATCH }) {
            for some in turn.chunks(BATCH) {
                let mut wakers = PendingWakers::new();
                {
                    let mut state = lock(&self.state);
                    for change in some {
                        let change = self.vault.open_change(Arc::clone(change));
                        state.dispatch(Arc::new(Event::new(change)), &mut wakers);
                    }
                }
                waited |= !wakers.is_empty();
                wake(wakers);
            }
            tokio::task::yield_now().await;
        }
        waited
    }
}

/// After a panic under the lock the index is still usable: at worst it has an entry for a watch
/// that is gone.
fn lock(state: &Mutex<WatchHubState>) -> MutexGuard<'_, WatchHubState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;
    use store::{KeyChange, KvItem};

    use super::*;
    use objects::object;
    use objects::registry::ResourceDescriptor;
    use objects::selector::Selector;

    fn hub() -> WatchHub {
        WatchHub {
            state: Arc::new(Mutex::new(WatchHubState::new(0))),
            vault: Arc::default(),
        }
    }

    /// The revisions of the next events, or why the queue ended.
    async fn next(subscription: &mut HubSubscription) -> Result<Vec<u64>, WatchCloseReason> {
        let mut events = VecDeque::new();
        std::future::poll_fn(|cx| subscription.poll_take(cx, &mut events)).await?;
        Ok(events.iter().map(|event| event.revision()).collect())
    }

    fn agent(name: &str) -> WatchFilter {
        let resource = ResourceDescriptor {
            selectable: vec!["spec.agent".into()],
            ..ResourceDescriptor::default()
        };
        WatchFilter {
            group: "stoa.dev".into(),
            plural: "tasks".into(),
            namespace: None,
            selector: Selector::parse("", &format!("spec.agent={name}"), &resource).unwrap(),
        }
    }

    fn dispatch(hub: &WatchHub, key: &str, revisions: std::ops::RangeInclusive<u64>, new: bool) {
        let key = Bytes::from(key.to_owned());
        let value = object::encode(&json!({
            "kind": "Task", "apiVersion": "stoa.dev/v1", "metadata": {"name": "x"}, "spec": {"agent": "a1"},
        }));
        for revision in revisions {
            let item = KvItem {
                key: key.clone(),
                value: value.clone(),
                create_revision: 1,
                mod_revision: revision,
                version: 1,
            };
            let (old, new) = if new {
                (None, Some(item))
            } else {
                (Some(item), None)
            };
            let change = KeyChange {
                revision,
                key: key.clone(),
                new,
                old,
                stamp_ms: 0,
            };
            let mut wakers = PendingWakers::new();
            let event = Arc::new(Event::new(Arc::new(change)));
            lock(&hub.state).dispatch(event, &mut wakers);
            wake(wakers);
        }
    }

    const TASK: &str = "/stoa.dev/tasks/default/x";

    #[tokio::test]
    async fn a_slow_watcher_is_closed_without_affecting_others() {
        let hub = hub();
        let (mut slow, mut idle) = (
            hub.subscribe(agent("a1"), None),
            hub.subscribe(agent("a2"), None),
        );
        let queue = mailbox::QUEUE_CAPACITY as u64;
        dispatch(&hub, TASK, 1..=queue + 1, true);
        assert_eq!(hub.watchers(), 1, "the slow one is out");
        let all: Vec<u64> = (1..=queue).collect();
        assert_eq!(next(&mut slow).await, Ok(all), "in order, without a gap");
        assert_eq!(next(&mut slow).await, Err(WatchCloseReason::Resume));
        let mut nothing = VecDeque::new();
        idle.take(&mut nothing);
        assert!(nothing.is_empty());
        lock(&hub.state).close_all(WatchCloseReason::Expired, &mut PendingWakers::new());
        assert_eq!(next(&mut idle).await, Err(WatchCloseReason::Expired));
    }

    #[tokio::test]
    async fn a_waiting_reader_is_woken_by_events_and_by_close() {
        let hub = hub();
        let mut subscription = hub.subscribe(agent("a1"), None);
        let reader = tokio::spawn(async move {
            let first = next(&mut subscription).await;
            (first, next(&mut subscription).await)
        });
        tokio::task::yield_now().await;
        dispatch(&hub, TASK, 1..=1, true);
        tokio::task::yield_now().await;
        hub.close();
        assert_eq!(
            reader.await.unwrap(),
            (Ok(vec![1]), Err(WatchCloseReason::Resume))
        );
        let mut late = hub.subscribe(agent("a1"), None);
        assert_eq!(next(&mut late).await, Err(WatchCloseReason::Resume));
    }

    #[test]
    fn replay_covers_only_recent_events() {
        let hub = hub();
        let recent = RECENT_EVENTS_MAX as u64;
        dispatch(&hub, TASK, 1..=recent + 10, true);
        for (after, expected) in [
            (recent + 10, Some(0)),
            (recent + 99, Some(0)),
            (recent, Some(10)),
            (10, Some(RECENT_EVENTS_MAX)),
            (9, None),
        ] {
            let subscription = hub.subscribe(agent("a1"), Some(after));
            assert_eq!(subscription.at, recent + 10);
            assert_eq!(
                subscription.replay.as_ref().map(VecDeque::len),
                expected,
                "after {after}"
            );
        }
        assert_eq!(hub.watchers(), 0, "dropping leaves the hub");
    }

    #[tokio::test]
    async fn watches_end_with_their_definition() {
        let hub = hub();
        let mut subscription = hub.subscribe(agent("a1"), None);
        let key = "/apiextensions.k8s.io/customresourcedefinitions/-/tasks.stoa.dev";
        dispatch(&hub, key, 1..=1, true);
        assert_eq!(hub.watchers(), 1);
        dispatch(&hub, key, 2..=2, false);
        assert_eq!(next(&mut subscription).await, Err(WatchCloseReason::Resume));
    }
}

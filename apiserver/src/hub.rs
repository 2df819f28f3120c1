//! The watch hub (watch cache fan-out). One task tails the store and puts every change into the
//! queues of the watches that it matches.
//!
//! A watch subscribes at a known revision (`HubSubscription::at`). Later changes arrive through its
//! queue and earlier ones are replayed, so none is lost or repeated. Queues are bounded: a watch
//! with a full queue is closed, and its client resumes from the last resourceVersion that it saw.
//! The queues of one flow also share a budget of bytes, and those of all ordinary users a total.

pub(crate) mod event;
pub(crate) mod index;
pub(crate) mod mailbox;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use mailbox::{QueuedEvent, WatchMailbox};
use stoa_registry::vault::Vault;
use stoa_store::{Compacted, ReplicatedStore, Revision};

use crate::flow_control::{ByteBudget, FlowBudget, WATCH_BYTES};
pub(crate) use event::Event;
pub(crate) use event::WatchEventType;
pub(crate) use index::{WatchFilter, WatchIndex};
pub(crate) use mailbox::WatchCloseReason;

/// Recent events that are kept in memory. When a server fails, its watches reconnect to others at
/// once and share these decoded events, instead of each reading the store's history.
const RECENT_EVENTS_MAX: usize = 256;

/// The recent events are fewer if they are large. A watch that replays them keeps them in memory.
const RECENT_BYTES_MAX: usize = 2 << 20;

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
    recent_bytes: usize,
    /// Closed watches that may still have events to deliver.
    draining: BTreeMap<u64, Arc<HubWatcher>>,
    /// True once the server stops.
    closed: bool,
}

#[derive(Debug)]
struct HubWatcher {
    filter: WatchFilter,
    mailbox: WatchMailbox,
    budget: FlowBudget,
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

    /// Adds a watch. With `after`, later changes are replayed from memory if possible. Without the budget
    /// of a flow, it gets one of its own.
    #[must_use]
    pub(crate) fn subscribe(
        &self,
        filter: WatchFilter,
        after: Option<Revision>,
        budget: Option<FlowBudget>,
    ) -> HubSubscription {
        let watcher = Arc::new(HubWatcher {
            filter,
            mailbox: WatchMailbox::default(),
            budget: budget.unwrap_or_else(|| FlowBudget {
                own: ByteBudget::new(WATCH_BYTES),
                total: None,
            }),
        });
        let mut state = lock(&self.state);
        let replay = after.and_then(|after| state.replay_after(after, &watcher.filter));
        let id = state.index.insert(&watcher.filter, Arc::clone(&watcher));
        let at = state.dispatched;
        let closed = state.closed;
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
        let reason = WatchCloseReason::Shutdown(state.dispatched);
        state.close_all(reason, &mut wakers);
        drop(state);
        wake(wakers);
    }
}

impl HubSubscription {
    /// Moves some queued events to the end of `into`, waiting for at least one.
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

    /// Returns a revision up to which the reader has taken all its events, unless some are left or lost.
    pub(crate) fn taken_revision(&self) -> Option<Revision> {
        let dispatched = lock(&self.state).dispatched;
        self.watcher.mailbox.is_up_to_date().then_some(dispatched)
    }

    /// What this watch covers.
    #[must_use]
    pub(crate) fn filter(&self) -> &WatchFilter {
        &self.watcher.filter
    }
}

impl Drop for HubSubscription {
    fn drop(&mut self) {
        let mut state = lock(&self.state);
        state.index.remove(&self.watcher.filter, self.id);
        state.draining.remove(&self.id);
    }
}

impl WatchHubState {
    fn new(dispatched: Revision) -> Self {
        Self {
            index: WatchIndex::default(),
            dispatched,
            recent: VecDeque::new(),
            recent_bytes: 0,
            draining: BTreeMap::new(),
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
            .filter(|event| filter.covers(event.key()));
        Some(wanted.cloned().collect())
    }

    fn dispatch(&mut self, event: Arc<Event>, wakers: &mut PendingWakers) {
        let mut cut = Vec::new();
        let mut charged = BTreeMap::new();
        let mut exceeded = Vec::new();
        let mut charge = |budget: &Arc<ByteBudget>| {
            exceeded.extend(budget.is_exceeded().then(|| Arc::clone(budget)));
            budget.charge(event.bytes())
        };
        // A server has one total.
        let mut total_charge = None;
        for (id, watcher) in self.index.route(&event) {
            let FlowBudget { own, total } = &watcher.budget;
            let queued = charged.entry(Arc::as_ptr(own)).or_insert_with(|| {
                let shared = total.as_ref().map(|total| {
                    Arc::clone(total_charge.get_or_insert_with(|| Arc::new(charge(total))))
                });
                Arc::new(QueuedEvent {
                    event: Arc::clone(&event),
                    _own: charge(own),
                    _total: shared,
                })
            });
            match watcher.mailbox.push(Arc::clone(queued)) {
                Ok(sleeper) => wakers.extend(sleeper),
                Err(_full) => cut.push((id, Arc::clone(watcher))),
            }
        }
        if let Some((group, plural)) = removed_resource(&event) {
            let orphans = self.index.of_resource(&group, &plural);
            cut.extend(orphans.map(|(id, watcher)| (id, Arc::clone(watcher))));
        }
        self.close_watchers(cut, WatchCloseReason::Resume, wakers);
        for budget in exceeded {
            self.close_slowest(&budget, wakers);
        }
        self.dispatched = event.revision();
        self.recent_bytes += event.bytes();
        self.recent.push_back(event);
        while (self.recent.len() > RECENT_EVENTS_MAX || self.recent_bytes > RECENT_BYTES_MAX)
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_bytes -= oldest.bytes();
        }
    }

    /// Closes and empties the queues that are furthest behind, among those that count towards a budget. It
    /// frees half of the budget, so that this search is rare.
    fn close_slowest(&mut self, budget: &Arc<ByteBudget>, wakers: &mut PendingWakers) {
        let draining = self.draining.iter().map(|(id, watcher)| (*id, watcher));
        let all = self.index.iter().chain(draining);
        let own = all.filter(|(_, watcher)| watcher.budget.includes(budget));
        let by_age: BTreeMap<_, _> = own
            .filter_map(|(id, it)| Some(((it.mailbox.oldest_revision()?, id), Arc::clone(it))))
            .collect();
        for ((_, id), watcher) in by_age {
            if budget.used() <= budget.limit() / 2 {
                return;
            }
            self.close_watchers(
                vec![(id, Arc::clone(&watcher))],
                WatchCloseReason::Resume,
                wakers,
            );
            watcher.mailbox.clear();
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
            self.draining.insert(id, watcher);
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
    if !event.is_delete() {
        return None;
    }

    let parts = event.parts()?;
    let definition =
        parts.group == "apiextensions.k8s.io" && parts.plural == "customresourcedefinitions";
    if !definition {
        return None;
    }

    let (plural, group) = parts.name.split_once('.')?;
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
                state.recent_bytes = 0;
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
    async fn dispatch(&self, changes: Vec<Arc<stoa_store::KeyChange>>) -> bool {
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
mod tests;

//! Distributes changes to watches. One task follows the store and puts every change into the queues
//! of the watches that it concerns.
//!
//! A watch joins at a known revision (`Joined::at`). Later changes come through its queue, and
//! earlier ones are replayed, so none is lost or repeated. Queues are bounded: a watch with a full
//! queue is cut, and its client resumes from the last version that it saw.

pub mod event;
pub mod index;
pub mod mailbox;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use store::{Compacted, Revision, Store};

use crate::vault::Vault;
pub use event::{Event, Kind};
pub use index::{Index, Interest};
pub use mailbox::Cut;

use mailbox::Mailbox;

/// Recent events that are kept in memory. When a server fails, its watches reconnect to others at
/// once and share these decoded events, instead of each reading the store's history.
const RECENT: usize = 256;

/// How long to collect changes after a batch that no watch needed. The next changes probably
/// concern no watch either. If one does, its watch gets it this much later.
const REST: Duration = Duration::from_millis(5);

/// Changes that are distributed under one lock.
const BATCH: usize = 64;

/// Changes that are distributed in one turn while the feeder is behind. Writers add hundreds in each of their turns, and
/// a feeder that falls out of the store's history ends every watch of the server. Half a queue leaves readers room.
const HURRIED: usize = mailbox::QUEUE / 2;

/// The hub. Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Hub {
    state: Arc<Mutex<State>>,
    vault: Arc<Vault>,
}

#[derive(Debug)]
struct State {
    index: Index<Arc<Watcher>>,
    /// All changes up to this revision are distributed.
    dispatched: Revision,
    recent: VecDeque<Arc<Event>>,
    /// True once the server stops.
    closed: bool,
}

#[derive(Debug)]
struct Watcher {
    interest: Interest,
    mailbox: Mailbox,
}

/// A watch's end of its queue. Dropping it leaves the hub.
#[derive(Debug)]
pub struct Joined {
    /// Later changes come through the queue.
    pub at: Revision,
    /// Changes up to `at` that are still in memory and concern the watch. None: read them from the
    /// store's history.
    pub replay: Option<VecDeque<Arc<Event>>>,
    watcher: Arc<Watcher>,
    id: u64,
    state: Arc<Mutex<State>>,
}

/// Follows the store and feeds the hub.
#[derive(Debug)]
pub struct Feeder {
    state: Arc<Mutex<State>>,
    store: Store,
    vault: Arc<Vault>,
}

/// Readers to wake after the lock is released, when all queues are filled.
type Sleepers = Vec<Waker>;

impl Hub {
    /// A hub that starts at the store's present revision. The feeder must run.
    #[must_use]
    pub fn new(store: Store, vault: Arc<Vault>) -> (Self, Feeder) {
        let state = State::at(store.view().revision());
        let state = Arc::new(Mutex::new(state));
        let feeder = Feeder {
            state: Arc::clone(&state),
            store,
            vault: Arc::clone(&vault),
        };
        (Self { state, vault }, feeder)
    }

    /// Opens sealed objects for watches that read the store themselves.
    #[must_use]
    pub fn vault(&self) -> &Arc<Vault> {
        &self.vault
    }

    /// Adds a watch. With `after`, later changes are replayed from memory if possible.
    #[must_use]
    pub fn join(&self, interest: Interest, after: Option<Revision>) -> Joined {
        let watcher = Arc::new(Watcher {
            interest,
            mailbox: Mailbox::default(),
        });
        let mut state = lock(&self.state);
        let replay = after.and_then(|after| state.since(after, &watcher.interest));
        let id = state.index.insert(&watcher.interest, Arc::clone(&watcher));
        let (at, closed) = (state.dispatched, state.closed);
        drop(state);
        if closed {
            watcher.mailbox.end(Cut::Resume);
        }
        Joined {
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
    pub fn progress(&self) -> Revision {
        lock(&self.state).dispatched
    }

    /// Number of watchers.
    #[must_use]
    pub fn watchers(&self) -> usize {
        lock(&self.state).index.iter().count()
    }

    /// Ends all present and future watches.
    pub fn close(&self) {
        let mut sleepers = Sleepers::new();
        let mut state = lock(&self.state);
        state.closed = true;
        state.cut_all(Cut::Resume, &mut sleepers);
        drop(state);
        wake(sleepers);
    }
}

impl Joined {
    /// Moves the waiting events to the end of `into`. Waits for at least one.
    ///
    /// # Errors
    /// Why the watch was cut, after its last event.
    pub fn poll_take(
        &mut self,
        cx: &mut Context<'_>,
        into: &mut VecDeque<Arc<Event>>,
    ) -> Poll<Result<(), Cut>> {
        self.watcher.mailbox.poll_take(cx, into)
    }

    /// Moves the waiting events, if any, to the end of `into`.
    pub fn take(&mut self, into: &mut VecDeque<Arc<Event>>) {
        self.watcher.mailbox.take(into);
    }

    /// What this watch covers.
    #[must_use]
    pub fn interest(&self) -> &Interest {
        &self.watcher.interest
    }
}

impl Drop for Joined {
    fn drop(&mut self) {
        lock(&self.state)
            .index
            .remove(&self.watcher.interest, self.id);
    }
}

impl State {
    fn at(dispatched: Revision) -> Self {
        Self {
            index: Index::default(),
            dispatched,
            recent: VecDeque::new(),
            closed: false,
        }
    }

    /// Changes in `(after, dispatched]` that concern the watch; none if some are no longer in
    /// memory.
    fn since(&self, after: Revision, interest: &Interest) -> Option<VecDeque<Arc<Event>>> {
        let missing = usize::try_from(self.dispatched.saturating_sub(after)).ok()?;
        let skip = self.recent.len().checked_sub(missing)?;
        let wanted = self
            .recent
            .iter()
            .skip(skip)
            .filter(|event| interest.covers(event));
        Some(wanted.cloned().collect())
    }

    fn dispatch(&mut self, event: Arc<Event>, sleepers: &mut Sleepers) {
        let mut cut = Vec::new();
        for (id, watcher) in self.index.route(&event) {
            match watcher.mailbox.put(Arc::clone(&event)) {
                Ok(sleeper) => sleepers.extend(sleeper),
                Err(_full) => cut.push((id, Arc::clone(watcher))),
            }
        }
        if let Some((group, plural)) = removed_resource(&event) {
            let orphans = self.index.of_resource(&group, &plural);
            cut.extend(orphans.map(|(id, watcher)| (id, Arc::clone(watcher))));
        }
        self.cut(cut, Cut::Resume, sleepers);
        self.dispatched = event.revision();
        self.recent.push_back(event);
        if self.recent.len() > RECENT {
            self.recent.pop_front();
        }
    }

    /// Ends some queues. Their remaining events are still delivered.
    fn cut(&mut self, whom: Vec<(u64, Arc<Watcher>)>, why: Cut, sleepers: &mut Sleepers) {
        for (id, watcher) in whom {
            self.index.remove(&watcher.interest, id);
            sleepers.extend(watcher.mailbox.end(why));
        }
    }

    fn cut_all(&mut self, why: Cut, sleepers: &mut Sleepers) {
        let all = self.index.iter();
        let all = all.map(|(id, watcher)| (id, Arc::clone(watcher))).collect();
        self.cut(all, why, sleepers);
    }
}

fn wake(sleepers: Sleepers) {
    sleepers.into_iter().for_each(Waker::wake);
}

/// The resource of a deleted definition, whose name is `plural.group`.
fn removed_resource(event: &Event) -> Option<(String, String)> {
    let parts = event.parts().filter(|_| event.is_delete())?;
    let definition =
        parts.group == "apiextensions.k8s.io" && parts.plural == "customresourcedefinitions";
    let (plural, group) = parts.name.split_once('.').filter(|_| definition)?;
    Some((group.to_owned(), plural.to_owned()))
}

impl Feeder {
    /// Follows the store for ever.
    pub async fn run(self) {
        loop {
            let from = lock(&self.state).dispatched;
            let Compacted { oldest } = self.follow(from).await;
            // A snapshot replaced the store, so this replica does not know the changes before it.
            let from = lock(&self.state).dispatched;
            tracing::info!(from, oldest, "watches start over: history was replaced");
            let mut sleepers = Sleepers::new();
            {
                let mut state = lock(&self.state);
                state.cut_all(Cut::Expired, &mut sleepers);
                state.recent.clear();
                state.dispatched = self.store.view().revision().max(oldest);
            }
            wake(sleepers);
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
                        tokio::time::sleep(REST).await;
                    }
                }
                Err(compacted) => return compacted,
            }
        }
    }

    /// Distributes changes in small batches, because joining watches wait for the lock, and other
    /// tasks for this thread. Answers whether a watch needed one of them.
    async fn dispatch(&self, changes: Vec<Arc<store::Change>>) -> bool {
        let mut waited = false;
        let is_behind = changes.len() > HURRIED;
        for turn in changes.chunks(if is_behind { HURRIED } else { BATCH }) {
            for some in turn.chunks(BATCH) {
                let mut sleepers = Sleepers::new();
                {
                    let mut state = lock(&self.state);
                    for change in some {
                        let change = self.vault.opened(Arc::clone(change));
                        state.dispatch(Arc::new(Event::new(change)), &mut sleepers);
                    }
                }
                waited |= !sleepers.is_empty();
                wake(sleepers);
            }
            tokio::task::yield_now().await;
        }
        waited
    }
}

/// After a panic under the lock the index is still usable: at worst it has an entry for a watch
/// that is gone.
fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;
    use store::{Change, Item};

    use super::*;
    use objects::object;
    use objects::registry::Descriptor;
    use objects::selector::Selector;

    fn hub() -> Hub {
        Hub {
            state: Arc::new(Mutex::new(State::at(0))),
            vault: Arc::default(),
        }
    }

    /// The revisions of the next events, or why the queue ended.
    async fn next(joined: &mut Joined) -> Result<Vec<u64>, Cut> {
        let mut events = VecDeque::new();
        std::future::poll_fn(|cx| joined.poll_take(cx, &mut events)).await?;
        Ok(events.iter().map(|event| event.revision()).collect())
    }

    fn agent(name: &str) -> Interest {
        let resource = Descriptor {
            selectable: vec!["spec.agent".into()],
            ..Descriptor::default()
        };
        Interest {
            group: "stoa.dev".into(),
            plural: "tasks".into(),
            namespace: None,
            selector: Selector::parse("", &format!("spec.agent={name}"), &resource).unwrap(),
        }
    }

    fn dispatch(hub: &Hub, key: &str, revisions: std::ops::RangeInclusive<u64>, new: bool) {
        let key = Bytes::from(key.to_owned());
        let value = object::encode(&json!({
            "kind": "Task", "apiVersion": "stoa.dev/v1", "metadata": {"name": "x"}, "spec": {"agent": "a1"},
        }));
        for revision in revisions {
            let item = Item {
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
            let change = Change {
                revision,
                key: key.clone(),
                new,
                old,
                stamp_ms: 0,
            };
            let mut sleepers = Sleepers::new();
            let event = Arc::new(Event::new(Arc::new(change)));
            lock(&hub.state).dispatch(event, &mut sleepers);
            wake(sleepers);
        }
    }

    const TASK: &str = "/stoa.dev/tasks/default/x";

    #[tokio::test]
    async fn a_slow_watcher_is_cut_and_its_neighbour_hears_nothing() {
        let hub = hub();
        let (mut slow, mut idle) = (hub.join(agent("a1"), None), hub.join(agent("a2"), None));
        let queue = mailbox::QUEUE as u64;
        dispatch(&hub, TASK, 1..=queue + 1, true);
        assert_eq!(hub.watchers(), 1, "the slow one is out");
        let all: Vec<u64> = (1..=queue).collect();
        assert_eq!(next(&mut slow).await, Ok(all), "in order, without a gap");
        assert_eq!(next(&mut slow).await, Err(Cut::Resume));
        let mut nothing = VecDeque::new();
        idle.take(&mut nothing);
        assert!(nothing.is_empty());
        lock(&hub.state).cut_all(Cut::Expired, &mut Sleepers::new());
        assert_eq!(next(&mut idle).await, Err(Cut::Expired));
    }

    #[tokio::test]
    async fn who_waits_is_woken_by_events_and_by_the_end() {
        let hub = hub();
        let mut joined = hub.join(agent("a1"), None);
        let reader = tokio::spawn(async move {
            let first = next(&mut joined).await;
            (first, next(&mut joined).await)
        });
        tokio::task::yield_now().await;
        dispatch(&hub, TASK, 1..=1, true);
        tokio::task::yield_now().await;
        hub.close();
        assert_eq!(reader.await.unwrap(), (Ok(vec![1]), Err(Cut::Resume)));
        let mut late = hub.join(agent("a1"), None);
        assert_eq!(next(&mut late).await, Err(Cut::Resume));
    }

    #[test]
    fn replay_reaches_as_far_as_memory() {
        let hub = hub();
        let recent = RECENT as u64;
        dispatch(&hub, TASK, 1..=recent + 10, true);
        for (after, expected) in [
            (recent + 10, Some(0)),
            (recent + 99, Some(0)),
            (recent, Some(10)),
            (10, Some(RECENT)),
            (9, None),
        ] {
            let joined = hub.join(agent("a1"), Some(after));
            assert_eq!(joined.at, recent + 10);
            assert_eq!(
                joined.replay.as_ref().map(VecDeque::len),
                expected,
                "after {after}"
            );
        }
        assert_eq!(hub.watchers(), 0, "dropping leaves the hub");
    }

    #[tokio::test]
    async fn watches_end_with_their_definition() {
        let hub = hub();
        let mut joined = hub.join(agent("a1"), None);
        let key = "/apiextensions.k8s.io/customresourcedefinitions/-/tasks.stoa.dev";
        dispatch(&hub, key, 1..=1, true);
        assert_eq!(hub.watchers(), 1);
        dispatch(&hub, key, 2..=2, false);
        assert_eq!(next(&mut joined).await, Err(Cut::Resume));
    }
}

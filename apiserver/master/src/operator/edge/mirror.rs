//! `Mirror`: follows the objects of the cluster while anybody asks for them, for all requests together.
//!
//! Everything is read from this server's own state, so a page that is polled costs the leader nothing.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use client::{Backoff, Change, Follow, Objects};
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use kube::{Api, Client};
use manifests::kinds::{Agent, Framework, Offer, Reservation, ResourcePool, Task};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep, timeout};

use super::page::Pages;
use super::stream::News;
use crate::callers::Caller;
use crate::operator::board::{Board, KINDS, Kept, key};
use crate::operator::refusal::Refusal;
use crate::operator::sight::Sight;

/// Events that a subscriber may be behind. One that is further behind is cut.
const BACKLOG: usize = 16_384;

/// Objects are followed for this long after the last request. Tools poll once a minute.
const IDLE: Duration = Duration::from_secs(300);

/// How often somebody looks whether the mirror is idle.
const LOOK: Duration = Duration::from_secs(5);

/// How long a request waits for the first list.
const FIRST: Duration = Duration::from_secs(30);

/// How long a request waits to see its own change. It is written all the same.
const OWN: Duration = Duration::from_secs(2);

/// The cluster as this server sees it. Clones share it.
#[derive(Clone, Debug)]
pub struct Mirror(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    state: Mutex<State>,
    /// By kind, the version up to which it is known; 0 until its first list is complete.
    seen: watch::Sender<[u64; KINDS.len()]>,
    /// Made for the first listener: the room for its backlog is taken at once.
    news: OnceLock<broadcast::Sender<Arc<News>>>,
    pages: Pages,
}

#[derive(Debug)]
struct State {
    board: Board,
    /// True while objects are followed.
    follows: bool,
    /// When somebody last asked.
    asked: Instant,
}

impl Default for Mirror {
    fn default() -> Self {
        let state = State {
            board: Board::default(),
            follows: false,
            asked: Instant::now(),
        };
        Self(Arc::new(Inner {
            state: Mutex::new(state),
            seen: watch::Sender::new([0; KINDS.len()]),
            news: OnceLock::new(),
            pages: Pages::default(),
        }))
    }
}

impl Mirror {
    /// What the caller may list of the cluster.
    ///
    /// # Errors
    /// 503 while it is not known yet.
    pub(crate) async fn visible(&self, client: &Client, caller: &Caller) -> Result<Board, Refusal> {
        let board = self.board(client).await?;
        Ok(listable(&board, caller).filter(&board))
    }

    /// The whole cluster as it is now: for planning changes, never for a response.
    ///
    /// # Errors
    /// 503 while it is not known yet.
    pub(super) async fn board(&self, client: &Client) -> Result<Board, Refusal> {
        self.ready(client).await?;
        Ok(self.lock().board.clone())
    }

    /// The cluster as it is now, and whatever happens after that.
    ///
    /// # Errors
    /// 503 while it is not known yet.
    pub(super) async fn listen(
        &self,
        client: &Client,
    ) -> Result<(Board, broadcast::Receiver<Arc<News>>), Refusal> {
        self.ready(client).await?;
        // Under the lock: no event is missed, and none is told that the board knows already.
        let state = self.lock();
        let news = self.0.news.get_or_init(|| broadcast::Sender::new(BACKLOG));
        Ok((state.board.clone(), news.subscribe()))
    }

    /// How many listen.
    pub(crate) fn listeners(&self) -> usize {
        self.0
            .news
            .get()
            .map_or(0, broadcast::Sender::receiver_count)
    }

    /// A page of what the caller may list. Concurrent callers with the same permissions share it.
    ///
    /// # Errors
    /// 503 while the cluster is not known yet, or too much is being sent.
    pub(crate) async fn page(
        &self,
        client: &Client,
        caller: &Caller,
        name: &str,
        write: impl FnOnce(&Board) -> Vec<u8> + Send + 'static,
    ) -> Result<Bytes, Refusal> {
        let sight = listable(&self.board(client).await?, caller);
        let name = format!("{name} {sight:?}");
        let board = || self.lock().board.clone();
        let write = move |board: &Board| write(&sight.filter(board));
        self.0.pages.get(name, board, write).await
    }

    /// A long answer for one client alone, from a board that it has.
    ///
    /// # Errors
    /// 503 while too much is being sent.
    pub(crate) async fn once(
        &self,
        board: Board,
        write: impl FnOnce(&Board) -> Vec<u8> + Send + 'static,
    ) -> Result<Bytes, Refusal> {
        self.0.pages.once(board, write).await
    }

    /// Waits until a change is seen that was written here, so that the next request finds it.
    pub(crate) async fn reach(&self, plural: &str, version: u64) {
        self.0.pages.clear();
        let Some(place) = KINDS.iter().position(|kind| *kind == plural) else {
            return;
        };
        let mut seen = self.0.seen.subscribe();
        let reached = seen.wait_for(|seen| seen[place] == 0 || seen[place] >= version);
        // Too late or never: the change is written, and is seen a little later.
        _ = timeout(OWN, reached).await;
        self.0.pages.clear();
    }

    async fn ready(&self, client: &Client) -> Result<(), Refusal> {
        self.wake(client);
        let mut seen = self.0.seen.subscribe();
        let complete = seen.wait_for(|seen| seen.iter().all(|version| *version > 0));
        match timeout(FIRST, complete).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Refusal::later(
                "This server has not read the cluster's state yet",
            )),
        }
    }

    /// Begins to follow, unless that is done already.
    fn wake(&self, client: &Client) {
        let mut state = self.lock();
        state.asked = Instant::now();
        if !std::mem::replace(&mut state.follows, true) {
            tokio::spawn(self.clone().run(client.clone()));
        }
    }

    /// Follows every kind until nobody has asked for a while.
    async fn run(self, client: Client) {
        let follow: [BoxFuture<'_, ()>; KINDS.len()] = [
            self.follow::<Framework>(&client).boxed(),
            self.follow::<Task>(&client).boxed(),
            self.follow::<Agent>(&client).boxed(),
            self.follow::<ResourcePool>(&client).boxed(),
            self.follow::<Offer>(&client).boxed(),
            self.follow::<Reservation>(&client).boxed(),
        ];
        tokio::select! {
            _ = join_all(follow) => {}
            () = self.idle() => {}
        }
    }

    /// Ends once nobody has asked for a while. What is known is forgotten then.
    async fn idle(&self) {
        loop {
            sleep(LOOK).await;
            self.0.pages.tidy();
            let mut state = self.lock();
            if self.listeners() == 0 && state.asked.elapsed() > IDLE {
                state.follows = false;
                state.board = Board::default();
                self.0.seen.send_replace([0; KINDS.len()]);
                return;
            }
        }
    }

    async fn follow<K: Kept>(&self, client: &Client) {
        let objects = Objects::all(Api::<K>::all(client.clone()));
        let mut follow = Follow::new(objects, Backoff::doubling(100, 5_000));
        let mut stale = BTreeSet::new();
        loop {
            match follow.next().await {
                Ok(change) => self.take::<K>(change, &mut stale),
                // The next call tries again, after a pause.
                Err(refused) => {
                    tracing::debug!(
                        kind = K::PLURAL,
                        error = client::chain(&refused),
                        "cannot follow"
                    );
                }
            }
        }
    }

    /// `stale`: what was known before the present list began, and is not in it so far.
    fn take<K: Kept>(&self, change: Change<K>, stale: &mut BTreeSet<(String, String)>) {
        let mut state = self.lock();
        match change {
            Change::Reset => *stale = K::shelf(&mut state.board).keys().cloned().collect(),
            Change::Item(object) => {
                let key = key(object.meta());
                stale.remove(&key);
                let version = version(object.meta().resource_version.as_deref());
                self.put::<K>(&mut state, &key, object.card());
                self.seen::<K>(version, false);
            }
            Change::Gone(object) => {
                let version = version(object.meta().resource_version.as_deref());
                self.put::<K>(&mut state, &key(object.meta()), None);
                self.seen::<K>(version, false);
            }
            Change::Synced(at) => {
                for key in std::mem::take(stale) {
                    self.put::<K>(&mut state, &key, None);
                }
                self.seen::<K>(version(Some(&at)).max(1), true);
            }
        }
    }

    fn put<K: Kept>(&self, state: &mut State, key: &(String, String), card: Option<K::Card>) {
        let namespace = key.0.clone();
        let heard = self.listeners() > 0;
        let event = state.board.put::<K>(key, card, heard);
        if let (Some(event), Some(news)) = (event, self.0.news.get()) {
            // Fails only if the last listener has just left.
            _ = news.send(Arc::new(News::new(K::PLURAL, namespace, event)));
        }
    }

    /// Notes how far a kind is known. Before its first list is complete, only that counts.
    fn seen<K: Kept>(&self, version: u64, complete: bool) {
        let place = KINDS.iter().position(|kind| *kind == K::PLURAL);
        self.0.seen.send_if_modified(|seen| {
            let Some(known) = place.and_then(|place| seen.get_mut(place)) else {
                return false;
            };
            let newer = version > *known && (complete || *known > 0);
            if newer {
                *known = version;
            }
            newer
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn listable(board: &Board, caller: &Caller) -> Sight {
    Sight::of(board, |plural, namespace| {
        caller.may("list", plural, (namespace, ""))
    })
}

fn version(text: Option<&str>) -> u64 {
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

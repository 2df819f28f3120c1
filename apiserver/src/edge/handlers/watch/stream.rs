//! The response body of a watch. Each poll produces the next chunk. This struct is all that an idle
//! watch keeps in memory.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::mem;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http_body::{Body, Frame};
use objects::status::StatusError;
use objects::{keys, object};
use store::{KvItem, ReplicatedStore, Revision, StoreView};
use tokio::time::{Instant, Sleep};

use super::encoder::{self, WatchEncoder};
use super::starting_point::{InitialEvents, StartedWatch};
use crate::ambient;
use crate::edge::flow_control::RequestPermit;
use crate::hub::{Event, HubSubscription, WatchCloseReason, WatchEventType, WatchFilter, WatchHub};
use crate::scope::ReadScope;

/// The time between bookmarks. It is much shorter than the kept history, so that an idle watcher's
/// revision never expires.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// How long before the deadline the last bookmark is sent.
const LAST_BOOKMARK_MARGIN: Duration = Duration::from_secs(2);

/// Bytes per chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// How many objects are processed before yielding to other tasks.
const BATCH: usize = 256;

/// An empty queue keeps capacity for this many events.
const IDLE_QUEUE_CAPACITY: usize = 16;

pub(super) enum WatchPhase {
    Starting(BoxFuture<'static, Result<StartedWatch, StatusError>>),
    State {
        subscription: HubSubscription,
        view: StoreView,
        /// Only the objects with these keys can match.
        candidates: Option<Arc<[Bytes]>>,
        last: Option<Bytes>,
    },
    Live {
        subscription: HubSubscription,
        pending: VecDeque<Arc<Event>>,
    },
    End,
}

pub(super) struct WatchBody {
    pub(super) store: ReplicatedStore,
    pub(super) hub: WatchHub,
    /// Every object sent must be within this scope, however it was found.
    pub(super) scope: ReadScope,
    pub(super) encoder: WatchEncoder,
    pub(super) bookmarks: bool,
    /// True if the client expects a bookmark at the end of the initial state.
    pub(super) bookmarks_initial_end: bool,
    pub(super) phase: WatchPhase,
    /// All events up to this revision have been sent or do not match this watch.
    pub(super) sent_revision: Revision,
    pub(super) next_bookmark: Instant,
    pub(super) deadline: Instant,
    /// Fires at the next bookmark or at the end.
    pub(super) timer: Option<Pin<Box<Sleep>>>,
    #[expect(dead_code, reason = "held until the watch ends")]
    pub(super) permit: RequestPermit,
}

impl Body for WatchBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut().poll_chunk(cx) {
            // Many events may not match this watch, so yield to other tasks in between.
            Poll::Ready(Some(chunk)) if chunk.is_empty() => {
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Poll::Ready(Some(chunk)) => Poll::Ready(Some(Ok(Frame::data(chunk)))),
            Poll::Ready(None) => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl WatchBody {
    /// Returns the next chunk of the body, which may be empty, or `None` when the watch is over.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        match mem::replace(&mut self.phase, WatchPhase::End) {
            WatchPhase::Starting(mut future) => match future.as_mut().poll(cx) {
                Poll::Pending => {
                    self.phase = WatchPhase::Starting(future);
                    Poll::Pending
                }
                Poll::Ready(Ok(begun)) => {
                    self.enter(begun);
                    Poll::Ready(Some(Bytes::new()))
                }
                Poll::Ready(Err(failure)) => Poll::Ready(Some(encoder::error(&failure))),
            },
            WatchPhase::State {
                subscription,
                view,
                candidates,
                last,
            } => Poll::Ready(Some(self.initial_state_chunk(
                subscription,
                (view, candidates),
                last,
            ))),
            WatchPhase::Live {
                subscription,
                pending,
            } => self.poll_live(subscription, pending, cx),
            WatchPhase::End => Poll::Ready(None),
        }
    }

    // Starting → State | Live
    fn enter(&mut self, begun: StartedWatch) {
        let StartedWatch {
            subscription,
            sent,
            start,
        } = begun;
        self.sent_revision = sent;
        self.phase = match start {
            InitialEvents::State(view, candidates) => WatchPhase::State {
                subscription,
                view,
                candidates,
                last: None,
            },
            InitialEvents::Live(pending) => WatchPhase::Live {
                subscription,
                pending,
            },
        };
    }

    // State → State | Live
    fn initial_state_chunk(
        &mut self,
        subscription: HubSubscription,
        (view, candidates): (StoreView, Option<Arc<[Bytes]>>),
        mut last: Option<Bytes>,
    ) -> Bytes {
        let filter = subscription.filter();
        let prefix = keys::list_prefix(&self.encoder.resource, filter.namespace.as_deref());
        let after = last.clone();
        let mut chunk = Vec::new();
        let mut seen = 0;
        for item in items_after(&view, (&prefix, candidates.as_deref()), after.as_ref()) {
            let item = self.hub.vault().open(item);
            seen += 1;
            if self.scope.contains(&item.key) && selects(filter, &item) {
                chunk.extend_from_slice(&self.encoder.encode(WatchEventType::Added, &item));
            }
            last = Some(item.key);
            if seen == BATCH || chunk.len() > CHUNK_BYTES {
                self.phase = WatchPhase::State {
                    view: view.clone(),
                    candidates: candidates.clone(),
                    subscription,
                    last,
                };
                return chunk.into();
            }
        }
        if self.bookmarks_initial_end {
            chunk.extend_from_slice(&self.encoder.bookmark(self.sent_revision, true));
        }
        let pending = VecDeque::new();
        self.phase = WatchPhase::Live {
            subscription,
            pending,
        };
        chunk.into()
    }

    // Live → Live | End
    fn poll_live(
        &mut self,
        mut subscription: HubSubscription,
        mut pending: VecDeque<Arc<Event>>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Bytes>> {
        if self.poll_timer(cx).is_ready() {
            let now = Instant::now();
            if now >= self.deadline {
                return Poll::Ready(None);
            }
            self.schedule_bookmark(now);
            self.timer = None;
            let chunk = self.bookmark_chunk(&mut subscription, &mut pending);
            self.phase = WatchPhase::Live {
                subscription,
                pending,
            };
            return Poll::Ready(Some(chunk));
        }
        if pending.is_empty() {
            match subscription.poll_take(cx, &mut pending) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(WatchCloseReason::Resume)) => return Poll::Ready(None),
                Poll::Ready(Err(WatchCloseReason::Expired)) => {
                    let current = self.store.view().revision();
                    let failure = StatusError::expired(self.sent_revision, current);
                    return Poll::Ready(Some(encoder::error(&failure)));
                }
                Poll::Pending => {
                    self.phase = WatchPhase::Live {
                        subscription,
                        pending,
                    };
                    return Poll::Pending;
                }
            }
        }
        let chunk = self.chunk(subscription.filter(), &mut pending);
        self.phase = WatchPhase::Live {
            subscription,
            pending,
        };
        Poll::Ready(Some(chunk))
    }

    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let wake = if self.bookmarks {
            self.deadline.min(self.next_bookmark)
        } else {
            self.deadline
        };
        let timer = self
            .timer
            .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(wake)));
        timer.as_mut().poll(cx)
    }

    /// Encodes as many pending events as fit in one chunk. If there is only one, its line is shared
    /// with other watchers, not copied.
    fn chunk(&mut self, filter: &WatchFilter, pending: &mut VecDeque<Arc<Event>>) -> Bytes {
        let mut first = Bytes::new();
        let mut more = Vec::new();
        while more.len() < CHUNK_BYTES
            && let Some(event) = pending.pop_front()
        {
            let line = self.line(filter, &event);
            if first.is_empty() {
                first = line;
                continue;
            }
            if more.is_empty() && !line.is_empty() {
                let all = (line.len() + 64) * (pending.len() + 1) + first.len();
                more.reserve(all.min(CHUNK_BYTES + first.len() + line.len()));
                more.extend_from_slice(&first);
            }
            more.extend_from_slice(&line);
        }
        if pending.is_empty() {
            pending.shrink_to(IDLE_QUEUE_CAPACITY);
        }
        if more.is_empty() { first } else { more.into() }
    }

    /// Encodes the pending events, followed by a bookmark.
    fn bookmark_chunk(
        &mut self,
        subscription: &mut HubSubscription,
        pending: &mut VecDeque<Arc<Event>>,
    ) -> Bytes {
        // Read before the queue: all events up to this revision are queued by now, or do not match
        // this watch.
        let reached = self.hub.dispatched_revision();
        subscription.take(pending);
        let mut chunk = Vec::new();
        while !pending.is_empty() {
            chunk.extend_from_slice(&self.chunk(subscription.filter(), pending));
        }
        self.sent_revision = self.sent_revision.max(reached);
        chunk.extend_from_slice(&self.encoder.bookmark(self.sent_revision, false));
        chunk.into()
    }

    /// Sets the time of the next bookmark, with some jitter, so that a thousand watches do not wake
    /// at once.
    pub(super) fn schedule_bookmark(&mut self, now: Instant) {
        let spread = Duration::from_millis(u64::try_from(ambient::seed() % 5_000).unwrap_or(0));
        let usual = now + BOOKMARK_INTERVAL - spread;
        let last = self
            .deadline
            .checked_sub(LAST_BOOKMARK_MARGIN)
            .filter(|&last| last > now);
        self.next_bookmark = last.map_or(usual, |last| usual.min(last));
    }

    /// Returns the line for an event; empty if it does not match this watch.
    fn line(&mut self, filter: &WatchFilter, event: &Event) -> Bytes {
        if event.revision() <= self.sent_revision {
            return Bytes::new();
        }
        self.sent_revision = event.revision();
        if !self.scope.contains(event.key()) {
            return Bytes::new();
        }
        let kind = event.kind_for(&filter.selector);
        kind.map_or_else(Bytes::new, |kind| self.encoder.event(event, kind))
    }
}

/// The objects of a view after a key: all with a prefix, or only those with certain keys.
fn items_after<'a>(
    view: &'a StoreView,
    (prefix, candidates): (&'a Bytes, Option<&'a [Bytes]>),
    after: Option<&'a Bytes>,
) -> impl Iterator<Item = KvItem> + use<'a> {
    let start = match after {
        Some(key) => Bound::Excluded(&key[..]),
        None => Bound::Included(&prefix[..]),
    };
    let all = candidates.is_none().then(|| {
        let items = view.range(start, Bound::Unbounded);
        items.take_while(|item| item.key.starts_with(prefix))
    });
    let some = candidates.map(|keys| {
        let first = after.map_or(0, |after| keys.partition_point(|key| key <= after));
        keys[first..].iter().filter_map(|key| view.get(key))
    });
    let (all, some) = (all.into_iter().flatten(), some.into_iter().flatten());
    all.chain(some)
}

fn selects(filter: &WatchFilter, item: &KvItem) -> bool {
    let selector = &filter.selector;
    selector.is_everything()
        || selector.may_match(object::stored_json(item)) && selector.matches(&object::decode(item))
}

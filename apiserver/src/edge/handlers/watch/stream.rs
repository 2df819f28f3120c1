//! The response body of a watch. Each poll produces the next chunk. This struct is all that an idle
//! watch keeps in memory.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Body, Frame};
use stoa_objects::status::StatusError;
use stoa_registry::read::ListCursor;
use stoa_store::{Compacted, ReplicatedStore, Revision};
use tokio::time::{Instant, Sleep};

use super::encoder::{self, WatchEncoder};
use super::starting_point::{InitialEvents, StartedWatch};
use crate::ambient;
use crate::flow_control::{RequestPermit, current};
use crate::hub::{Event, HubSubscription, WatchCloseReason, WatchEventType, WatchFilter, WatchHub};
use crate::scope::ReadScope;

/// The time between bookmarks. It is much shorter than the kept history, so that an idle watcher's
/// revision never expires.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);

/// How long before the deadline the last bookmark is sent.
const LAST_BOOKMARK_MARGIN: Duration = Duration::from_secs(2);

/// Bytes per chunk.
const CHUNK_BYTES: usize = 64 << 10;

/// An empty queue keeps capacity for this many events.
const IDLE_QUEUE_CAPACITY: usize = 16;

pub(super) enum WatchPhase {
    Starting(BoxFuture<'static, Result<StartedWatch, StatusError>>),
    State {
        subscription: HubSubscription,
        cursor: Box<ListCursor>,
    },
    History(HubSubscription),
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
                cursor,
            } => Poll::Ready(Some(self.initial_state_chunk(subscription, cursor))),
            WatchPhase::History(subscription) => {
                let chunk = self
                    .history_chunk(subscription)
                    .unwrap_or_else(|compacted| {
                        encoder::error(&StatusError::expired(self.sent_revision, compacted.oldest))
                    });
                Poll::Ready(Some(chunk))
            }
            WatchPhase::Live {
                subscription,
                pending,
            } => self.poll_live(subscription, pending, cx),
            WatchPhase::End => Poll::Ready(None),
        }
    }

    // Starting → State | History | Live
    fn enter(&mut self, begun: StartedWatch) {
        let StartedWatch {
            subscription,
            sent,
            start,
        } = begun;
        self.sent_revision = sent;
        self.phase = match start {
            InitialEvents::State(cursor) => WatchPhase::State {
                subscription,
                cursor,
            },
            InitialEvents::History => WatchPhase::History(subscription),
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
        mut cursor: Box<ListCursor>,
    ) -> Bytes {
        let Some(batch) = cursor.next() else {
            self.start_live(subscription);
            return if self.bookmarks_initial_end {
                self.encoder.bookmark(self.sent_revision, true)
            } else {
                Bytes::new()
            };
        };
        self.phase = WatchPhase::State {
            subscription,
            cursor,
        };
        let items = batch.iter().filter(|item| self.scope.contains(&item.key));
        let lines = items.map(|item| {
            let shown = self.scope.hidden.removed_from(item);
            self.encoder
                .encode(WatchEventType::Added, shown.as_ref().unwrap_or(item))
        });
        lines.collect::<Vec<_>>().concat().into()
    }

    // History → History | Live | End
    fn history_chunk(&mut self, subscription: HubSubscription) -> Result<Bytes, Compacted> {
        // The records are read again for each chunk, so that a slow reader keeps none in memory.
        let mut changes = self.store.changes(self.sent_revision)?;
        let records = changes.next_records().now_or_never().transpose()?;
        let filter = subscription.filter();
        let mut reached = changes.position();
        let mut chunk = Vec::new();
        let mut bytes = 0;
        for record in records
            .iter()
            .flatten()
            .filter(|it| filter.covers(it.key()))
        {
            let event = Event::new(self.hub.vault().open_change(record.change().into()));
            chunk.extend_from_slice(&self.line(filter, &event));
            bytes += event.bytes();
            if bytes > CHUNK_BYTES {
                reached = event.revision();
                current::set_large(true);
                break;
            }
        }
        self.sent_revision = reached;
        // The queue repeats what was sent beyond its start, and `line` skips that.
        if reached < subscription.at {
            self.phase = WatchPhase::History(subscription);
        } else {
            self.start_live(subscription)
        }
        Ok(chunk.into())
    }

    fn start_live(&mut self, subscription: HubSubscription) {
        current::set_large(false);
        let pending = VecDeque::new();
        self.phase = WatchPhase::Live {
            subscription,
            pending,
        };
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
            // A watch that is behind gets the revision of its last event.
            if pending.is_empty()
                && let Some(taken) = subscription.taken_revision()
            {
                self.sent_revision = self.sent_revision.max(taken);
            }
            let chunk = self.encoder.bookmark(self.sent_revision, false);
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
                // After a restart, the history starts at the last checkpoint. The client's revision
                // may be older, so without this bookmark it would have to list again.
                Poll::Ready(Err(WatchCloseReason::Shutdown(dispatched))) => {
                    let revision = self.sent_revision.max(dispatched);
                    let bookmark = || self.encoder.bookmark(revision, false);
                    return Poll::Ready(self.bookmarks.then(bookmark));
                }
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
        let Some(kind) = event.kind_for(&filter.selector) else {
            return Bytes::new();
        };
        match event
            .item(kind)
            .and_then(|item| self.scope.hidden.removed_from(item))
        {
            Some(shown) => self.encoder.encode(kind, &shown),
            None => self.encoder.event(event, kind),
        }
    }
}

//! The queue of one watch.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use super::event::Event;

/// How many events a watch may fall behind before it is closed.
pub(crate) const QUEUE_CAPACITY: usize = 1024;

/// Capacity that an empty queue keeps. Thousands of idle watches have one each.
const IDLE_CAPACITY: usize = 16;

/// Why a watch's queue was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchCloseReason {
    /// The watch was too slow, its resource is gone, or the server stops. The client should resume.
    Resume,
    /// This replica does not have the intervening changes. The client must relist.
    Expired,
}

/// The queue between the hub and one watcher.
#[derive(Debug, Default)]
pub(crate) struct WatchMailbox(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    events: VecDeque<Arc<Event>>,
    close_reason: Option<WatchCloseReason>,
    reader: Option<Waker>,
}

/// The queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MailboxFull;

impl WatchMailbox {
    /// Adds an event. Returns the waker of a waiting reader, which the caller must wake after all
    /// queues are filled.
    pub(super) fn push(&self, event: Arc<Event>) -> Result<Option<Waker>, MailboxFull> {
        let mut inner = self.lock();
        if inner.events.len() >= QUEUE_CAPACITY {
            return Err(MailboxFull);
        }
        inner.events.push_back(event);
        Ok(inner.reader.take())
    }

    /// Closes the queue. Its events are still delivered, and the first reason wins.
    pub(super) fn close(&self, reason: WatchCloseReason) -> Option<Waker> {
        let mut inner = self.lock();
        inner.close_reason.get_or_insert(reason);
        inner.reader.take()
    }

    /// Moves all events to the end of `into`.
    pub(super) fn take(&self, into: &mut VecDeque<Arc<Event>>) {
        self.lock().drain_into(into);
    }

    /// Moves the events to the end of `into`, at least one. `Err` if no more will come.
    pub(super) fn poll_take(
        &self,
        cx: &mut Context<'_>,
        into: &mut VecDeque<Arc<Event>>,
    ) -> Poll<Result<(), WatchCloseReason>> {
        let mut inner = self.lock();
        if !inner.events.is_empty() {
            inner.drain_into(into);
            return Poll::Ready(Ok(()));
        }
        if let Some(reason) = inner.close_reason {
            return Poll::Ready(Err(reason));
        }
        inner.reader = Some(cx.waker().clone());
        Poll::Pending
    }

    /// The queue stays consistent after a panic, because every update is a single call.
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn drain_into(&mut self, into: &mut VecDeque<Arc<Event>>) {
        into.append(&mut self.events);
        self.events.shrink_to(IDLE_CAPACITY);
    }
}

//! The queue of one watch.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use stoa_store::Revision;

use super::event::Event;
use crate::flow_control::ByteCharge;

/// How many events a watch may fall behind before it is closed.
pub(crate) const QUEUE_CAPACITY: usize = 1024;

/// Capacity that an empty queue keeps. Thousands of idle watches have one each.
const IDLE_CAPACITY: usize = 16;

/// A reader takes about this many bytes at once. They then no longer count towards its budget.
const TAKE_BYTES: usize = 64 << 10;

/// An event that counts once towards a flow's budget and once towards the total, however many queues hold it.
#[derive(Debug)]
pub(super) struct QueuedEvent {
    pub(super) event: Arc<Event>,
    pub(super) _own: ByteCharge,
    pub(super) _total: Option<Arc<ByteCharge>>,
}

/// Why a watch's queue was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchCloseReason {
    /// The watch was too slow, its resource is gone, or it started during a shutdown. The client should resume.
    Resume,
    /// The server stops. With its queue, the watch has all its events up to this revision.
    Shutdown(Revision),
    /// This replica does not have the intervening changes. The client must relist.
    Expired,
}

/// The queue between the hub and one watcher.
#[derive(Debug, Default)]
pub(crate) struct WatchMailbox(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    events: VecDeque<Arc<QueuedEvent>>,
    close_reason: Option<WatchCloseReason>,
    reader: Option<Waker>,
}

/// The queue is full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MailboxFull;

impl WatchMailbox {
    /// Adds an event. Returns the waker of a waiting reader, which the caller must wake after all
    /// queues are filled.
    pub(super) fn push(&self, event: Arc<QueuedEvent>) -> Result<Option<Waker>, MailboxFull> {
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

    /// Drops the events of a closed queue.
    pub(super) fn clear(&self) {
        let mut inner = self.lock();
        inner.events = VecDeque::new();
        // A bookmark at that revision would skip the dropped events.
        if matches!(inner.close_reason, Some(WatchCloseReason::Shutdown(_))) {
            inner.close_reason = Some(WatchCloseReason::Resume);
        }
    }

    pub(super) fn oldest_revision(&self) -> Option<Revision> {
        self.lock()
            .events
            .front()
            .map(|queued| queued.event.revision())
    }

    /// Returns true if the reader has taken every event so far, and has missed none.
    pub(super) fn is_up_to_date(&self) -> bool {
        let inner = self.lock();
        inner.events.is_empty() && inner.close_reason.is_none()
    }

    /// Moves some events to the end of `into`, at least one. `Err` if no more will come.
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
        let mut bytes = 0;
        while bytes < TAKE_BYTES
            && let Some(queued) = self.events.pop_front()
        {
            bytes += queued.event.bytes();
            into.push_back(Arc::clone(&queued.event));
        }
        if self.events.is_empty() {
            self.events.shrink_to(IDLE_CAPACITY);
        }
    }
}

//! Streaming response bodies. The sender never blocks: a reader that falls too far behind is
//! disconnected.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::body::MesosBody;

/// Per-record overhead counted against the limit. Without it, many tiny records would use more
/// memory than the limit allows.
const RECORD_OVERHEAD: usize = 64;

/// During a burst, the backlog may grow to `BURST_FACTOR` times the byte limit, for at most the
/// timeout divided by `BURST_FACTOR`. A burst occurs when a framework resubscribes: the statuses of
/// all its tasks are queued before it can read any.
const BURST_FACTOR: u32 = 8;

/// Backlog limits beyond which a reader is disconnected.
#[derive(Clone, Copy, Debug)]
pub struct RecordStreamLimits {
    /// Maximum bytes queued behind the record that is being sent. The queue may briefly grow to
    /// eight times this size, provided that the reader catches up within an eighth of `timeout`.
    pub bytes: usize,
    /// How long the reader may make no progress while records are queued.
    pub timeout: Duration,
}

impl Default for RecordStreamLimits {
    /// 8 MiB and 30 s.
    fn default() -> Self {
        Self {
            bytes: 8 << 20,
            timeout: Duration::from_secs(30),
        }
    }
}

/// The stream has no reader any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the stream is closed")]
pub struct RecordStreamClosed;

/// The sending end of a stream. All clones send to the same stream, which ends when the last clone
/// is dropped.
#[derive(Clone, Debug)]
pub struct RecordSender(Arc<RecordSenderGuard>);

#[derive(Debug)]
struct RecordSenderGuard(Arc<RecordPipe>);

/// The receiving end, owned by a response body.
#[derive(Debug)]
pub(crate) struct RecordReceiver(Arc<RecordPipe>);

/// State shared by both ends.
#[derive(Debug)]
pub(crate) struct RecordPipe {
    limits: RecordStreamLimits,
    queue: Mutex<RecordQueue>,
    /// Notified whenever the reader has emptied the queue.
    drained: Notify,
    /// Cancelled when the reader is gone.
    reader_gone: CancellationToken,
    /// Aborts the connection that carries the stream.
    abort: OnceLock<CancellationToken>,
}

#[derive(Debug, Default)]
struct RecordQueue {
    records: VecDeque<Bytes>,
    /// Total size of the queued records, including overhead.
    queued_bytes: usize,
    /// The time since which the backlog has exceeded the byte limit.
    behind_since: Option<Instant>,
    state: RecordStreamState,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RecordStreamState {
    #[default]
    Open,
    /// No more records are accepted. Queued ones are still sent.
    Ended,
    /// The reader is gone.
    Closed,
}

/// Creates a record stream. Returns the sender and the response body.
#[must_use]
pub fn record_stream(limits: RecordStreamLimits) -> (RecordSender, MesosBody) {
    let pipe = Arc::new(RecordPipe {
        limits,
        queue: Mutex::default(),
        drained: Notify::new(),
        reader_gone: CancellationToken::new(),
        abort: OnceLock::new(),
    });
    let receiver = RecordReceiver(Arc::clone(&pipe));
    (
        RecordSender(Arc::new(RecordSenderGuard(pipe))),
        MesosBody::stream(receiver),
    )
}

impl RecordSender {
    /// Queues a record to be sent as exactly one HTTP chunk. Never blocks. Empty records are
    /// skipped, because an empty chunk would end the response.
    ///
    /// # Errors
    /// [`RecordStreamClosed`] if the reader is gone or has just been disconnected for being too
    /// slow, or after [`RecordSender::close`].
    pub fn send(&self, record: Bytes) -> Result<(), RecordStreamClosed> {
        let pipe = &self.0.0;
        if record.is_empty() {
            return Ok(());
        }
        let mut queue = pipe.lock();
        if queue.state != RecordStreamState::Open {
            return Err(RecordStreamClosed);
        }
        if queue.is_reader_too_slow(&pipe.limits, Instant::now()) {
            drop(queue);
            pipe.abort();
            return Err(RecordStreamClosed);
        }
        queue.queued_bytes += accounted_size(&record);
        queue.records.push_back(record);
        let reader = queue.reader.take();
        drop(queue);
        wake(reader);
        Ok(())
    }

    /// Ends the stream after the queued records, even if other clones of this sender exist.
    pub fn close(&self) {
        self.0.0.end();
    }

    /// Waits until the connection has consumed all records or is closed. Call this between large
    /// batches so that a reader that keeps up is not disconnected.
    pub async fn drained(&self) {
        let pipe = &self.0.0;
        loop {
            let mut notified = std::pin::pin!(pipe.drained.notified());
            // Register before checking the queue, so that no notification is missed.
            notified.as_mut().enable();
            if pipe.lock().records.is_empty() {
                return;
            }
            notified.await;
        }
    }

    /// Waits until the client has disconnected, was dropped for being slow, or has read the whole
    /// stream.
    pub async fn closed(&self) {
        self.0.0.reader_gone.cancelled().await;
    }
}

impl Drop for RecordSenderGuard {
    fn drop(&mut self) {
        self.0.end();
    }
}

impl RecordPipe {
    /// Returns how long the reader may make no progress.
    pub(crate) fn timeout(&self) -> Duration {
        self.limits.timeout
    }

    /// Sets the token that aborts the stream's connection.
    pub(crate) fn set_connection(&self, connection: CancellationToken) {
        // A body is sent only once, so the token is still unset.
        let _first = self.abort.set(connection);
    }

    /// Ends the stream after the queued records.
    pub(crate) fn end(&self) {
        let mut queue = self.lock();
        if queue.state == RecordStreamState::Open {
            queue.state = RecordStreamState::Ended;
        }
        let reader = queue.reader.take();
        drop(queue);
        wake(reader);
    }

    /// Disconnects a reader that is too slow.
    fn abort(&self) {
        tracing::debug!("aborting a stream: the reader is too far behind");
        self.close();
        if let Some(connection) = self.abort.get() {
            connection.cancel();
        }
    }

    /// Frees the queued records and notifies the sender that the reader is gone.
    fn close(&self) {
        let mut queue = self.lock();
        queue.state = RecordStreamState::Closed;
        queue.queued_bytes = 0;
        let records = std::mem::take(&mut queue.records);
        let reader = queue.reader.take();
        drop(queue);
        drop(records);
        wake(reader);
        self.drained.notify_waiters();
        self.reader_gone.cancel();
    }

    fn lock(&self) -> MutexGuard<'_, RecordQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl RecordQueue {
    /// Returns true if the reader is too far behind, or has been behind for too long.
    fn is_reader_too_slow(&mut self, limits: &RecordStreamLimits, now: Instant) -> bool {
        // The backlog excludes the record at the front of the queue and the record being added. A
        // single large record does not mean that the reader is slow.
        let first = self.records.front().map_or(0, accounted_size);
        let backlog = self.queued_bytes - first;
        if backlog <= limits.bytes {
            self.behind_since = None;
            return false;
        }
        let since = *self.behind_since.get_or_insert(now);
        let grace = limits.timeout / BURST_FACTOR;
        backlog > limits.bytes.saturating_mul(BURST_FACTOR as usize) || now - since > grace
    }
}

impl RecordReceiver {
    pub(crate) fn pipe(&self) -> &Arc<RecordPipe> {
        &self.0
    }

    /// Polls for the next record. Yields `None` at the end of the stream.
    pub(crate) fn poll_next(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, RecordStreamClosed>>> {
        let mut queue = self.0.lock();
        let Some(record) = queue.records.pop_front() else {
            return match queue.state {
                RecordStreamState::Open => {
                    queue.reader = Some(cx.waker().clone());
                    Poll::Pending
                }
                RecordStreamState::Ended => Poll::Ready(None),
                // Return an error to abort the connection. Otherwise the client would see a normal
                // end of stream.
                RecordStreamState::Closed => Poll::Ready(Some(Err(RecordStreamClosed))),
            };
        };
        queue.queued_bytes -= accounted_size(&record);
        let is_last = queue.records.is_empty();
        drop(queue);
        if is_last {
            self.0.drained.notify_waiters();
        }
        Poll::Ready(Some(Ok(record)))
    }
}

impl Drop for RecordReceiver {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Wakes the connection task if it is waiting for a record.
fn wake(reader: Option<Waker>) {
    if let Some(reader) = reader {
        reader.wake();
    }
}

fn accounted_size(record: &Bytes) -> usize {
    record.len() + RECORD_OVERHEAD
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: RecordStreamLimits = RecordStreamLimits {
        bytes: 1000,
        timeout: Duration::from_secs(8),
    };

    /// Returns a queue with this many 100-byte records.
    fn queue(records: usize) -> RecordQueue {
        let record = Bytes::from(vec![b'x'; 100 - RECORD_OVERHEAD]);
        RecordQueue {
            records: VecDeque::from(vec![record; records]),
            queued_bytes: 100 * records,
            ..RecordQueue::default()
        }
    }

    #[test]
    fn a_burst_is_allowed_if_the_reader_catches_up() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        // Columns: queued records, time, whether the reader is disconnected.
        for steps in [
            &[(11, 0, false), (11, 60_000, false)][..],
            &[(12, 0, false), (81, 1000, false), (12, 1001, true)],
            &[(12, 0, false), (11, 900, false), (12, 1800, false)],
            &[(82, 0, true)],
        ] {
            let mut behind = None;
            for (records, ms, is_cut) in steps {
                let mut queue = queue(*records);
                queue.behind_since = behind;
                let found = queue.is_reader_too_slow(&LIMITS, at(*ms));
                assert_eq!(found, *is_cut, "{records} records after {ms} ms");
                behind = queue.behind_since;
            }
        }
    }

    #[test]
    fn one_record_may_be_of_any_size() {
        let mut queue = RecordQueue::default();
        let record = Bytes::from(vec![b'x'; 1 << 20]);
        queue.queued_bytes = accounted_size(&record);
        queue.records.push_back(record);
        assert!(!queue.is_reader_too_slow(&LIMITS, Instant::now()));
    }
}

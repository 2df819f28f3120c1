//! Per-connection state shared by the socket, the HTTP layer and the response body.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio_util::sync::CancellationToken;

use crate::edge::record_stream::RecordPipe;

/// The shared state of one connection.
#[derive(Debug)]
pub(crate) struct HttpConnectionState {
    /// How long the client may stall in the middle of a request or response. A streaming response
    /// uses its own timeout instead.
    timeout: Duration,
    /// A counter that is incremented at the start and end of each request. Its value is odd while a
    /// request is being handled, and an even number while the connection is idle.
    sequence: AtomicU64,
    abort: CancellationToken,
    stream: Mutex<Weak<RecordPipe>>,
}

/// Marks a request as in progress. Dropped when the response has been sent.
#[derive(Debug)]
pub(crate) struct ActiveRequestGuard(Arc<HttpConnectionState>);

impl HttpConnectionState {
    pub(crate) fn new(timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            timeout,
            sequence: AtomicU64::new(0),
            abort: CancellationToken::new(),
            stream: Mutex::default(),
        })
    }

    /// Marks the start of a request.
    pub(crate) fn start_request(self: &Arc<Self>) -> ActiveRequestGuard {
        self.sequence.fetch_add(1, Ordering::Relaxed);
        ActiveRequestGuard(Arc::clone(self))
    }

    /// Returns the sequence number if the connection is waiting for a request.
    pub(crate) fn idle_sequence(&self) -> Option<u64> {
        let sequence = self.sequence.load(Ordering::Relaxed);
        sequence.is_multiple_of(2).then_some(sequence)
    }

    /// Returns the stall timeout that currently applies.
    pub(crate) fn timeout(&self) -> Duration {
        let stream = self.lock().upgrade();
        stream.map_or(self.timeout, |pipe| pipe.timeout())
    }

    /// Records that the response has a fixed body.
    pub(crate) fn clear_stream(&self) {
        *self.lock() = Weak::new();
    }

    /// Records that the response is this stream.
    pub(crate) fn set_stream(&self, pipe: &Arc<RecordPipe>) {
        pipe.set_connection(self.abort.clone());
        *self.lock() = Arc::downgrade(pipe);
    }

    /// Ends the streaming response on this connection, if there is one.
    pub(crate) fn end_stream(&self) {
        let stream = self.lock().upgrade();
        if let Some(pipe) = stream {
            pipe.end();
        }
    }

    /// Returns the token that aborts the connection when cancelled.
    pub(crate) fn abort_token(&self) -> &CancellationToken {
        &self.abort
    }

    fn lock(&self) -> MutexGuard<'_, Weak<RecordPipe>> {
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ActiveRequestGuard {
    pub(crate) fn connection(&self) -> &HttpConnectionState {
        &self.0
    }
}

impl Drop for ActiveRequestGuard {
    fn drop(&mut self) {
        self.0.sequence.fetch_add(1, Ordering::Relaxed);
    }
}

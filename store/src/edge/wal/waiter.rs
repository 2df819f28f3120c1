//! Notifies waiters when the log is durable.

use std::io;

use openraft::storage::IOFlushed;
use tokio::sync::{oneshot, watch};

use crate::raft::Types;
use crate::wal::Position;

/// A caller that waits until all earlier records are durable.
pub(crate) enum DurabilityWaiter {
    /// Entries, up to this last one.
    Raft(IOFlushed<Types>, Position),
    Caller(oneshot::Sender<io::Result<()>>),
}

/// Sends the result to all waiters, and publishes the last durable entry.
pub(crate) fn complete(
    waiters: &mut Vec<DurabilityWaiter>,
    result: &io::Result<()>,
    durable: &watch::Sender<Position>,
) {
    let mut last = None;
    for waiter in waiters.drain(..) {
        let result = match result {
            Ok(()) => Ok(()),
            Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
        };
        match waiter {
            DurabilityWaiter::Raft(flushed, at) => {
                last = result.is_ok().then_some(at);
                flushed.io_completed(result);
            }
            // The caller may be gone. The write is durable regardless.
            DurabilityWaiter::Caller(done) => drop(done.send(result)),
        }
    }
    if let Some(last) = last {
        durable.send_replace(last);
    }
}

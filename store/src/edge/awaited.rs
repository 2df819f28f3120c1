//! Transactions that this replica forwarded to the leader. It learns their outcomes by applying
//! their entries, independently of the leader's response.

use std::collections::HashMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};

use tokio::sync::oneshot;

use crate::txn::TxnOutcome;

type OutcomeSender = oneshot::Sender<TxnOutcome>;

/// The waiting callers, by request id. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct AwaitedTxns(Arc<AwaitedTxnsInner>);

#[derive(Debug, Default)]
struct AwaitedTxnsInner {
    waiters: Mutex<HashMap<u128, OutcomeSender>>,
    /// Lets `apply` skip the lock when nobody waits.
    count: AtomicUsize,
}

impl AwaitedTxns {
    /// Waits for the outcome of this transaction. Replaces an earlier attempt under the same id.
    pub(crate) fn register(&self, id: u128) -> AwaitedOutcome {
        let (waiter, outcome) = oneshot::channel();
        self.with_waiters(|waiters| waiters.insert(id, waiter));
        AwaitedOutcome {
            awaited: self.clone(),
            id,
            outcome,
            received: false,
        }
    }

    /// True when nobody waits.
    pub(crate) fn is_empty(&self) -> bool {
        self.0.count.load(Ordering::Acquire) == 0
    }

    /// Removes and returns the waiter for this transaction, if any.
    pub(crate) fn take(&self, id: u128) -> Option<OutcomeSender> {
        if self.is_empty() {
            return None;
        }
        self.with_waiters(|waiters| waiters.remove(&id))
    }

    fn with_waiters<T>(&self, change: impl FnOnce(&mut HashMap<u128, OutcomeSender>) -> T) -> T {
        let mut waiters = self.lock();
        let changed = change(&mut waiters);
        self.0.count.store(waiters.len(), Ordering::Release);
        changed
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u128, OutcomeSender>> {
        self.0
            .waiters
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

/// A future that resolves once this replica has applied the transaction. Never resolves if a later
/// attempt has replaced this one.
#[derive(Debug)]
pub(crate) struct AwaitedOutcome {
    awaited: AwaitedTxns,
    id: u128,
    outcome: oneshot::Receiver<TxnOutcome>,
    /// True once the outcome was received.
    received: bool,
}

impl Future for AwaitedOutcome {
    type Output = TxnOutcome;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<TxnOutcome> {
        match Pin::new(&mut self.outcome).poll(context) {
            Poll::Ready(Ok(outcome)) => {
                self.received = true;
                Poll::Ready(outcome)
            }
            // A later attempt replaced this one.
            Poll::Ready(Err(_)) | Poll::Pending => Poll::Pending,
        }
    }
}

impl Drop for AwaitedOutcome {
    fn drop(&mut self) {
        if self.received {
            return;
        }
        self.outcome.close();
        // Keep the sender of a later attempt, which is not closed.
        self.awaited.with_waiters(|waiters| {
            if waiters.get(&self.id).is_some_and(OutcomeSender::is_closed) {
                waiters.remove(&self.id);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn outcome(revision: u64) -> TxnOutcome {
        TxnOutcome::Applied {
            revision,
            revisions: vec![],
        }
    }

    #[test]
    fn waiters_are_notified_and_removed() {
        let awaited = AwaitedTxns::default();
        assert!(awaited.take(7).is_none());
        let mut first = awaited.register(7);
        let given_up = awaited.register(8);
        assert!((&mut first).now_or_never().is_none());
        drop(given_up);
        assert!(awaited.take(8).is_none());
        awaited.take(7).unwrap().send(outcome(3)).unwrap();
        assert_eq!(first.now_or_never(), Some(outcome(3)));
        assert!(awaited.lock().is_empty());
    }

    #[test]
    fn the_latest_attempt_is_notified() {
        let awaited = AwaitedTxns::default();
        let mut first = awaited.register(7);
        let second = awaited.register(7);
        assert!((&mut first).now_or_never().is_none());
        drop(first);
        awaited.take(7).unwrap().send(outcome(4)).unwrap();
        assert_eq!(second.now_or_never(), Some(outcome(4)));
    }
}

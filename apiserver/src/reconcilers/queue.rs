//! `ReconcilerQueue`: a reconciler's [`WorkQueue`], shared between its worker and what feeds it.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use stoa_client::WorkQueue;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// The queue of one reconciler.
#[derive(Debug, Default)]
pub(crate) struct ReconcilerQueue {
    work: Mutex<WorkQueue<String, Instant>>,
    marked: Notify,
}

impl ReconcilerQueue {
    pub(super) fn add(&self, key: impl Into<String>) {
        self.work().mark(key.into());
        self.marked.notify_one();
    }

    /// Adds a key after a second, without delaying the others. Only the worker may call this.
    pub(super) fn retry(&self, key: String) {
        self.work().postpone(key, Instant::now());
    }

    /// Removes the keys that are due. Waits while there are none.
    pub(super) async fn take(&self) -> BTreeSet<String> {
        loop {
            let keys = self.take_now();
            if !keys.is_empty() {
                return keys;
            }
            let retry_at = self.work().next_wake();
            match retry_at {
                Some(at) => timeout_at(at, self.marked.notified())
                    .await
                    .unwrap_or_default(),
                None => self.marked.notified().await,
            }
        }
    }

    pub(super) fn take_now(&self) -> BTreeSet<String> {
        self.work().take_due(Instant::now())
    }

    fn work(&self) -> MutexGuard<'_, WorkQueue<String, Instant>> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

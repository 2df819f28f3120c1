//! The work queue of a reconciler. It holds each key once, however often the object changes.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use tokio::sync::Notify;

/// The queue of one reconciler.
#[derive(Debug, Default)]
pub(crate) struct ReconcilerQueue {
    items: Mutex<BTreeSet<String>>,
    filled: Notify,
}

impl ReconcilerQueue {
    pub(super) fn add(&self, item: Cow<'_, str>) {
        let mut items = self.items.lock().unwrap_or_else(PoisonError::into_inner);
        if !items.contains(&*item) {
            items.insert(item.into_owned());
            self.filled.notify_one();
        }
    }

    /// Empties the queue. Waits while there is nothing in it.
    pub(super) async fn take(&self) -> BTreeSet<String> {
        loop {
            let items = self.take_now();
            if !items.is_empty() {
                return items;
            }
            self.filled.notified().await;
        }
    }

    pub(super) fn take_now(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.items.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn keys_are_deduplicated_and_no_wakeup_is_lost() {
        let queue = ReconcilerQueue::default();
        for item in ["b", "a", "b"] {
            queue.add(item.into());
        }
        assert_eq!(queue.take().await.into_iter().collect::<String>(), "ab");
        let mut next = std::pin::pin!(queue.take());
        assert!(futures::poll!(next.as_mut()).is_pending());
        queue.add("c".into());
        assert_eq!(next.await.into_iter().collect::<String>(), "c");
    }
}

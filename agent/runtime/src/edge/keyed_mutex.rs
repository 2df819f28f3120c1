//! An async mutex per key, so that concurrent requests for the same resource are serialized.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::{Mutex as Turn, OwnedMutexGuard};

/// A map with one async mutex per key. Each mutex guards a value that one lock holder can leave for
/// the next holder.
#[derive(Debug, Default)]
pub struct KeyedMutex<T>(Mutex<BTreeMap<String, Arc<Turn<T>>>>);

impl<T: Default> KeyedMutex<T> {
    /// Locks `key` until the returned guard is dropped.
    pub async fn lock(&self, key: &str) -> OwnedMutexGuard<T> {
        let mutex = self.entry(key);
        mutex.lock_owned().await
    }

    fn entry(&self, key: &str) -> Arc<Turn<T>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // Drop the mutexes that are neither held nor awaited.
        locks.retain(|_, mutex| Arc::strong_count(mutex) > 1);
        Arc::clone(locks.entry(key.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn same_key_is_locked_exclusively() {
        let guards = KeyedMutex::<u32>::default();
        let mut first = guards.lock("a").await;
        *first = 7;
        assert!(guards.lock("b").now_or_never().is_some());
        let second = guards.lock("a");
        let mut second = std::pin::pin!(second);
        assert!(second.as_mut().now_or_never().is_none());
        drop(first);
        assert_eq!(*second.await, 7);
    }
}

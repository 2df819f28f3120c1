//! Locks that exist only while they are used.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OwnedMutexGuard;

type SharedLock = Arc<tokio::sync::Mutex<()>>;

/// A first-in, first-out lock for each key.
#[derive(Debug, Default)]
pub(super) struct KeyedLocks<K>(Mutex<KeyedLockTable<K>>);

#[derive(Debug, Default)]
struct KeyedLockTable<K> {
    locks: BTreeMap<K, SharedLock>,
    /// The number of locks after the unused ones were last dropped.
    used: usize,
}

/// A lock for each key, which users get in round-robin order: only the oldest request of each user
/// waits for the key itself.
#[derive(Debug, Default)]
pub(super) struct FairKeyLocks {
    by_user: KeyedLocks<(String, String)>,
    by_key: KeyedLocks<String>,
}

/// Releases the key when dropped.
#[derive(Debug)]
pub(super) struct FairKeyGuard {
    _held: [OwnedMutexGuard<()>; 2],
    /// Whether another request was there first.
    pub(super) has_waited: bool,
}

impl<K: Ord> KeyedLocks<K> {
    pub(super) fn get(&self, key: K) -> SharedLock {
        let mut table = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if table.locks.len() > 2 * table.used {
            table.locks.retain(|_, lock| Arc::strong_count(lock) > 1);
            table.used = table.locks.len();
        }
        Arc::clone(table.locks.entry(key).or_default())
    }
}

impl FairKeyLocks {
    pub(super) async fn lock(&self, key: &str, user: &str) -> FairKeyGuard {
        let own = self.by_user.get((key.to_owned(), user.to_owned()));
        let shared = self.by_key.get(key.to_owned());
        // The table and this request have one reference each.
        let has_waited = Arc::strong_count(&shared) > 2;
        let own = own.lock_owned().await;
        FairKeyGuard {
            _held: [shared.lock_owned().await, own],
            has_waited,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[tokio::test]
    async fn a_user_does_not_wait_for_the_queue_of_another() {
        let locks = FairKeyLocks::default();
        let first = locks.lock("k", "busy").await;
        assert!(!first.has_waited);
        let [mut second, mut other] = ["busy", "other"].map(|user| Box::pin(locks.lock("k", user)));
        assert!(poll!(&mut second).is_pending() && poll!(&mut other).is_pending());
        drop(first);
        assert!(poll!(&mut second).is_pending());
        assert!(other.await.has_waited);
        assert!(second.await.has_waited);
    }

    #[test]
    fn locks_are_exclusive_and_unused_ones_are_dropped() {
        let locks = KeyedLocks::default();
        let _held = locks.get(0).try_lock_owned().unwrap();
        (1..100).for_each(|key| drop(locks.get(key)));
        assert!(locks.get(0).try_lock().is_err());
        assert!(locks.0.lock().unwrap().locks.len() <= 3);
    }
}

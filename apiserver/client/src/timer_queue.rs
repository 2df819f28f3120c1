//! `TimerQueue`: keys in the order in which they become due. `KeyedTimers` adds an index to it, for
//! an owner that does not store each key's time itself.

use std::collections::{BTreeMap, BTreeSet};

/// Timers, each a time `T` and a key. A key may have several, at different times.
///
/// Timers with the same time fire in the order of their keys, so that decisions do not depend on
/// the order in which the timers were set.
#[derive(Clone, Debug)]
pub struct TimerQueue<K, T>(BTreeSet<(T, K)>);

impl<K, T> Default for TimerQueue<K, T> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<K: Ord, T: Ord + Copy> TimerQueue<K, T> {
    /// Adds a timer, unless the key already has one at this time.
    pub fn insert(&mut self, at: T, key: K) {
        self.0.insert((at, key));
    }

    /// Cancels the key's timer at this time, if there is one.
    pub fn remove(&mut self, at: T, key: K) {
        self.0.remove(&(at, key));
    }

    /// Removes the earliest timer and returns its key, if it is due.
    pub fn pop_due(&mut self, now: T) -> Option<K> {
        if self.next_wake()? > now {
            return None;
        }
        self.0.pop_first().map(|(_, key)| key)
    }

    /// Returns the earliest timer.
    #[must_use]
    pub fn first(&self) -> Option<&(T, K)> {
        self.0.first()
    }

    /// Returns the time of the earliest timer.
    #[must_use]
    pub fn next_wake(&self) -> Option<T> {
        self.0.first().map(|(at, _)| *at)
    }

    /// Returns the keys, earliest first.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(_, key)| key)
    }

    /// Whether there are no timers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A [`TimerQueue`] with at most one timer per key.
#[derive(Debug)]
pub struct KeyedTimers<K, T> {
    times: BTreeMap<K, T>,
    queue: TimerQueue<K, T>,
}

impl<K, T> Default for KeyedTimers<K, T> {
    fn default() -> Self {
        Self {
            times: BTreeMap::new(),
            queue: TimerQueue::default(),
        }
    }
}

impl<K: Ord + Clone, T: Ord + Copy> KeyedTimers<K, T> {
    /// Replaces the key's timer, or cancels it if `at` is `None`.
    pub fn set(&mut self, key: &K, at: Option<T>) {
        self.cancel(key);
        if let Some(at) = at {
            self.set_no_later_than(key.clone(), at);
        }
    }

    /// Sets the key's timer, unless it already has an earlier one.
    pub fn set_no_later_than(&mut self, key: K, at: T) {
        if self.times.get(&key).is_none_or(|known| at < *known) {
            self.cancel(&key);
            self.times.insert(key.clone(), at);
            self.queue.insert(at, key);
        }
    }

    /// Cancels the key's timer.
    pub fn cancel(&mut self, key: &K) {
        if let Some((key, at)) = self.times.remove_entry(key) {
            self.queue.remove(at, key);
        }
    }

    /// Removes the earliest timer and returns its key, if it is due.
    pub fn pop_due(&mut self, now: T) -> Option<K> {
        let key = self.queue.pop_due(now)?;
        self.times.remove(&key);
        Some(key)
    }

    /// Returns the time of the earliest timer.
    #[must_use]
    pub fn next_wake(&self) -> Option<T> {
        self.queue.next_wake()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timers_fire_by_time_and_then_by_key() {
        let mut timers = TimerQueue::default();
        for (ms, key) in [(7, "b"), (7, "a"), (5, "c"), (8, "c")] {
            timers.insert(ms, key);
        }

        let due: Vec<_> = std::iter::from_fn(|| timers.pop_due(7)).collect();
        assert_eq!(due, ["c", "a", "b"]);
        assert_eq!(timers.next_wake(), Some(8));
    }

    #[test]
    fn key_has_at_most_one_timer() {
        let mut timers = KeyedTimers::default();
        timers.set(&"a", Some(5));
        timers.set(&"b", Some(7));
        timers.set(&"a", Some(9));
        timers.set_no_later_than("b", 20);
        assert_eq!(timers.next_wake(), Some(7));
        assert_eq!(timers.pop_due(8), Some("b"));
        assert_eq!(timers.pop_due(8), None);

        timers.set(&"a", None);
        assert_eq!(timers.pop_due(100), None);
        assert!(timers.times.is_empty());
    }
}

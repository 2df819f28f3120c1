//! `TimerQueue`: keys in the order in which they become due. `KeyedTimers` adds an index to it, for
//! an owner that does not store each key's time itself.

use std::collections::{BTreeMap, BTreeSet};

use crate::time::UnixMillis;

/// Timers, each a time and a key. A key may have several, at different times.
///
/// Timers with the same time fire in the order of their keys, so that decisions do not depend on
/// the order in which the timers were set.
#[derive(Clone, Debug)]
pub(crate) struct TimerQueue<K>(BTreeSet<(UnixMillis, K)>);

impl<K> Default for TimerQueue<K> {
    fn default() -> Self {
        Self(BTreeSet::new())
    }
}

impl<K: Ord> TimerQueue<K> {
    /// Adds a timer, unless the key already has one at this time.
    pub(crate) fn insert(&mut self, at: UnixMillis, key: K) {
        self.0.insert((at, key));
    }

    /// Cancels the key's timer at this time, if there is one.
    pub(crate) fn remove(&mut self, at: UnixMillis, key: K) {
        self.0.remove(&(at, key));
    }

    /// Removes the earliest timer and returns its key, if it is due.
    pub(crate) fn pop_due(&mut self, now: UnixMillis) -> Option<K> {
        if self.next_wake()? > now {
            return None;
        }
        self.0.pop_first().map(|(_, key)| key)
    }

    /// Returns the earliest timer.
    pub(crate) fn first(&self) -> Option<&(UnixMillis, K)> {
        self.0.first()
    }

    /// Returns the time of the earliest timer.
    pub(crate) fn next_wake(&self) -> Option<UnixMillis> {
        self.0.first().map(|(at, _)| *at)
    }

    /// Returns the keys, earliest first.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.iter().map(|(_, key)| key)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A [`TimerQueue`] with at most one timer per key.
#[derive(Debug)]
pub(crate) struct KeyedTimers<K> {
    times: BTreeMap<K, UnixMillis>,
    queue: TimerQueue<K>,
}

impl<K> Default for KeyedTimers<K> {
    fn default() -> Self {
        Self {
            times: BTreeMap::new(),
            queue: TimerQueue::default(),
        }
    }
}

impl<K: Ord + Clone> KeyedTimers<K> {
    /// Replaces the key's timer, or cancels it if `at` is `None`.
    pub(crate) fn set(&mut self, key: &K, at: Option<UnixMillis>) {
        self.cancel(key);
        if let Some(at) = at {
            self.times.insert(key.clone(), at);
            self.queue.insert(at, key.clone());
        }
    }

    /// Sets the key's timer, unless it already has an earlier one.
    pub(crate) fn set_no_later_than(&mut self, key: &K, at: UnixMillis) {
        if self.times.get(key).is_none_or(|known| at < *known) {
            self.set(key, Some(at));
        }
    }

    pub(crate) fn cancel(&mut self, key: &K) {
        if let Some((key, at)) = self.times.remove_entry(key) {
            self.queue.remove(at, key);
        }
    }

    /// Removes the earliest timer and returns its key, if it is due.
    pub(crate) fn pop_due(&mut self, now: UnixMillis) -> Option<K> {
        let key = self.queue.pop_due(now)?;
        self.times.remove(&key);
        Some(key)
    }

    /// Returns the time of the earliest timer.
    pub(crate) fn next_wake(&self) -> Option<UnixMillis> {
        self.queue.next_wake()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> UnixMillis {
        UnixMillis::from_ms(ms)
    }

    #[test]
    fn timers_fire_by_time_and_then_by_key() {
        let mut timers = TimerQueue::default();
        for (ms, key) in [(7, "b"), (7, "a"), (5, "c"), (8, "c")] {
            timers.insert(at(ms), key);
        }

        let due: Vec<_> = std::iter::from_fn(|| timers.pop_due(at(7))).collect();
        assert_eq!(due, ["c", "a", "b"]);
        assert_eq!(timers.next_wake(), Some(at(8)));
    }

    #[test]
    fn key_has_at_most_one_timer() {
        let mut timers = KeyedTimers::default();
        timers.set(&"a", Some(at(5)));
        timers.set(&"b", Some(at(7)));
        timers.set(&"a", Some(at(9)));
        timers.set_no_later_than(&"b", at(20));
        assert_eq!(timers.next_wake(), Some(at(7)));
        assert_eq!(timers.pop_due(at(8)), Some("b"));
        assert_eq!(timers.pop_due(at(8)), None);

        timers.set(&"a", None);
        assert_eq!(timers.pop_due(at(100)), None);
        assert!(timers.times.is_empty());
    }
}

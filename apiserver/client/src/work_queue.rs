//! `WorkQueue`: the keys that a controller still has to reconcile.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Add;
use std::time::Duration;

use crate::timer_queue::KeyedTimers;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The keys `K` that a controller still has to reconcile, each once however often it is marked.
/// `T` is the instant of the controller's clock, which the queue never reads.
///
/// A key is held while its write is in flight, since reconciling it would only repeat that write.
/// A key that is marked meanwhile becomes due when it is released.
#[derive(Debug)]
pub struct WorkQueue<K, T> {
    /// None of them is held.
    due: BTreeSet<K>,
    held: BTreeMap<K, KeyHold>,
    timers: KeyedTimers<K, T>,
    retry_delay: Duration,
}

#[derive(Debug, Default)]
struct KeyHold {
    /// The number of releases that the key waits for.
    count: usize,
    is_marked: bool,
}

impl<K, T> Default for WorkQueue<K, T> {
    fn default() -> Self {
        Self::with_retry_delay(RETRY_DELAY)
    }
}

impl<K, T> WorkQueue<K, T> {
    /// Creates a queue with another retry delay than a second.
    #[must_use]
    pub fn with_retry_delay(retry_delay: Duration) -> Self {
        Self {
            due: BTreeSet::new(),
            held: BTreeMap::new(),
            timers: KeyedTimers::default(),
            retry_delay,
        }
    }
}

impl<K: Ord + Clone, T: Ord + Copy + Add<Duration, Output = T>> WorkQueue<K, T> {
    /// Marks a key for reconciliation.
    pub fn mark(&mut self, key: K) {
        if let Some(hold) = self.held.get_mut(&key) {
            hold.is_marked = true;
        } else {
            self.due.insert(key);
        }
    }

    /// Forgets the marks of a held key, because it is being reconciled now.
    pub fn unmark(&mut self, key: &K) {
        if let Some(hold) = self.held.get_mut(key) {
            hold.is_marked = false;
        }
    }

    /// Marks a key at this time, unless its timer is earlier.
    pub fn mark_at(&mut self, key: K, at: T) {
        self.timers.set_no_later_than(key, at);
    }

    /// Marks a key after the retry delay, unless its timer is earlier.
    pub fn postpone(&mut self, key: K, now: T) {
        self.mark_at(key, now + self.retry_delay);
    }

    /// Replaces the key's timer, or cancels it if `at` is `None`.
    pub fn set_timer(&mut self, key: &K, at: Option<T>) {
        self.timers.set(key, at);
    }

    /// Removes and returns the keys that are due.
    pub fn take_due(&mut self, now: T) -> BTreeSet<K> {
        while let Some(key) = self.timers.pop_due(now) {
            self.mark(key);
        }
        std::mem::take(&mut self.due)
    }

    /// Holds a key back until it has been released as often as it was held.
    pub fn hold(&mut self, key: K) {
        let is_marked = self.due.remove(&key);
        let hold = self.held.entry(key).or_default();
        hold.count += 1;
        hold.is_marked |= is_marked;
    }

    /// Ends one hold of a key.
    pub fn release(&mut self, key: &K) {
        let Some(hold) = self.held.get_mut(key) else {
            return;
        };
        hold.count -= 1;
        if hold.count == 0
            && let Some((key, hold)) = self.held.remove_entry(key)
            && hold.is_marked
        {
            self.due.insert(key);
        }
    }

    /// Releases a key, and postpones it unless its write has `succeeded`.
    pub fn write_completed(&mut self, key: &K, succeeded: bool, now: T) {
        self.release(key);
        if !succeeded {
            self.postpone(key.clone(), now);
        }
    }

    /// Returns the time of the earliest timer.
    #[must_use]
    pub fn next_wake(&self) -> Option<T> {
        self.timers.next_wake()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_millis(5);

    #[test]
    fn a_key_marked_during_a_write_waits_for_the_response() {
        let mut queue = WorkQueue::default();
        queue.mark("a");
        queue.hold("a");
        queue.mark("b");
        queue.mark("b");
        assert_eq!(queue.take_due(NOW), ["b"].into());
        assert_eq!(queue.take_due(NOW), [].into());

        queue.write_completed(&"a", true, NOW);
        assert_eq!(queue.take_due(NOW), ["a"].into());
    }

    #[test]
    fn a_rejected_write_is_retried_after_the_delay() {
        let mut queue = WorkQueue::default();
        queue.hold("a");
        queue.write_completed(&"a", false, NOW);
        assert_eq!(queue.next_wake(), Some(NOW + RETRY_DELAY));

        assert_eq!(queue.take_due(RETRY_DELAY), [].into());
        assert_eq!(queue.take_due(NOW + RETRY_DELAY), ["a"].into());
        assert_eq!(queue.next_wake(), None);
    }
}

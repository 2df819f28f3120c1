//! `WorkQueue`: the objects that a reconciler still has to process.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;

use crate::time::UnixMillis;
use crate::timer_queue::TimerQueue;

/// Default delay before an object whose write was rejected is retried.
const RETRY_DELAY: Span = Span::from_secs(1);

/// The objects that a reconciler still has to process.
///
/// An object is not processed while a write for it is in flight, since reconciling it would only
/// repeat that write. An object that is marked during the write becomes due when the response
/// arrives. If the write is rejected, the object is reconciled again after a delay, using the state
/// at that time.
#[derive(Debug)]
pub(crate) struct WorkQueue<T> {
    marked: BTreeSet<T>,
    /// Number of in-flight writes per object.
    in_flight: BTreeMap<T, usize>,
    delayed: TimerQueue<T>,
    retry_delay: Span,
}

impl<T: Ord + Clone> Default for WorkQueue<T> {
    fn default() -> Self {
        Self::with_retry_delay(RETRY_DELAY)
    }
}

impl<T: Ord + Clone> WorkQueue<T> {
    /// Creates a work queue with this retry delay.
    #[must_use]
    pub(crate) fn with_retry_delay(retry_delay: Span) -> Self {
        Self {
            marked: BTreeSet::new(),
            in_flight: BTreeMap::new(),
            delayed: TimerQueue::default(),
            retry_delay,
        }
    }

    /// Marks an object for reconciliation.
    pub(crate) fn mark(&mut self, key: T) {
        self.marked.insert(key);
    }

    /// Marks an object for reconciliation after the retry delay.
    pub(crate) fn postpone(&mut self, key: T, now: UnixMillis) {
        self.delayed.insert(now + self.retry_delay, key);
    }

    /// Marks an object for reconciliation at this time.
    pub(crate) fn mark_at(&mut self, key: T, at: UnixMillis) {
        self.delayed.insert(at, key);
    }

    /// Removes and returns the objects that are due.
    pub(crate) fn take_due(&mut self, now: UnixMillis) -> BTreeSet<T> {
        while let Some(key) = self.delayed.pop_due(now) {
            self.marked.insert(key);
        }
        let marked = std::mem::take(&mut self.marked);
        if self.in_flight.is_empty() {
            return marked;
        }
        let (held, free) = marked
            .into_iter()
            .partition(|key| self.in_flight.contains_key(key));
        self.marked = held;
        free
    }

    /// Records that a write for the object is in flight.
    pub(crate) fn write_started(&mut self, key: T) {
        *self.in_flight.entry(key).or_default() += 1;
    }

    /// Records that a write for the object completed. Schedules a retry unless it `succeeded`.
    pub(crate) fn write_completed(&mut self, key: &T, succeeded: bool, now: UnixMillis) {
        if let Some(count) = self.in_flight.get_mut(key) {
            *count -= 1;
            if *count == 0 {
                self.in_flight.remove(key);
            }
        }
        if !succeeded {
            self.postpone(key.clone(), now);
        }
    }

    /// Returns the time at which the next delayed object is due.
    #[must_use]
    pub(crate) fn next_wake(&self) -> Option<UnixMillis> {
        self.delayed.next_wake()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_marked_during_a_write_waits_for_the_response() {
        let mut work_queue = WorkQueue::default();
        work_queue.mark("a");
        work_queue.mark("b");
        assert_eq!(work_queue.take_due(UnixMillis::EPOCH).len(), 2);
        work_queue.write_started("a");
        work_queue.mark("a");
        work_queue.mark("b");
        assert_eq!(work_queue.take_due(UnixMillis::EPOCH), ["b"].into());
        assert_eq!(work_queue.take_due(UnixMillis::EPOCH), [].into());
        work_queue.write_completed(&"a", true, UnixMillis::EPOCH);
        assert_eq!(work_queue.take_due(UnixMillis::EPOCH), ["a"].into());
    }

    #[test]
    fn rejected_write_is_retried_after_the_delay() {
        let mut work_queue = WorkQueue::default();
        work_queue.write_started("a");
        work_queue.write_completed(&"a", false, UnixMillis::from_ms(5));
        assert_eq!(
            work_queue.next_wake(),
            Some(UnixMillis::from_ms(5) + RETRY_DELAY)
        );
        assert_eq!(
            work_queue.take_due(UnixMillis::from_ms(4) + RETRY_DELAY),
            [].into()
        );
        assert_eq!(
            work_queue.take_due(UnixMillis::from_ms(5) + RETRY_DELAY),
            ["a"].into()
        );
        assert_eq!(work_queue.next_wake(), None);
    }
}

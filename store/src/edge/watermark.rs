//! Waits for a monotonic counter, such as the revision or applied index, to reach a value. Each
//! waiter is woken once, at its own value. With a thousand writers in flight, waking all of them on
//! every batch would cost more than the writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

/// A monotonically increasing level that tasks can wait for.
#[derive(Debug, Default)]
pub(crate) struct Watermark {
    level: AtomicU64,
    waiting: Mutex<WatermarkWaiters>,
}

#[derive(Debug, Default)]
struct WatermarkWaiters {
    next: u64,
    /// The waiters, by level and then in order of arrival.
    queue: BTreeMap<(u64, u64), oneshot::Sender<()>>,
}

impl Watermark {
    /// Waits until the level is reached. False after `limit`.
    pub(crate) async fn wait_for(&self, level: u64, limit: Duration) -> bool {
        let Some((key, wait)) = self.enqueue(level) else {
            return true;
        };
        let _leave = DequeueOnDrop {
            watermark: self,
            key,
        };
        matches!(tokio::time::timeout(limit, wait).await, Ok(Ok(())))
    }

    /// Raises the level, and wakes the waiters that have reached theirs.
    pub(crate) fn raise(&self, level: u64) {
        let mut waiting = self.lock();
        self.level.fetch_max(level, Ordering::Release);
        while let Some(first) = waiting.queue.first_entry() {
            if first.key().0 > level {
                return;
            }
            // The waiter may have given up.
            first.remove().send(()).ok();
        }
    }

    /// Joins the queue; none when the level is reached already.
    fn enqueue(&self, level: u64) -> Option<((u64, u64), oneshot::Receiver<()>)> {
        if self.level.load(Ordering::Acquire) >= level {
            return None;
        }
        let mut waiting = self.lock();
        // Checked again, under the lock that raising takes.
        if self.level.load(Ordering::Acquire) >= level {
            return None;
        }
        let (woken, wait) = oneshot::channel();
        let location = (level, waiting.next);
        waiting.next += 1;
        waiting.queue.insert(location, woken);
        Some((location, wait))
    }

    fn lock(&self) -> MutexGuard<'_, WatermarkWaiters> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the waiter from the queue on drop.
struct DequeueOnDrop<'a> {
    watermark: &'a Watermark,
    key: (u64, u64),
}

impl Drop for DequeueOnDrop<'_> {
    fn drop(&mut self) {
        self.watermark.lock().queue.remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(30);

    #[tokio::test(start_paused = true)]
    async fn waiters_are_woken_at_their_level_and_leave_nothing_behind() {
        let gate = Watermark::default();
        gate.raise(2);
        assert!(gate.wait_for(2, Duration::ZERO).await);
        assert!(!gate.wait_for(3, Duration::from_millis(1)).await);
        let low = gate.wait_for(3, LONG);
        let high = gate.wait_for(9, LONG);
        let raise = async {
            gate.raise(5);
            assert_eq!(gate.lock().queue.len(), 1);
            gate.raise(9);
        };
        assert_eq!(tokio::join!(low, high, raise), (true, true, ()));
        assert!(gate.lock().queue.is_empty());
        // A lower level changes nothing and wakes nobody.
        gate.raise(1);
        assert!(gate.wait_for(9, Duration::ZERO).await);
    }
}

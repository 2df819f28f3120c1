//! Pins the log while followers receive a snapshot. They need the entries after it next. If those
//! were purged meanwhile, they would need another snapshot, indefinitely.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// How long the pin outlives the snapshot transfer. After that, Raft itself keeps the entries that
/// it is sending until the stream breaks.
const GRACE: Duration = Duration::from_secs(5);

/// The pinned part of the log. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogPins(Arc<Mutex<LogPinTable>>);

#[derive(Debug, Default)]
struct LogPinTable {
    next: u64,
    pins: BTreeMap<u64, LogPin>,
}

#[derive(Debug)]
struct LogPin {
    /// The last entry that is in the snapshot.
    upto: u64,
    /// When the pin expires. Set once the snapshot has arrived.
    expires_at: Option<Instant>,
}

/// A guard for a snapshot that is being sent.
#[derive(Debug)]
pub(crate) struct LogPinGuard {
    pins: LogPins,
    number: u64,
}

impl LogPins {
    /// Pins the entries after `upto` until the guard is dropped, or until shortly after the
    /// snapshot has arrived.
    pub(crate) fn pin(&self, upto: u64) -> LogPinGuard {
        let mut table = self.table();
        let number = table.next;
        table.next += 1;
        table.pins.insert(
            number,
            LogPin {
                upto,
                expires_at: None,
            },
        );
        LogPinGuard {
            pins: self.clone(),
            number,
        }
    }

    /// Returns the last entry that is not pinned, or `None` if there are no pins.
    pub(crate) fn last_unpinned(&self, now: Instant) -> Option<u64> {
        let pins = &mut self.table().pins;
        pins.retain(|_, hold| hold.expires_at.is_none_or(|ends| now < ends));
        pins.values().map(|hold| hold.upto).min()
    }

    fn table(&self) -> MutexGuard<'_, LogPinTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogPinGuard {
    /// Records that the follower has the snapshot and will receive the following entries next.
    pub(crate) fn mark_delivered(self, now: Instant) {
        if let Some(hold) = self.pins.table().pins.get_mut(&self.number) {
            hold.expires_at = Some(now + GRACE);
        }
    }
}

impl Drop for LogPinGuard {
    fn drop(&mut self) {
        let pins = &mut self.pins.table().pins;
        if pins
            .get(&self.number)
            .is_some_and(|hold| hold.expires_at.is_none())
        {
            pins.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_stay_pinned_until_shortly_after_the_snapshot() {
        let holds = LogPins::default();
        let now = Instant::now();
        assert_eq!(holds.last_unpinned(now), None);
        let late = holds.pin(20);
        let early = holds.pin(10);
        assert_eq!(holds.last_unpinned(now), Some(10));
        early.mark_delivered(now);
        assert_eq!(holds.last_unpinned(now), Some(10), "it is only just there");
        assert_eq!(holds.last_unpinned(now + GRACE), Some(20));
        drop(late);
        assert_eq!(
            holds.last_unpinned(now),
            None,
            "its successor has a newer one"
        );
    }
}

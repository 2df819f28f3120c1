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
    held: BTreeMap<u64, LogPin>,
}

#[derive(Debug)]
struct LogPin {
    /// The last entry that is in the snapshot.
    upto: u64,
    /// When the pin expires. Set once the snapshot has arrived.
    ends: Option<Instant>,
}

/// A guard for a snapshot that is being sent.
#[derive(Debug)]
pub(crate) struct LogPinGuard {
    holds: LogPins,
    number: u64,
}

impl LogPins {
    /// Pins the entries after `upto` until the guard is dropped, or until shortly after the
    /// snapshot has arrived.
    pub(crate) fn hold(&self, upto: u64) -> LogPinGuard {
        let mut table = self.table();
        let number = table.next;
        table.next += 1;
        table.held.insert(number, LogPin { upto, ends: None });
        LogPinGuard {
            holds: self.clone(),
            number,
        }
    }

    /// Returns the last entry that is not pinned, or `None` if there are no pins.
    pub(crate) fn free(&self, now: Instant) -> Option<u64> {
        let held = &mut self.table().held;
        held.retain(|_, hold| hold.ends.is_none_or(|ends| now < ends));
        held.values().map(|hold| hold.upto).min()
    }

    fn table(&self) -> MutexGuard<'_, LogPinTable> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LogPinGuard {
    /// Records that the follower has the snapshot and will receive the following entries next.
    pub(crate) fn arrived(self, now: Instant) {
        if let Some(hold) = self.holds.table().held.get_mut(&self.number) {
            hold.ends = Some(now + GRACE);
        }
    }
}

impl Drop for LogPinGuard {
    fn drop(&mut self) {
        let held = &mut self.holds.table().held;
        if held
            .get(&self.number)
            .is_some_and(|hold| hold.ends.is_none())
        {
            held.remove(&self.number);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_held_until_a_moment_after_the_snapshot() {
        let holds = LogPins::default();
        let now = Instant::now();
        assert_eq!(holds.free(now), None);
        let late = holds.hold(20);
        let early = holds.hold(10);
        assert_eq!(holds.free(now), Some(10));
        early.arrived(now);
        assert_eq!(holds.free(now), Some(10), "it is only just there");
        assert_eq!(holds.free(now + GRACE), Some(20));
        drop(late);
        assert_eq!(holds.free(now), None, "its successor has a newer one");
    }
}

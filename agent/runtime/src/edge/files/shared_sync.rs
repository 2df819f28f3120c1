//! One fsync for all threads that wait for it at the same time.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

/// Group commit for one file or directory. Syncs are numbered from 1.
#[derive(Debug, Default)]
pub(super) struct SharedSync {
    /// The number of the latest sync that has started.
    started: AtomicU64,
    /// The number of the latest sync that has succeeded. It is locked during a sync.
    succeeded: Mutex<u64>,
}

impl SharedSync {
    /// Returns once a sync that started after this call has succeeded. Calls `sync` unless another
    /// thread has done so.
    ///
    /// # Errors
    /// `sync` has failed in this thread.
    pub(super) fn run(&self, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        // A sync that is in progress may have missed the caller's write.
        self.run_after(self.started.load(Ordering::SeqCst), sync)
    }

    fn run_after(&self, too_early: u64, sync: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let mut succeeded = self
            .succeeded
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if *succeeded <= too_early {
            let number = self.started.fetch_add(1, Ordering::SeqCst) + 1;
            sync()?;
            *succeeded = number;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn writes_during_a_sync_share_the_next_one_that_succeeds() {
        let shared = SharedSync::default();
        let in_progress = Cell::new(0);
        let first = shared.run(|| {
            in_progress.set(shared.started.load(Ordering::SeqCst));
            Ok(())
        });
        first.unwrap();

        let failed = shared.run_after(in_progress.get(), || Err(io::ErrorKind::Other.into()));
        assert!(failed.is_err());
        let count = Cell::new(0);
        let sync = || {
            count.set(count.get() + 1);
            Ok(())
        };
        for _ in 0..3 {
            shared.run_after(in_progress.get(), sync).unwrap();
        }
        assert_eq!(count.get(), 1);

        shared.run(sync).unwrap();
        assert_eq!(count.get(), 2, "a later write needs its own");
    }
}

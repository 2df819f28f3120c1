//! The sync thread's loop, and the steps that make one batch durable and notify its waiters.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::{FAST_SYNC_MAX, GroupCommit, WalSyncState};
use crate::edge::wal::files::WalDisk;
use crate::edge::wal::waiter::{DurabilityWaiter, complete};
use crate::faults::{FailpointBehavior, Point};
use crate::wal::commit::{SegmentStorage, commit};
use crate::wal::writer::WalBatch;

/// How long the `Lie` failpoint delays a write that it has acknowledged. A crash shows the lie only
/// if the response reaches a client within this time, also on a busy host.
const LIE_DELAY: Duration = Duration::from_millis(150);

impl GroupCommit {
    fn sync_state(&self) -> MutexGuard<'_, WalSyncState> {
        self.sync_state
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn run(&self) {
        while self.wait_for_work() {
            self.sync(&mut self.sync_state());
        }
        if let Err(error) = self.write_final_mark(&mut self.sync_state()) {
            tracing::warn!(%error, "the log's end could not be marked; nothing is lost by it");
        }
    }

    /// Waits for work. False when the log is closed and nothing is left.
    fn wait_for_work(&self) -> bool {
        let mut inner = self.lock();
        loop {
            if inner.is_idle() {
                if inner.closed {
                    return false;
                }
            } else if !inner.inline_sync_pending || inner.closed {
                // The task that was to sync inline may have ended with its runtime.
                return true;
            }
            let woken = self.work.wait(inner);
            inner = woken.unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// Makes the pending records durable, if there are any.
    pub(super) fn sync(&self, sync_state: &mut WalSyncState) {
        let Some(healthy) = self.take_batch(sync_state) else {
            return;
        };
        let WalSyncState {
            disk,
            batch,
            waiters,
        } = sync_state;
        let awaited = waiters.len();
        let started = Instant::now();
        let result = healthy.and_then(|()| {
            self.metrics.log_syncing(started);
            let write = || self.write_batch(disk, batch, waiters);
            let written = catch_unwind(AssertUnwindSafe(write))
                .unwrap_or_else(|_| Err(io::Error::other("the log's writer panicked")));
            let bytes = batch.bytes.len() as u64;
            self.metrics.log_synced(started.elapsed(), bytes, awaited);
            written
        });
        self.finish(batch, waiters, result, started.elapsed() < FAST_SYNC_MAX);
    }

    /// Takes the pending records as a batch. Returns `None` if another thread took them first.
    fn take_batch(&self, sync_state: &mut WalSyncState) -> Option<io::Result<()>> {
        let mut inner = self.lock();
        if inner.is_idle() {
            return None;
        }
        inner.busy = true;
        std::mem::swap(&mut inner.waiting, &mut sync_state.waiters);
        sync_state.batch.clear();
        if !inner.writer.is_idle() {
            inner.write_delayed_vote();
            inner.writer.take_batch(&mut sync_state.batch);
        }
        Some(inner.check_not_failed())
    }

    fn write_batch(
        &self,
        disk: &mut WalDisk,
        batch: &WalBatch,
        waiters: &mut Vec<DurabilityWaiter>,
    ) -> io::Result<()> {
        if self.faults.hit(Point::WalWrite)? == FailpointBehavior::Lie {
            complete(waiters, &Ok(()), &self.durable);
            std::thread::sleep(LIE_DELAY);
        }
        commit(batch, disk)
    }

    fn finish(
        &self,
        batch: &WalBatch,
        waiters: &mut Vec<DurabilityWaiter>,
        result: io::Result<()>,
        quick: bool,
    ) {
        let result = result.map_err(|error| self.fail(error));
        complete(waiters, &result, &self.durable);
        let mut inner = self.lock();
        inner.busy = false;
        inner.fast_syncs = u32::from(quick) * inner.fast_syncs.saturating_add(1);
        if result.is_err() {
            return;
        }
        inner.writer.record_written(batch.number);
        let (_, used) = inner.writer.end();
        drop(inner);
        self.pool.record_used(used);
        if let Some(below) = batch.free_below {
            self.pool.retire(&self.files.take_below(below));
        }
    }

    /// Writes a final mark, so that the next start can distinguish corruption from a torn write.
    fn write_final_mark(
        &self,
        WalSyncState { disk, batch, .. }: &mut WalSyncState,
    ) -> io::Result<()> {
        let mut inner = self.lock();
        inner.check_not_failed()?;
        inner.writer.flush_commit();
        batch.clear();
        if !inner.writer.is_idle() {
            inner.writer.take_batch(batch);
        }
        let (seq, _) = inner.writer.end();
        drop(inner);
        commit(batch, disk)?;
        disk.sync(seq)
    }
}

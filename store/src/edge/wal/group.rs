//! Group commit: one thread fsyncs the log. Records that arrive during a sync are batched into the
//! next one.
//!
//! On a fast disk, a lone entry is synced by the thread that appended it, once that thread is idle,
//! because waking another thread and being woken by it takes as long as a sync.

mod batch_sync;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::edge::metrics::Metrics;
use crate::edge::wal::files::{SegmentFiles, WalDisk};
use crate::edge::wal::pool::{DiskSpaceClaim, LogSpace, SegmentPool};
use crate::edge::wal::waiter::DurabilityWaiter;
use crate::edge::wal::{OpenedWal, spawn_thread};
use crate::faults::{Faults, Point};
use crate::wal::writer::{PayloadSource, WalBatch, WalWriter};
use crate::wal::{Position, WalState, WalVote};

/// An appending thread syncs inline only if the last `FAST_SYNCS` syncs were all faster than this.
const FAST_SYNC_MAX: Duration = Duration::from_millis(1);
const FAST_SYNCS: u32 = 8;
/// The largest entry that is synced inline.
const LONE_BYTES_MAX: usize = 64 << 10;

/// Reports the first failed write or sync. Neither is retried, because the on-disk state is then
/// unknown.
pub(crate) type OnFault = Arc<dyn Fn(&io::Error) + Send + Sync>;

/// The group-commit log, shared by its callers and its sync thread.
pub(crate) struct GroupCommit {
    /// Held while a batch is made durable. Lock it before `inner`.
    sync_state: Mutex<WalSyncState>,
    inner: Mutex<Inner>,
    work: Condvar,
    files: Arc<SegmentFiles>,
    pool: Arc<SegmentPool>,
    faults: Faults,
    released: CancellationToken,
    /// This replica is the leader, so followers wait for its messages.
    is_leader: AtomicBool,
    /// The last durable entry, of those appended since the start.
    durable: watch::Sender<Position>,
    on_fault: OnFault,
    metrics: Metrics,
}

/// The disk, and the batch that is being written.
struct WalSyncState {
    disk: WalDisk,
    batch: WalBatch,
    waiters: Vec<DurabilityWaiter>,
}

struct Inner {
    writer: WalWriter,
    waiting: Vec<DurabilityWaiter>,
    /// A thread holds `sync_state`.
    busy: bool,
    /// The appending thread will sync the pending records itself, so the log's thread need not.
    inline_sync_pending: bool,
    /// Number of fast syncs since the last slow one.
    fast_syncs: u32,
    /// For fault injection: a vote that was acknowledged without being durable, and the number of
    /// batches to write before it.
    delayed_vote: Option<(WalVote, u8)>,
    failure: Option<String>,
    closed: bool,
}

impl GroupCommit {
    /// Takes the log and starts its threads. They end after `close`.
    pub(crate) fn start(
        opened: OpenedWal,
        on_fault: OnFault,
        metrics: Metrics,
    ) -> io::Result<Arc<Self>> {
        let OpenedWal { writer, disk, lock } = opened;
        let inner = Inner {
            writer,
            waiting: Vec::new(),
            busy: false,
            inline_sync_pending: false,
            fast_syncs: 0,
            delayed_vote: None,
            failure: None,
            closed: false,
        };
        let files = Arc::clone(&disk.files);
        let pool = Arc::clone(&disk.pool);
        let faults = disk.faults.clone();
        let sync_state = WalSyncState {
            disk,
            batch: WalBatch::default(),
            waiters: Vec::new(),
        };
        let group = Arc::new(Self {
            sync_state: Mutex::new(sync_state),
            inner: Mutex::new(inner),
            work: Condvar::new(),
            files,
            pool: Arc::clone(&pool),
            faults,
            released: CancellationToken::new(),
            is_leader: AtomicBool::new(true),
            durable: watch::Sender::default(),
            on_fault,
            metrics,
        });
        let preparer = spawn_thread("stoa-log-ahead", move || pool.run())?;
        let worker = Arc::clone(&group);
        spawn_thread("stoa-log-sync", move || {
            worker.run();
            preparer.join().ok();
            drop(lock);
            worker.released.cancel();
        })?;
        Ok(group)
    }

    /// Ends the threads once everything written is durable, or cannot become so for lack of space.
    pub(crate) fn close(&self) {
        self.lock().closed = true;
        self.pool.close();
        self.work.notify_all();
    }

    /// Waits until the log's directory is free after `close`.
    pub(crate) async fn closed(&self) {
        self.released.cancelled().await;
    }

    pub(crate) fn state(&self) -> WalState {
        let inner = self.lock();
        let mut state = inner.writer.state();
        state.vote = inner.delayed_vote.map(|(vote, _)| vote).or(state.vote);
        state
    }

    pub(crate) fn space(&self) -> watch::Receiver<LogSpace> {
        self.pool.space()
    }

    /// Sets leader mode, in which an entry is replicated before it is synced locally.
    pub(crate) fn set_leader_mode(&self, is_leader: bool) {
        self.is_leader.store(is_leader, Ordering::Relaxed);
    }

    pub(crate) fn durable(&self) -> watch::Receiver<Position> {
        self.durable.subscribe()
    }

    /// Releases disk space for other users.
    pub(crate) fn yield_space(&self, claim: DiskSpaceClaim) {
        self.pool.yield_space(claim);
    }

    pub(crate) fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Adds records to the next batch, and notifies the waiter when it is durable. An error stops
    /// the log.
    pub(crate) fn write(
        &self,
        waiter: Option<DurabilityWaiter>,
        write: impl FnOnce(&mut WalWriter) -> io::Result<()>,
    ) -> io::Result<()> {
        let inner = self.add(waiter, write)?;
        // A thread that is syncing, or is about to sync inline, checks again afterwards.
        let handled = inner.busy || inner.inline_sync_pending;
        drop(inner);
        if !handled {
            self.work.notify_one();
        }
        Ok(())
    }

    /// Like `write`, for a lone entry of `bytes` bytes. Must be called from a Tokio task, and syncs
    /// the entry on that runtime. A leader yields first, so that replication starts earlier.
    pub(crate) fn write_lone(
        self: &Arc<Self>,
        waiter: DurabilityWaiter,
        bytes: usize,
        write: impl FnOnce(&mut WalWriter) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut inner = self.lock();
        let idle = inner.is_idle() && !inner.busy && !inner.inline_sync_pending;
        // With the failpoint armed, the write may be acknowledged early and must finish on another
        // thread.
        let inline = idle && inner.fast_syncs >= FAST_SYNCS && bytes <= LONE_BYTES_MAX;
        if !inline || self.faults.is_armed(Point::WalWrite) {
            drop(inner);
            return self.write(Some(waiter), write);
        }
        inner.inline_sync_pending = true;
        drop(inner);
        let added = self.add(Some(waiter), write).map(drop);
        let group = Arc::clone(self);
        tokio::spawn(async move {
            if group.is_leader.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
            }
            group.sync_inline();
        });
        added
    }

    fn add(
        &self,
        waiter: Option<DurabilityWaiter>,
        write: impl FnOnce(&mut WalWriter) -> io::Result<()>,
    ) -> io::Result<MutexGuard<'_, Inner>> {
        let mut inner = self.lock();
        inner.check_writable()?;
        if let Err(error) = write(&mut inner.writer) {
            drop(inner);
            return Err(self.fail(error));
        }
        inner.waiting.extend(waiter);
        Ok(inner)
    }

    fn sync_inline(&self) {
        let mut inner = self.lock();
        inner.inline_sync_pending = false;
        // Starting a new segment may block until there is disk space.
        let inline = !inner.writer.seals_segment();
        drop(inner);
        if inline && let Ok(mut sync_state) = self.sync_state.try_lock() {
            self.sync(&mut sync_state);
        }
        // More may have arrived, or the log's thread relied on the inline sync.
        let has_more = !self.lock().is_idle();
        if has_more {
            self.work.notify_one();
        }
    }

    /// Notes the commit. The next batch writes it.
    pub(crate) fn note_commit(&self, committed: Position) {
        self.lock().writer.commit(committed);
    }

    /// Delays writing the vote until after the next batch. Only for fault injection.
    pub(crate) fn delay_vote(&self, vote: WalVote) {
        self.lock().delayed_vote = Some((vote, 1));
    }

    /// Stops the log with this error.
    pub(crate) fn fail(&self, error: io::Error) -> io::Error {
        let mut inner = self.lock();
        let first = inner.failure.replace(error.to_string()).is_none();
        let expected = inner.closed;
        drop(inner);
        if first && !expected {
            (self.on_fault)(&error);
        }
        error
    }

    pub(crate) fn find(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Vec<(Position, PayloadSource)> {
        self.lock().writer.find(from, to, bytes_max)
    }

    /// The last entry with more than `bytes` of log between it and the entry `at`.
    pub(crate) fn index_bytes_before(&self, at: u64, bytes: u64) -> Option<u64> {
        self.lock().writer.index_bytes_before(at, bytes)
    }

    /// The entry's payload. Blocks while it reads the disk.
    pub(crate) fn load(&self, at: Position, source: PayloadSource) -> io::Result<Bytes> {
        let location = match source {
            PayloadSource::Memory(payload) => return Ok(payload),
            PayloadSource::Disk(location) => location,
        };
        self.files.read(at, location).map_err(|error| {
            if self.lock().writer.holds(at, location) {
                error
            } else {
                let gone = format!("entry {} was purged while it was read", at.1);
                io::Error::new(io::ErrorKind::NotFound, gone)
            }
        })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        // A panic under the lock is a fault of this process. The log on disk is intact.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Inner {
    fn is_idle(&self) -> bool {
        self.writer.is_idle() && self.waiting.is_empty()
    }

    fn check_writable(&self) -> io::Result<()> {
        if self.closed {
            return Err(io::Error::other("the log is closed"));
        }
        self.check_not_failed()
    }

    fn check_not_failed(&self) -> io::Result<()> {
        match &self.failure {
            Some(fault) => Err(io::Error::other(format!(
                "the log is unusable after an earlier failure: {fault}"
            ))),
            None => Ok(()),
        }
    }

    /// Writes the vote that fault injection delayed, once it is due.
    fn write_delayed_vote(&mut self) {
        match &mut self.delayed_vote {
            Some((vote, 0)) => {
                self.writer.vote(*vote);
                self.delayed_vote = None;
            }
            Some((_, batches)) => *batches -= 1,
            None => {}
        }
    }
}

//! Preallocates log segments on a dedicated thread, by recycling purged ones or zero-filling new
//! ones. This is the only place where the log can hit a full disk. That is not fatal: it retries
//! until there is space.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use crate::edge::files::{self, is_full, sync_dir};
use crate::edge::wal::files::{named, open_segment};
use crate::edge::wal::{FRESH, SPARE, write_zeros};
use crate::faults::{Faults, Point};
use crate::wal;

/// Segments to keep ready: one is used while the next is created. On a full disk, they also hold
/// the writes that free space.
const READY: usize = 2;
/// Preallocation starts once 1/N of the current segment is used. A log that stays almost empty, as
/// in most tests, takes only one segment.
const WANTED_PART: u64 = 8;
/// Once 1/N is used, the next segment is created without throttling.
const HURRIED_PART: u64 = 2;
/// Purged segments kept for reuse, because purges come in bursts.
const SPARES: usize = 2;
/// Sleep after zero-filling or removing each part of a segment, as a multiple of the time it took.
/// This leaves the disk to the log's own syncs.
const RESTS: u32 = 3;
const REST_MAX: Duration = Duration::from_millis(50);
/// Polling interval on a full disk, since there is no notification when space is freed.
const RETRY: Duration = Duration::from_millis(500);

/// How much disk space the log has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogSpace {
    Ample,
    /// No new segments are made, but purged ones are enough for the log.
    Tight,
    /// The next segments could not be made. The present ones last for a while.
    Low,
    /// Nothing can be written until there is space.
    Exhausted,
}

/// Whether the log must leave the remaining disk space to a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskSpaceClaim {
    Nothing,
    /// The remaining space is needed later. The log may still create a segment that it needs to
    /// make progress, or it could not even write deletions.
    Later,
    /// The remaining space is needed now.
    Now,
}

/// Segments that are not in use.
#[derive(Debug)]
pub(crate) struct SegmentPool {
    dir: PathBuf,
    segment_bytes: u64,
    faults: Faults,
    stock: Mutex<SegmentPoolState>,
    changed: Condvar,
    space: watch::Sender<LogSpace>,
}

#[derive(Debug)]
struct SegmentPoolState {
    ready: VecDeque<(u64, Arc<File>)>,
    /// The number of the next segment to be made.
    next: u64,
    /// Purged segments, oldest first.
    retired: VecDeque<u64>,
    /// Purged segments under their spare names.
    spares: VecDeque<u64>,
    /// The log is really in use, so ready segments are worth their space.
    wanted: bool,
    /// The log will soon need the next segment.
    hurried: bool,
    /// The log is waiting for a segment.
    awaited: bool,
    /// While others need the space, purged segments are reused instead of removed.
    claim: DiskSpaceClaim,
    /// The last error of making a segment.
    failed: Option<io::Error>,
    /// Number of failed attempts.
    failures: u64,
    /// The pool is backing off after a failure.
    paused: bool,
    closed: bool,
}

enum SegmentJob {
    Retire(u64),
    Make(u64),
}

impl SegmentPool {
    /// The pool of a log whose last segment in use is `end`.
    pub(crate) fn open(
        dir: &Path,
        segment_bytes: u64,
        faults: Faults,
        end: u64,
        ready: &[u64],
    ) -> io::Result<Self> {
        let open = |seq: &u64| Ok((*seq, Arc::new(open_segment(dir, *seq)?)));
        let stock = SegmentPoolState {
            ready: ready.iter().map(open).collect::<io::Result<_>>()?,
            next: ready.last().unwrap_or(&end) + 1,
            retired: VecDeque::new(),
            spares: VecDeque::new(),
            wanted: false,
            hurried: false,
            awaited: false,
            claim: DiskSpaceClaim::Nothing,
            failed: None,
            failures: 0,
            paused: false,
            closed: false,
        };
        Ok(Self {
            dir: dir.to_owned(),
            segment_bytes,
            faults,
            stock: Mutex::new(stock),
            changed: Condvar::new(),
            space: watch::Sender::new(LogSpace::Ample),
        })
    }

    pub(crate) fn space(&self) -> watch::Receiver<LogSpace> {
        self.space.subscribe()
    }

    /// `bytes` of the current segment are used. Called after every sync, so it wakes the pool's
    /// thread only when that changes something.
    pub(crate) fn used(&self, bytes: u64) {
        let hurried = bytes >= self.segment_bytes / HURRIED_PART;
        let stock = self.lock();
        let wanted = stock.wanted || bytes >= self.segment_bytes / WANTED_PART;
        let is_new = (stock.wanted, stock.hurried) != (wanted, hurried);
        drop(stock);
        if is_new {
            self.change(|stock| (stock.wanted, stock.hurried) = (wanted, hurried));
        }
    }

    /// Takes purged segments back, oldest first.
    pub(crate) fn retire(&self, seqs: &[u64]) {
        self.change(|stock| {
            stock.retired.extend(seqs);
            stock.paused = false;
        });
    }

    /// Releases disk space for other users.
    pub(crate) fn leave(&self, claim: DiskSpaceClaim) {
        self.change(|stock| {
            stock.paused &= stock.claim == claim;
            stock.claim = claim;
        });
    }

    /// The segment with this number, which must be the next. Waits for space. Fails when the log is
    /// closed, or the segment cannot be made for another reason.
    pub(crate) fn take(&self, seq: u64) -> io::Result<Arc<File>> {
        self.change(|stock| {
            stock.awaited = stock.ready.is_empty();
            stock.paused &= !stock.awaited;
        });
        let mut stock = self.lock();
        let failures = stock.failures;
        loop {
            if let Some((ready, file)) = stock.ready.pop_front() {
                stock.awaited = false;
                drop(stock);
                self.change(|_| {});
                let expected = ready == seq;
                return expected.then_some(file).ok_or_else(|| {
                    io::Error::other(format!("{} is ready, not the next", wal::name(ready)))
                });
            }
            if stock.closed {
                return Err(io::Error::other("the log is closed"));
            }
            if let Some(error) = stock.failed.as_ref().filter(|error| !is_full(error))
                && stock.failures > failures
            {
                return Err(io::Error::new(error.kind(), error.to_string()));
            }
            stock = self.wait(stock);
        }
    }

    pub(crate) fn close(&self) {
        self.change(|stock| stock.closed = true);
    }

    /// Makes and removes segments until the pool is closed.
    pub(crate) fn run(&self) {
        while let Some(job) = self.next_job() {
            match job {
                SegmentJob::Retire(seq) => {
                    let began = Instant::now();
                    self.retired(seq, || self.retire_one(seq));
                    self.rest(began);
                }
                SegmentJob::Make(seq) => self.made(seq, || self.make_one(seq)),
            }
        }
    }

    fn next_job(&self) -> Option<SegmentJob> {
        let mut stock = self.lock();
        loop {
            if stock.closed {
                return None;
            }
            if let Some(job) = stock.job() {
                return Some(job);
            }
            if stock.paused {
                let waited = self.changed.wait_timeout(stock, RETRY);
                let (woken, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
                stock = woken;
                stock.paused &= !timeout.timed_out();
            } else {
                stock = self.wait(stock);
            }
        }
    }

    fn retired(&self, seq: u64, retire: impl FnOnce() -> io::Result<bool>) {
        let retired = guarded(retire);
        self.change(|stock| match retired {
            Ok(spare) => stock.spares.extend(spare.then_some(seq)),
            Err(error) => {
                tracing::warn!(%error, "a purged segment of the log cannot be removed");
                stock.retired.push_front(seq);
                stock.paused = true;
            }
        });
    }

    /// Removes the segment's name from the log first, and then its content. True when it became a
    /// spare.
    fn retire_one(&self, seq: u64) -> io::Result<bool> {
        self.faults.hit(Point::WalPurge)?;
        let spare = self.lock().spares.len() < SPARES;
        let path = self.dir.join(wal::name(seq));
        if spare {
            fs::rename(path, self.spare(seq)).map_err(named(seq))?;
        } else {
            fs::remove_file(path).map_err(named(seq))?;
        }
        sync_dir(&self.dir)?;
        Ok(spare)
    }

    fn made(&self, seq: u64, make: impl FnOnce() -> io::Result<File>) {
        let made = guarded(make);
        self.change(|stock| match made {
            Ok(file) => {
                stock.ready.push_back((seq, Arc::new(file)));
                stock.next = seq + 1;
                stock.failed = None;
            }
            Err(error) => {
                if stock.failed.is_none() && !stock.closed {
                    tracing::warn!(%error, "the next segment of the log cannot be made; it is tried again");
                }
                stock.failed = Some(error);
                stock.failures += 1;
                stock.paused = true;
            }
        });
    }

    fn make_one(&self, seq: u64) -> io::Result<File> {
        self.faults.hit(Point::WalSegment)?;
        let spare = self.lock().spares.pop_front();
        match spare {
            Some(spare) => {
                fs::rename(self.spare(spare), self.dir.join(wal::name(seq)))?;
                sync_dir(&self.dir)?;
            }
            None => {
                self.unclaimed()?;
                files::require(&self.dir, self.segment_bytes)?;
                make(&self.dir, seq, self.segment_bytes, &[], |file| {
                    self.throttle(file)
                })?;
            }
        }
        open_segment(&self.dir, seq)
    }

    fn throttle(&self, file: &File) -> io::Result<()> {
        if self.lock().closed {
            return Err(io::Error::other("the log is closed"));
        }
        self.unclaimed()?;
        if !self.hurries() {
            let began = Instant::now();
            file.sync_data()?;
            self.rest(began);
        }
        Ok(())
    }

    fn unclaimed(&self) -> io::Result<()> {
        let stock = self.lock();
        match stock.claim {
            DiskSpaceClaim::Nothing => Ok(()),
            DiskSpaceClaim::Later if stock.awaited && stock.ready.is_empty() => Ok(()),
            DiskSpaceClaim::Later | DiskSpaceClaim::Now => {
                let message = "the space that is left is kept for a checkpoint";
                Err(io::Error::new(io::ErrorKind::StorageFull, message))
            }
        }
    }

    /// Sleeps to leave the disk to the log's own syncs, unless a segment is urgent.
    fn rest(&self, began: Instant) {
        if !self.hurries() {
            std::thread::sleep((began.elapsed() * RESTS).min(REST_MAX));
        }
    }

    fn hurries(&self) -> bool {
        let stock = self.lock();
        stock.awaited || stock.failed.is_some() || stock.hurried && stock.ready.is_empty()
    }

    fn spare(&self, seq: u64) -> PathBuf {
        self.dir.join(format!("{SPARE}{seq:016x}"))
    }

    fn change(&self, change: impl FnOnce(&mut SegmentPoolState)) {
        let mut stock = self.lock();
        change(&mut stock);
        let space = stock.space();
        self.space
            .send_if_modified(|known| std::mem::replace(known, space) != space);
        drop(stock);
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, SegmentPoolState> {
        self.stock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(
        &self,
        stock: MutexGuard<'a, SegmentPoolState>,
    ) -> MutexGuard<'a, SegmentPoolState> {
        let woken = self.changed.wait(stock);
        woken.unwrap_or_else(PoisonError::into_inner)
    }
}

impl SegmentPoolState {
    fn job(&mut self) -> Option<SegmentJob> {
        if self.paused {
            return None;
        }
        if let Some(seq) = self.retired.pop_front() {
            return Some(SegmentJob::Retire(seq));
        }
        let needed = (self.wanted || self.awaited) && self.ready.len() < READY;
        needed.then_some(SegmentJob::Make(self.next))
    }

    fn space(&self) -> LogSpace {
        let fails = self.failed.is_some() && (self.awaited || self.ready.len() < READY);
        match (fails, self.awaited) {
            (true, true) => LogSpace::Exhausted,
            (true, false) => LogSpace::Low,
            (false, _) if self.claim != DiskSpaceClaim::Nothing => LogSpace::Tight,
            (false, _) => LogSpace::Ample,
        }
    }
}

/// Makes a segment that begins with `head`. It gets its name only when its content is durable.
pub(crate) fn make(
    dir: &Path,
    seq: u64,
    segment_bytes: u64,
    head: &[u8],
    breathe: impl Fn(&File) -> io::Result<()>,
) -> io::Result<()> {
    let path = dir.join(wal::name(seq));
    let fresh = path.with_extension(FRESH);
    let written = File::create(&fresh).and_then(|mut file| {
        file.write_all(head)?;
        write_zeros(&file, segment_bytes - head.len() as u64, || breathe(&file))?;
        file.sync_all()
    });
    if let Err(error) = written {
        // The partial file may be what fills the disk.
        fs::remove_file(&fresh).ok();
        return Err(named(seq)(error));
    }
    fs::rename(&fresh, path)?;
    sync_dir(dir)
}

/// Turns a panic into an error for the thread that waits for the result.
fn guarded<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| Err(io::Error::other("the log's preparer panicked")))
}

#[cfg(test)]
mod tests;

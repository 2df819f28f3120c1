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
use crate::edge::wal::files::{open_segment, with_segment_name};
use crate::edge::wal::{NEW_EXTENSION, SPARE_PREFIX, write_zeros};
use crate::faults::{Faults, Point};
use crate::wal;

/// Segments to keep ready: one is used while the next is created. On a full disk, they also hold
/// the writes that free space.
const READY_SEGMENTS: usize = 2;
/// Preallocation starts once 1/N of the current segment is used. A log that stays almost empty, as
/// in most tests, takes only one segment.
const PREALLOCATE_DIVISOR: u64 = 8;
/// Once 1/N is used, the next segment is created without throttling.
const URGENT_DIVISOR: u64 = 2;
/// Purged segments kept for reuse, because purges come in bursts.
const SPARES_MAX: usize = 2;
/// Sleep after zero-filling or removing each part of a segment, as a multiple of the time it took.
/// This leaves the disk to the log's own syncs.
const SLEEP_FACTOR: u32 = 3;
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// Polling interval on a full disk, since there is no notification when space is freed.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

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
    state: Mutex<SegmentPoolState>,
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
    preallocate: bool,
    /// The log will soon need the next segment.
    urgent: bool,
    /// The log is waiting for a segment.
    awaited: bool,
    /// While others need the space, purged segments are reused instead of removed.
    claim: DiskSpaceClaim,
    /// The last error of making a segment.
    last_error: Option<io::Error>,
    /// Number of failed attempts.
    failures: u64,
    /// The pool is backing off after a failure.
    backing_off: bool,
    closed: bool,
}

enum SegmentJob {
    Retire(u64),
    Create(u64),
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
        let state = SegmentPoolState {
            ready: ready.iter().map(open).collect::<io::Result<_>>()?,
            next: ready.last().unwrap_or(&end) + 1,
            retired: VecDeque::new(),
            spares: VecDeque::new(),
            preallocate: false,
            urgent: false,
            awaited: false,
            claim: DiskSpaceClaim::Nothing,
            last_error: None,
            failures: 0,
            backing_off: false,
            closed: false,
        };
        Ok(Self {
            dir: dir.to_owned(),
            segment_bytes,
            faults,
            state: Mutex::new(state),
            changed: Condvar::new(),
            space: watch::Sender::new(LogSpace::Ample),
        })
    }

    pub(crate) fn space(&self) -> watch::Receiver<LogSpace> {
        self.space.subscribe()
    }

    /// `bytes` of the current segment are used. Called after every sync, so it wakes the pool's
    /// thread only when that changes something.
    pub(crate) fn record_used(&self, bytes: u64) {
        let urgent = bytes >= self.segment_bytes / URGENT_DIVISOR;
        let state = self.lock();
        let preallocate = state.preallocate || bytes >= self.segment_bytes / PREALLOCATE_DIVISOR;
        let is_new = (state.preallocate, state.urgent) != (preallocate, urgent);
        drop(state);
        if is_new {
            self.update(|state| (state.preallocate, state.urgent) = (preallocate, urgent));
        }
    }

    /// Takes purged segments back, oldest first.
    pub(crate) fn retire(&self, seqs: &[u64]) {
        self.update(|state| {
            state.retired.extend(seqs);
            state.backing_off = false;
        });
    }

    /// Releases disk space for other users.
    pub(crate) fn yield_space(&self, claim: DiskSpaceClaim) {
        self.update(|state| {
            state.backing_off &= state.claim == claim;
            state.claim = claim;
        });
    }

    /// The segment with this number, which must be the next. Waits for space. Fails when the log is
    /// closed, or the segment cannot be made for another reason.
    pub(crate) fn take(&self, seq: u64) -> io::Result<Arc<File>> {
        self.update(|state| {
            state.awaited = state.ready.is_empty();
            state.backing_off &= !state.awaited;
        });
        let mut state = self.lock();
        let failures = state.failures;
        loop {
            if let Some((ready, file)) = state.ready.pop_front() {
                state.awaited = false;
                drop(state);
                self.update(|_| {});
                let expected = ready == seq;
                return expected.then_some(file).ok_or_else(|| {
                    io::Error::other(format!(
                        "the prepared segment {} is not the next one in sequence",
                        wal::name(ready)
                    ))
                });
            }
            if state.closed {
                return Err(io::Error::other("the log is closed"));
            }
            if let Some(error) = state.last_error.as_ref().filter(|error| !is_full(error))
                && state.failures > failures
            {
                return Err(io::Error::new(error.kind(), error.to_string()));
            }
            state = self.wait(state);
        }
    }

    pub(crate) fn close(&self) {
        self.update(|state| state.closed = true);
    }

    /// Makes and removes segments until the pool is closed.
    pub(crate) fn run(&self) {
        while let Some(job) = self.next_job() {
            match job {
                SegmentJob::Retire(seq) => {
                    let began = Instant::now();
                    self.run_retire(seq, || self.retire_one(seq));
                    self.sleep_after(began);
                }
                SegmentJob::Create(seq) => self.run_create(seq, || self.create_one(seq)),
            }
        }
    }

    fn next_job(&self) -> Option<SegmentJob> {
        let mut state = self.lock();
        loop {
            if state.closed {
                return None;
            }
            if let Some(job) = state.next_job() {
                return Some(job);
            }
            if state.backing_off {
                let waited = self.changed.wait_timeout(state, RETRY_INTERVAL);
                let (woken, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
                state = woken;
                state.backing_off &= !timeout.timed_out();
            } else {
                state = self.wait(state);
            }
        }
    }

    fn run_retire(&self, seq: u64, retire: impl FnOnce() -> io::Result<bool>) {
        let retired = catch_panic(retire);
        self.update(|state| match retired {
            Ok(spare) => state.spares.extend(spare.then_some(seq)),
            Err(error) => {
                tracing::warn!(%error, "a purged segment of the log cannot be removed");
                state.retired.push_front(seq);
                state.backing_off = true;
            }
        });
    }

    /// Removes the segment's name from the log first, and then its content. True when it became a
    /// spare.
    fn retire_one(&self, seq: u64) -> io::Result<bool> {
        self.faults.hit(Point::WalPurge)?;
        let spare = self.lock().spares.len() < SPARES_MAX;
        let path = self.dir.join(wal::name(seq));
        if spare {
            fs::rename(path, self.spare_path(seq)).map_err(with_segment_name(seq))?;
        } else {
            fs::remove_file(path).map_err(with_segment_name(seq))?;
        }
        sync_dir(&self.dir)?;
        Ok(spare)
    }

    fn run_create(&self, seq: u64, make: impl FnOnce() -> io::Result<File>) {
        let made = catch_panic(make);
        self.update(|state| match made {
            Ok(file) => {
                state.ready.push_back((seq, Arc::new(file)));
                state.next = seq + 1;
                state.last_error = None;
            }
            Err(error) => {
                if state.last_error.is_none() && !state.closed {
                    tracing::warn!(%error, "the next segment of the log cannot be made; it is tried again");
                }
                state.last_error = Some(error);
                state.failures += 1;
                state.backing_off = true;
            }
        });
    }

    fn create_one(&self, seq: u64) -> io::Result<File> {
        self.faults.hit(Point::WalSegment)?;
        let spare = self.lock().spares.pop_front();
        match spare {
            Some(spare) => {
                fs::rename(self.spare_path(spare), self.dir.join(wal::name(seq)))?;
                sync_dir(&self.dir)?;
            }
            None => {
                self.check_unclaimed()?;
                files::require_space(&self.dir, self.segment_bytes)?;
                create_segment(&self.dir, seq, self.segment_bytes, &[], |file| {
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
        self.check_unclaimed()?;
        if !self.is_urgent() {
            let began = Instant::now();
            file.sync_data()?;
            self.sleep_after(began);
        }
        Ok(())
    }

    fn check_unclaimed(&self) -> io::Result<()> {
        let state = self.lock();
        match state.claim {
            DiskSpaceClaim::Nothing => Ok(()),
            DiskSpaceClaim::Later if state.awaited && state.ready.is_empty() => Ok(()),
            DiskSpaceClaim::Later | DiskSpaceClaim::Now => {
                let message = "the space that is left is kept for a checkpoint";
                Err(io::Error::new(io::ErrorKind::StorageFull, message))
            }
        }
    }

    /// Sleeps to leave the disk to the log's own syncs, unless a segment is urgent.
    fn sleep_after(&self, began: Instant) {
        if !self.is_urgent() {
            std::thread::sleep((began.elapsed() * SLEEP_FACTOR).min(SLEEP_MAX));
        }
    }

    fn is_urgent(&self) -> bool {
        let state = self.lock();
        state.awaited || state.last_error.is_some() || state.urgent && state.ready.is_empty()
    }

    fn spare_path(&self, seq: u64) -> PathBuf {
        self.dir.join(format!("{SPARE_PREFIX}{seq:016x}"))
    }

    fn update(&self, change: impl FnOnce(&mut SegmentPoolState)) {
        let mut state = self.lock();
        change(&mut state);
        let space = state.space();
        self.space
            .send_if_modified(|known| std::mem::replace(known, space) != space);
        drop(state);
        self.changed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, SegmentPoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(
        &self,
        state: MutexGuard<'a, SegmentPoolState>,
    ) -> MutexGuard<'a, SegmentPoolState> {
        let woken = self.changed.wait(state);
        woken.unwrap_or_else(PoisonError::into_inner)
    }
}

impl SegmentPoolState {
    fn next_job(&mut self) -> Option<SegmentJob> {
        if self.backing_off {
            return None;
        }
        if let Some(seq) = self.retired.pop_front() {
            return Some(SegmentJob::Retire(seq));
        }
        let needed = (self.preallocate || self.awaited) && self.ready.len() < READY_SEGMENTS;
        needed.then_some(SegmentJob::Create(self.next))
    }

    fn space(&self) -> LogSpace {
        let fails =
            self.last_error.is_some() && (self.awaited || self.ready.len() < READY_SEGMENTS);
        match (fails, self.awaited) {
            (true, true) => LogSpace::Exhausted,
            (true, false) => LogSpace::Low,
            (false, _) if self.claim != DiskSpaceClaim::Nothing => LogSpace::Tight,
            (false, _) => LogSpace::Ample,
        }
    }
}

/// Creates a segment that begins with `prefix`. It gets its name only when its content is durable.
pub(crate) fn create_segment(
    dir: &Path,
    seq: u64,
    segment_bytes: u64,
    prefix: &[u8],
    throttle: impl Fn(&File) -> io::Result<()>,
) -> io::Result<()> {
    let path = dir.join(wal::name(seq));
    let fresh = path.with_extension(NEW_EXTENSION);
    let written = File::create(&fresh).and_then(|mut file| {
        file.write_all(prefix)?;
        write_zeros(&file, segment_bytes - prefix.len() as u64, || {
            throttle(&file)
        })?;
        file.sync_all()
    });
    if let Err(error) = written {
        // The partial file may be what fills the disk.
        fs::remove_file(&fresh).ok();
        return Err(with_segment_name(seq)(error));
    }
    fs::rename(&fresh, path)?;
    sync_dir(dir)
}

/// Turns a panic into an error for the thread that waits for the result.
fn catch_panic<T>(work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| {
        Err(io::Error::other(
            "the thread that prepares log segments panicked",
        ))
    })
}

#[cfg(test)]
mod tests;

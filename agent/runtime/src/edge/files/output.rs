//! Log rotation: writes one output stream of a run to size-limited segments.
//!
//! The command writes to a pipe, and its supervisor copies from the pipe to the files
//! (`output/pump.rs`). Rotation therefore loses nothing at any write rate, even while the agent is
//! down. If the disk is full, the command keeps running and a marker file shows that output was
//! dropped.

pub mod attached;
pub mod instances;
pub mod pump;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use rustix::io::Errno;

use super::open_regular;
use super::segments::{LogPosition, LogSegments};
use super::time_index::LogTimeIndex;
use crate::LogRotation;

/// The size limit of a log segment is at most the size of its file system divided by this number. A
/// run's stdout and stderr have ten segments in total.
const SEGMENT_SIZE_DIVISOR: u64 = 64;

/// The smallest segment size limit, in bytes, that `SEGMENT_SIZE_DIVISOR` may impose on a small
/// file system.
const SEGMENT_BYTES_MIN: u64 = 4_096;

/// The rotating writer of one output stream.
#[derive(Debug)]
pub struct LogWriter {
    segments: LogSegments,
    limits: LogRotation,
    /// The active segment and its number.
    file: File,
    number: u32,
    /// `None` until the segment gets output, or while the disk has no space for the index.
    time_index: Option<LogTimeIndex>,
    /// Size of the active segment plus its time index, in bytes.
    size: u64,
    /// How much output was dropped because a write failed.
    dropped_bytes: u64,
    /// Where output was last dropped, until that is recorded.
    unmarked_drop: Option<LogPosition>,
}

impl LogWriter {
    /// Opens an output stream, appending to its file if that exists.
    pub fn open(segments: LogSegments, limits: LogRotation) -> io::Result<Self> {
        let path = segments.active();
        let file = open_for_append(&path)?;
        let size = file.metadata()?.len();
        let number = segments.numbers()?.last().copied().unwrap_or(1);
        Ok(Self {
            limits: clamp_to_file_system(limits, &path),
            time_index: None,
            segments,
            file,
            number,
            size,
            dropped_bytes: 0,
            unmarked_drop: None,
        })
    }

    /// Appends the command's output, rotating as needed.
    pub fn append(&mut self, mut bytes: &[u8], now_us: i64) {
        while !bytes.is_empty() {
            let remaining = self.limits.file_bytes.saturating_sub(self.size);
            let (now, later) = bytes.split_at(split_point(bytes, remaining, self.size == 0));
            if now.is_empty() {
                self.rotate();
            }
            self.write(now, now_us);
            bytes = later;
        }
        self.mark_dropped();
    }

    /// Gives the next output its own time index entry, because another stream was written or the
    /// process was restarted in between.
    const fn end_time_entry(&mut self) {
        if let Some(index) = &mut self.time_index {
            index.end_entry();
        }
    }

    /// Returns the position of the next byte.
    fn position(&self) -> LogPosition {
        let length = self.file.metadata().map_or(self.size, |file| file.len());
        (self.number, length)
    }

    fn note_dropped(&mut self, bytes: u64) {
        self.dropped_bytes += bytes;
        self.unmarked_drop = Some(self.position());
    }

    /// Lets readers know that output was dropped. If that fails too, the next call retries it.
    fn mark_dropped(&mut self) {
        let segments = &self.segments;
        self.unmarked_drop
            .take_if(|at| segments.mark_dropped(*at).is_ok());
    }

    fn write(&mut self, mut bytes: &[u8], now_us: i64) {
        if bytes.is_empty() {
            return;
        }
        self.ensure_time_index();
        if let Some(times) = self
            .time_index
            .as_mut()
            .filter(|times| times.is_due(now_us))
        {
            let offset = self.file.metadata().map_or(self.size, |file| file.len());
            self.size += times.record(now_us, offset);
        }
        while !bytes.is_empty() {
            match self.file.write(bytes) {
                Ok(count) => {
                    self.size += count as u64;
                    bytes = &bytes[count..];
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) if is_disk_full(&e) && self.remove_oldest() => {}
                Err(_no_space) => return self.note_dropped(bytes.len() as u64),
            }
        }
    }

    fn ensure_time_index(&mut self) {
        if self.time_index.is_none() {
            let index = LogTimeIndex::open(&self.segments.time_index_path(self.number));
            self.time_index = index.and_then(|index| index.truncated_to(self.size)).ok();
        }
    }

    /// Removes the oldest rotated segment. Returns false if there is none.
    fn remove_oldest(&self) -> bool {
        let numbers = self.segments.numbers().unwrap_or_default();
        let mut full = numbers.into_iter().filter(|number| *number < self.number);
        full.any(|number| self.segments.remove(number).unwrap_or(false))
    }

    /// Starts a new segment. If that fails, truncates the active segment instead, so that the log
    /// stays within its size limit.
    fn rotate(&mut self) {
        match self.start_next_segment() {
            Ok(file) => self.file = file,
            Err(_disk_full) => {
                let (_, length) = self.position();
                let _best_effort = self.file.set_len(0);
                self.note_dropped(length);
            }
        }
        self.size = 0;
    }

    fn start_next_segment(&mut self) -> io::Result<File> {
        // Segments are found by their indexes, and the command may have filled this one itself.
        self.ensure_time_index();
        let active = self.segments.active();
        let staging = active.with_extension("next");
        let file = open_for_append(&staging)?;
        // Hard-link the active segment to its rotated name before replacing it, so that readers can
        // always find the segment under one of the two names.
        match fs::hard_link(&active, self.segments.rotated(self.number)) {
            // The command deleted its own log file.
            Err(e) if e.kind() == ErrorKind::NotFound => {}
            linked => linked?,
        }
        fs::rename(&staging, &active)?;
        self.number += 1;
        self.time_index = LogTimeIndex::open(&self.segments.time_index_path(self.number)).ok();
        let last = self.number.saturating_sub(self.limits.files);
        let numbers = self.segments.numbers().unwrap_or_default().into_iter();
        for old in numbers.take_while(|number| *number <= last) {
            // A failed removal is retried at the next rotation.
            let _stays = self.segments.remove(old);
        }
        Ok(file)
    }
}

/// Returns how many of `bytes` to write to a segment that has `remaining` bytes of space left. If
/// not all bytes fit, only whole lines are written. A line longer than a whole segment is split.
fn split_point(bytes: &[u8], remaining: u64, is_fresh: bool) -> usize {
    let remaining = usize::try_from(remaining).unwrap_or(usize::MAX);
    if bytes.len() <= remaining {
        return bytes.len();
    }
    let lines = bytes[..remaining].iter().rposition(|byte| *byte == b'\n');
    match lines {
        Some(end) => end + 1,
        None if is_fresh => remaining.max(1),
        None => 0,
    }
}

/// Reduces the segment size on a small file system, so that the logs of several tasks fit.
pub(super) fn clamp_to_file_system(limits: LogRotation, path: &Path) -> LogRotation {
    let fs_bytes = rustix::fs::statvfs(path).map_or(u64::MAX, |fs| fs.f_blocks * fs.f_frsize);
    let max = (fs_bytes / SEGMENT_SIZE_DIVISOR).max(SEGMENT_BYTES_MIN);
    LogRotation {
        file_bytes: limits.file_bytes.clamp(1, max),
        files: limits.files.max(1),
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    let full = [Errno::NOSPC, Errno::DQUOT].map(Errno::raw_os_error);
    error
        .raw_os_error()
        .is_some_and(|code| full.contains(&code))
}

fn open_for_append(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    open_regular(options.create(true).append(true).mode(0o644), path)
}

#[cfg(test)]
mod tests;

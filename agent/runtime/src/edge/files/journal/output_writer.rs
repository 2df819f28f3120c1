//! Appends the output of a pilot's runs to its output file, and keeps each run within its limit.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, fallocate};

use super::frame::{self, BLOCK_BYTES, OutputOrigin, block_end, block_start, frame_start};
use crate::LogRotation;

/// A time that is further than this before the previous one comes from a step of the clock, and is kept.
const CLOCK_STEP_MIN_US: i64 = 1_000;

/// The writer of an output file.
#[derive(Debug)]
pub(super) struct OutputWriter {
    file: File,
    length: u64,
    /// When a run has more than `kept_bytes_max`, its oldest output is freed down to `kept_bytes_min`.
    kept_bytes_max: u64,
    kept_bytes_min: u64,
    last_us: i64,
    buffer: Vec<u8>,
    run: RunOutput,
}

/// The output of the latest run.
#[derive(Debug, Default)]
struct RunOutput {
    ordinal: u32,
    /// The first block that can be freed. An earlier one is free, or has output of another run.
    kept_from: u64,
    lost_bytes: u64,
    /// Whether the file ends with a gap of this run.
    is_in_gap: bool,
}

impl OutputWriter {
    pub(super) fn new(file: File, limits: LogRotation) -> Self {
        let allowed_bytes = limits.file_bytes.saturating_mul(limits.files.into());
        let kept_bytes_max = allowed_bytes.max(2 * BLOCK_BYTES);
        let freed_bytes = limits.file_bytes.clamp(BLOCK_BYTES, kept_bytes_max / 2);
        Self {
            file,
            length: 0,
            kept_bytes_max,
            kept_bytes_min: kept_bytes_max - freed_bytes,
            last_us: i64::MIN,
            buffer: Vec::new(),
            run: RunOutput::default(),
        }
    }

    pub(super) const fn length(&self) -> u64 {
        self.length
    }

    /// Returns how much output of the latest run could not be written.
    pub(super) const fn lost_bytes(&self) -> u64 {
        self.run.lost_bytes
    }

    pub(super) fn begin_run(&mut self, ordinal: u32) {
        self.run = RunOutput {
            ordinal,
            kept_from: self.length.next_multiple_of(BLOCK_BYTES),
            ..RunOutput::default()
        };
    }

    pub(super) fn append(&mut self, stream: usize, output: &[u8], now_us: i64) {
        if output.is_empty() {
            return;
        }
        // A file system without holes cannot free the oldest output, so the newest is dropped.
        if self.free_oldest().is_err() {
            return self.lose(output.len(), self.length);
        }

        let origin = OutputOrigin {
            ordinal: self.run.ordinal,
            stream,
            time_us: self.distinct_time(now_us),
        };
        self.buffer.clear();
        frame::encode(&mut self.buffer, self.length, origin, output);
        let written = self.write_buffer();
        let end = self.length + written as u64;
        if written < self.buffer.len() {
            let whole_bytes = frame::whole_output_bytes(self.length, end);
            return self.lose(output.len() - whole_bytes, end);
        }

        self.length = end;
        self.run.is_in_gap = false;
        let _retried_by_the_next_append = self.free_oldest();
    }

    pub(super) const fn file(&self) -> &File {
        &self.file
    }

    /// Readers order stdout and stderr by their times.
    fn distinct_time(&mut self, now_us: i64) -> i64 {
        let is_tied = (0..CLOCK_STEP_MIN_US).contains(&self.last_us.saturating_sub(now_us));
        self.last_us = if is_tied { self.last_us + 1 } else { now_us };
        self.last_us
    }

    /// Returns how many bytes were written.
    fn write_buffer(&self) -> usize {
        let mut written = 0;
        while written < self.buffer.len() {
            let offset = self.length + written as u64;
            match self.file.write_at(&self.buffer[written..], offset) {
                Ok(count @ 1..) => written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Ok(_) | Err(_) => break,
            }
        }
        written
    }

    /// Counts lost output, and shows readers a gap: the rest of the block stays a hole, which needs no
    /// disk space.
    fn lose(&mut self, bytes: usize, failed_at: u64) {
        self.run.lost_bytes += bytes as u64;
        if self.run.is_in_gap && failed_at == self.length {
            return;
        }
        self.run.is_in_gap = true;
        self.length = block_end(failed_at.max(frame_start(self.length)));
        // If this fails too, readers find the gap from the offset in the run's end.
        let _best_effort = self.file.set_len(self.length);
    }

    fn free_oldest(&mut self) -> io::Result<()> {
        let from = self.run.kept_from;
        if self.length.saturating_sub(from) <= self.kept_bytes_max {
            return Ok(());
        }
        let to = block_start(self.length - self.kept_bytes_min);
        let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&self.file, punch, from, to - from)?;
        self.run.kept_from = to;
        Ok(())
    }
}

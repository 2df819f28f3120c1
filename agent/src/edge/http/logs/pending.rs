//! What the readers of an output stream share, whatever its files: the output that is read and not yet
//! taken, and the search for the last lines.

use std::collections::VecDeque;
use std::{io, mem};

use bytes::Bytes;
use stoa_runtime::edge::files::segments::LogPosition;
use stoa_runtime::edge::files::time_index::LogTimeEntry;

/// A read position in stdout or stderr.
pub(super) trait StreamReader {
    fn pending(&mut self) -> &mut PendingOutput;

    /// Adds the next output to [`Self::pending`], which is empty. Adds none if there is none yet.
    fn read_more(&mut self) -> io::Result<()>;

    /// Returns the position of the next byte that is taken.
    fn position(&self) -> LogPosition;

    /// Returns another reader at the position of this one, which has not read anything yet.
    fn duplicate(&self) -> Self;

    /// Reads more output if none is pending. Returns true if it read any.
    fn fill(&mut self) -> io::Result<bool> {
        if !self.pending().is_empty() {
            return Ok(false);
        }
        self.read_more()?;
        let pending = self.pending();
        pending.is_idle = pending.is_empty();
        Ok(!pending.is_idle)
    }
}

/// Output that was read but not yet taken.
#[derive(Debug, Default)]
pub(super) struct PendingOutput {
    spans: VecDeque<LogSpan>,
    /// The position at which the log ends for this reader, if it does.
    pub(super) end: Option<LogPosition>,
    /// What the reader has found to be missing, as sentences for the user.
    pub(super) gaps: Vec<String>,
    /// Whether the last read found no output.
    is_idle: bool,
}

/// Consecutive bytes of a log that have the same entry in the time index.
#[derive(Debug)]
struct LogSpan {
    start: LogPosition,
    entry: LogTimeEntry,
    bytes: Bytes,
}

impl PendingOutput {
    pub(super) fn ending_at(end: Option<LogPosition>) -> Self {
        Self {
            end,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, start: LogPosition, entry: LogTimeEntry, bytes: Bytes) {
        self.spans.push_back(LogSpan {
            start,
            entry,
            bytes,
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the position of the next pending byte.
    pub(super) fn position(&self) -> Option<LogPosition> {
        self.spans.front().map(|span| span.start)
    }

    /// Returns the time of the next pending byte, or `None` if there is none before the end.
    pub(super) fn next_time_us(&self) -> Option<i64> {
        let span = self.spans.front()?;
        let is_inside = self.end.is_none_or(|end| span.start < end);
        is_inside.then_some(span.entry.time_us)
    }

    /// Takes the pending bytes up to the end of their line, with their Unix time in nanoseconds. The
    /// line may continue in the next span.
    pub(super) fn take_line(&mut self) -> Option<(i64, Bytes)> {
        let span = self.spans.front_mut()?;
        let time_ns = span.entry.time_ns_at(span.start.1);
        let newline = span.bytes.iter().position(|byte| *byte == b'\n');
        let mut length = newline.map_or(span.bytes.len(), |at| at + 1);
        if let Some((_, end)) = self.end.filter(|end| end.0 == span.start.0) {
            let left = usize::try_from(end.saturating_sub(span.start.1));
            length = length.min(left.unwrap_or(length));
        }
        let line = span.bytes.split_to(length);
        span.start.1 += length as u64;
        if span.bytes.is_empty() {
            self.spans.pop_front();
        }
        Some((time_ns, line))
    }

    /// Returns true if all pending output is taken, and the log may have more.
    pub(super) fn ran_out(&self) -> bool {
        self.spans.is_empty() && !self.is_idle
    }
}

/// Counts the lines of a log from its end. Trailing text without a newline counts as a line.
#[derive(Debug)]
pub(super) struct LinesBackwards {
    left: u64,
    is_last_byte: bool,
}

impl LinesBackwards {
    /// Looks for the start of the last `lines` lines, which must be at least one.
    pub(super) const fn new(lines: u64) -> Self {
        Self {
            left: lines,
            is_last_byte: true,
        }
    }

    /// Takes the part of the log before the previous part. Returns the index in it at which the lines start.
    pub(super) fn find_start(&mut self, part: &[u8]) -> Option<usize> {
        for (index, byte) in part.iter().enumerate().rev() {
            // The log's final newline does not start a line.
            let ends_output = mem::take(&mut self.is_last_byte);
            if *byte == b'\n' && !ends_output {
                self.left -= 1;
                if self.left == 0 {
                    return Some(index + 1);
                }
            }
        }
        None
    }
}

//! Reads the segments of one rotated log as a single file.

use std::collections::VecDeque;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::{io, mem};

use bytes::Bytes;
use runtime::edge::files::segments::{LogPosition, LogSegments};
use runtime::edge::files::time_index::{self, LogTimeEntry};

use super::{CHUNK_BYTES, LogReadOptions};

/// A read position in one rotated log.
#[derive(Debug)]
pub(super) struct SegmentReader {
    pub(super) segments: LogSegments,
    /// Whether the current segment is being watched for changes.
    pub(super) is_watched: bool,
    /// The position at which the log ends for this reader, if it does.
    pub(super) end: Option<LogPosition>,
    number: u32,
    file: Option<File>,
    offset: u64,
    /// Where this reader began.
    start: LogPosition,
    /// The last segment in which it has found that output was dropped or deleted.
    dropped_in: Option<u32>,
    /// What it has found to be missing, as sentences for the user.
    pub(super) gaps: Vec<String>,
    /// Output that was read but not yet taken.
    pending: VecDeque<LogSpan>,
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

/// Why a segment does not exist any more.
const REMOVED: &str = "by log rotation or for disk space";

/// Maximum number of spans that are read at once.
const SPANS_MAX: usize = 256;

impl SegmentReader {
    /// Opens a log at the requested start position, within the range from `start` to `end`.
    pub(super) fn open(
        segments: LogSegments,
        options: LogReadOptions,
        (start, end): (LogPosition, Option<LogPosition>),
    ) -> io::Result<Self> {
        let first = segments.numbers()?.first().copied().unwrap_or(1);
        let tail = options
            .tail_lines
            .map(|lines| tail_position(&segments, lines, end));
        let since = options
            .since_us
            .map(|from_us| time_index::position_since(&segments, from_us));
        let mut begin = start;
        // A search that ends at the oldest byte might have gone further.
        let mut wants_older = start < (first, 0) && options.tail_lines != Some(0);
        for found in [tail, since].into_iter().flatten() {
            begin = begin.max(found?);
            wants_older &= begin <= (first, 0);
        }
        let mut reader = Self::at(segments, begin.max((first, 0)), end);
        if first > 1 && wants_older {
            let name = reader.segments.name();
            reader.gaps.push(format!(
                "the beginning of {name} is missing: its files before number {first} were removed, {REMOVED}"
            ));
        }
        Ok(reader)
    }

    fn at(segments: LogSegments, (number, offset): LogPosition, end: Option<LogPosition>) -> Self {
        Self {
            segments,
            is_watched: false,
            end,
            number,
            file: None,
            offset,
            start: (number, offset),
            dropped_in: None,
            gaps: Vec::new(),
            pending: VecDeque::new(),
            is_idle: false,
        }
    }

    /// Returns another reader at the position of this one, which has not read anything yet.
    pub(super) fn duplicate(&self) -> Self {
        Self::at(self.segments.clone(), (self.number, self.offset), self.end)
    }

    /// Returns the position of the next byte that is taken.
    pub(super) fn position(&self) -> LogPosition {
        self.pending
            .front()
            .map_or((self.number, self.offset), |span| span.start)
    }

    /// Returns the time of the next pending byte, or `None` if there is none before the end.
    pub(super) fn next_time_us(&self) -> Option<i64> {
        let span = self.pending.front()?;
        let is_inside = self.end.is_none_or(|end| span.start < end);
        is_inside.then_some(span.entry.time_us)
    }

    /// Takes the pending bytes up to the end of their line, with their Unix time in nanoseconds. The
    /// line may continue in the next span.
    pub(super) fn take_line(&mut self) -> Option<(i64, Bytes)> {
        let span = self.pending.front_mut()?;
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
            self.pending.pop_front();
        }
        Some((time_ns, line))
    }

    /// Returns true if all pending output is taken, and the log may have more.
    pub(super) fn ran_out(&self) -> bool {
        self.pending.is_empty() && !self.is_idle
    }

    /// Reads more output if none is pending. Returns true if it read any.
    pub(super) fn fill(&mut self) -> io::Result<bool> {
        if !self.pending.is_empty() {
            return Ok(false);
        }
        let chunk = self.read()?;
        self.is_idle = chunk.is_empty();
        if chunk.is_empty() {
            return Ok(false);
        }
        let Some(file) = self.file.as_ref() else {
            return Ok(false);
        };

        // The index is read after the chunk, because it is written before it.
        let index = self.segments.time_index_path(self.number);
        let entries = time_index::read_entries(&index, self.offset, SPANS_MAX)?;
        let mut entry = match entries.first() {
            Some(entry) => *entry,
            None => LogTimeEntry {
                time_us: time_index::modified_us(file)?,
                offset: 0,
            },
        };
        let mut rest = chunk;
        let spans_before = self.pending.len();
        for next in entries.iter().skip(1) {
            let length = usize::try_from(next.offset.saturating_sub(self.offset));
            let bytes = rest.split_to(length.unwrap_or(usize::MAX).min(rest.len()));
            self.push_span(entry, bytes);
            entry = *next;
        }
        // If there are more entries than were read, the rest of the chunk is read again later.
        if entries.len() < SPANS_MAX || self.pending.len() == spans_before {
            self.push_span(entry, rest);
        }
        Ok(true)
    }

    fn push_span(&mut self, entry: LogTimeEntry, bytes: Bytes) {
        if !bytes.is_empty() {
            let start = (self.number, self.offset);
            self.offset += bytes.len() as u64;
            self.pending.push_back(LogSpan {
                start,
                entry,
                bytes,
            });
        }
    }

    /// Moves to the next bytes and returns them, or an empty buffer if there are none yet.
    fn read(&mut self) -> io::Result<Bytes> {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let Some(file) = &self.file else {
                if self.open_segment()? {
                    continue;
                }
                return Ok(Bytes::new());
            };
            let mut count = file.read_at(&mut buffer, self.offset)?;
            if count == 0 {
                if self.dropped_in != Some(self.number) && self.has_dropped_output() {
                    self.dropped_in = Some(self.number);
                    self.gaps
                        .push(self.gap("the agent's disk was full or failed"));
                }
                if self.segments.is_active(file)? {
                    if file.metadata()?.len() >= self.offset {
                        return Ok(Bytes::new());
                    }
                    // The command truncated its own log file, so start over.
                    self.gaps.push(self.gap("its file was truncated"));
                    self.offset = 0;
                    continue;
                }
                // Read once more: the segment may have grown after the previous read and before it
                // was rotated.
                count = file.read_at(&mut buffer, self.offset)?;
            }
            if count > 0 {
                buffer.truncate(count);
                return Ok(Bytes::from(buffer));
            }
            (self.file, self.offset) = (None, 0);
            self.number += 1;
        }
    }

    /// Whether the writer has dropped output in this reader's part of the current segment.
    fn has_dropped_output(&self) -> bool {
        let dropped = self.segments.dropped_at(self.number);
        dropped.is_some_and(|at| self.start <= at && self.end.is_none_or(|end| at <= end))
    }

    fn gap(&self, why: &str) -> String {
        format!("a part of {} is missing: {why}", self.segments.name())
    }

    /// Opens the current segment, or the next one that still exists. Returns false if there is none
    /// yet.
    fn open_segment(&mut self) -> io::Result<bool> {
        let mut numbers = self.segments.numbers()?.into_iter();
        let Some(number) = numbers.find(|number| *number >= self.number) else {
            return Ok(false);
        };
        self.file = self.segments.open(number)?;
        if self.file.is_none() {
            // Only a segment that has had output has an index.
            if self.dropped_in != Some(number)
                && self.segments.time_index_path(number).exists()
                && !self.segments.active().exists()
            {
                self.dropped_in = Some(number);
                self.gaps.push(self.gap("its file was deleted"));
            }
            return Ok(false);
        }
        if number > self.number {
            if self.end.is_none_or(|end| (self.number, self.offset) < end) {
                let why = format!("it was removed before it could be sent, {REMOVED}");
                self.gaps.push(self.gap(&why));
            }
            (self.number, self.offset) = (number, 0);
        }
        self.is_watched = false;
        Ok(true)
    }
}

/// Returns the position where the last `lines` lines before `end` start. Trailing text without a
/// newline counts as a line.
fn tail_position(
    segments: &LogSegments,
    lines: u64,
    end: Option<LogPosition>,
) -> io::Result<LogPosition> {
    let end = end.unwrap_or((u32::MAX, 0));
    let mut begin = (0, 0);
    let mut left = lines;
    let mut is_last_byte = true;
    let numbers = segments.numbers()?.into_iter().rev();
    for number in numbers.filter(|number| *number <= end.0) {
        let Some(file) = segments.open(number)? else {
            continue;
        };
        let (_, length) = end.min((number, file.metadata()?.len()));
        if left == 0 {
            // Zero lines were requested, so start at the end.
            return Ok((number, length));
        }
        begin = (number, 0);
        if let Some(offset) = count_lines_backwards(&file, length, &mut left, &mut is_last_byte)? {
            return Ok((number, offset));
        }
    }
    Ok(begin)
}

/// Scans a log segment backwards from its end, decrementing `left` for each line. Returns the
/// offset at which `left` reaches zero.
fn count_lines_backwards(
    file: &File,
    length: u64,
    left: &mut u64,
    is_last_byte: &mut bool,
) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut end = length;
    while end > 0 {
        let begin = end.saturating_sub(CHUNK_BYTES as u64);
        let part = &mut buffer[..usize::try_from(end - begin).unwrap_or(CHUNK_BYTES)];
        file.read_exact_at(part, begin)?;
        for (index, byte) in part.iter().enumerate().rev() {
            // The log's final newline does not start a line.
            let ends_output = mem::take(is_last_byte);
            if *byte == b'\n' && !ends_output {
                *left -= 1;
                if *left == 0 {
                    return Ok(Some(begin + index as u64 + 1));
                }
            }
        }
        end = begin;
    }
    Ok(None)
}

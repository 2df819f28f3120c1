//! Reads the segments of one rotated log as a single file.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::Bytes;
use stoa_runtime::edge::files::segments::{LogPosition, LogSegments};
use stoa_runtime::edge::files::time_index::{self, LogTimeEntry};

use super::pending::{LinesBackwards, PendingOutput, StreamReader};
use super::{CHUNK_BYTES, LogReadOptions};

/// A read position in one rotated log.
#[derive(Debug)]
pub(super) struct SegmentReader {
    pub(super) segments: LogSegments,
    /// Whether the current segment is being watched for changes.
    pub(super) is_watched: bool,
    number: u32,
    file: Option<File>,
    offset: u64,
    /// Where this reader began.
    start: LogPosition,
    /// The last segment in which it has found that output was dropped or deleted.
    dropped_in: Option<u32>,
    pending: PendingOutput,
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
            reader.pending.gaps.push(format!(
                "the beginning of {name} is missing: its files before number {first} were removed, {REMOVED}"
            ));
        }
        Ok(reader)
    }

    fn at(segments: LogSegments, (number, offset): LogPosition, end: Option<LogPosition>) -> Self {
        Self {
            segments,
            is_watched: false,
            number,
            file: None,
            offset,
            start: (number, offset),
            dropped_in: None,
            pending: PendingOutput::ending_at(end),
        }
    }

    fn read_spans(&mut self) -> io::Result<()> {
        let chunk = self.read()?;
        if chunk.is_empty() {
            return Ok(());
        }
        let Some(file) = self.file.as_ref() else {
            return Ok(());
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
        for next in entries.iter().skip(1) {
            let length = usize::try_from(next.offset.saturating_sub(self.offset));
            let bytes = rest.split_to(length.unwrap_or(usize::MAX).min(rest.len()));
            self.push_span(entry, bytes);
            entry = *next;
        }
        // If there are more entries than were read, the rest of the chunk is read again later.
        if entries.len() < SPANS_MAX || self.pending.is_empty() {
            self.push_span(entry, rest);
        }
        Ok(())
    }

    fn push_span(&mut self, entry: LogTimeEntry, bytes: Bytes) {
        if !bytes.is_empty() {
            let start = (self.number, self.offset);
            self.offset += bytes.len() as u64;
            self.pending.push(start, entry, bytes);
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
                    self.pending
                        .gaps
                        .push(self.gap("the agent's disk was full or failed"));
                }
                if self.segments.is_active(file)? {
                    if file.metadata()?.len() >= self.offset {
                        return Ok(Bytes::new());
                    }
                    // The command truncated its own log file, so start over.
                    self.pending.gaps.push(self.gap("its file was truncated"));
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
        dropped.is_some_and(|at| self.start <= at && self.pending.end.is_none_or(|end| at <= end))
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
                self.pending.gaps.push(self.gap("its file was deleted"));
            }
            return Ok(false);
        }
        if number > self.number {
            if self
                .pending
                .end
                .is_none_or(|end| (self.number, self.offset) < end)
            {
                let why = format!("it was removed before it could be sent, {REMOVED}");
                self.pending.gaps.push(self.gap(&why));
            }
            (self.number, self.offset) = (number, 0);
        }
        self.is_watched = false;
        Ok(true)
    }
}

impl StreamReader for SegmentReader {
    fn pending(&mut self) -> &mut PendingOutput {
        &mut self.pending
    }

    fn read_more(&mut self) -> io::Result<()> {
        self.read_spans()
    }

    fn position(&self) -> LogPosition {
        self.pending
            .position()
            .unwrap_or((self.number, self.offset))
    }

    fn duplicate(&self) -> Self {
        Self::at(
            self.segments.clone(),
            (self.number, self.offset),
            self.pending.end,
        )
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
    let mut counter = LinesBackwards::new(lines);
    let numbers = segments.numbers()?.into_iter().rev();
    for number in numbers.filter(|number| *number <= end.0) {
        let Some(file) = segments.open(number)? else {
            continue;
        };
        let (_, length) = end.min((number, file.metadata()?.len()));
        if lines == 0 {
            // Zero lines were requested, so start at the end.
            return Ok((number, length));
        }
        begin = (number, 0);
        if let Some(offset) = count_lines_backwards(&file, length, &mut counter)? {
            return Ok((number, offset));
        }
    }
    Ok(begin)
}

/// Scans a log segment backwards from its end. Returns the offset of the line that `counter` looks for.
fn count_lines_backwards(
    file: &File,
    length: u64,
    counter: &mut LinesBackwards,
) -> io::Result<Option<u64>> {
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut end = length;
    while end > 0 {
        let begin = end.saturating_sub(CHUNK_BYTES as u64);
        let part = &mut buffer[..usize::try_from(end - begin).unwrap_or(CHUNK_BYTES)];
        file.read_exact_at(part, begin)?;
        if let Some(index) = counter.find_start(part) {
            return Ok(Some(begin + index as u64));
        }
        end = begin;
    }
    Ok(None)
}

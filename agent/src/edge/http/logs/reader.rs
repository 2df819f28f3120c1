//! Reads the segments of one rotated log as a single file.

use std::fs::File;
use std::io;
use std::mem;
use std::os::unix::fs::{FileExt, MetadataExt};

use bytes::Bytes;

use super::{CHUNK_BYTES, LogReadOptions, timestamps};
use crate::edge::files::segments::LogSegments;
use crate::edge::files::time_index;

/// A read position in one rotated log.
#[derive(Debug)]
pub(super) struct SegmentReader {
    pub(super) segments: LogSegments,
    /// Whether the current segment is being watched for changes.
    pub(super) is_watched: bool,
    number: u32,
    file: Option<File>,
    offset: u64,
    has_gap: bool,
    /// Whether the next byte starts a line.
    at_line_start: bool,
}

/// Text sent in place of log segments that were deleted before a slow client read them.
const GAP_MARKER: &[u8] = b"[stoa: a part of the output was removed before it could be sent]\n";

impl SegmentReader {
    /// Opens a log at the requested start position.
    pub(super) fn open(segments: LogSegments, options: LogReadOptions) -> io::Result<Self> {
        let first = segments.numbers()?.first().copied().unwrap_or(1);
        let tail = options
            .tail_lines
            .map(|lines| tail_position(&segments, lines));
        let since = options
            .since_s
            .map(|from_s| time_index::position_since(&segments, from_s));
        let mut begins = [tail, since].into_iter().flatten();
        let latest = |latest: (u32, u64), begin: io::Result<_>| begin.map(|at| latest.max(at));
        let (number, offset) = begins.try_fold((first, 0), latest)?;
        Ok(Self {
            segments,
            is_watched: false,
            number,
            file: None,
            offset,
            has_gap: false,
            at_line_start: true,
        })
    }

    /// Returns the next bytes, or an empty buffer if there are none yet.
    pub(super) fn read(&mut self, max: usize) -> io::Result<Bytes> {
        if max == 0 {
            return Ok(Bytes::new());
        }
        let mut buffer = vec![0; max];
        loop {
            if mem::take(&mut self.has_gap) {
                return Ok(Bytes::from_static(&GAP_MARKER[..GAP_MARKER.len().min(max)]));
            }
            let Some(file) = &self.file else {
                if self.open_segment()? {
                    continue;
                }
                return Ok(Bytes::new());
            };
            let mut count = file.read_at(&mut buffer, self.offset)?;
            if count == 0 {
                if self.segments.is_active(file)? {
                    if file.metadata()?.len() >= self.offset {
                        return Ok(Bytes::new());
                    }
                    // The command truncated its own log file, so start over.
                    self.offset = 0;
                    continue;
                }
                // Read once more: the segment may have grown after the previous read and before it
                // was rotated.
                count = file.read_at(&mut buffer, self.offset)?;
            }
            if count > 0 {
                buffer.truncate(count);
                self.offset += count as u64;
                return Ok(Bytes::from(buffer));
            }
            (self.file, self.offset) = (None, 0);
            self.number += 1;
        }
    }

    /// Prefixes each line of `chunk` with the line's timestamp. `chunk` must be the chunk that was
    /// just read.
    pub(super) fn with_timestamps(&mut self, chunk: &Bytes) -> io::Result<Bytes> {
        if chunk.is_empty() {
            return Ok(Bytes::new());
        }
        let mut marks = time_index::read_index(&self.segments.time_index_path(self.number))?;
        if let (true, Some(file)) = (marks.is_empty(), &self.file) {
            // Runs started by release 59ace76 have no time index. Use the file's mtime instead.
            let second = u32::try_from(file.metadata()?.mtime()).unwrap_or(0);
            marks.push((second, 0));
        }
        let from = self.offset.saturating_sub(chunk.len() as u64);
        Ok(timestamps::prefix_lines(
            chunk,
            from,
            &marks,
            &mut self.at_line_start,
        ))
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
            return Ok(false);
        }
        if number > self.number {
            (self.number, self.offset, self.has_gap) = (number, 0, true);
        }
        self.is_watched = false;
        Ok(true)
    }
}

/// Returns the segment number and offset where the last `lines` lines start. Trailing text without
/// a newline counts as a line.
fn tail_position(segments: &LogSegments, lines: u64) -> io::Result<(u32, u64)> {
    let mut begin = (0, 0);
    let (mut left, mut is_last_byte) = (lines, true);
    for number in segments.numbers()?.into_iter().rev() {
        let Some(file) = segments.open(number)? else {
            continue;
        };
        let length = file.metadata()?.len();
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

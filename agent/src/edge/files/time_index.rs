//! The time index of a log, used by `stoa logs --since`. The log itself stays exactly as the
//! command wrote it.
//!
//! An index file consists of 12-byte entries: a Unix time in seconds, and the segment offset of the
//! first byte written in that second. Seconds without output have no entry.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use super::segments::LogSegments;

/// Size of an index entry, in bytes.
const ENTRY_BYTES: usize = 12;

/// Writes the time index of the active segment.
#[derive(Debug)]
pub(crate) struct LogTimeIndex {
    file: File,
    last_s: Option<u32>,
}

impl LogTimeIndex {
    /// Creates the index file of a segment.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        let options = options.create(true).write(true).truncate(true).mode(0o600);
        Ok(Self {
            file: options.open(path)?,
            last_s: None,
        })
    }

    /// Returns true if the index has no entry for the second `now_s` yet.
    pub(crate) fn is_due(&self, now_s: u32) -> bool {
        self.last_s != Some(now_s)
    }

    /// Records that the bytes from `offset` on are written in second `now_s`. Returns the number of
    /// bytes added to the index.
    pub(crate) fn record(&mut self, now_s: u32, offset: u64) -> u64 {
        let mut entry = [0; ENTRY_BYTES];
        entry[..4].copy_from_slice(&now_s.to_le_bytes());
        entry[4..].copy_from_slice(&offset.to_le_bytes());
        // On a full disk the index entry is lost, and the output that follows appears older than it
        // is.
        match self.file.write_all(&entry) {
            Ok(()) => {
                self.last_s = Some(now_s);
                ENTRY_BYTES as u64
            }
            Err(_full) => 0,
        }
    }
}

/// Returns the segment number and offset of the first output written at or after `from_s`.
pub(crate) fn position_since(segments: &LogSegments, from_s: i64) -> io::Result<(u32, u64)> {
    let from_s = u32::try_from(from_s.max(0)).unwrap_or(u32::MAX);
    let mut start = None;
    for number in segments.numbers()?.into_iter().rev() {
        let Some(segment) = segments.open(number)? else {
            continue;
        };
        let length = segment.metadata()?.len();
        let marks = read_index(&segments.time_index_path(number))?;
        // Scan backwards, so that entries from before a backward clock step are ignored.
        let later = marks
            .iter()
            .rev()
            .take_while(|(second, _)| *second >= from_s);
        let first = match later.last() {
            Some((_, offset)) => Some((*offset).min(length)),
            None if marks.is_empty() && length > 0 => {
                is_modified_since(&segment, from_s)?.then_some(0)
            }
            None => None,
        };
        match first {
            Some(offset) => start = Some((number, offset)),
            None if length == 0 => {}
            None => return Ok(start.unwrap_or((number, length))),
        }
        if first.is_some_and(|offset| offset > 0) {
            break;
        }
    }
    Ok(start.unwrap_or_default())
}

/// Returns true if the segment's mtime is at or after `from_s`. This is the fallback for segments
/// without a time index, which belong to runs started by the first Stoa release.
fn is_modified_since(segment: &File, from_s: u32) -> io::Result<bool> {
    Ok(segment.metadata()?.mtime() >= i64::from(from_s))
}

/// Reads a segment's index as pairs of Unix second and offset.
pub(crate) fn read_index(path: &Path) -> io::Result<Vec<(u32, u64)>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(e),
    };
    let (full, _torn) = bytes.as_chunks::<ENTRY_BYTES>();
    let read = |mark: &[u8; ENTRY_BYTES]| {
        let [a, b, c, d, offset @ ..] = *mark;
        (u32::from_le_bytes([a, b, c, d]), u64::from_le_bytes(offset))
    };
    Ok(full.iter().map(read).collect())
}

//! The time index of a log. It gives lines their timestamps, and orders a process's stdout and
//! stderr relative to each other. The log itself stays exactly as the command wrote it.
//!
//! An index file consists of 12-byte entries: 32 bits of Unix seconds, 44 bits of segment offset,
//! and 20 bits of microseconds. An entry gives the time of all bytes up to the next entry, each of
//! which counts as a nanosecond later than the one before.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

use super::segments::{LogPosition, LogSegments};

/// Size of an index entry, in bytes.
const ENTRY_BYTES: usize = 12;

/// Number of bits of an entry's offset.
const OFFSET_BITS: u32 = 44;

/// Output within the same tenth of a second shares an entry. An entry per write would make the
/// index as large as a log of short lines.
const RESOLUTION_US: i64 = 100_000;

/// The time of a segment's bytes from `offset` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogTimeEntry {
    /// Unix time in microseconds.
    pub time_us: i64,
    /// The position in the log segment, in bytes.
    pub offset: u64,
}

impl LogTimeEntry {
    /// Returns the Unix time of the byte at `offset`, in nanoseconds. It differs between the lines
    /// of an entry, and does not depend on where a reader has started.
    #[must_use]
    pub const fn time_ns_at(self, offset: u64) -> i64 {
        let start_ns = self.time_us.saturating_mul(1_000);
        start_ns.saturating_add_unsigned(offset.saturating_sub(self.offset))
    }

    fn encode(self) -> [u8; ENTRY_BYTES] {
        let second = u32::try_from(self.time_us / 1_000_000).unwrap_or(0);
        let micros = (self.time_us % 1_000_000).unsigned_abs();
        let mut bytes = [0; ENTRY_BYTES];
        bytes[..4].copy_from_slice(&second.to_le_bytes());
        bytes[4..].copy_from_slice(&(micros << OFFSET_BITS | self.offset).to_le_bytes());
        bytes
    }

    fn decode(bytes: &[u8; ENTRY_BYTES]) -> Self {
        let [a, b, c, d, rest @ ..] = *bytes;
        let second = u32::from_le_bytes([a, b, c, d]);
        let rest = u64::from_le_bytes(rest);
        Self {
            time_us: i64::from(second) * 1_000_000 + (rest >> OFFSET_BITS).cast_signed(),
            offset: rest & ((1 << OFFSET_BITS) - 1),
        }
    }
}

/// Writes the time index of the active segment.
#[derive(Debug)]
pub(crate) struct LogTimeIndex {
    file: File,
    /// The time of the last entry, if further output may share it.
    last_us: Option<i64>,
}

impl LogTimeIndex {
    /// Opens the index file of a segment, to append to it. It already exists after a reboot.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let mut options = OpenOptions::new();
        options.create(true).read(true).append(true);
        let file = options.mode(0o600).open(path)?;
        remove_torn_entry(&file)?;
        Ok(Self {
            file,
            last_us: None,
        })
    }

    /// Removes the last entries if a power cut has zeroed them or lost their output. Readers rely on
    /// ascending offsets.
    pub(crate) fn truncated_to(self, segment_bytes: u64) -> io::Result<Self> {
        let mut length = self.file.metadata()?.len();
        let mut bytes = [0; ENTRY_BYTES];
        while let Some(last) = length.checked_sub(ENTRY_BYTES as u64) {
            self.file.read_exact_at(&mut bytes, last)?;
            let offset = LogTimeEntry::decode(&bytes).offset;
            if offset < segment_bytes && bytes != [0; ENTRY_BYTES] {
                break;
            }
            self.file.set_len(last)?;
            length = last;
        }
        Ok(self)
    }

    /// Returns true if output that is written at `now_us` needs a new entry.
    pub(crate) fn is_due(&self, now_us: i64) -> bool {
        self.last_us
            .is_none_or(|last_us| last_us / RESOLUTION_US != now_us / RESOLUTION_US)
    }

    /// Gives the next output an entry of its own.
    pub(crate) const fn end_entry(&mut self) {
        self.last_us = None;
    }

    /// Records that the bytes from `offset` on are written at `time_us`. Returns the number of
    /// bytes added to the index.
    pub(crate) fn record(&mut self, time_us: i64, offset: u64) -> u64 {
        let entry = LogTimeEntry { time_us, offset };
        // On a full disk the index entry is lost, and the output that follows appears older than it
        // is.
        if self.file.write_all(&entry.encode()).is_err() {
            let _best_effort = remove_torn_entry(&self.file);
            return 0;
        }
        self.last_us = Some(time_us);
        ENTRY_BYTES as u64
    }
}

/// Truncates an index to whole entries.
fn remove_torn_entry(index: &File) -> io::Result<()> {
    let length = index.metadata()?.len();
    match length % ENTRY_BYTES as u64 {
        0 => Ok(()),
        torn => index.set_len(length - torn),
    }
}

/// Returns the position of the first output written at or after `from_us`.
pub fn position_since(segments: &LogSegments, from_us: i64) -> io::Result<LogPosition> {
    let mut start = None;
    for number in segments.numbers()?.into_iter().rev() {
        let Some(segment) = segments.open(number)? else {
            continue;
        };
        let length = segment.metadata()?.len();
        let entries = read_entries(&segments.time_index_path(number), 0, usize::MAX)?;
        // Scan backwards, so that entries from before a backward clock step are ignored.
        let mut end = length;
        let later = entries.iter().rev().take_while(|entry| {
            // A client that resumes at the time of its last line needs the rest of that entry.
            entry.time_ns_at(std::mem::replace(&mut end, entry.offset)) / 1_000 >= from_us
        });
        let first = match later.last() {
            Some(entry) => Some(entry.offset.min(length)),
            None if entries.is_empty() && length > 0 => {
                (modified_us(&segment)? >= from_us).then_some(0)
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

/// Returns a segment's mtime, in whole seconds. It is the time of all output in a segment without a
/// time index, which a full disk or a power cut can leave.
pub fn modified_us(segment: &File) -> io::Result<i64> {
    Ok(segment.metadata()?.mtime().saturating_mul(1_000_000))
}

/// Reads at most `count_max` entries, starting with the one that covers the segment offset `from`.
pub fn read_entries(path: &Path, from: u64, count_max: usize) -> io::Result<Vec<LogTimeEntry>> {
    let index = match File::open(path) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        opened => opened?,
    };
    let total = usize::try_from(index.metadata()?.len()).unwrap_or(0) / ENTRY_BYTES;
    let read = |first: usize, count: usize| {
        let mut bytes = vec![0; count * ENTRY_BYTES];
        index.read_exact_at(&mut bytes, (first * ENTRY_BYTES) as u64)?;
        let entries = bytes.as_chunks().0.iter().map(LogTimeEntry::decode);
        io::Result::Ok(entries.collect::<Vec<_>>())
    };
    // A binary search, because an index can have megabytes and is read for every chunk of the log.
    let mut first = 0;
    let mut end = if from == 0 { 0 } else { total };
    while end > first + 1 {
        let middle = first.midpoint(end);
        if read(middle, 1)?.iter().all(|entry| entry.offset <= from) {
            first = middle;
        } else {
            end = middle;
        }
    }
    read(first, count_max.min(total - first))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_index_with_a_torn_entry_is_read_and_continued() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("times");
        let entry = |second: u32, at: u64| [&second.to_le_bytes()[..], &at.to_le_bytes()].concat();
        let torn = vec![7; 5];
        fs::write(&path, [entry(1, 0), entry(2, 10), torn].concat()).unwrap();
        LogTimeIndex::open(&path).unwrap().record(3_999_999, 20);
        let all = [(1_000_000, 0), (2_000_000, 10), (3_999_999, 20)]
            .map(|(time_us, offset)| LogTimeEntry { time_us, offset });
        for (from, first) in [(0, 0), (9, 0), (10, 1), (19, 1), (20, 2), (99, 2)] {
            assert_eq!(read_entries(&path, from, 9).unwrap(), all[first..]);
        }
        assert_eq!(read_entries(&path, 10, 1).unwrap(), all[1..2]);
    }

    #[test]
    fn entries_without_output_are_removed_after_a_power_cut() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("times");
        let entries = [(1, 0), (2, 10), (3, 20), (0, 0)];
        let entries = entries.map(|(time_us, offset)| LogTimeEntry { time_us, offset });
        fs::write(&path, entries.map(LogTimeEntry::encode).concat()).unwrap();
        LogTimeIndex::open(&path).unwrap().truncated_to(15).unwrap();
        assert_eq!(read_entries(&path, 0, 9).unwrap(), entries[..2]);
    }
}

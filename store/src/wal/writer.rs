//! The log writer: assigns each record its location and collects records into the next batch.

use bytes::Bytes;

use super::cache::PayloadCache;
use super::index::{IllegalLogChange, WalIndex};
use super::record::{self, HEADER_BYTES, STATE_BYTES, WalRecord};
use super::{FIRST_SEGMENT, Position, WalLocation, WalState, WalVote};

/// Payloads kept in memory.
const CACHE_BYTES: usize = 4 << 20;
/// Every segment reserves space for a seal and a mark.
const RESERVED_BYTES: u64 = 2 * HEADER_BYTES as u64;
/// Writes end at page boundaries, padded with zeros. Writing part of a page that is not in memory
/// would read it first, and recycled segments are never in memory.
const PAGE: u64 = 4096;
/// A buffer that one batch made larger than this is freed.
const BUFFER_KEEP: usize = 1 << 20;

/// Why an entry cannot be appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum AppendError {
    #[error("an entry of {bytes} bytes does not fit the log, whose segments take at most {max}")]
    TooLarge { bytes: usize, max: u64 },
    #[error("the log rejects {0}")]
    Illegal(#[from] IllegalLogChange),
}

/// Records for one write and one sync per segment, and the mark that follows.
#[derive(Debug, Default)]
pub(crate) struct WalBatch {
    pub(crate) number: u64,
    /// The bytes of all chunks, one after another.
    pub(crate) bytes: Vec<u8>,
    pub(crate) chunks: Vec<WalChunk>,
    /// Offset of the mark, in the last chunk's segment.
    pub(crate) mark: u64,
    /// Once this batch is durable, earlier segments than this one are not needed.
    pub(crate) free_below: Option<u64>,
}

/// The part of a batch that goes into one segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WalChunk {
    pub(crate) seq: u64,
    pub(crate) offset: u64,
    pub(crate) len: usize,
    /// True if the segment ends here and the next chunk opens another.
    pub(crate) seals: bool,
}

/// An entry's payload, or where to read it.
#[derive(Clone, Debug)]
pub(crate) enum PayloadSource {
    Memory(Bytes),
    Disk(WalLocation),
}

/// Appends records at the end of the log.
#[derive(Debug)]
pub(crate) struct WalWriter {
    segment_bytes: u64,
    index: WalIndex,
    cache: PayloadCache,
    seq: u64,
    offset: u64,
    batch: WalBatch,
    /// The commit moved, and no record names it yet.
    commit_due: bool,
}

impl WalBatch {
    /// Empties the batch, and keeps its buffers unless they are too large.
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.shrink_to(BUFFER_KEEP);
        self.chunks.clear();
        self.free_below = None;
    }
}

impl WalWriter {
    /// Continues a log at this place. Offset 0 is a segment without its state record.
    pub(crate) fn new(index: WalIndex, segment_bytes: u64, seq: u64, offset: u64) -> Self {
        Self {
            segment_bytes,
            index,
            cache: PayloadCache::new(CACHE_BYTES),
            seq,
            offset,
            batch: WalBatch::default(),
            commit_due: false,
        }
    }

    pub(crate) fn state(&self) -> WalState {
        self.index.state()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.batch.chunks.is_empty()
    }

    /// Returns true if the pending records need another segment.
    pub(crate) fn seals_segment(&self) -> bool {
        self.batch.chunks.iter().any(|chunk| chunk.seals)
    }

    /// The segment in use, and the bytes used of it.
    pub(crate) fn end(&self) -> (u64, u64) {
        (self.seq, self.offset)
    }

    /// Appends all entries, or none.
    pub(crate) fn append(&mut self, entries: &[(Position, Bytes)]) -> Result<(), AppendError> {
        let mut last = self.state().last;
        for (at, payload) in entries {
            WalIndex::check_append(last, *at)?;
            let bytes = payload.len();
            let max = entry_max(self.segment_bytes);
            if bytes as u64 > max {
                return Err(AppendError::TooLarge { bytes, max });
            }
            last = Some(*at);
        }
        for (at, payload) in entries {
            let (seq, offset) = self.put(WalRecord::Entry(*at, payload));
            let location = WalLocation {
                seq,
                offset: u32::try_from(offset).expect("segments are shorter than 4 GiB"),
                len: u32::try_from(payload.len()).expect("entries are shorter than 4 GiB"),
            };
            self.index.append(*at, location)?;
            self.cache.push(self.batch.number, payload.clone());
        }
        Ok(())
    }

    /// Drops the entries from this index on. False when there are none.
    pub(crate) fn truncate(&mut self, from: u64) -> Result<bool, IllegalLogChange> {
        let Some(to) = self.index.truncation(from) else {
            return Ok(false);
        };
        let before = self.index.next();
        self.put(WalRecord::Truncate(to));
        self.index.truncate(to)?;
        self.cache.truncate(before - self.index.next());
        Ok(true)
    }

    /// Drops entries up to and including this position, even if it lies beyond the end.
    pub(crate) fn purge(&mut self, upto: Position) -> Result<(), IllegalLogChange> {
        if self.state().purged >= Some(upto) {
            return Ok(());
        }
        self.put(WalRecord::Purge(upto));
        self.index.purge(upto)?;
        self.cache.purge(self.index.len());
        // Records about purged entries in the segment in use are not needed any more, either.
        self.batch.free_below = Some(self.index.oldest_segment().unwrap_or(self.seq));
        Ok(())
    }

    pub(crate) fn vote(&mut self, vote: WalVote) {
        self.put(WalRecord::Vote(vote));
        self.index.vote(vote);
    }

    /// Notes the commit. The next batch writes it, and of several only the latest.
    pub(crate) fn commit(&mut self, at: Position) {
        self.commit_due |= self.index.commit(at);
    }

    /// Writes the commit without waiting for another batch. For a log that closes.
    pub(crate) fn flush_commit(&mut self) {
        if std::mem::take(&mut self.commit_due)
            && let Some(committed) = self.state().committed
        {
            self.put(WalRecord::Committed(committed));
        }
    }

    /// Moves the pending records into `taken`, and reuses its buffers.
    pub(crate) fn take_batch(&mut self, taken: &mut WalBatch) {
        self.flush_commit();
        self.batch.mark = self.offset;
        self.offset += HEADER_BYTES as u64;
        self.pad();
        let number = self.batch.number + 1;
        taken.clear();
        std::mem::swap(&mut self.batch, taken);
        self.batch.number = number;
    }

    fn pad(&mut self) {
        if let Some(chunk) = self.batch.chunks.last_mut() {
            let end = chunk.offset + chunk.len as u64;
            let zeros = end.next_multiple_of(PAGE).min(self.segment_bytes) - end;
            let zeros = usize::try_from(zeros).unwrap_or_default();
            chunk.len += zeros;
            self.batch.bytes.resize(self.batch.bytes.len() + zeros, 0);
        }
    }

    /// Readers find this batch on disk now.
    pub(crate) fn record_written(&mut self, batch: u64) {
        self.cache.record_written(batch);
    }

    /// Entries with `from <= index < to`, in order. Stops after about `bytes_max`, but never before
    /// the first entry.
    pub(crate) fn find(
        &self,
        from: u64,
        to: u64,
        bytes_max: usize,
    ) -> Vec<(Position, PayloadSource)> {
        let next = self.index.next();
        let mut bytes = 0;
        let range = from.max(self.index.first())..to.min(next);
        let found = range.map_while(|index| {
            let (position, location) = self.index.get(index)?;
            let full = bytes >= bytes_max && bytes > 0;
            bytes += location.len as usize;
            let source = match self.cache.get(next - index) {
                Some(payload) => PayloadSource::Memory(payload.clone()),
                None => PayloadSource::Disk(location),
            };
            (!full).then_some((position, source))
        });
        found.collect()
    }

    /// The last entry with more than `bytes` of log between it and the entry `at`.
    pub(crate) fn index_bytes_before(&self, at: u64, bytes: u64) -> Option<u64> {
        self.index.index_bytes_before(at, bytes, self.segment_bytes)
    }

    /// True if the log still holds this entry at this place.
    pub(crate) fn holds(&self, at: Position, location: WalLocation) -> bool {
        self.index.get(at.1) == Some((at, location))
    }

    /// Adds the record to the batch, and returns its place.
    fn put(&mut self, record: WalRecord<'_>) -> (u64, u64) {
        let size = record.size() as u64;
        if self.offset + size + RESERVED_BYTES > self.segment_bytes {
            self.push(WalRecord::Seal);
            if let Some(chunk) = self.batch.chunks.last_mut() {
                chunk.seals = true;
            }
            self.seq += 1;
            self.offset = 0;
        }
        if self.offset == 0 {
            self.push(WalRecord::State(self.segment_bytes, self.index.state()));
        }
        self.push(record)
    }

    fn push(&mut self, record: WalRecord<'_>) -> (u64, u64) {
        let seq = self.seq;
        let offset = self.offset;
        if self
            .batch
            .chunks
            .last()
            .is_none_or(|chunk| chunk.seq != seq)
        {
            self.batch.chunks.push(WalChunk {
                seq,
                offset,
                len: 0,
                seals: false,
            });
        }
        record.encode(seq, offset, &mut self.batch.bytes);
        self.offset += record.size() as u64;
        if let Some(chunk) = self.batch.chunks.last_mut() {
            chunk.len += record.size();
        }
        (seq, offset)
    }
}

/// The largest payload that fits into a segment of this length.
pub(crate) fn entry_max(segment_bytes: u64) -> u64 {
    let overhead = (STATE_BYTES + HEADER_BYTES) as u64 + RESERVED_BYTES;
    let usable = segment_bytes.saturating_sub(overhead);
    usable - usable % record::ALIGN as u64
}

/// The content of a new log's first segment. Entries up to `purged` are not part of the log.
pub(crate) fn first_segment_content(segment_bytes: u64, purged: Option<Position>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let state = WalState {
        purged,
        last: purged,
        ..WalState::default()
    };
    WalRecord::State(segment_bytes, state).encode(FIRST_SEGMENT, 0, &mut bytes);
    // The file is synced before it gets its name, so the mark is true from then on.
    WalRecord::Mark.encode(FIRST_SEGMENT, bytes.len() as u64, &mut bytes);
    bytes
}

//! The order of writes and syncs that makes a batch durable, and how a reopened log resumes.

use std::io;

use super::record::{HEADER_BYTES, WalRecord};
use super::replay::RecoveredWal;
use super::writer::{WalBatch, WalWriter};

/// The storage for a sequence of segments.
pub(crate) trait SegmentStorage {
    /// Makes sure that the segment exists durably. Called before anything refers to it.
    fn enter(&mut self, seq: u64) -> io::Result<()>;
    fn write(&mut self, seq: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes everything written to the segment durable.
    fn sync(&mut self, seq: u64) -> io::Result<()>;
    /// Writes a mark, which needs no sync.
    fn mark(&mut self, seq: u64, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Overwrites the segment with zeros from this offset.
    fn scrub(&mut self, seq: u64, offset: u64) -> io::Result<()>;
}

/// Makes the batch durable, segment by segment. A segment is written only once the previous one is
/// durable. After this returns, the batch may be acknowledged.
pub(crate) fn commit(batch: &WalBatch, storage: &mut impl SegmentStorage) -> io::Result<()> {
    let mut rest = &batch.bytes[..];
    for chunk in &batch.chunks {
        if chunk.seals {
            storage.enter(chunk.seq + 1)?;
        }
        let (bytes, others) = rest.split_at(chunk.len);
        storage.write(chunk.seq, chunk.offset, bytes)?;
        storage.sync(chunk.seq)?;
        rest = others;
    }
    match batch.chunks.last() {
        Some(chunk) => mark(storage, chunk.seq, batch.mark),
        None => Ok(()),
    }
}

/// Syncs the recovered records and resumes writing after them. The previous process may have exited
/// before syncing, and its records must not be mistaken for durable.
pub(crate) fn resume(
    recovered: RecoveredWal,
    storage: &mut impl SegmentStorage,
) -> io::Result<WalWriter> {
    let RecoveredWal {
        index,
        segment_bytes,
        seq,
        mut offset,
        rest_is_zero,
        marked,
    } = recovered;
    if offset == 0 {
        storage.sync(seq - 1)?;
    }
    if !rest_is_zero {
        // A whole record of the torn batch may lie further on. It must never seem to follow new
        // ones.
        storage.scrub(seq, offset)?;
    }
    storage.sync(seq)?;
    let seal = HEADER_BYTES as u64;
    let has_space = offset + HEADER_BYTES as u64 + seal <= segment_bytes;
    if !marked && has_space && offset > 0 {
        mark(storage, seq, offset)?;
        offset += HEADER_BYTES as u64;
    }
    Ok(WalWriter::new(index, segment_bytes, seq, offset))
}

fn mark(storage: &mut impl SegmentStorage, seq: u64, offset: u64) -> io::Result<()> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES);
    WalRecord::Mark.encode(seq, offset, &mut bytes);
    storage.mark(seq, offset, &bytes)
}

//! Verifies and decodes the blocks of an archive file in order.

use bytes::Bytes;

use crate::archive::block::{ArchiveBlockHeader, ArchiveBlockKind, HEADER_BYTES, PROLOGUE_BYTES};
use crate::archive::{ArchiveDefect, Totals, Trailer, record};
use crate::dedupe::DedupeRecord;
use crate::item::KvItem;

/// An item, and the offset of its value in the file.
#[derive(Debug)]
pub(crate) struct ItemWithOffset {
    pub(crate) item: KvItem,
    pub(crate) offset: u64,
}

/// A decoded block.
#[derive(Debug)]
pub(crate) enum DecodedBlock {
    /// In ascending order of keys, across all blocks of the file.
    Items(Vec<ItemWithOffset>),
    Deleted(Vec<Bytes>),
    Requests(Vec<DedupeRecord>),
    End(Box<Trailer>),
}

/// The state of reading one file.
#[derive(Debug)]
pub(crate) struct Scan {
    seen: Totals,
    kind: ArchiveBlockKind,
    last: Option<Bytes>,
}

impl Scan {
    /// Creates a scan positioned after the prologue.
    pub(crate) fn new() -> Self {
        let seen = Totals {
            bytes: PROLOGUE_BYTES as u64,
            ..Totals::default()
        };
        Self {
            seen,
            kind: ArchiveBlockKind::Items,
            last: None,
        }
    }

    /// Returns the next block's ordinal.
    pub(crate) fn ordinal(&self) -> u64 {
        self.seen.blocks
    }

    /// Returns the next block's offset.
    pub(crate) fn offset(&self) -> u64 {
        self.seen.bytes
    }

    /// Checks the next block and decodes it.
    pub(crate) fn decode_block(
        &mut self,
        header: ArchiveBlockHeader,
        payload: &[u8],
    ) -> Result<DecodedBlock, ArchiveDefect> {
        let kind = header.check(self.seen.blocks, payload)?;
        if kind < self.kind {
            return Err(ArchiveDefect::Misplaced(
                "a block follows one of a later kind",
            ));
        }
        self.kind = kind;
        let count = header.count();
        let block = match kind {
            ArchiveBlockKind::Items => DecodedBlock::Items(self.items(payload, count)?),
            ArchiveBlockKind::Deleted => DecodedBlock::Deleted(record::keys(payload, count)?),
            ArchiveBlockKind::Requests => DecodedBlock::Requests(record::requests(payload, count)?),
            ArchiveBlockKind::End => DecodedBlock::End(Box::new(self.trailer(payload)?)),
        };
        self.count(&block);
        self.seen.blocks += 1;
        self.seen.bytes += (HEADER_BYTES + payload.len()) as u64;
        Ok(block)
    }

    fn items(&mut self, payload: &[u8], count: u32) -> Result<Vec<ItemWithOffset>, ArchiveDefect> {
        let begin = self.offset() + HEADER_BYTES as u64;
        let items = record::items(payload, count)?.into_iter();
        let placed = |(item, at)| ItemWithOffset {
            item,
            offset: begin + at as u64,
        };
        let items: Vec<ItemWithOffset> = items.map(placed).collect();
        let before = self.last.as_ref().into_iter();
        let keys = before.chain(items.iter().map(|placed| &placed.item.key));
        if !keys.is_sorted_by(|low, high| low < high) {
            return Err(ArchiveDefect::Misplaced("keys are not in order"));
        }
        if let Some(placed) = items.last() {
            self.last = Some(placed.item.key.clone());
        }
        Ok(items)
    }

    fn trailer(&self, payload: &[u8]) -> Result<Trailer, ArchiveDefect> {
        let trailer: Trailer = record::value(payload)?;
        if trailer.totals == self.seen {
            Ok(trailer)
        } else {
            Err(ArchiveDefect::Contents(format!(
                "expected {:?}, found {:?}",
                trailer.totals, self.seen
            )))
        }
    }

    fn count(&mut self, block: &DecodedBlock) {
        match block {
            DecodedBlock::Items(items) => self.seen.items += items.len() as u64,
            DecodedBlock::Deleted(keys) => self.seen.deleted += keys.len() as u64,
            DecodedBlock::Requests(requests) => self.seen.requests += requests.len() as u64,
            DecodedBlock::End(_) => {}
        }
    }
}

//! Encodes an image as archive blocks, streaming directly from the persistent map.

use std::ops::Bound::{Excluded, Unbounded};

use bytes::Bytes;

use crate::archive::block::{self, ArchiveBlockKind, HEADER_BYTES, PROLOGUE_BYTES};
use crate::archive::{DirtyKeys, Totals, Trailer, record};
use crate::dedupe::DedupeRecord;
use crate::image::StateImage;
use crate::slot::ItemSlot;
use crate::snapshot::StoreView;
use crate::values::ValueReadError;

/// Target block size: large enough that the header overhead is negligible, and small enough to
/// locate corruption and to fit many blocks in memory.
const BLOCK_BYTES: usize = 256 << 10;
const BLOCK_REQUESTS: usize = 4096;

/// An iterator over the prologue and blocks of one file. Allocates only one block and the requests;
/// the image is shared.
#[derive(Debug)]
pub(crate) struct Blocks<'a> {
    image: StateImage,
    cluster_id: u128,
    /// The keys to write, or `None` to write all.
    changed: Option<&'a DirtyKeys>,
    next: EncodeStage,
    totals: Totals,
}

/// What the next block holds.
#[derive(Debug)]
enum EncodeStage {
    Prologue,
    /// Items after this key, or from the first one.
    Items(Option<Bytes>),
    Deleted(Option<Bytes>),
    Requests(std::vec::IntoIter<DedupeRecord>),
    End,
    Done,
}

impl<'a> Blocks<'a> {
    /// Encodes the whole image or, if `changed` is given, only those keys.
    pub(crate) fn new(image: StateImage, cluster_id: u128, changed: Option<&'a DirtyKeys>) -> Self {
        Self {
            image,
            cluster_id,
            changed,
            next: EncodeStage::Prologue,
            totals: Totals::default(),
        }
    }

    fn items_block(
        &mut self,
        after: Option<&Bytes>,
    ) -> Result<Option<(Vec<u8>, Bytes)>, ValueReadError> {
        let mut block = block::new_block(BLOCK_BYTES);
        let mut fill = BlockFill::default();
        let mut last = None;
        let after = after.map(|key| &key[..]);
        for slot in items(self.image.state.view(), self.changed, after) {
            if !fill.try_add(slot) {
                break;
            }
            record::put_item(&mut block, slot)?;
            last = Some(slot);
        }
        let Some(last) = last.map(ItemSlot::shared_key) else {
            return Ok(None);
        };
        self.totals.items += u64::from(fill.count);
        Ok(Some((
            self.sealed(block, ArchiveBlockKind::Items, fill.count),
            last,
        )))
    }

    fn deleted_block(&mut self, after: Option<&Bytes>) -> Option<(Vec<u8>, Bytes)> {
        let mut block = block::new_block(0);
        let mut count = 0;
        let mut last = None;
        let keys = keys_after(self.changed?, after.map(|key| &key[..]));
        let view = self.image.state.view();
        for key in keys.filter(|key| view.revision_of(key).is_none()) {
            if count > 0 && block.len() + record::KEY_BYTES + key.len() > BLOCK_BYTES {
                break;
            }
            record::put_key(&mut block, key);
            count += 1;
            last = Some(key);
        }
        self.totals.deleted += u64::from(count);
        let last = Bytes::copy_from_slice(last?);
        Some((self.sealed(block, ArchiveBlockKind::Deleted, count), last))
    }

    fn requests_block(&mut self, requests: &[DedupeRecord]) -> Vec<u8> {
        let count =
            u32::try_from(requests.len()).expect("a block holds at most a few thousand requests");
        self.totals.requests += u64::from(count);
        let block = block_with_value(requests);
        self.sealed(block, ArchiveBlockKind::Requests, count)
    }

    fn end_block(&self) -> Vec<u8> {
        let mut block = block_with_value(&Trailer {
            header: self.image.header(self.cluster_id),
            whole: self.changed.is_none(),
            totals: self.totals,
        });
        block::seal(&mut block, self.totals.blocks, ArchiveBlockKind::End, 1);
        block
    }

    fn sealed(&self, mut block: Vec<u8>, kind: ArchiveBlockKind, count: u32) -> Vec<u8> {
        block::seal(&mut block, self.totals.blocks, kind, count);
        block
    }

    /// Returns this stage's block, if any, and the next stage.
    fn step(
        &mut self,
        stage: EncodeStage,
    ) -> Result<(Option<Vec<u8>>, EncodeStage), ValueReadError> {
        Ok(match stage {
            EncodeStage::Prologue => (Some(block::prologue()), EncodeStage::Items(None)),
            EncodeStage::Items(after) => match self.items_block(after.as_ref())? {
                Some((block, last)) => (Some(block), EncodeStage::Items(Some(last))),
                None => (None, EncodeStage::Deleted(None)),
            },
            EncodeStage::Deleted(after) => match self.deleted_block(after.as_ref()) {
                Some((block, last)) => (Some(block), EncodeStage::Deleted(Some(last))),
                None => (None, EncodeStage::Requests(self.requests())),
            },
            EncodeStage::Requests(mut rest) => {
                let chunk: Vec<DedupeRecord> = rest.by_ref().take(BLOCK_REQUESTS).collect();
                if chunk.is_empty() {
                    (None, EncodeStage::End)
                } else {
                    (
                        Some(self.requests_block(&chunk)),
                        EncodeStage::Requests(rest),
                    )
                }
            }
            EncodeStage::End => (Some(self.end_block()), EncodeStage::Done),
            EncodeStage::Done => (None, EncodeStage::Done),
        })
    }

    fn requests(&self) -> std::vec::IntoIter<DedupeRecord> {
        let requests: Vec<DedupeRecord> = self.image.state.dedupe().requests().collect();
        requests.into_iter()
    }
}

impl Iterator for Blocks<'_> {
    type Item = Result<Vec<u8>, ValueReadError>;

    /// Iteration ends after an error.
    fn next(&mut self) -> Option<Self::Item> {
        while !matches!(self.next, EncodeStage::Done) {
            let due = std::mem::replace(&mut self.next, EncodeStage::Done);
            let is_block = !matches!(due, EncodeStage::Prologue);
            let (block, next) = match self.step(due) {
                Ok(stepped) => stepped,
                Err(error) => return Some(Err(error)),
            };
            self.next = next;
            if let Some(block) = block {
                self.totals.blocks += u64::from(is_block);
                self.totals.bytes += block.len() as u64;
                return Some(Ok(block));
            }
        }
        None
    }
}

/// The size and item count of the block being filled.
#[derive(Debug)]
struct BlockFill {
    bytes: usize,
    count: u32,
}

impl Default for BlockFill {
    fn default() -> Self {
        Self {
            bytes: HEADER_BYTES,
            count: 0,
        }
    }
}

impl BlockFill {
    /// Adds the item and returns true, unless it belongs in the next block.
    fn try_add(&mut self, slot: &ItemSlot) -> bool {
        let size = record::ITEM_BYTES + slot.len();
        if self.count > 0 && self.bytes + size > BLOCK_BYTES {
            return false;
        }
        self.bytes += size;
        self.count += 1;
        true
    }
}

/// Returns the items of a file as `Blocks` writes it, each with the offset of its value.
pub(crate) fn value_offsets<'a>(
    view: &'a StoreView,
    changed: Option<&'a DirtyKeys>,
) -> impl Iterator<Item = (&'a ItemSlot, u64)> {
    let mut begin = PROLOGUE_BYTES as u64;
    let mut fill = BlockFill::default();
    items(view, changed, None).map(move |slot| {
        if !fill.try_add(slot) {
            begin += fill.bytes as u64;
            fill = BlockFill::default();
            fill.try_add(slot);
        }
        let end = begin + fill.bytes as u64;
        (slot, end - slot.value_len() as u64)
    })
}

/// Returns the items to write that follow the key `after`.
fn items<'a>(
    view: &'a StoreView,
    changed: Option<&'a DirtyKeys>,
    after: Option<&'a [u8]>,
) -> Box<dyn Iterator<Item = &'a ItemSlot> + 'a> {
    match changed {
        None => Box::new(view.slots_between(after.map_or(Unbounded, Excluded), Unbounded)),
        Some(keys) => Box::new(keys_after(keys, after).filter_map(|key| view.slot(key))),
    }
}

/// Returns the keys that follow `after`.
fn keys_after<'a>(
    keys: &'a DirtyKeys,
    after: Option<&[u8]>,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let behind = keys.range::<[u8], _>((after.map_or(Unbounded, Excluded), Unbounded));
    behind.map(|key| &key[..])
}

fn block_with_value<T: serde::Serialize + ?Sized>(value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, block::new_block(0)).expect("plain data is encodable")
}

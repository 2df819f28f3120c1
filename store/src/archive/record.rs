//! The layout of items, keys and requests in a block's payload.

use bytes::Bytes;
use serde::Deserialize;

use crate::archive::ArchiveDefect;
use crate::dedupe::DedupeRecord;
use crate::item::KvItem;
use crate::slot::ItemSlot;
use crate::values::ValueReadError;

/// Per-item overhead in bytes, excluding key and value.
pub(super) const ITEM_BYTES: usize = 32;
pub(super) const KEY_BYTES: usize = 4;

/// Appends an item. Blocks if its value is on disk.
pub(super) fn put_item(payload: &mut Vec<u8>, slot: &ItemSlot) -> Result<(), ValueReadError> {
    let key = slot.key();
    let numbers = slot.revisions();
    put_len(payload, key.len());
    put_len(payload, slot.value_len());
    for number in [
        numbers.create_revision,
        numbers.mod_revision,
        numbers.version,
    ] {
        payload.extend_from_slice(&number.to_le_bytes());
    }
    payload.extend_from_slice(key);
    slot.append_value(payload)
}

pub(super) fn put_key(payload: &mut Vec<u8>, key: &[u8]) {
    put_len(payload, key.len());
    payload.extend_from_slice(key);
}

fn put_len(payload: &mut Vec<u8>, len: usize) {
    let len = u32::try_from(len).expect("keys and values came in one log entry");
    payload.extend_from_slice(&len.to_le_bytes());
}

/// Decodes items, each with the offset of its value in the payload.
pub(super) fn items(payload: &[u8], count: u32) -> Result<Vec<(KvItem, usize)>, ArchiveDefect> {
    decode_all(payload, count, |fields| {
        let item = fields.item()?;
        let end = payload.len() - fields.0.len();
        let begin = end - item.value.len();
        Ok((item, begin))
    })
}

pub(super) fn keys(payload: &[u8], count: u32) -> Result<Vec<Bytes>, ArchiveDefect> {
    decode_all(payload, count, |fields| {
        let len = fields.len()?;
        fields.bytes(len)
    })
}

pub(super) fn requests(payload: &[u8], count: u32) -> Result<Vec<DedupeRecord>, ArchiveDefect> {
    let requests: Vec<DedupeRecord> = value(payload)?;
    if requests.len() == count as usize {
        Ok(requests)
    } else {
        Err(ArchiveDefect::Undecodable)
    }
}

/// Decodes a value that fills the whole payload.
pub(super) fn value<'a, T: Deserialize<'a>>(payload: &'a [u8]) -> Result<T, ArchiveDefect> {
    postcard::from_bytes_exact(payload).or(Err(ArchiveDefect::Undecodable))
}

fn decode_all<'a, T>(
    payload: &'a [u8],
    count: u32,
    record: impl Fn(&mut PayloadReader<'a>) -> Result<T, ArchiveDefect>,
) -> Result<Vec<T>, ArchiveDefect> {
    let mut fields = PayloadReader(payload);
    // The count may be damaged. Each record has at least a length, so the payload bounds the
    // capacity.
    let mut records = Vec::with_capacity(payload.len().min(count as usize));
    for _ in 0..count {
        records.push(record(&mut fields)?);
    }
    match fields {
        PayloadReader([]) => Ok(records),
        PayloadReader(_) => Err(ArchiveDefect::Undecodable),
    }
}

/// The unread remainder of a payload.
struct PayloadReader<'a>(&'a [u8]);

impl<'a> PayloadReader<'a> {
    fn item(&mut self) -> Result<KvItem, ArchiveDefect> {
        let key_len = self.len()?;
        let value_len = self.len()?;
        let [create_revision, mod_revision, version] =
            [self.read_u64()?, self.read_u64()?, self.read_u64()?];
        Ok(KvItem {
            key: self.bytes(key_len)?,
            value: self.bytes(value_len)?,
            create_revision,
            mod_revision,
            version,
        })
    }

    /// Copies the bytes, because a slice would keep the whole block in memory as long as any of its
    /// items.
    fn bytes(&mut self, len: usize) -> Result<Bytes, ArchiveDefect> {
        self.take(len).map(Bytes::copy_from_slice)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], ArchiveDefect> {
        let (taken, rest) = self
            .0
            .split_at_checked(len)
            .ok_or(ArchiveDefect::Undecodable)?;
        self.0 = rest;
        Ok(taken)
    }

    fn len(&mut self) -> Result<usize, ArchiveDefect> {
        let (four, rest) = self
            .0
            .split_first_chunk()
            .ok_or(ArchiveDefect::Undecodable)?;
        self.0 = rest;
        Ok(u32::from_le_bytes(*four) as usize)
    }

    fn read_u64(&mut self) -> Result<u64, ArchiveDefect> {
        let (eight, rest) = self
            .0
            .split_first_chunk()
            .ok_or(ArchiveDefect::Undecodable)?;
        self.0 = rest;
        Ok(u64::from_le_bytes(*eight))
    }
}

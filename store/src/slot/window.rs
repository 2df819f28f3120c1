//! Read-ahead for values that are adjacent in a file, as those of a list usually are.

use std::sync::Arc;

use bytes::Bytes;

use super::{Extent, ItemSlot, ValueLocation};
use crate::item::KvItem;
use crate::values::{ValueFile, ValueReadError};

/// Bytes read at once, and the largest gap between two values that one read covers.
const READ_AHEAD_BYTES: usize = 64 << 10;

/// The last bytes read, which probably hold the next values.
#[derive(Debug, Default)]
pub(crate) struct ReadAheadWindow {
    /// Where the last value was.
    last: Option<(Arc<ValueFile>, u64)>,
    /// Offset and content of the bytes read.
    offset: u64,
    bytes: Bytes,
}

impl ReadAheadWindow {
    /// The item. Blocks when its value has to be read from disk.
    pub(crate) fn item(&mut self, slot: &ItemSlot) -> Result<KvItem, ValueReadError> {
        let extent = match &*slot.location() {
            ValueLocation::Resident(_) => None,
            ValueLocation::OnDisk(extent) => Some(extent.clone()),
        };
        let Some(extent) = extent else {
            return slot.item();
        };
        if !self.is_same_file(&extent.file) {
            self.bytes = Bytes::new();
        }
        if self.is_sequential(&extent) && self.find(slot, &extent).is_none() {
            self.offset = extent.offset;
            self.bytes = extent
                .file
                .read_ahead(extent.offset, READ_AHEAD_BYTES)
                .into();
        }
        let value = match self.find(slot, &extent) {
            Some(value) => value,
            None => slot.value()?,
        };
        self.last = Some((extent.file, extent.offset));
        Ok(slot.item_with_value(value))
    }

    fn is_same_file(&self, file: &Arc<ValueFile>) -> bool {
        let last = self.last.as_ref();
        last.is_some_and(|(last, _)| Arc::ptr_eq(last, file))
    }

    /// Returns true if the value follows closely after the last one.
    fn is_sequential(&self, extent: &Extent) -> bool {
        self.last.as_ref().is_some_and(|(file, offset)| {
            let near = *offset..=offset + READ_AHEAD_BYTES as u64;
            Arc::ptr_eq(file, &extent.file) && near.contains(&extent.offset)
        })
    }

    /// The value, if the bytes read hold it and its checksum is right.
    fn find(&self, slot: &ItemSlot, extent: &Extent) -> Option<Bytes> {
        let from = usize::try_from(extent.offset.checked_sub(self.offset)?).ok()?;
        let to = from.checked_add(extent.len as usize)?;
        if to > self.bytes.len() {
            return None;
        }
        let value = self.bytes.slice(from..to);
        (slot.checksum(&value) == extent.crc).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::NUMBERS;
    use super::*;

    /// A file with values that follow one another, and their slots.
    fn values_in_file(count: u32, len: usize) -> (Vec<ItemSlot>, Vec<Bytes>, Vec<u8>) {
        let values: Vec<Bytes> = (0..count).map(|n| vec![n as u8; len].into()).collect();
        let slots =
            (0..count).map(|n| ItemSlot::new(&n.to_be_bytes(), &values[n as usize], NUMBERS));
        (slots.collect(), values.clone(), values.concat())
    }

    fn evict(slots: &[ItemSlot], len: usize, file: &Arc<ValueFile>) {
        for (n, slot) in (0..).zip(slots) {
            slot.evict(file, n * len as u64);
        }
    }

    #[test]
    fn a_list_reads_the_same_in_few_reads() {
        let (slots, values, content) = values_in_file(500, 1000);
        let file = ValueFile::in_memory(&content, 7);
        evict(&slots, 1000, &file);
        let resident = ItemSlot::new(b"resident", b"here", NUMBERS);
        let mut window = ReadAheadWindow::default();
        for (slot, value) in slots.iter().zip(&values) {
            assert_eq!(window.item(slot).unwrap().value, value);
            assert_eq!(window.item(&resident).unwrap().value, b"here"[..]);
        }
        // The first one, then 65 at a time.
        assert_eq!(file.reads(), 1 + 499_u64.div_ceil(65));
        // Reading backwards gains nothing, and costs nothing extra.
        for (slot, value) in slots.iter().zip(&values).rev() {
            assert_eq!(window.item(slot).unwrap(), slot.item().unwrap());
            assert_eq!(window.item(slot).unwrap().value, value);
        }
        // From one file to another.
        let other = ValueFile::in_memory(&content, 8);
        evict(&slots[200..], 1000, &other);
        let mut window = ReadAheadWindow::default();
        for (n, slot) in slots.iter().enumerate() {
            let value = if n < 200 { n } else { n - 200 };
            let read = window.item(slot);
            assert_eq!(read.is_ok(), n < 200, "{n} is {value} there");
        }
    }

    /// Bytes read from one file are never used for another, even if the checksums match.
    #[test]
    fn a_window_is_not_reused_across_files() {
        let (slots, values, content) = values_in_file(10, 1000);
        let one = ValueFile::in_memory(&content, 7);
        let other = ValueFile::in_memory(&content, 8);
        evict(&slots, 1000, &one);
        let mut window = ReadAheadWindow::default();
        for slot in &slots[..5] {
            window.item(slot).unwrap();
        }
        evict(&slots, 1000, &other);
        for (n, slot) in slots.iter().enumerate() {
            assert_eq!(window.item(slot).unwrap().value, values[n]);
        }
        assert_eq!((one.reads(), other.reads()), (2, 2));
    }

    #[test]
    fn a_list_never_returns_corrupt_values() {
        let (slots, _, mut content) = values_in_file(10, 1000);
        content[5_500] ^= 1;
        evict(&slots, 1000, &ValueFile::in_memory(&content, 7));
        let mut window = ReadAheadWindow::default();
        for (n, slot) in slots.iter().enumerate() {
            assert_eq!(window.item(slot).is_ok(), n != 5, "{n}");
        }
    }

    #[test]
    fn a_list_ends_where_the_file_does() {
        let (slots, _, content) = values_in_file(10, 1000);
        evict(&slots, 1000, &ValueFile::in_memory(&content[..8_500], 7));
        let mut window = ReadAheadWindow::default();
        for (n, slot) in slots.iter().enumerate() {
            assert_eq!(window.item(slot).is_ok(), n < 8, "{n}");
        }
    }
}

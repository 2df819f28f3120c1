//! `ItemCounter`: checks and counts the items of an Upload, chunk by chunk.

use stoa_manifests::kinds::upload::Upload;

/// What is wrong with the item of this number.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidItem {
    /// It exceeds [`Upload::ITEM_BYTES_MAX`].
    #[error("item {0} is longer than {max} bytes", max = Upload::ITEM_BYTES_MAX)]
    TooLong(u32),
    /// It is not text.
    #[error("item {0} is not UTF-8")]
    NotUtf8(u32),
    /// The content ends within it.
    #[error("item {0} is not followed by a zero byte")]
    Unterminated(u32),
}

/// The items so far.
#[derive(Debug, Default)]
pub struct ItemCounter {
    count: u32,
    /// The start of the next item, which may span chunks.
    pending: Vec<u8>,
}

impl ItemCounter {
    /// Reads the next chunk.
    ///
    /// # Errors
    /// The first invalid item.
    pub fn push(&mut self, chunk: &[u8]) -> Result<(), InvalidItem> {
        for part in chunk.split_inclusive(|byte| *byte == 0) {
            let ended = part.strip_suffix(&[0]);
            self.pending.extend_from_slice(ended.unwrap_or(part));
            if self.pending.len() > Upload::ITEM_BYTES_MAX {
                return Err(InvalidItem::TooLong(self.count + 1));
            }
            if ended.is_some() {
                self.count += 1;
                str::from_utf8(&self.pending).map_err(|_where| InvalidItem::NotUtf8(self.count))?;
                self.pending.clear();
            }
        }
        Ok(())
    }

    /// Returns the number of items.
    ///
    /// # Errors
    /// The last one lacks its zero byte.
    pub fn finish(self) -> Result<u32, InvalidItem> {
        if self.pending.is_empty() {
            Ok(self.count)
        } else {
            Err(InvalidItem::Unterminated(self.count + 1))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count(content: &[u8], chunk_bytes: usize) -> Result<u32, InvalidItem> {
        let mut counter = ItemCounter::default();
        for chunk in content.chunks(chunk_bytes) {
            counter.push(chunk)?;
        }
        counter.finish()
    }

    #[test]
    fn the_result_does_not_depend_on_the_chunks() {
        let long = vec![b'a'; Upload::ITEM_BYTES_MAX + 1];
        for size in [1, 2, 100] {
            assert_eq!(count("aü\0\0c\0".as_bytes(), size), Ok(3));
            assert_eq!(count(b"a\0b", size), Err(InvalidItem::Unterminated(2)));
            assert_eq!(count(b"a\0\xff\0", size), Err(InvalidItem::NotUtf8(2)));
            assert_eq!(count(&long, size), Err(InvalidItem::TooLong(1)));
        }
    }
}

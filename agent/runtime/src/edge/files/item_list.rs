//! An array's items on disk, in a form that gives any one of them with two reads.
//!
//! The directory has the Upload's content in `text`, and in `offsets` the start of each item and then
//! the size of the content, as 32-bit little-endian numbers.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use stoa_manifests::kinds::upload::Upload;

const TEXT: &str = "text";
const OFFSETS: &str = "offsets";

/// An open list of items.
#[derive(Debug)]
pub struct ItemList {
    text: File,
    offsets: File,
    count: u64,
}

/// Why an index has no item that its command could take.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ItemError {
    /// The index is outside the list.
    #[error("the index has no item: the array's items are numbered from 1 to {count}")]
    Missing {
        /// The number of items.
        count: u64,
    },
    /// The kernel would refuse the command.
    #[error("the item is too long for a command")]
    TooLong,
    /// The item is not text.
    #[error("the item is not UTF-8")]
    NotText,
}

impl ItemList {
    /// Writes a list into an empty directory. Each item of `content` is followed by a zero byte.
    ///
    /// # Errors
    /// `InvalidData` if `content` is not such a list. Or it cannot be read or written.
    pub fn write(dir: &Path, mut content: impl Read) -> io::Result<()> {
        let invalid = |text| io::Error::new(ErrorKind::InvalidData, text);
        let size = io::copy(&mut content, &mut File::create(dir.join(TEXT))?)?;
        let size = u32::try_from(size).map_err(|_overflow| invalid("the list is too long"))?;

        // A zero byte of its own shows whether the content has ended with one.
        let mut text = BufReader::new(File::open(dir.join(TEXT))?.chain(&[0_u8][..]));
        let mut offsets = BufWriter::new(File::create(dir.join(OFFSETS))?);
        let mut start = 0_u32;
        while start < size {
            offsets.write_all(&start.to_le_bytes())?;
            let end = u64::from(start) + text.skip_until(0)? as u64;
            let end = u32::try_from(end).ok().filter(|end| *end <= size);
            start = end.ok_or_else(|| invalid("the last item lacks its zero byte"))?;
        }
        offsets.write_all(&size.to_le_bytes())?;
        offsets.flush()
    }

    /// Opens the list that [`Self::write`] has written.
    ///
    /// # Errors
    /// Its files cannot be opened.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let offsets = File::open(dir.join(OFFSETS))?;
        Ok(Self {
            text: File::open(dir.join(TEXT))?,
            count: (offsets.metadata()?.len() / 4).saturating_sub(1),
            offsets,
        })
    }

    /// Returns the item of an index, counted from 1.
    ///
    /// # Errors
    /// The outer error is the host's, and the inner one the index's.
    pub fn get(&self, index: i32) -> io::Result<Result<String, ItemError>> {
        let count = self.count;
        let number = u64::try_from(index).unwrap_or(0);
        if !(1..=count).contains(&number) {
            return Ok(Err(ItemError::Missing { count }));
        }
        let mut bounds = [[0_u8; 4]; 2];
        self.offsets
            .read_exact_at(bounds.as_flattened_mut(), (number - 1) * 4)?;
        let [start, next] = bounds.map(u32::from_le_bytes);

        let length = next.saturating_sub(start).saturating_sub(1) as usize;
        if length > Upload::ITEM_BYTES_MAX {
            return Ok(Err(ItemError::TooLong));
        }
        let mut item = vec![0; length];
        self.text.read_exact_at(&mut item, start.into())?;
        Ok(String::from_utf8(item).map_err(|_invalid| ItemError::NotText))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_index_gets_its_item_or_its_own_error() {
        let dir = tempfile::tempdir().unwrap();
        let long = vec![b'x'; Upload::ITEM_BYTES_MAX + 1];
        let content = [&b"a b\0\0\xff\0"[..], &long, "\0ü\n\0".as_bytes()].concat();
        ItemList::write(dir.path(), &content[..]).unwrap();

        let list = ItemList::open(dir.path()).unwrap();
        let get = |index| list.get(index).unwrap();
        assert_eq!(get(1).unwrap(), "a b");
        assert_eq!(get(2).unwrap(), "");
        assert_eq!(get(3), Err(ItemError::NotText));
        assert_eq!(get(4), Err(ItemError::TooLong));
        assert_eq!(get(5).unwrap(), "ü\n");
        for index in [-1, 0, 6] {
            assert_eq!(get(index), Err(ItemError::Missing { count: 5 }));
        }
    }

    #[test]
    fn a_list_that_is_cut_off_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let error = ItemList::write(dir.path(), &b"a\0b"[..]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}

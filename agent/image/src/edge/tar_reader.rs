//! Streaming tar reader for image layers, with support for PAX headers and sparse files.
//!
//! Some tools omit an archive's final padding or end marker, so the reader does not require them. A
//! truncated archive is detected by the layer's digest instead.

use std::borrow::Cow;
use std::ffi::OsString;
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use tar::{EntryType, GnuExtSparseHeader, GnuSparseHeader, Header};

use super::layer_dir::FileAttributes;
use crate::fetch::error::FetchError;
use crate::pax::{PaxRecords, SparseFile};

/// The tar block size.
pub(super) const BLOCK_BYTES: usize = 512;

/// Maximum size of one entry's names and attributes, which are held in memory.
const METADATA_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of data extents in a sparse file.
pub(super) const EXTENTS_MAX: usize = 100_000;

/// Read buffer size, in bytes.
const CHUNK_BYTES: usize = 128 << 10;

/// A streaming reader of a tar archive.
pub(super) struct TarReader<R> {
    inner: R,
    /// Unread bytes of the current entry.
    remaining: u64,
    /// Padding after the current entry, up to the block boundary.
    padding: u64,
}

/// An entry of a tar archive.
#[derive(Debug)]
pub(super) struct TarEntry {
    pub(super) path: PathBuf,
    /// The link target.
    pub(super) link: PathBuf,
    pub(super) kind: EntryType,
    pub(super) attributes: FileAttributes,
    /// Major and minor number of a device.
    pub(super) device: (u32, u32),
    /// File size in bytes, including holes.
    pub(super) size: u64,
    /// Offset and length of each data extent.
    pub(super) extents: Vec<(u64, u64)>,
    /// The PAX records that an image ignores.
    pub(super) other_records: Vec<(String, Vec<u8>)>,
}

impl<R: Read> TarReader<R> {
    pub(super) const fn new(inner: R) -> Self {
        Self {
            inner,
            remaining: 0,
            padding: 0,
        }
    }

    pub(super) const fn get_mut(&mut self) -> &mut R {
        &mut self.inner
    }

    /// Returns the next entry, skipping any unread content of the previous one.
    pub(super) fn next(&mut self) -> io::Result<Option<TarEntry>> {
        // One size limit applies to the sum of an entry's extension headers, since they are all
        // held in memory.
        let mut extra = PaxRecords::default();
        let mut budget = METADATA_BYTES_MAX;
        loop {
            self.skip_rest()?;
            let mut header = Header::new_old();
            let is_there = self.read_header(header.as_mut_bytes())?;
            if !is_there || header.as_bytes().iter().all(|b| *b == 0) {
                return Ok(None);
            }
            verify_checksum(&header)?;
            let kind = header.entry_type();
            self.start_entry(numeric_field(&header.as_old().size, header.entry_size())?);
            if kind.is_pax_global_extensions() {
                // Skip this header. It holds metadata about the whole archive, such as the commit
                // that the archive was created from.
            } else if kind.is_pax_local_extensions() {
                let text = self.read_extension(&mut budget)?;
                extra.read(&text).ok_or_else(|| invalid("PAX records"))?;
            } else if kind.is_gnu_longname() {
                extra.path = Some(self.read_long_name(&mut budget)?);
            } else if kind.is_gnu_longlink() {
                extra.link = Some(self.read_long_name(&mut budget)?);
            } else {
                return self.parse_entry(&header, extra).map(Some);
            }
        }
    }

    /// Calls `to` with each chunk of the current entry's content and the chunk's offset in the
    /// file.
    pub(super) fn read_content(
        &mut self,
        entry: &TarEntry,
        to: impl FnMut(u64, &[u8]) -> Result<(), FetchError>,
    ) -> Result<(), FetchError> {
        self.read_chunks(entry, corrupt, to)
    }

    /// Like [`Self::read_content`]. `unreadable` converts the errors of the archive.
    pub(super) fn read_chunks<E>(
        &mut self,
        entry: &TarEntry,
        unreadable: fn(io::Error) -> E,
        mut to: impl FnMut(u64, &[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        // Limit the buffer to the file's size: no data extent is longer than the file, and most
        // files are small.
        let longest = usize::try_from(entry.size)
            .unwrap_or(CHUNK_BYTES)
            .min(CHUNK_BYTES);
        let mut chunk = vec![0; longest];
        for &(at, length) in &entry.extents {
            let mut done = 0;
            while done < length {
                let max = usize::try_from(length - done)
                    .unwrap_or(longest)
                    .min(longest);
                self.read_exact(&mut chunk[..max]).map_err(unreadable)?;
                to(at + done, &chunk[..max])?;
                done += max as u64;
            }
        }
        Ok(())
    }

    /// Reads the archive to EOF, because the layer's digest also covers the data after the last
    /// entry.
    pub(super) fn finish(mut self) -> io::Result<R> {
        io::copy(&mut self.inner, &mut io::sink())?;
        Ok(self.inner)
    }

    fn parse_entry(&mut self, header: &Header, mut extra: PaxRecords) -> io::Result<TarEntry> {
        let sparse = extra.sparse.take();
        let own_name = sparse.as_ref().and_then(|sparse| sparse.name.clone());
        let path = own_name.or_else(|| extra.path.take());
        let path = path.unwrap_or_else(|| header.path_bytes().into_owned());
        let link = extra.link.take();
        let link = link.or_else(|| header.link_name_bytes().map(Cow::into_owned));
        let mut kind = header.entry_type();
        // Old archives mark a directory only by a trailing slash.
        if path.ends_with(b"/") && kind.is_file() {
            kind = EntryType::dir();
        }
        // These entry types never have content, even if the header has a size.
        let is_bare = kind.is_dir() || kind.is_symlink() || kind.is_hard_link() || is_node(kind);
        let size = match extra.size {
            _ if is_bare => 0,
            Some(size) => size,
            None => numeric_field(&header.as_old().size, header.entry_size())?,
        };
        self.start_entry(size);
        let (size, extents) = match sparse {
            _ if kind.is_gnu_sparse() => self.gnu_sparse_map(header)?,
            Some(sparse) => self.pax_sparse_map(sparse)?,
            None => (size, vec![(0, size)]),
        };
        let is_within =
            |(at, length): &(u64, u64)| at.checked_add(*length).is_some_and(|end| end <= size);
        if !extents.iter().all(is_within) {
            return Err(invalid("sparse file map"));
        }
        let device = if is_node(kind) && !kind.is_fifo() {
            let major = header.device_major()?;
            let minor = header.device_minor()?;
            (major.unwrap_or_default(), minor.unwrap_or_default())
        } else {
            (0, 0)
        };
        Ok(TarEntry {
            path: OsString::from_vec(path).into(),
            link: OsString::from_vec(link.unwrap_or_default()).into(),
            kind,
            other_records: std::mem::take(&mut extra.others),
            attributes: file_attributes(header, extra)?,
            device,
            size,
            extents,
        })
    }

    fn start_entry(&mut self, size: u64) {
        self.remaining = size;
        self.padding = size.wrapping_neg() % BLOCK_BYTES as u64;
    }

    /// Skips the rest of the current entry.
    pub(super) fn skip_rest(&mut self) -> io::Result<()> {
        let mut rest = self
            .inner
            .by_ref()
            .take(self.remaining.saturating_add(self.padding));
        io::copy(&mut rest, &mut io::sink())?;
        self.start_entry(0);
        Ok(())
    }

    /// Reads the next header block. Returns false at EOF.
    fn read_header(&mut self, block: &mut [u8; BLOCK_BYTES]) -> io::Result<bool> {
        let mut got = 0;
        while got < BLOCK_BYTES {
            match self.inner.read(&mut block[got..]) {
                Ok(0) if got == 0 => return Ok(false),
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(count) => got += count,
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(true)
    }

    /// Reads the next bytes of the current entry.
    fn read_exact(&mut self, to: &mut [u8]) -> io::Result<()> {
        let rest = self.remaining.checked_sub(to.len() as u64);
        self.remaining = rest.ok_or_else(|| invalid("sparse file map"))?;
        self.inner.read_exact(to)
    }

    /// Reads the content of an extension header and subtracts its size from `budget`.
    fn read_extension(&mut self, budget: &mut u64) -> io::Result<Vec<u8>> {
        let Some(left) = budget.checked_sub(self.remaining) else {
            let reason = "the name and attributes of one entry exceed 1 MiB";
            return Err(io::Error::other(reason));
        };
        *budget = left;
        let mut text = vec![0; usize::try_from(self.remaining).unwrap_or_default()];
        self.read_exact(&mut text)?;
        Ok(text)
    }

    fn read_long_name(&mut self, budget: &mut u64) -> io::Result<Vec<u8>> {
        let mut name = self.read_extension(budget)?;
        let end = name.iter().position(|b| *b == 0);
        name.truncate(end.unwrap_or(name.len()));
        Ok(name)
    }

    /// Returns the size and data extents of a PAX sparse file.
    fn pax_sparse_map(&mut self, sparse: SparseFile) -> io::Result<(u64, Vec<(u64, u64)>)> {
        let numbers = match sparse.map {
            Some(numbers) => numbers,
            None => self.read_sparse_numbers()?,
        };
        let (pairs, _odd) = numbers.as_chunks::<2>();
        let extents = pairs.iter().map(|[at, length]| (*at, *length));
        Ok((sparse.size, extents.collect()))
    }

    /// Reads the sparse map at the start of an entry's content. The map has one number per line:
    /// the extent count, then each extent's offset and length. It is padded to whole blocks.
    fn read_sparse_numbers(&mut self) -> io::Result<Vec<u64>> {
        let wrong = || invalid("sparse file map");
        let mut numbers = Vec::new();
        let mut next = 0_u64;
        let mut block = [0; BLOCK_BYTES];
        let mut wanted = 1;
        while numbers.len() < wanted {
            self.read_exact(&mut block)?;
            for byte in block.iter().take_while(|byte| **byte != 0) {
                if byte.is_ascii_digit() {
                    let more = next.checked_mul(10);
                    let more = more.and_then(|more| more.checked_add(u64::from(byte - b'0')));
                    next = more.ok_or_else(wrong)?;
                } else {
                    numbers.push(std::mem::take(&mut next));
                }
            }
            let count = numbers.first().copied().unwrap_or_default();
            let count = usize::try_from(count).unwrap_or(usize::MAX);
            if count > EXTENTS_MAX {
                return Err(wrong());
            }
            wanted = 1 + 2 * count;
        }
        numbers.truncate(wanted);
        numbers.remove(0);
        Ok(numbers)
    }

    /// Reads a sparse map in the old GNU format from the header and its extension blocks.
    fn gnu_sparse_map(&mut self, header: &Header) -> io::Result<(u64, Vec<(u64, u64)>)> {
        let header = header
            .as_gnu()
            .ok_or_else(|| invalid("sparse file header"))?;
        let mut found = extents(&header.sparse)?;
        let mut has_more = header.is_extended();
        while has_more {
            let mut block = GnuExtSparseHeader::new();
            if !self.read_header(block.as_mut_bytes())? || found.len() > EXTENTS_MAX {
                return Err(invalid("sparse file map"));
            }
            has_more = block.is_extended();
            found.extend(extents(block.sparse())?);
        }
        Ok((header.real_size()?, found))
    }
}

/// Returns true for a device node or FIFO.
pub(super) fn is_node(kind: EntryType) -> bool {
    kind.is_character_special() || kind.is_block_special() || kind.is_fifo()
}

fn file_attributes(header: &Header, extra: PaxRecords) -> io::Result<FileAttributes> {
    let old = header.as_old();
    let user = match extra.uid {
        Some(user) => user,
        None => numeric_field(&old.uid, header.uid())?,
    };
    let group = match extra.gid {
        Some(group) => group,
        None => numeric_field(&old.gid, header.gid())?,
    };
    let seconds = i64::try_from(header.mtime().unwrap_or(0)).unwrap_or(0);
    Ok(FileAttributes {
        owner: (checked_id(user)?, checked_id(group)?),
        mode: numeric_field(&old.mode, header.mode())? & 0o7777,
        modified: extra.modified.unwrap_or((seconds, 0)),
        xattrs: extra.xattrs,
    })
}

fn extents(list: &[GnuSparseHeader]) -> io::Result<Vec<(u64, u64)>> {
    let there = list.iter().filter(|one| !one.is_empty());
    there
        .map(|one| Ok((one.offset()?, one.length()?)))
        .collect()
}

/// Builds the error for a corrupt archive.
#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn corrupt(error: io::Error) -> FetchError {
    FetchError::UnpackFailed(error.to_string())
}

fn checked_id(id: u64) -> io::Result<u32> {
    let id = u32::try_from(id).ok().filter(|id| *id != u32::MAX);
    id.ok_or_else(|| invalid("file owner"))
}

/// Parses a numeric header field. Some tools leave a field blank if it is zero.
fn numeric_field<T: Default>(field: &[u8], read: io::Result<T>) -> io::Result<T> {
    let is_blank = field.iter().all(|b| matches!(b, 0 | b' '));
    if is_blank { Ok(T::default()) } else { read }
}

/// Verifies a header's checksum. The bytes of the checksum field itself are summed as spaces. A sum
/// of signed bytes is also accepted, because old tools computed it that way.
fn verify_checksum(header: &Header) -> io::Result<()> {
    let sum = |value: fn(u8) -> i64| -> i64 {
        let bytes = header.as_bytes().iter().enumerate();
        let own = |at: usize| (148..156).contains(&at);
        bytes
            .map(|(at, byte)| value(if own(at) { b' ' } else { *byte }))
            .sum()
    };
    let stored = i64::from(header.cksum()?);
    if stored == sum(i64::from) || stored == sum(|byte| i64::from(byte.cast_signed())) {
        Ok(())
    } else {
        Err(invalid("tar header"))
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("invalid {what}"))
}

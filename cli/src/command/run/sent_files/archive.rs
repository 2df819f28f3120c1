//! The tar of `--send`, which never exists as a whole. Each chunk is made from its files on demand.
//!
//! Cut at fixed offsets, a file that grows would shift all later chunks, and they would be sent again. So
//! a file's own path and size decide whether a chunk ends after it, and a large file starts a chunk.

use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};
use rustix::fs::{Mode, OFlags};
use stoa_manifests::kinds::upload::Upload;
use tar::{Builder, EntryType, Header};

use crate::command::upload::send::ChunkSource;
use crate::exit::{CliError, CliResult};

const BLOCK_BYTES: u64 = 512;

/// Two blocks of zeros end a tar.
const TRAILER_BYTES: u64 = 2 * BLOCK_BYTES;

const CHUNK_BYTES_MAX: u64 = Upload::CHUNK_BYTES_MAX as u64;

/// Most chunks then end by the rule, and not because they are full. The largest Upload stays below
/// [`Upload::CHUNKS_MAX`].
const CHUNK_BYTES_MEAN: u64 = CHUNK_BYTES_MAX / 2;

/// The entries of a tar, and the byte ranges of its chunks.
#[derive(Debug)]
pub(super) struct SentArchive {
    root: PathBuf,
    entries: Vec<ArchiveEntry>,
    /// The last one is still open, and lacks the trailer.
    chunks: Vec<Range<u64>>,
}

#[derive(Debug)]
struct ArchiveEntry {
    /// Relative to the root.
    path: PathBuf,
    kind: EntryKind,
    mode: u32,
    version: FileVersion,
    /// The offset of its header in the tar.
    start: u64,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    File,
    Directory,
    Symlink(PathBuf),
}

/// What changes when a file is written or replaced.
#[derive(Debug, PartialEq, Eq)]
struct FileVersion {
    inode: u64,
    bytes: u64,
    modified_s: i64,
    modified_ns: i64,
}

impl SentArchive {
    pub(super) fn new(root: PathBuf) -> Self {
        Self {
            root,
            entries: Vec::new(),
            chunks: vec![Range::default()],
        }
    }

    /// Appends an entry. Paths must come in ascending order.
    pub(super) fn push(
        &mut self,
        path: PathBuf,
        kind: EntryKind,
        metadata: &Metadata,
    ) -> CliResult {
        let entry = ArchiveEntry {
            path,
            kind,
            mode: metadata.mode() & 0o777,
            version: FileVersion::of(metadata),
            start: self.open_chunk().end,
        };
        let header = entry.header().map_err(|error| entry.error(error))?;
        let length = header.len() as u64 + entry.data_bytes().next_multiple_of(BLOCK_BYTES);
        if entry.start + length + TRAILER_BYTES > Upload::BYTES_MAX {
            let limit = Upload::BYTES_MAX >> 30;
            let path = entry.path.display();
            let error = CliError::usage(format!("with {path}, the files exceed {limit} GiB"));
            return Err(error.hint("list what the job does not need in a file called .ignore"));
        }

        if self
            .entries
            .last()
            .is_some_and(|last| last.ends_chunk(entry.start - last.start))
        {
            self.cut();
        }
        self.extend(length);
        self.entries.push(entry);
        Ok(())
    }

    /// Ends the tar.
    pub(super) fn finish(mut self) -> Self {
        self.extend(TRAILER_BYTES);
        self
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// Returns the size of the tar.
    pub(super) fn bytes(&self) -> u64 {
        self.open_chunk().end
    }

    /// Returns the number of entries that are no directories.
    pub(super) fn file_count(&self) -> usize {
        let kinds = self.entries.iter().map(|entry| &entry.kind);
        kinds.filter(|kind| **kind != EntryKind::Directory).count()
    }

    pub(super) fn contains(&self, path: &Path) -> bool {
        self.entries
            .binary_search_by(|entry| entry.path.as_path().cmp(path))
            .is_ok()
    }

    fn open_chunk(&self) -> Range<u64> {
        self.chunks.last().cloned().unwrap_or_default()
    }

    /// Starts a new chunk, unless the open one is empty.
    fn cut(&mut self) {
        let open = self.open_chunk();
        if !open.is_empty() {
            self.chunks.push(open.end..open.end);
        }
    }

    /// Adds bytes to the open chunk if they all fit there, and else to new ones.
    fn extend(&mut self, mut length: u64) {
        while length > 0 {
            let part = length.min(CHUNK_BYTES_MAX);
            let open = self.open_chunk();
            if open.end - open.start + part > CHUNK_BYTES_MAX {
                self.cut();
            }
            if let Some(open) = self.chunks.last_mut() {
                open.end += part;
            }
            length -= part;
        }
    }
}

impl ChunkSource for SentArchive {
    fn chunk_count(&self) -> usize {
        self.chunks.len()
    }

    fn read_chunk(&self, number: usize) -> CliResult<Vec<u8>> {
        let range = &self.chunks[number];
        // The allocator would get a zeroed block of this size from the kernel, at a fault for each page.
        let mut bytes = [0].repeat((range.end - range.start) as usize);
        let started = self
            .entries
            .partition_point(|entry| entry.start <= range.start);
        let entries = self.entries[started.saturating_sub(1)..].iter();
        for entry in entries.take_while(|entry| entry.start < range.end) {
            entry
                .write(&self.root, range, &mut bytes)
                .map_err(|error| entry.error(error))?;
        }
        Ok(bytes)
    }
}

impl ArchiveEntry {
    fn data_bytes(&self) -> u64 {
        if self.kind == EntryKind::File {
            self.version.bytes
        } else {
            0
        }
    }

    /// Whether a chunk ends after this entry. The chance is in proportion to its length in the tar.
    fn ends_chunk(&self, length: u64) -> bool {
        let hash = digest(&SHA256, self.path.as_os_str().as_bytes());
        let first = hash.as_ref().first_chunk().copied().unwrap_or_default();
        u64::from_le_bytes(first) % CHUNK_BYTES_MEAN < length
    }

    /// Returns the header, after those of a long path or target.
    fn header(&self) -> io::Result<Vec<u8>> {
        let mut header = Header::new_gnu();
        header.set_mode(self.mode);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(self.data_bytes());
        // `make` and Python's bytecode compare these times.
        header.set_mtime(u64::try_from(self.version.modified_s).unwrap_or(0));
        header.set_entry_type(match self.kind {
            EntryKind::File => EntryType::Regular,
            EntryKind::Directory => EntryType::Directory,
            EntryKind::Symlink(_) => EntryType::Symlink,
        });

        let mut builder = Builder::new(Vec::new());
        if let EntryKind::Symlink(target) = &self.kind {
            builder.append_link(&mut header, &self.path, target)?;
        } else {
            builder.append_data(&mut header, &self.path, io::empty())?;
        }
        Ok(std::mem::take(builder.get_mut()))
    }

    /// Writes the entry's part of the chunk that has this range. The padding is there already.
    fn write(&self, root: &Path, range: &Range<u64>, chunk: &mut [u8]) -> io::Result<()> {
        let header = self.header()?;
        // Only an entry's data is ever cut.
        if let Some(offset) = self.start.checked_sub(range.start) {
            chunk[offset as usize..][..header.len()].copy_from_slice(&header);
        }

        let data_start = self.start + header.len() as u64;
        let start = data_start.max(range.start);
        let end = (data_start + self.data_bytes()).min(range.end);
        if start >= end {
            return Ok(());
        }
        let part = &mut chunk[(start - range.start) as usize..(end - range.start) as usize];
        self.read_data(root, start - data_start, part)
    }

    fn read_data(&self, root: &Path, offset: u64, part: &mut [u8]) -> io::Result<()> {
        // Opening a FIFO that has replaced the file would block.
        let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK;
        let file = File::from(rustix::fs::open(
            root.join(&self.path),
            flags,
            Mode::empty(),
        )?);
        let result = file.read_exact_at(part, offset);

        // Checked afterwards, so that it also covers a write during the reading.
        if FileVersion::of(&file.metadata()?) != self.version {
            return Err(ErrorKind::Interrupted.into());
        }
        result
    }

    fn error(&self, cause: io::Error) -> CliError {
        let path = self.path.display();
        if matches!(cause.kind(), ErrorKind::Interrupted | ErrorKind::NotFound) {
            let error = CliError::new(format!("{path} has changed while it was being sent"));
            return error.hint("run the command again, or list the file in .ignore");
        }
        CliError::new(format!("cannot read {path}")).with_cause(cause)
    }
}

impl FileVersion {
    fn of(metadata: &Metadata) -> Self {
        Self {
            inode: metadata.ino(),
            bytes: metadata.len(),
            modified_s: metadata.mtime(),
            modified_ns: metadata.mtime_nsec(),
        }
    }
}

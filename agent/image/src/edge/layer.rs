//! Unpacks one image layer into its own directory and verifies its digest (diff ID).

use std::collections::BTreeSet;
use std::io::{self, Cursor, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{Context, SHA256};
use rustix::fs::FileType;
use rustix::io::Errno;
use tokio_util::sync::CancellationToken;

use super::layer_dir::LayerDir;
use super::tar_reader::{TarEntry, TarReader, corrupt, is_node};
use crate::digest::Digest;
use crate::edge::fetch::decompress::decompressed;
use crate::edge::fetch::disk_budget::DiskBudget;
use crate::fetch::error::FetchError;
use crate::layer_entry::{LayerEntry, normalize_path};
use crate::magic::StreamCompression;

/// Maximum size of a layer, including holes in sparse files. Holes use no disk space, but unpacking
/// them takes time.
const BYTES_MAX: u64 = 1 << 40;

/// The disk budget and cancellation token for unpacking a layer.
#[derive(Clone, Copy, Debug)]
pub(super) struct LayerLimits<'a> {
    pub(super) budget: &'a DiskBudget,
    pub(super) stop: &'a CancellationToken,
}

/// Unpacks a layer into the empty directory `root`. The uncompressed archive must have the digest
/// `diff_id`. Returns the parent directories that have no entry of their own in the archive.
///
/// # Errors
/// The layer is invalid or cannot be written. Files unpacked so far are left in place.
pub(super) fn unpack(
    from: impl Read,
    diff_id: &Digest,
    root: &Path,
    limits: LayerLimits<'_>,
) -> Result<BTreeSet<PathBuf>, FetchError> {
    let unpacked = LayerUnpacker {
        root: LayerDir::open(root).map_err(FetchError::disk("open the directory of a layer"))?,
        limits,
        bytes: 0,
    }
    .run(from, diff_id);
    // After a cancellation, any other error is irrelevant.
    if limits.stop.is_cancelled() {
        return Err(FetchError::Cancelled);
    }
    unpacked
}

struct LayerUnpacker<'a> {
    root: LayerDir,
    limits: LayerLimits<'a>,
    bytes: u64,
}

impl LayerUnpacker<'_> {
    fn run(
        mut self,
        mut from: impl Read,
        diff_id: &Digest,
    ) -> Result<BTreeSet<PathBuf>, FetchError> {
        let mut start = Vec::new();
        let started = from.by_ref().take(8).read_to_end(&mut start);
        started.map_err(FetchError::disk("read a layer"))?;
        let compression = StreamCompression::detect(&start);
        let mut tar = TarReader::new(HashingReader {
            inner: decompressed(compression, Cursor::new(start).chain(from)),
            hash: Context::new(&SHA256),
            stop: self.limits.stop,
        });
        while let Some(entry) = tar.next().map_err(corrupt)? {
            self.limits.budget.charge_file()?;
            self.unpack_entry(&entry, &mut tar)?;
        }
        let hash = tar.finish().map_err(corrupt)?.hash.finish();
        let found = base16ct::lower::encode_string(hash.as_ref());
        if found != diff_id.hex() {
            return Err(FetchError::DigestMismatch {
                found,
                wanted: diff_id.hex().to_owned(),
            });
        }
        let ended = self.root.finish();
        ended.map_err(FetchError::disk("set directory timestamps"))
    }

    fn unpack_entry<R: Read>(
        &mut self,
        entry: &TarEntry,
        tar: &mut TarReader<R>,
    ) -> Result<(), FetchError> {
        let misplaced = |reason: &str| {
            let path = entry.path.display();
            FetchError::UnpackFailed(format!("its file {path} {reason}"))
        };
        let created = match LayerEntry::from_path(&entry.path).map_err(misplaced)? {
            LayerEntry::File(path) if entry.kind.is_hard_link() => {
                let to = normalize_path(&entry.link).map_err(misplaced)?;
                self.root.hard_link(&path, &to)
            }
            LayerEntry::File(path) if entry.kind.is_dir() => {
                self.root.create_dir(&path, &entry.attributes)
            }
            LayerEntry::File(path) if entry.kind.is_symlink() => {
                self.root.symlink(&path, &entry.link, &entry.attributes)
            }
            LayerEntry::File(path) if is_node(entry.kind) => self.create_node(&path, entry),
            LayerEntry::File(path) => return self.write_file(&path, entry, tar),
            LayerEntry::Whiteout(path) => self.root.whiteout(&path).or_else(ignore_replaced_parent),
            LayerEntry::Opaque(path) => {
                self.root.make_opaque(&path).or_else(ignore_replaced_parent)
            }
            LayerEntry::Ignored => Ok(()),
        };
        created.map_err(|error| write_error(&entry.path, error))
    }

    fn write_file<R: Read>(
        &mut self,
        path: &Path,
        entry: &TarEntry,
        tar: &mut TarReader<R>,
    ) -> Result<(), FetchError> {
        let to_error = |error| write_error(&entry.path, error);
        self.bytes = self.bytes.saturating_add(entry.size);
        if self.bytes > BYTES_MAX {
            return Err(FetchError::UnpackFailed(format!(
                "its files exceed {BYTES_MAX} bytes"
            )));
        }
        let file = self.root.create(path).map_err(to_error)?;
        let budget = self.limits.budget;
        tar.read_content(entry, |at, chunk| {
            if is_hole(chunk) {
                return Ok(());
            }
            budget.charge(chunk.len() as u64)?;
            file.write_all_at(chunk, at).map_err(to_error)
        })?;
        // Setting the length is the only way to create a trailing hole.
        file.set_len(entry.size).map_err(to_error)?;
        entry.attributes.apply(file.as_fd()).map_err(to_error)
    }

    fn create_node(&mut self, path: &Path, entry: &TarEntry) -> io::Result<()> {
        let kind = if entry.kind.is_fifo() {
            FileType::Fifo
        } else if entry.kind.is_block_special() {
            FileType::BlockDevice
        } else {
            FileType::CharacterDevice
        };
        match self
            .root
            .create_node(path, kind, entry.device, &entry.attributes)
        {
            // Ignore a permission error for a device node under `/dev`, because containers get
            // their own `/dev`.
            Err(e) if e.kind() == ErrorKind::PermissionDenied && path.starts_with("dev") => Ok(()),
            created => created,
        }
    }
}

/// Returns true if all bytes are zero. It checks that the first byte is zero and that every other
/// byte equals its predecessor.
fn is_hole(chunk: &[u8]) -> bool {
    match chunk {
        [] => true,
        [first, rest @ ..] => *first == 0 && *rest == chunk[..rest.len()],
    }
}

/// Builds the error for a layer entry that cannot be created.
fn write_error(path: &Path, error: io::Error) -> FetchError {
    let path = path.display();
    let code = error.raw_os_error().map(Errno::from_raw_os_error);
    match code {
        Some(Errno::LOOP | Errno::NOTDIR | Errno::ISDIR | Errno::EXIST | Errno::NOENT) => {
            FetchError::UnpackFailed(format!(
                "its file {path} cannot be created at that path: {error}"
            ))
        }
        Some(Errno::NOSPC | Errno::DQUOT) => FetchError::NoSpace { free: 0 },
        None if error.kind() == ErrorKind::InvalidData => {
            FetchError::UnpackFailed(error.to_string())
        }
        Some(_) | None => FetchError::disk(format!("write {path} of a layer"))(error),
    }
}

/// Some builders replace a directory by a symlink or a file, and then add whiteouts for what it contained.
fn ignore_replaced_parent(error: io::Error) -> io::Result<()> {
    let is_replaced = matches!(
        error.kind(),
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory
    );
    if is_replaced { Ok(()) } else { Err(error) }
}

/// A reader that computes the digest of the data it reads. Reads fail once the pull is cancelled.
struct HashingReader<'a, R> {
    inner: R,
    hash: Context,
    stop: &'a CancellationToken,
}

impl<R: Read> Read for HashingReader<'_, R> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        if self.stop.is_cancelled() {
            return Err(io::Error::other("image pull cancelled"));
        }
        let count = self.inner.read(to)?;
        self.hash.update(&to[..count]);
        Ok(count)
    }
}

#[cfg(test)]
mod tests;

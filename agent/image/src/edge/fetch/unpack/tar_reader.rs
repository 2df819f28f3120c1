//! Extraction of tar archives.

use std::cell::Cell;
use std::io::{self, Read};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use tar::{Archive, Entry};

use super::{Extractor, corrupt};
use crate::edge::fetch::decompress::{HEADER_BYTES_MAX, HeaderLimitReader};
use crate::fetch::error::FetchError;

/// Extracts all entries.
pub(super) fn unpack(inner: impl Read, target: &Extractor<'_>) -> Result<(), FetchError> {
    let left = Rc::new(Cell::new(Some(HEADER_BYTES_MAX)));
    let bounded = HeaderLimitReader {
        inner,
        remaining: Rc::clone(&left),
    };
    let mut archive = Archive::new(bounded);
    for entry in archive.entries().map_err(corrupt)? {
        target.start_entry()?;
        unpack_entry(&mut entry.map_err(corrupt)?, target, &left)?;
        left.set(Some(HEADER_BYTES_MAX));
    }
    // Read the padding after the last entry, so that the decompressor verifies its checksum.
    let mut rest = archive.into_inner().inner.take(HEADER_BYTES_MAX);
    let passed = io::copy(&mut rest, &mut io::sink());
    passed.map(|_count| ()).map_err(corrupt)
}

fn unpack_entry(
    entry: &mut Entry<'_, impl Read>,
    target: &Extractor<'_>,
    left: &Cell<Option<u64>>,
) -> Result<(), FetchError> {
    let kind = entry.header().entry_type();
    if kind.is_pax_global_extensions() {
        // Skip this entry. It holds metadata about the whole archive, such as the commit that the
        // archive was created from.
        return Ok(());
    }
    let path = entry.path().map_err(corrupt)?.into_owned();
    let dest = target.entry_path(&path)?;
    let mode = entry.header().mode().ok();
    let mode = |usual: u32| mode.map_or(usual, |mode| mode & 0o777);
    // Old archives mark a directory only by a trailing slash.
    if kind.is_dir() || entry.path_bytes().ends_with(b"/") {
        return target.create_dir(&dest, mode(0o755));
    }
    if kind.is_symlink() || kind.is_hard_link() {
        let to = entry.link_name().map_err(corrupt)?.unwrap_or_default();
        return if kind.is_symlink() {
            target.symlink(&dest, &to)
        } else {
            target.hard_link(&dest, &to)
        };
    }
    if kind.is_character_special() || kind.is_block_special() || kind.is_fifo() {
        return Err(device_error(&path));
    }
    let since = entry.header().mtime().ok().map(Duration::from_secs);
    let modified = since.and_then(|since| SystemTime::UNIX_EPOCH.checked_add(since));
    left.set(None);
    target.write_file(&dest, mode(0o644), modified, entry)
}

fn device_error(path: &Path) -> FetchError {
    let path = path.display();
    FetchError::UnpackFailed(format!(
        "its file {path} is a device or a FIFO, which is not allowed"
    ))
}

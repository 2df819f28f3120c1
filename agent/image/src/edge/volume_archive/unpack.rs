//! Unpacks an archive into an empty directory, which is the root for all its paths and links.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use tar::EntryType;

use super::{
    CAPABILITY, CHECKSUM_PREFIX, COMMENT, ChecksumStream, FIRST_COMMENT, OmissionSink,
    SELINUX_LABEL, XATTR_PREFIX, at, is_volume_xattr,
};
use crate::edge::layer_dir::LayerDir;
use crate::edge::tar_reader::{BLOCK_BYTES, TarEntry, TarReader};
use crate::layer_entry::normalize_path;

/// The unit in which file systems allocate space.
const PAGE_BYTES: usize = 4_096;

/// The setuid and setgid bits.
const SET_ID: u32 = 0o6000;

type ChecksumReader<'a> = TarReader<ChecksumStream<&'a mut dyn Read>>;

/// What an archive may create.
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct VolumeUnpackRules<'a> {
    /// The disk space that the files may take.
    pub bytes_max: u64,
    /// Whether the volume is always mounted with `nosuid`. If not, files lose their privileges.
    pub is_nosuid: bool,
    /// Maps the UID and GID of an entry to those of its file.
    pub owner: &'a dyn Fn((u32, u32)) -> io::Result<(u32, u32)>,
}

/// Unpacks an archive, also one of another program, and reads `input` to its end. Returns the number
/// of its entries.
///
/// # Errors
/// The archive is truncated or invalid, or too large (`StorageFull`). Some files may exist then.
pub fn unpack(
    input: &mut dyn Read,
    top: &Path,
    rules: &VolumeUnpackRules<'_>,
    omit: OmissionSink<'_>,
) -> io::Result<u64> {
    let mut tar = TarReader::new(ChecksumStream::new(input));
    let mut dir = LayerDir::open(top)?;
    let mut needs_checksum = false;
    let mut used_bytes = 0_u64;
    let mut entries = 0;
    loop {
        tar.skip_rest()?;
        let checksum = tar.get_mut().comment();
        let Some(mut entry) = tar.next().map_err(unreadable)? else {
            break;
        };
        for (_, comment) in entry.other_records.iter().filter(|(key, _)| key == COMMENT) {
            if comment == checksum.as_bytes() {
                needs_checksum = false;
            } else if comment.starts_with(CHECKSUM_PREFIX.as_bytes()) {
                return Err(invalid(
                    "the archive is damaged: its checksum does not match",
                ));
            }
            needs_checksum |= comment == FIRST_COMMENT.as_bytes();
        }
        used_bytes = used_bytes.saturating_add(disk_bytes(&entry));
        if used_bytes.saturating_add((dir.implied_count() * PAGE_BYTES) as u64) > rules.bytes_max {
            return Err(ErrorKind::StorageFull.into());
        }
        restrict(&mut entry, rules, omit)
            .and_then(|()| create(&mut tar, &mut dir, &entry))
            .map_err(|error| at(&entry.path, &error))?;
        entries += 1;
    }
    // The reader has consumed the first block of the end marker, if there is one.
    if count_zeros(tar.get_mut())? < BLOCK_BYTES || needs_checksum {
        return Err(truncated());
    }
    dir.finish().map(|_| entries)
}

/// Estimates the disk space of an entry.
fn disk_bytes(entry: &TarEntry) -> u64 {
    let page = PAGE_BYTES as u64;
    let pages = entry
        .extents
        .iter()
        .map(|(_, length)| length.div_ceil(page));
    let pages = pages.fold(u64::from(entry.kind.is_dir()), u64::saturating_add);
    pages.saturating_mul(page).max(BLOCK_BYTES as u64)
}

/// Leaves an entry the attributes that the rules allow.
fn restrict(
    entry: &mut TarEntry,
    rules: &VolumeUnpackRules<'_>,
    omit: OmissionSink<'_>,
) -> io::Result<()> {
    let attributes = &mut entry.attributes;
    attributes.owner = (rules.owner)(attributes.owner)?;
    if !rules.is_nosuid && !entry.kind.is_dir() && attributes.mode & SET_ID != 0 {
        attributes.mode &= !SET_ID;
        omit(&entry.path, "its setuid and setgid bits");
    }
    // A volume may have attributes that an image may not.
    let others = entry.other_records.drain(..);
    let others =
        others.filter_map(|(key, value)| Some((key.strip_prefix(XATTR_PREFIX)?.to_owned(), value)));
    for (name, value) in std::mem::take(&mut attributes.xattrs)
        .into_iter()
        .chain(others)
    {
        if is_volume_xattr(&name) && (rules.is_nosuid || name != CAPABILITY) {
            attributes
                .xattrs
                .push((name.replace("%3D", "=").replace("%25", "%"), value));
        } else if name != SELINUX_LABEL {
            omit(
                &entry.path,
                &format!("the attribute {}", name.escape_debug()),
            );
        }
    }
    Ok(())
}

fn create(tar: &mut ChecksumReader<'_>, dir: &mut LayerDir, entry: &TarEntry) -> io::Result<()> {
    let TarEntry {
        kind,
        attributes,
        link,
        ..
    } = entry;
    let path = inside(&entry.path)?;
    if kind.is_dir() {
        dir.create_writable_dir(&path, attributes)
    } else if kind.is_symlink() {
        dir.symlink(&path, link, attributes)
    } else if kind.is_hard_link() {
        dir.hard_link(&path, &inside(link)?)
    } else if kind.is_fifo() {
        dir.create_node(&path, FileType::Fifo, (0, 0), attributes)
    } else if kind.is_character_special() && entry.device == (0, 0) {
        dir.create_node(&path, FileType::CharacterDevice, (0, 0), attributes)
    } else if matches!(kind, EntryType::Regular | EntryType::GNUSparse) {
        write_file(tar, &dir.create(&path)?, entry)
    } else {
        Err(invalid(
            "a volume cannot have a device node, or an entry of an unknown type",
        ))
    }
}

fn write_file(tar: &mut ChecksumReader<'_>, file: &File, entry: &TarEntry) -> io::Result<()> {
    file.set_len(entry.size)?;
    let is_sparse = entry.extents != [(0, entry.size)];
    tar.read_chunks(entry, unreadable, |at, chunk| {
        if !is_sparse {
            return file.write_all_at(chunk, at);
        }
        // The last extent of a very fragmented file includes holes.
        let pages = chunk.chunks(PAGE_BYTES).zip((at..).step_by(PAGE_BYTES));
        let mut pages = pages.filter(|(page, _)| !is_zero(page));
        pages.try_for_each(|(page, at)| file.write_all_at(page, at))
    })?;
    // Without root, only a writable file takes extended attributes.
    let mut writable = entry.attributes.clone();
    writable.mode |= 0o200;
    writable.apply(file.as_fd())?;
    file.set_permissions(Permissions::from_mode(entry.attributes.mode))
}

fn inside(path: &Path) -> io::Result<PathBuf> {
    normalize_path(path).map_err(|_reason| invalid("it leads out of the volume"))
}

fn is_zero(page: &[u8]) -> bool {
    [0; PAGE_BYTES].starts_with(page)
}

/// Reads the rest of the input, which must be zeros.
fn count_zeros(input: &mut impl Read) -> io::Result<usize> {
    let mut page = [0; PAGE_BYTES];
    let mut total = 0;
    loop {
        match input.read(&mut page)? {
            0 => return Ok(total),
            count if is_zero(&page[..count]) => total += count,
            _ => return Err(invalid("the archive is damaged: it has data after its end")),
        }
    }
}

fn unreadable(error: io::Error) -> io::Error {
    if error.kind() == ErrorKind::UnexpectedEof {
        truncated()
    } else if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::Other) {
        invalid("the archive is damaged, or is not an uncompressed tar archive")
    } else {
        error
    }
}

fn truncated() -> io::Error {
    invalid("the archive is truncated")
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, text)
}

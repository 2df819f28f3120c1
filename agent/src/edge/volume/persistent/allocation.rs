//! Keeps every block of an image allocated on the host. A write to a hole fails on a full disk, and
//! the file system in the image then loses data or aborts. The exception is what a shrunk volume has
//! released, to which nothing writes.

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::{io, iter};

use rustix::fs::{FallocateFlags, IFlags, fallocate, fstatfs, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;
use stoa_runtime::disk_space::{DiskShortage, DiskThreshold, format_bytes, shortage};
use stoa_runtime::edge::files::disk_space::measure;
use tracing::debug;

use crate::volume::extents::subtract;

/// The `f_type` in statfs(2) of Btrfs, ZFS and bcachefs, which need new blocks for every write.
const COPY_ON_WRITE: [u32; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];

/// Held from the check of the free space until the allocation. Otherwise two volumes could count on
/// the same space, and together cause disk pressure.
static ALLOCATING: Mutex<()> = Mutex::new(());

/// Creates an empty file that can own its space.
pub(super) fn create(path: &Path) -> io::Result<File> {
    let file = File::create(path)?;
    if is_copy_on_write(&file)? {
        // Btrfs takes the flag only while the file is empty.
        let _reported_by_ensure_allocated =
            ioctl_getflags(&file).and_then(|flags| ioctl_setflags(&file, flags | IFlags::NOCOW));
    }
    Ok(file)
}

/// Extends a file to `bytes` and fills its holes, if the host's file system can do that. It leaves
/// out `released`, which is in ascending order. Fails like [`check_space`].
pub(super) fn allocate(
    path: &Path,
    bytes: u64,
    released: &[Range<u64>],
    min_free: DiskThreshold,
) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let before = file.metadata()?.len();
    let released_bytes: u64 = released.iter().map(|hole| hole.end - hole.start).sum();
    let parts = subtract(iter::once(0..bytes).collect(), released.iter().cloned());

    let guard = ALLOCATING.lock().unwrap_or_else(PoisonError::into_inner);
    check_space(path, bytes.saturating_sub(released_bytes), min_free)?;
    let allocated = parts.iter().try_for_each(|part| {
        let length = part.end.min(bytes) - part.start;
        fallocate(&file, FallocateFlags::empty(), part.start, length)
    });
    drop(guard);

    match allocated {
        Ok(()) => file.sync_all(),
        Err(Errno::OPNOTSUPP) => file.set_len(bytes.max(before)),
        // A failed call keeps what it got, which may be all the free space.
        Err(error) => file.set_len(before).and(Err(error.into())),
    }
}

/// Gives the space of these parts of an image to the host.
pub(super) fn release(path: &Path, extents: &[Range<u64>]) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    let mut extents = extents.iter();
    match extents.try_for_each(|part| fallocate(&file, flags, part.start, part.end - part.start)) {
        Ok(()) => file.sync_all(),
        // Such a file system has not allocated them either, which `ensure_allocated` reports.
        Err(Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Calls `fill` if an image, also a mounted one, has more holes than `released_bytes`. The error says
/// why it does not own its space.
pub(super) fn ensure_allocated(
    path: &Path,
    released_bytes: u64,
    min_free: DiskThreshold,
    fill: impl FnOnce() -> io::Result<()>,
) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let bytes = file.metadata()?.len().saturating_sub(released_bytes);
    if !is_copy_on_write(&file)? {
        if allocated_bytes(path)? < bytes {
            // `fill` may mount the image, which is in vain on a full disk.
            check_space(path, bytes, min_free)?;
            fill()?;
        }
        if allocated_bytes(path)? >= bytes {
            return Ok(());
        }
    }
    Err(io::Error::other(
        "the agent's file system cannot allocate this image in advance; use ext4 or XFS, or on \
         Btrfs a new volume",
    ))
}

/// Fails if `path` cannot grow to `bytes` without causing disk pressure. The message omits the free
/// space, because each change of it would be a status update.
pub(super) fn check_space(path: &Path, bytes: u64, min_free: DiskThreshold) -> io::Result<()> {
    let mut stats = measure(path)?;
    let missing = bytes.saturating_sub(allocated_bytes(path)?);
    let fits = missing <= stats.free_bytes;
    stats.free_bytes = stats.free_bytes.saturating_sub(missing);
    if missing == 0 || (fits && shortage(stats, min_free, true) != Some(DiskShortage::Space)) {
        return Ok(());
    }
    let size = format_bytes(bytes);
    Err(io::Error::other(format!(
        "the agent's disk has too little free space for an image of {size}; free some space"
    )))
}

pub(super) fn allocated_bytes(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.blocks().saturating_mul(512))
}

/// Stops the requests that a loop device turns into holes: discards, as from `fstrim`, and ext4's
/// zeroing of short extents. Where `/sys` is read-only, [`ensure_allocated`] fills the holes later.
pub(super) fn prevent_holes(device: &str) {
    for setting in [
        format!("/sys/block/{device}/queue/discard_max_bytes"),
        format!("/sys/fs/ext4/{device}/extent_max_zeroout_kb"),
    ] {
        // A write to the first one stalls the device.
        if fs::read(&setting).is_ok_and(|value| value != b"0\n")
            && let Err(error) = fs::write(&setting, "0")
        {
            debug!(%error, "cannot write {setting}");
        }
    }
}

fn is_copy_on_write(file: &File) -> io::Result<bool> {
    let kind = u32::try_from(fstatfs(file)?.f_type);
    Ok(kind.is_ok_and(|kind| COPY_ON_WRITE.contains(&kind))
        && !ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW)))
}

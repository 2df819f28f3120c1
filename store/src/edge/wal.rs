//! The write-ahead log's directory: creation, opening and locking.

pub(crate) mod files;
pub(crate) mod group;
pub(crate) mod pool;
pub(crate) mod waiter;

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;

use crate::edge::files::sync_dir;
use crate::faults::{Faults, Point};
use crate::wal::commit::resume;
use crate::wal::replay::{PEEK_BYTES, WalReplay};
use crate::wal::writer::{WalWriter, first_segment_content};
use crate::wal::{self, FIRST_SEGMENT, Position};
use files::{SegmentFiles, WalDisk, with_segment_name};
use pool::SegmentPool;

const LOCK: &str = "lock";
/// Names of segments that are not ready yet, and of purged ones.
const NEW_EXTENSION: &str = "new";
const SPARE_PREFIX: &str = "spare-";

/// An open log. The directory is free again when it is dropped.
#[derive(Debug)]
pub(crate) struct OpenedWal {
    pub(crate) writer: WalWriter,
    pub(crate) disk: WalDisk,
    lock: File,
}

/// Makes an empty log unless there is one. With `purged`, the log continues behind that position.
/// Blocks.
pub(crate) fn ensure(dir: &Path, segment_bytes: u64, purged: Option<Position>) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    if segments(dir)?.is_empty() {
        pool::create_segment(
            dir,
            FIRST_SEGMENT,
            segment_bytes,
            &first_segment_content(segment_bytes, purged),
            |_| Ok(()),
        )?;
    }
    match dir.parent() {
        Some(parent) => sync_dir(parent),
        None => Ok(()),
    }
}

/// Opens a log. Fails with `WouldBlock` when another process has it open. Blocks while it reads
/// every record.
pub(crate) fn open(dir: &Path, faults: &Faults) -> io::Result<OpenedWal> {
    let lock = lock(dir)?;
    remove_leftovers(dir)?;
    let seqs = segments(dir)?;
    let mut replay = WalReplay::new();
    let mut buffer = Vec::new();
    for seq in &seqs {
        faults.hit(Point::WalOpen)?;
        let len =
            read(dir, *seq, replay.has_ended(), &mut buffer).map_err(with_segment_name(*seq))?;
        let taken = replay.add_segment(*seq, len, &buffer);
        taken.map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage))?;
    }
    drop(buffer);
    let recovered = replay
        .finish()
        .map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage))?;
    let end = recovered.seq;
    let segment_bytes = recovered.segment_bytes;

    let (begun, ready): (Vec<u64>, Vec<u64>) = seqs.into_iter().partition(|seq| *seq <= end);
    let files = Arc::new(SegmentFiles::open(dir, &begun)?);
    let pool = SegmentPool::open(dir, segment_bytes, faults.clone(), end, &ready)?;
    let mut disk = WalDisk::new(Arc::clone(&files), Arc::new(pool), Faults::default());
    let writer = resume(recovered, &mut disk)?;
    disk.faults = faults.clone();
    Ok(OpenedWal { writer, disk, lock })
}

/// Locks the log's directory. Fails with `WouldBlock` if another process holds the lock.
pub(crate) fn lock(dir: &Path) -> io::Result<File> {
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(dir.join(LOCK))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Removes what a crash left of a segment that was being made or removed.
fn remove_leftovers(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let spare = name.to_string_lossy().starts_with(SPARE_PREFIX);
        if spare
            || entry
                .path()
                .extension()
                .is_some_and(|it| it == NEW_EXTENSION)
        {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// The numbers of all segments, in order.
fn segments(dir: &Path) -> io::Result<Vec<u64>> {
    let mut seqs = Vec::new();
    for entry in fs::read_dir(dir)? {
        seqs.extend(entry?.file_name().to_str().and_then(wal::seq));
    }
    seqs.sort_unstable();
    Ok(seqs)
}

/// Reads the segment, or only its beginning, and returns its length.
fn read(dir: &Path, seq: u64, peek: bool, buffer: &mut Vec<u8>) -> io::Result<u64> {
    let mut file = File::open(dir.join(wal::name(seq)))?;
    let len = file.metadata()?.len();
    buffer.clear();
    if peek {
        file.take(PEEK_BYTES as u64).read_to_end(buffer)?;
    } else {
        buffer.reserve_exact(usize::try_from(len).unwrap_or(0));
        file.read_to_end(buffer)?;
    }
    Ok(len)
}

/// Writes zeros from the current position, and calls `throttle` before each chunk.
fn write_zeros(
    mut file: impl Write,
    mut bytes: u64,
    mut throttle: impl FnMut() -> io::Result<()>,
) -> io::Result<()> {
    let zeros = vec![0; 256 << 10];
    while bytes > 0 {
        throttle()?;
        let part = bytes.min(zeros.len() as u64);
        file.write_all(&zeros[..part as usize])?;
        bytes -= part;
    }
    Ok(())
}

fn spawn_thread(
    name: &str,
    work: impl FnOnce() + Send + 'static,
) -> io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name(name.into()).spawn(work)
}

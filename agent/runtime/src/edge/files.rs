//! The agent's on-disk state, and helpers for atomic and durable writes.

pub mod data_dir;
pub mod deleted_pods;
pub mod kept_runs;
pub mod results;
pub mod run;
pub mod running_runs;

mod shared_sync;

pub mod segments;
pub mod time_index;

pub mod item_list;
pub mod journal;
pub mod output;

pub mod disk_space;

pub mod tree;

pub(crate) mod user_ids;

pub(crate) mod executor_limits;

mod forced_kills;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::libc;
use rustix::fs::{SeekFrom, seek};
use tracing::warn;

/// Replaces a file atomically: after a crash it has either the old or the new content.
pub fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".draft");
    write_private(Path::new(&temp_path), bytes)?.sync_all()?;
    fs::rename(&temp_path, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Writes a small file that must never be outdated, in place if the disk is full. If that fails too,
/// removes the file. An outdated boot ID, for example, would make the next agent process assume a
/// reboot and abandon live runs.
pub fn write_marker(path: &Path, content: &str) -> io::Result<()> {
    if fs::read_to_string(path).is_ok_and(|present| present == content) {
        return Ok(());
    }
    let written = write_atomic(path, content.as_bytes())
        .or_else(|_disk_full| write_private(path, content.as_bytes())?.sync_all());
    written.or_else(|error| {
        warn!(%error, "cannot write {}", path.display());
        remove_if_present(path)
    })
}

/// Removes a file, unless it is missing.
pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(e),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Replaces a JSON file atomically, without fsync. If the disk has no block or inode for a second
/// file, this overwrites the existing one, so that the exit of a container is still recorded.
fn replace_json(path: &Path, mut json: Vec<u8>) -> io::Result<()> {
    let mut temp_path = path.as_os_str().to_owned();
    temp_path.push(".draft");
    match write_private(Path::new(&temp_path), &json) {
        Ok(_file) => fs::rename(&temp_path, path),
        Err(e) if is_disk_full(&e) && path.exists() => {
            // With padding, one write leaves nothing of the old content for a reader to see.
            let old_bytes = usize::try_from(fs::metadata(path)?.len()).unwrap_or(0);
            json.resize(json.len().max(old_bytes), b' ');
            write_private(path, &json).map(drop)
        }
        Err(e) => Err(e),
    }
}

/// Writes a file with mode 0600, because run specs contain environment variables with secrets. The
/// file is truncated only after the write, so that an existing file keeps its allocated blocks.
pub(crate) fn write_private(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let mut file = options
        .create(true)
        .write(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    // Truncating costs a journal entry even if the length stays the same.
    if file.metadata()?.len() > bytes.len() as u64 {
        file.set_len(bytes.len() as u64)?;
    }
    Ok(file)
}

/// Opens a file in a sandbox, and fails unless it is a regular file.
///
/// The run's processes can replace the file, and they may have a different user or mount namespace
/// than the agent. A symlink must not redirect the agent to a host file, and a FIFO must not block
/// the agent.
fn open_regular(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let not_regular = || io::Error::new(ErrorKind::InvalidInput, "it is no longer a regular file");
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = match options.custom_flags(flags).open(path) {
        Err(e) if e.raw_os_error() == Some(libc::ELOOP) => return Err(not_regular()),
        opened => opened?,
    };
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(not_regular())
    }
}

/// Fsyncs a directory, which makes its entries durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Maps a corrupt record (from a power loss or a manual edit) to `None`.
pub fn unless_corrupt<T>(record: io::Result<T>) -> io::Result<Option<T>> {
    match record {
        Ok(record) => Ok(Some(record)),
        Err(e) if matches!(e.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Returns the result of a write, or `otherwise` if the disk is full.
pub(crate) fn unless_disk_full<T>(written: io::Result<T>, otherwise: T) -> io::Result<T> {
    match written {
        Err(error) if is_disk_full(&error) => {
            warn!(%error, "cannot write a run record");
            Ok(otherwise)
        }
        other => other,
    }
}

/// Returns true if `error` means that the disk is full or read-only. A disk can become read-only
/// after file system errors.
pub fn is_disk_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::ReadOnlyFilesystem
    )
}

/// Returns the parts of a file's first `size` bytes that are not holes. If there are more than
/// `count_max`, the last one reaches to the end.
///
/// # Errors
/// An I/O error.
pub fn data_extents(file: &File, size: u64, count_max: usize) -> io::Result<Vec<Range<u64>>> {
    let find = |from| match seek(file, from) {
        Err(rustix::io::Errno::NXIO) => Ok(size),
        found => found.map(|at| at.min(size)),
    };
    let mut extents = Vec::new();
    let mut start = find(SeekFrom::Data(0))?;
    while start < size {
        let is_last = extents.len() + 1 >= count_max;
        let end = if is_last {
            size
        } else {
            find(SeekFrom::Hole(start))?
        };
        extents.push(start..end);
        start = find(SeekFrom::Data(end))?;
    }
    Ok(extents)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[test]
    fn a_full_disk_keeps_only_new_records_from_being_written() {
        let root = tempfile::tempdir().unwrap();
        let record = root.path().join("main.json");
        symlink("/dev/full", root.path().join("main.json.draft")).unwrap();
        assert!(is_disk_full(
            &replace_json(&record, b"[1]".into()).unwrap_err()
        ));
        assert!(!record.exists());
        fs::write(&record, "[1,2]").unwrap();
        for (json, content) in [("[3]", "[3]  "), ("[4,5,6]", "[4,5,6]")] {
            replace_json(&record, json.into()).unwrap();
            assert_eq!(fs::read_to_string(&record).unwrap(), content);
        }
    }

    #[test]
    fn open_regular_rejects_other_file_types() {
        let root = tempfile::tempdir().unwrap();
        let [plain, link, pipe] = ["plain", "link", "pipe"].map(|name| root.path().join(name));
        fs::write(&plain, "text").unwrap();
        symlink(&plain, &link).unwrap();
        mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
        let mut reading = File::options();
        reading.read(true);
        let mut appending = File::options();
        appending.create(true).append(true);
        for options in [&mut reading, &mut appending] {
            assert!(open_regular(options, &plain).is_ok());
            assert!(open_regular(options, &link).is_err());
            assert!(open_regular(options, &pipe).is_err());
        }
        assert_eq!(fs::read_to_string(plain).unwrap(), "text");
    }
}

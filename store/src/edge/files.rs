//! Small durable file operations: atomic replace, directory creation, and setting corrupt files
//! aside.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

/// Damaged directories kept for inspection. Older ones are removed, so that they cannot fill the
/// disk.
const SET_ASIDE_DIRS_MAX: u32 = 2;

/// Bytes to truncate from a file at a time.
const TRUNCATE_STEP_BYTES: u64 = 8 << 20;

/// The prefix of a file's checksum line.
const CHECKSUM_PREFIX: &str = "crc32 = ";

/// Replaces the file so that a crash leaves either the old or the new content.
pub(crate) fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    let fresh = path.with_extension("new");
    let mut file = File::create(&fresh)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&fresh, path)?;
    sync_dir(parent(path))
}

/// Returns the file's content, or `None` if it does not exist.
pub(crate) fn read(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a text file, with a checksum as its last line.
pub(crate) fn replace_checksummed(path: &Path, text: &str) -> io::Result<()> {
    let sum = crc32fast::hash(text.as_bytes());
    replace(
        path,
        format!("{text}{CHECKSUM_PREFIX}{sum:08x}\n").as_bytes(),
    )
}

/// Returns the text that `replace_checksummed` wrote, or `None` if the file does not exist.
pub(crate) fn read_checksummed(path: &Path) -> io::Result<Option<String>> {
    let Some(sealed) = read(path)? else {
        return Ok(None);
    };
    let verified = sealed.rfind(CHECKSUM_PREFIX).and_then(|at| {
        let (text, seal) = sealed.split_at(at);
        let sum = format!(
            "{CHECKSUM_PREFIX}{:08x}\n",
            crc32fast::hash(text.as_bytes())
        );
        (seal == sum).then(|| text.to_owned())
    });
    verified.map(Some).ok_or_else(|| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let message = format!(
            "{name} does not match its checksum: it is damaged or was edited. Start this replica on an empty data directory with --join"
        );
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

/// Durably creates the directory if it is missing.
pub(crate) fn ensure_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    fs::create_dir_all(dir)?;
    sync_dir(parent(dir))
}

/// Removes a file, if it is there.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes a file by truncating it in steps, and calls `throttle` with the duration of each.
/// Removing a gigabyte at once blocks the file system's journal, and so every fsync, for 50 ms or
/// more.
pub(crate) fn remove_in_steps(path: &Path, throttle: impl Fn(Duration)) -> io::Result<()> {
    // Some file systems cannot truncate on a full disk. Then remove the file in one step.
    if let Err(error) = truncate_in_steps(path, throttle) {
        tracing::debug!(%error, path = %path.display(), "cannot truncate a file in steps");
    }
    fs::remove_file(path)
}

/// Truncates the file to at most one step. Each cut is at a multiple of the step size, so that no
/// block is rewritten.
fn truncate_in_steps(path: &Path, throttle: impl Fn(Duration)) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let parts = file.metadata()?.len().div_ceil(TRUNCATE_STEP_BYTES);
    for left in (1..parts).rev() {
        let began = Instant::now();
        file.set_len(left * TRUNCATE_STEP_BYTES)?;
        throttle(began.elapsed());
    }
    Ok(())
}

/// Renames the directory to `<name>.bad-N`, and keeps only the latest few of those.
pub(crate) fn set_aside(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    let next = (1..)
        .find(|n| !set_aside_path(dir, *n).exists())
        .unwrap_or(u32::MAX);
    fs::rename(dir, set_aside_path(dir, next))?;
    if let Some(old) = next.checked_sub(SET_ASIDE_DIRS_MAX).filter(|old| *old > 0) {
        // An empty directory keeps the name taken, so that numbers keep growing.
        fs::remove_dir_all(set_aside_path(dir, old))?;
        fs::create_dir(set_aside_path(dir, old))?;
    }
    sync_dir(parent(dir))
}

fn set_aside_path(dir: &Path, n: u32) -> PathBuf {
    dir.with_extension(format!("bad-{n}"))
}

/// True if it failed for lack of space.
pub(crate) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Fails with `StorageFull` if the directory's file system has fewer than `bytes` available.
pub(crate) fn require_space(dir: &Path, bytes: u64) -> io::Result<()> {
    match available(dir) {
        Some(space) if space < bytes => {
            let message = format!("{bytes} bytes are needed and {space} are available");
            Err(io::Error::new(io::ErrorKind::StorageFull, message))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the available bytes on the directory's file system, or `None` if it does not report
/// them, like some FUSE file systems.
fn available(dir: &Path) -> Option<u64> {
    let stats = rustix::fs::statvfs(dir).ok()?;
    (stats.f_blocks > 0).then(|| stats.f_bavail.saturating_mul(stats.f_frsize))
}

/// Makes the directory's entries durable.
pub(crate) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// The directory the path is in.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn only_a_disk_that_reports_no_space_is_full() {
        let dir = tempfile::tempdir().unwrap();
        require_space(dir.path(), 1).unwrap();
        assert!(is_full(&require_space(dir.path(), u64::MAX).unwrap_err()));
        // These report no size: a missing directory, and a file system without blocks.
        require_space(&dir.path().join("gone"), u64::MAX).unwrap();
        require_space(Path::new("/proc"), u64::MAX).unwrap();
    }

    #[test]
    fn a_file_is_removed_in_steps() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("large");
        for (bytes, rests) in [
            (0, 0),
            (TRUNCATE_STEP_BYTES, 0),
            (TRUNCATE_STEP_BYTES + 1, 1),
            (3 * TRUNCATE_STEP_BYTES, 2),
        ] {
            File::create(&path).unwrap().set_len(bytes).unwrap();
            let rested = Cell::new(0);
            let before = Cell::new(bytes);
            remove_in_steps(&path, |_took| {
                let left = fs::metadata(&path).unwrap().len();
                let gone = before.replace(left) - left;
                assert!((1..=TRUNCATE_STEP_BYTES).contains(&gone), "{gone}");
                rested.set(rested.get() + 1);
            })
            .unwrap();
            assert_eq!(rested.get(), rests, "{bytes}");
            assert!(!path.exists());
        }
    }
}

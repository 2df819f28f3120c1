//! The agent's files, and how they reach the disk.

pub(crate) mod home;
pub(crate) mod run;

pub(crate) mod pieces;
pub(crate) mod times;

pub(crate) mod output;

pub(crate) mod room;

pub(crate) mod tree;

pub(crate) mod user_ids;

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use nix::libc;

/// Replaces a file whole: after a crash there is the old content or the new, never a part.
pub(crate) fn write_atomic(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    write_owned(Path::new(&draft), bytes)?.sync_all()?;
    fs::rename(&draft, path)?;
    path.parent().map_or(Ok(()), sync_dir)
}

/// Readable by the owner alone: specs hold environments, and those hold secrets. A file that is there
/// already keeps its room on the disk until the new content is in it.
fn write_owned(path: &Path, bytes: &[u8]) -> io::Result<File> {
    let mut options = OpenOptions::new();
    let mut file = options
        .create(true)
        .write(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.set_len(bytes.len() as u64)?;
    Ok(file)
}

/// Takes room for a later [`write_atomic`] or note of this file, which then succeeds on a full disk too.
/// Tasks fill disks, and may take what anybody else gives up; this is nobody else's.
fn reserve(path: &Path) -> io::Result<()> {
    /// A block of most file systems, and more than most records take.
    const ROOM: usize = 4_096;
    let mut draft = path.as_os_str().to_owned();
    draft.push(".draft");
    write_owned(Path::new(&draft), &[b' '; ROOM]).map(|_file| ())
}

/// Opens a file in a sandbox. The run's processes may be other users, or see other files than the agent: what they
/// put in its place must not lead the agent to a file of the machine's, nor keep it waiting.
fn open_plain(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    let odd = || io::Error::new(ErrorKind::InvalidInput, "it is no plain file any more");
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file = match options.custom_flags(flags).open(path) {
        Err(e) if e.raw_os_error() == Some(libc::ELOOP) => return Err(odd()),
        opened => opened?,
    };
    if file.metadata()?.is_file() {
        Ok(file)
    } else {
        Err(odd())
    }
}

/// Makes names in a directory durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use rustix::fs::{CWD, Mode, mkfifoat};

    use super::*;

    #[test]
    fn what_takes_the_place_of_a_plain_file_is_not_opened() {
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
            assert!(open_plain(options, &plain).is_ok());
            assert!(open_plain(options, &link).is_err());
            assert!(open_plain(options, &pipe).is_err());
        }
        assert_eq!(fs::read_to_string(plain).unwrap(), "text");
    }
}

//! Syncs a small sandbox file by file. `syncfs` would make a short task wait for the writes of all
//! others, and most sandboxes hold only their two logs.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, FileType, Mode, OFlags, fsync, openat, statat};

use super::sync_file_system;

/// Each file can cost a commit of the journal, so one `syncfs` is faster for more.
const ENTRIES_MAX: usize = 16;

/// The run's processes may replace an entry with a link or a FIFO meanwhile.
const OPEN_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::NONBLOCK)
    .union(OFlags::CLOEXEC);

pub(super) fn sync(sandbox: &Path) -> io::Result<()> {
    let Some(files) = files_to_sync(sandbox) else {
        return sync_file_system(sandbox);
    };
    Ok(files.iter().try_for_each(fsync)?)
}

/// Returns the files, and the directories that lead to them. `None` if there are too many, or if one
/// cannot be opened.
fn files_to_sync(sandbox: &Path) -> Option<Vec<OwnedFd>> {
    let open = |path: &Path| openat(CWD, path, OPEN_FLAGS, Mode::empty()).ok();
    let mut search = SandboxSearch::default();
    if search.add_dir(open(sandbox)?, true)? {
        search.files.push(open(sandbox.parent()?)?);
    }
    Some(search.files)
}

#[derive(Default)]
struct SandboxSearch {
    files: Vec<OwnedFd>,
    entries: usize,
}

impl SandboxSearch {
    /// Returns whether the directory has a result.
    fn add_dir(&mut self, dir: OwnedFd, is_top: bool) -> Option<bool> {
        let mut has_result = false;
        for entry in Dir::read_from(&dir).ok()? {
            let entry = entry.ok()?;
            let name = entry.file_name();
            if name == c"." || name == c".." {
                continue;
            }
            self.entries += 1;
            if self.entries > ENTRIES_MAX {
                return None;
            }

            let found = statat(&dir, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
            let kind = FileType::from_raw_mode(found.st_mode);
            let open = || openat(&dir, name, OPEN_FLAGS, Mode::empty()).ok();
            if kind == FileType::Directory {
                has_result |= self.add_dir(open()?, false)?;
            } else if kind == FileType::RegularFile && found.st_size > 0 {
                self.files.push(open()?);
                has_result = true;
            } else {
                // The sync of its directory keeps a link or an empty file. An empty log is no result.
                let text = name.to_bytes();
                has_result |= !(is_top && (text.ends_with(b"stdout") || text.ends_with(b"stderr")));
            }
        }
        if has_result {
            self.files.push(dir);
        }
        Some(has_result)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_sandbox_with_results_costs_a_sync() {
        let root = tempfile::tempdir().unwrap();
        let sandbox = root.path().join("run");
        let count = || files_to_sync(&sandbox).map(|files| files.len());
        fs::create_dir_all(sandbox.join("out")).unwrap();
        fs::write(sandbox.join("stdout"), "").unwrap();
        assert_eq!(count(), Some(0));

        fs::write(sandbox.join("done"), "").unwrap();
        assert_eq!(count(), Some(2), "the sandbox and its parent");
        fs::write(sandbox.join("out/model"), "weights").unwrap();
        fs::write(sandbox.join("stdout"), "trained").unwrap();
        assert_eq!(count(), Some(5));

        for number in 0..ENTRIES_MAX {
            fs::write(sandbox.join(number.to_string()), "").unwrap();
        }
        assert_eq!(count(), None);
        sync(&sandbox).unwrap();
    }
}

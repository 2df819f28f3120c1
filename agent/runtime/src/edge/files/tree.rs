//! Removes directory trees of any depth. Recursion is limited, because a task could nest directories
//! deeply enough to exhaust the agent's stack and descriptors. Deeper ones are moved up.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, fchmod, open, openat, renameat, unlinkat};
use rustix::io::Errno;

const DIR_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

const DEPTH_MAX: u32 = 8;

/// Removes a directory tree, including read-only directories. Does not follow symlinks.
///
/// # Errors
/// `NotFound` if `path` does not exist, `DirectoryNotEmpty` if files are still being created in the
/// tree.
pub fn remove(path: &Path) -> io::Result<()> {
    let top = open(path, DIR_FLAGS, Mode::empty())?;
    fchmod(&top, Mode::RWXU)?;
    let mut lifted = 0_u64;
    loop {
        let mut dirs = Vec::new();
        for entry in Dir::read_from(&top)? {
            let entry = entry?;
            let name = entry.file_name();
            if !matches!(name.to_bytes(), b"." | b"..") && !unlink(&top, name)? {
                dirs.push(name.to_owned());
            }
        }
        if dirs.is_empty() {
            return fs::remove_dir(path);
        }
        for name in dirs {
            let dir = openat(&top, &name, DIR_FLAGS, Mode::empty())?;
            fchmod(&dir, Mode::RWXU)?;
            empty(&dir, &top, &mut lifted, 1)?;
            unlinkat(&top, &name, AtFlags::REMOVEDIR)?;
        }
    }
}

/// Removes what is in `dir`, and moves the subdirectories that are too deep into `top`.
fn empty(dir: &OwnedFd, top: &OwnedFd, lifted: &mut u64, depth: u32) -> io::Result<()> {
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") || unlink(dir, name)? {
            continue;
        }
        // Renaming a directory requires write permission on it.
        let inner = openat(dir, name, DIR_FLAGS, Mode::empty())?;
        fchmod(&inner, Mode::RWXU)?;
        if depth < DEPTH_MAX {
            empty(&inner, top, lifted, depth + 1)?;
            unlinkat(dir, name, AtFlags::REMOVEDIR)?;
            continue;
        }
        loop {
            *lifted += 1;
            match renameat(dir, name, top, format!(".removed-{lifted}")) {
                // The task already created a file or directory with this name, so try the next
                // number.
                Err(Errno::NOTEMPTY | Errno::EXIST | Errno::NOTDIR) => {}
                done => break done?,
            }
        }
    }
    Ok(())
}

/// Removes `name` from `dir`. Returns false if it is a directory that must be emptied first.
fn unlink(dir: &OwnedFd, name: &std::ffi::CStr) -> io::Result<bool> {
    match unlinkat(dir, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(true),
        Err(Errno::ISDIR) => Ok(unlinkat(dir, name, AtFlags::REMOVEDIR).is_ok()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, mkdirat};

    use super::*;

    #[test]
    fn removes_a_tree_of_any_depth() {
        let root = tempfile::tempdir().unwrap();
        let tree = root.path().join("tree");
        fs::create_dir(&tree).unwrap();
        let outside = root.path().join("outside");
        fs::write(&outside, "text").unwrap();
        std::os::unix::fs::symlink(root.path(), tree.join("link")).unwrap();
        let mut dir = openat(CWD, &tree, DIR_FLAGS, Mode::empty()).unwrap();
        // Deep enough to exceed PATH_MAX and to overflow a small stack if removal were recursive.
        for _ in 0..500 {
            mkdirat(&dir, "directory", Mode::RWXU).unwrap();
            dir = openat(&dir, "directory", DIR_FLAGS, Mode::empty()).unwrap();
        }
        mkdirat(&dir, ".removed-3", Mode::empty()).unwrap();
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(64 << 10);
            thread
                .spawn_scoped(scope, || remove(&tree).unwrap())
                .unwrap();
        });
        assert!(!tree.exists() && outside.exists());
        assert_eq!(remove(&tree).unwrap_err().kind(), io::ErrorKind::NotFound);
    }
}

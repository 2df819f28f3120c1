//! Moves what an index has left out of its pilot's sandbox, so that the next index finds a clean one.
//!
//! The sandbox is mounted into the pilot, and so cannot be replaced. The supervisor may be root and
//! the entries are the tenant's, so no symlink is followed.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::fs::{
    AtFlags, CWD, Dir, Gid, Mode, OFlags, Uid, chmodat, fchmod, fchown, fstat, mkdirat, openat,
    renameat,
};
use rustix::io::Errno;

use crate::script::TMP;

const DIR_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Deeper directories that were there before the first index are left as they are.
const DEPTH_MAX: u32 = 32;

/// A sandbox, and its state before the first index.
#[derive(Debug)]
pub(super) struct PilotSandbox {
    root: OwnedFd,
    initial: InitialDir,
}

#[derive(Debug)]
struct InitialDir {
    mode: u32,
    owner: (u32, u32),
    /// Mount points, fetched files and `.tmp`. A directory has its own state.
    entries: BTreeMap<CString, Option<InitialDir>>,
}

/// What an index has done to the sandbox, from the least to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SandboxChange {
    /// Nothing had to be undone.
    Untouched,
    /// The sandbox is as it was again.
    Restored,
    /// An initial entry has been removed or replaced.
    Damaged,
}

/// Removes the empty log files of an ordinary run, so that an index's file of such a name is its own.
pub(super) fn remove_log_files(sandbox: &Path) {
    for path in ["stdout", "stderr"].map(|name| sandbox.join(name)) {
        if fs::symlink_metadata(&path).is_ok_and(|found| found.len() == 0) {
            let _stays = fs::remove_file(path);
        }
    }
}

impl PilotSandbox {
    /// Notes what the sandbox has. Call it before the first index starts.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let root = openat(CWD, path, DIR_FLAGS, Mode::empty())?;
        let initial = InitialDir::read(&root, 0)?;
        Ok(Self { root, initial })
    }

    /// Moves the new entries to the directory `target`, which is created if there are any.
    pub(super) fn move_new_files(&self, target: &Path) -> io::Result<SandboxChange> {
        self.initial.restore(&self.root, target)
    }
}

impl InitialDir {
    fn read(dir: &OwnedFd, depth: u32) -> io::Result<Self> {
        let mut entries = BTreeMap::new();
        for name in names(dir)? {
            let inner = match openat(dir, &name, DIR_FLAGS, Mode::empty()) {
                Ok(inner) if depth < DEPTH_MAX => Some(Self::read(&inner, depth + 1)?),
                Ok(_) | Err(Errno::NOTDIR | Errno::LOOP | Errno::ACCESS) => None,
                Err(error) => return Err(error.into()),
            };
            entries.insert(name, inner);
        }
        let stat = fstat(dir)?;
        Ok(Self {
            mode: stat.st_mode,
            owner: (stat.st_uid, stat.st_gid),
            entries,
        })
    }

    fn restore(&self, dir: &OwnedFd, target: &Path) -> io::Result<SandboxChange> {
        let mut change = self.restore_attributes(dir)?;
        let found = names(dir)?;
        let mut added = Vec::from_iter(&found);
        added.retain(|name| !self.entries.contains_key(*name));
        move_entries(dir, &added, target)?;
        if !added.is_empty() {
            change = SandboxChange::Restored;
        }

        for (name, initial) in &self.entries {
            let Some(initial) = initial else {
                if found.binary_search(name).is_err() {
                    change = SandboxChange::Damaged;
                }
                continue;
            };
            // Scripts often remove their temporary directory, which is no reason to end the pilot.
            if name.as_bytes() == TMP.as_bytes() && found.binary_search(name).is_err() {
                mkdirat(dir, name, Mode::RWXU)?;
                change = change.max(SandboxChange::Restored);
            }
            match with_access(dir, name, || openat(dir, name, DIR_FLAGS, Mode::empty())) {
                Ok(inner) => {
                    let target = target.join(&*name.to_string_lossy());
                    change = change.max(initial.restore(&inner, &target)?);
                }
                Err(Errno::NOENT) => change = SandboxChange::Damaged,
                Err(Errno::NOTDIR | Errno::LOOP) => {
                    move_entries(dir, &[name], target)?;
                    change = SandboxChange::Damaged;
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(change)
    }

    fn restore_attributes(&self, dir: &OwnedFd) -> io::Result<SandboxChange> {
        let stat = fstat(dir)?;
        let mut change = SandboxChange::Untouched;
        if (stat.st_uid, stat.st_gid) != self.owner {
            let (uid, gid) = self.owner;
            fchown(dir, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
            change = SandboxChange::Restored;
        }
        if stat.st_mode != self.mode {
            fchmod(dir, Mode::from_raw_mode(self.mode))?;
            change = SandboxChange::Restored;
        }
        Ok(change)
    }
}

/// Returns the names in a directory, sorted.
fn names(dir: &OwnedFd) -> io::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(dir)? {
        let entry = entry?;
        if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
            names.push(entry.file_name().to_owned());
        }
    }
    names.sort_unstable();
    Ok(names)
}

fn move_entries(dir: &OwnedFd, names: &[&CString], target: &Path) -> io::Result<()> {
    if names.is_empty() {
        return Ok(());
    }
    let mut builder = DirBuilder::new();
    builder.recursive(true).mode(0o700).create(target)?;
    let target = openat(CWD, target, DIR_FLAGS, Mode::empty())?;
    for name in names {
        let name = name.as_c_str();
        with_access(dir, name, || renameat(dir, name, &target, name))?;
    }
    Ok(())
}

/// Repeats an action on a directory that its owner has closed. Only a supervisor without root is
/// refused, and its user is that of the index.
fn with_access<T>(
    dir: &OwnedFd,
    name: &CStr,
    action: impl Fn() -> rustix::io::Result<T>,
) -> rustix::io::Result<T> {
    match action() {
        Err(Errno::ACCESS) => {
            chmodat(dir, name, Mode::RWXU, AtFlags::empty()).and_then(|()| action())
        }
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn new_files_move_and_initial_ones_stay() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("sandbox/.tmp")).unwrap();
        fs::write(path("sandbox/input"), "").unwrap();
        let mode = || fs::metadata(path("sandbox")).unwrap().permissions().mode();
        let initial_mode = mode();
        let sandbox = PilotSandbox::open(&path("sandbox")).unwrap();
        let end_index = |name| sandbox.move_new_files(&path(name)).unwrap();
        assert_eq!(end_index("0"), SandboxChange::Untouched);
        assert!(!path("0").exists());

        fs::write(path("sandbox/result"), "").unwrap();
        fs::write(path("sandbox/.tmp/scratch"), "").unwrap();
        fs::set_permissions(path("sandbox"), fs::Permissions::from_mode(0o500)).unwrap();
        assert_eq!(end_index("1"), SandboxChange::Restored);
        assert!(path("1/result").exists() && path("1/.tmp/scratch").exists());
        assert!(path("sandbox/input").exists() && !path("sandbox/result").exists());
        assert_eq!(mode(), initial_mode);

        fs::remove_dir(path("sandbox/.tmp")).unwrap();
        assert_eq!(end_index("2"), SandboxChange::Restored);
        assert!(path("sandbox/.tmp").is_dir());
    }

    #[test]
    fn a_symlink_in_place_of_an_initial_directory_is_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        fs::create_dir_all(path("sandbox/.tmp")).unwrap();
        fs::create_dir_all(path("outside/data")).unwrap();
        let sandbox = PilotSandbox::open(&path("sandbox")).unwrap();

        fs::remove_dir(path("sandbox/.tmp")).unwrap();
        symlink(path("outside"), path("sandbox/.tmp")).unwrap();
        let change = sandbox.move_new_files(&path("0")).unwrap();
        assert_eq!(change, SandboxChange::Damaged);
        assert!(path("outside/data").exists() && path("0/.tmp").is_symlink());
    }
}

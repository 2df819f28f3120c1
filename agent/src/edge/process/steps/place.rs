//! A root that is being furnished: finds and makes places in it, and mounts on them.
//!
//! An image may hold links that lead anywhere. Every path is therefore resolved as if this root were the
//! machine's already, and mounts go onto the open place, not onto its path.

use std::ffi::{CStr, OsStr};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    FileType, Mode, OFlags, ResolveFlags, fstat, mkdirat, openat, openat2, readlinkat,
};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, mount, move_mount, open_tree};

use super::users::Users;
use crate::edge::kernel::raw::{self, Change};
use crate::task::tree::Bind;

/// `MOUNT_ATTR_*`.
pub(super) const READ_ONLY: u64 = 1;
const NO_SUID: u64 = 2;
const NO_DEVICES: u64 = 4;

/// `MS_PRIVATE`.
const PRIVATE: u64 = 1 << 18;

/// The mode of new directories.
const DIRECTORY: Mode = Mode::from_raw_mode(0o755);

/// A root, and which places may be made in it.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) root: OwnedFd,
    /// None: everywhere. Else only below these, which are mounts of the process's own. They are held open: a running
    /// process of the task could replace a link on their path with one to a directory of the host.
    pub(super) own: Option<Vec<(PathBuf, OwnedFd)>>,
}

/// What a place is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Folder,
}

impl Place {
    /// What is there; none where nothing is.
    pub(super) fn find(&self, at: &Path) -> io::Result<Option<OwnedFd>> {
        match within(&self.root, at) {
            Ok(found) => Ok(Some(found)),
            Err(Errno::NOENT) => Ok(None),
            Err(e) => Err(e.into()),
        }
    }

    /// What is there, or else an empty one, with the folders that lead to it.
    pub(super) fn ensure(&self, at: &Path, kind: Kind) -> io::Result<OwnedFd> {
        if let Some(found) = self.find(at)? {
            return Ok(found);
        }
        let Some(own) = &self.own else {
            return make(&self.root, at, kind, DIRECTORY);
        };
        let inner = own
            .iter()
            .rev()
            .filter_map(|(path, top)| Some((top, at.strip_prefix(path).ok()?)));
        let innermost = inner.min_by_key(|(_, inner)| inner.components().count());
        let Some((own, inner)) = innermost else {
            return Err(io::Error::new(
                ErrorKind::NotFound,
                "there is no such place on this machine, and none is made there; choose one that exists, or a path \
                 that does not begin with \"/\" for one in the sandbox",
            ));
        };
        // Neither `..` nor a link in there leads back to the machine's files.
        make(own, inner, kind, DIRECTORY)
    }

    /// Mounts a new file system on a folder.
    pub(super) fn mount(
        &self,
        at: &Path,
        kind: &str,
        flags: MountFlags,
        options: &CStr,
    ) -> io::Result<()> {
        let folder = self.ensure(at, Kind::Folder)?;
        Ok(mount(kind, link(&folder), kind, flags, options)?)
    }

    /// Mounts what [`open`] opened.
    pub(super) fn attach(&self, at: &Path, opened: &OwnedFd) -> io::Result<()> {
        let place = self.ensure(at, kind(opened)?)?;
        onto(opened, &place)
    }
}

/// Mounts what was opened on a place of the same kind.
pub(super) fn onto(opened: &OwnedFd, place: &OwnedFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    match move_mount(opened, c"", place, c"", flags) {
        Err(Errno::NOTDIR) => Err(io::Error::new(
            ErrorKind::NotADirectory,
            "of the two, one is a file and the other a folder",
        )),
        other => Ok(other?),
    }
}

/// A copy of a file or folder of the machine, with everything mounted below it, that can be mounted elsewhere.
/// None if it may be missing and is. With `users`, its files are shown as theirs.
pub(super) fn open(bind: &Bind, users: Option<&Users>) -> io::Result<Option<OwnedFd>> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let top = match rustix::fs::open(&bind.path, flags, Mode::empty()) {
        Err(Errno::NOENT) if bind.optional => return Ok(None),
        opened => opened?,
    };
    let inner = if bind.inner.as_os_str().is_empty() {
        top
    } else {
        match within(&top, &bind.inner) {
            // As in Kubernetes, with the volume's mode: whoever may write to the volume may write there.
            Err(Errno::NOENT) => {
                let mode = Mode::from_raw_mode(fstat(&top)?.st_mode) | DIRECTORY;
                make(&top, &bind.inner, Kind::Folder, mode)?
            }
            found => found?,
        }
    };
    let mut set = NO_SUID;
    set |= if bind.read_only { READ_ONLY } else { 0 };
    set |= if bind.devices { 0 } else { NO_DEVICES };
    let change = Change {
        set,
        clear: 0,
        propagation: if bind.follows { 0 } else { PRIVATE },
        all: true,
        owners: None,
    };
    let opened = copy(&inner, change)?;
    match users.map_or(Ok(()), |users| shift(&opened, users)) {
        // Its files are nobody's then, and those that all may read can be read.
        Err(e) if e.kind() == ErrorKind::Unsupported && bind.read_only => {}
        shifted => shifted?,
    }
    Ok(Some(opened))
}

/// Shows the files of a copy that is not mounted yet as those of these users.
pub(super) fn shift(copy: &OwnedFd, users: &Users) -> io::Result<()> {
    let change = Change {
        all: true,
        owners: Some(users.namespace()),
        ..Change::default()
    };
    raw::change_mount(copy, change).map_err(|e| {
        if e.kind() != ErrorKind::InvalidInput {
            return e;
        }
        let why = "hostUsers is false, and this kernel cannot shift the owners of files on that file system";
        io::Error::new(ErrorKind::Unsupported, why)
    })
}

/// A copy of what is there, changed.
pub(super) fn copy(of: &OwnedFd, change: Change<'_>) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH
        | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(of, c"", flags)?;
    raw::change_mount(&tree, change)?;
    Ok(tree)
}

/// A path by which the kernel finds what is open, for its older calls.
pub(super) fn link(opened: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", opened.as_raw_fd())
}

pub(super) fn kind(opened: &OwnedFd) -> io::Result<Kind> {
    let found = FileType::from_raw_mode(fstat(opened)?.st_mode);
    Ok(if found == FileType::Directory {
        Kind::Folder
    } else {
        Kind::File
    })
}

fn within(root: &OwnedFd, path: &Path) -> rustix::io::Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    openat2(root, path, flags, Mode::empty(), resolve)
}

/// More links than the kernel itself follows in a path lead in a circle.
const LINKS_MAX: u32 = 40;

/// Makes what is missing, as the kernel would find it: a link that leads nowhere gets its target. New directories
/// get `mode`.
fn make(root: &OwnedFd, at: &Path, kind: Kind, mode: Mode) -> io::Result<OwnedFd> {
    let mut at = at.to_path_buf();
    for _ in 0..LINKS_MAX {
        let (Some(parent), Some(name)) = (at.parent(), at.file_name()) else {
            return Err(io::Error::new(
                ErrorKind::NotFound,
                "the path does not end with a name",
            ));
        };
        let parent = if parent.as_os_str().is_empty() {
            Path::new("/")
        } else {
            parent
        };
        let folder = match within(root, parent) {
            Err(Errno::NOENT) => make(root, parent, Kind::Folder, mode)?,
            found => found?,
        };
        match create(&folder, name, kind, mode) {
            // Another process of the run may have been quicker.
            Ok(()) | Err(Errno::EXIST) => {}
            Err(e) => return Err(e.into()),
        }
        match within(root, &at) {
            Err(Errno::NOENT) => {
                let target = readlinkat(&folder, name, Vec::new())?;
                let next = parent.join(OsStr::from_bytes(target.as_bytes()));
                at = next;
            }
            found => return Ok(found?),
        }
    }
    Err(Errno::LOOP.into())
}

fn create(folder: &OwnedFd, name: &OsStr, kind: Kind, mode: Mode) -> rustix::io::Result<()> {
    match kind {
        Kind::Folder => mkdirat(folder, name, mode),
        Kind::File => {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            openat(folder, name, flags, Mode::from_raw_mode(0o644)).map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn places_are_made_below_mounts_alone_and_stay_there() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("own/inner")).unwrap();
        symlink("/etc", root.path().join("own/link")).unwrap();
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let open =
            |path: &str| rustix::fs::open(root.path().join(path), flags, Mode::empty()).unwrap();
        // The last was mounted through a link, which leads to the host's files by now.
        symlink("/", root.path().join("own/swapped")).unwrap();
        let own = [
            ("/own", "own"),
            ("/own/inner", "own/inner"),
            ("/own/swapped", "own/inner"),
        ];
        let place = Place {
            root: open("."),
            own: Some(own.map(|(at, top)| (at.into(), open(top))).into()),
        };
        for (at, made) in [
            ("/own/a/b", Some("own/a/b")),
            ("/own/inner/c", Some("own/inner/c")),
            ("/own/link/d", Some("own/etc/d")),
            ("/own/../../e", Some("own/e")),
            ("/own/inner/../f", Some("own/inner/f")),
            ("/own/swapped/h", Some("own/inner/h")),
            ("/other/g", None),
        ] {
            let found = place.ensure(Path::new(at), Kind::Folder);
            assert_eq!(found.is_ok(), made.is_some(), "{at}: {found:?}");
            let is_there = made.is_none_or(|made| root.path().join(made).is_dir());
            assert!(is_there, "{at}");
        }
        let mut top = fs::read_dir(root.path()).unwrap();
        assert!(top.all(|entry| entry.unwrap().file_name() == "own"));
    }
}

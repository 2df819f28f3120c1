//! Finds and creates mount points in a container's root file system, and mounts on them.
//!
//! An image may contain symlinks to any path. Every path is therefore resolved inside the new root
//! (RESOLVE_IN_ROOT), and mounts target an open file descriptor instead of a path.

use std::ffi::{CStr, OsStr};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FileType, Mode, OFlags, ResolveFlags, StatxFlags, fstat, mkdirat, openat, readlinkat,
};
use rustix::io::Errno;
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, mount, move_mount, open_tree};

use super::user_namespace::UserNamespace;
use crate::edge::kernel;
use crate::edge::kernel::raw::{self, MountChange};
use crate::isolate::NETWORK_FILES;
use crate::rootfs::BindMount;

/// `MOUNT_ATTR_*`.
const READ_ONLY: u64 = 1;
const NO_SUID: u64 = 2;
const NO_DEVICES: u64 = 4;

/// `MS_PRIVATE`.
const PRIVATE: u64 = 1 << 18;

/// The mode of new directories.
const DIR_MODE: Mode = Mode::from_raw_mode(0o755);

/// A container's root directory, together with the restrictions on where mount points may be
/// created in it.
#[derive(Debug)]
pub(super) struct ContainerRoot {
    pub(super) root: OwnedFd,
    /// If set, mount points may only be created below these private mounts. Each mount is held open
    /// as a file descriptor, because a running process of the task could redirect the mount's path
    /// to a host directory with a symlink. A directory of the host inside one has no descriptor.
    pub(super) private_mounts: Option<Vec<(PathBuf, Option<OwnedFd>)>>,
}

/// The file type of a mount point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MountPointKind {
    File,
    Directory,
}

impl ContainerRoot {
    /// Opens a path in the root. Returns `None` if it does not exist.
    pub(super) fn find(&self, at: &Path) -> io::Result<Option<OwnedFd>> {
        match open_in_root(&self.root, at) {
            Ok(found) => Ok(Some(found)),
            Err(Errno::NOENT) => Ok(None),
            Err(e) => Err(e.into()),
        }
    }

    /// Opens a path in the root, creating it and its parent directories if needed.
    pub(super) fn ensure(&self, at: &Path, kind: MountPointKind) -> io::Result<OwnedFd> {
        if let Some(found) = self.find(at)? {
            return Ok(found);
        }
        let Some(own) = &self.private_mounts else {
            return create_path(&self.root, at, kind, DIR_MODE);
        };
        let inner = own
            .iter()
            .rev()
            .filter_map(|(path, top)| Some((top, at.strip_prefix(path).ok()?)));
        let innermost = inner.min_by_key(|(_, inner)| inner.components().count());
        let Some((Some(own), inner)) = innermost else {
            // The agent has chosen these paths, and the user cannot change them.
            if NETWORK_FILES.iter().any(|file| at == Path::new(file)) {
                let message = "the host lacks this file; create it there, even if it stays empty";
                return Err(io::Error::new(ErrorKind::NotFound, message));
            }
            return Err(io::Error::new(
                ErrorKind::NotFound,
                "the mount path does not exist on this host and will not be created there; choose \
                 an existing path, or a relative path for one in the sandbox",
            ));
        };
        // The path is resolved inside the private mount, so neither `..` nor a symlink can reach
        // the host's files.
        create_path(own, inner, kind, DIR_MODE)
    }

    /// Mounts a new file system on a directory.
    pub(super) fn mount(
        &self,
        at: &Path,
        kind: &str,
        flags: MountFlags,
        options: &CStr,
    ) -> io::Result<()> {
        let dir = self.ensure(at, MountPointKind::Directory)?;
        Ok(mount(kind, fd_path(&dir), kind, flags, options)?)
    }

    /// Attaches a detached mount returned by [`open_bind`].
    pub(super) fn attach(&self, at: &Path, opened: &OwnedFd) -> io::Result<()> {
        let mount_point = self.ensure(at, mount_point_kind(opened)?)?;
        attach_at(opened, &mount_point)
    }
}

/// Attaches a detached mount to a mount point of the same file type.
pub(super) fn attach_at(opened: &OwnedFd, mount_point: &OwnedFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    match move_mount(opened, c"", mount_point, c"", flags) {
        Err(Errno::NOTDIR) => Err(io::Error::new(
            ErrorKind::NotADirectory,
            "cannot mount a file on a directory or a directory on a file",
        )),
        other => Ok(other?),
    }
}

/// Creates a detached recursive bind mount of a host file or directory. Returns `None` if the
/// source is optional and missing. With `users`, the mount is ID-mapped.
pub(super) fn open_bind(
    bind: &BindMount,
    users: Option<&UserNamespace>,
) -> io::Result<Option<OwnedFd>> {
    let mut flags = OFlags::PATH | OFlags::CLOEXEC;
    flags.set(OFlags::DIRECTORY | OFlags::NOFOLLOW, bind.only_directory);
    let top = match rustix::fs::open(&bind.path, flags, Mode::empty()) {
        Err(Errno::NOENT | Errno::NOTDIR) if bind.only_directory => return Ok(None),
        Err(Errno::NOENT) if bind.optional => return Ok(None),
        opened => opened?,
    };
    let inner = if bind.inner.as_os_str().is_empty() {
        top
    } else {
        match open_in_root(&top, &bind.inner) {
            // Create the subPath directory with the volume's mode, as Kubernetes does. Any user who
            // can write to the volume can then write to the subPath too.
            Err(Errno::NOENT) => {
                let mode = Mode::from_raw_mode(fstat(&top)?.st_mode) | DIR_MODE;
                create_path(&top, &bind.inner, MountPointKind::Directory, mode)?
            }
            found => found?,
        }
    };
    let change = MountChange {
        set: NO_SUID | if bind.devices { 0 } else { NO_DEVICES },
        clear: 0,
        propagation: if bind.follows { 0 } else { PRIVATE },
        recursive: true,
        idmap_userns: None,
    };
    let opened = clone_tree(&inner, change)?;
    if bind.read_only && !bind.has_mount_points {
        raw::mount_setattr(&opened, read_only(!bind.writable_submounts))?;
    }
    match users.map_or(Ok(()), |users| idmap(&opened, users)) {
        // Continue without ID mapping. The files then appear to belong to `nobody`, but
        // world-readable files can still be read. The only optional mount that is writable is
        // `/dev/shm`, in which every user may create files.
        Err(e) if e.kind() == ErrorKind::Unsupported && (bind.read_only || bind.optional) => {}
        idmapped => idmapped?,
    }
    Ok(Some(opened))
}

/// Checks that mounts can propagate to the mount that has `path`.
pub(super) fn check_shared(path: &Path) -> io::Result<()> {
    let found = rustix::fs::statx(rustix::fs::CWD, path, AtFlags::empty(), StatxFlags::MNT_ID)?;
    let table = std::fs::read("/proc/self/mountinfo")?;
    let id = format!("{} ", found.stx_mnt_id);
    let table = String::from_utf8_lossy(&table);
    if table
        .lines()
        .any(|line| line.starts_with(&id) && line.contains(" shared:"))
    {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "Bidirectional needs a shared mount at {}; run `mount --make-rshared /` on the host",
        path.display()
    )))
}

/// Returns the change that makes a mount read-only, and its submounts too if `recursive` is set.
pub(super) fn read_only(recursive: bool) -> MountChange<'static> {
    MountChange {
        set: READ_ONLY,
        recursive,
        ..MountChange::default()
    }
}

/// Returns the change that makes the device files of a mount unusable, but not those of its submounts.
pub(super) fn no_devices() -> MountChange<'static> {
    MountChange {
        set: NO_DEVICES,
        ..MountChange::default()
    }
}

/// Returns the change that makes a mount writable.
pub(super) fn writable() -> MountChange<'static> {
    MountChange {
        clear: READ_ONLY,
        ..MountChange::default()
    }
}

/// ID-maps a detached mount to a user namespace.
pub(super) fn idmap(copy: &OwnedFd, users: &UserNamespace) -> io::Result<()> {
    let change = MountChange {
        recursive: true,
        idmap_userns: Some(users.namespace()),
        ..MountChange::default()
    };
    raw::mount_setattr(copy, change).map_err(|e| {
        if e.kind() != ErrorKind::InvalidInput {
            return e;
        }
        let reason = "hostUsers is false, but this kernel does not support ID-mapped mounts on that file system";
        io::Error::new(ErrorKind::Unsupported, reason)
    })
}

/// Clones a mount tree as a detached mount and applies `change` to it.
pub(super) fn clone_tree(source: &OwnedFd, change: MountChange<'_>) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH
        | OpenTreeFlags::AT_RECURSIVE;
    let tree = open_tree(source, c"", flags)?;
    raw::mount_setattr(&tree, change)?;
    Ok(tree)
}

/// Returns the `/proc/self/fd` path of a descriptor, for syscalls that only take paths.
pub(super) fn fd_path(opened: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", opened.as_raw_fd())
}

pub(super) fn mount_point_kind(opened: &OwnedFd) -> io::Result<MountPointKind> {
    let found = FileType::from_raw_mode(fstat(opened)?.st_mode);
    Ok(if found == FileType::Directory {
        MountPointKind::Directory
    } else {
        MountPointKind::File
    })
}

fn open_in_root(root: &OwnedFd, path: &Path) -> rustix::io::Result<OwnedFd> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    kernel::resolve::open(root, path, flags, resolve)
}

/// The kernel's limit on the number of symlinks in one path. A path with more symlinks is treated
/// as a loop.
const LINKS_MAX: u32 = 40;

/// Creates a missing path. Symlinks are resolved as the kernel would resolve them, so a dangling
/// symlink leads to its target being created. New directories get `mode`.
fn create_path(root: &OwnedFd, at: &Path, kind: MountPointKind, mode: Mode) -> io::Result<OwnedFd> {
    let mut at = at.to_path_buf();
    for _ in 0..LINKS_MAX {
        let no_name = || io::Error::new(ErrorKind::NotFound, "the path does not end with a name");
        let parent = at.parent().ok_or_else(no_name)?;
        let name = at.file_name().ok_or_else(no_name)?;
        let parent = if parent.as_os_str().is_empty() {
            Path::new("/")
        } else {
            parent
        };
        let dir = match open_in_root(root, parent) {
            Err(Errno::NOENT) => create_path(root, parent, MountPointKind::Directory, mode)?,
            found => found?,
        };
        match create(&dir, name, kind, mode) {
            // Another process of the run may have created the same path first.
            Ok(()) | Err(Errno::EXIST) => {}
            Err(e) => return Err(e.into()),
        }
        match open_in_root(root, &at) {
            Err(Errno::NOENT) => {
                let target = readlinkat(&dir, name, Vec::new())?;
                let next = parent.join(OsStr::from_bytes(target.as_bytes()));
                at = next;
            }
            found => return Ok(found?),
        }
    }
    Err(Errno::LOOP.into())
}

fn create(dir: &OwnedFd, name: &OsStr, kind: MountPointKind, mode: Mode) -> rustix::io::Result<()> {
    match kind {
        MountPointKind::Directory => mkdirat(dir, name, mode),
        MountPointKind::File => {
            let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
            openat(dir, name, flags, Mode::from_raw_mode(0o644)).map(drop)
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn mount_points_are_only_created_inside_private_mounts() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("own/inner")).unwrap();
        symlink("/etc", root.path().join("own/link")).unwrap();
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let open =
            |path: &str| rustix::fs::open(root.path().join(path), flags, Mode::empty()).unwrap();
        // The last one was mounted through a symlink that now points to the host's files.
        symlink("/", root.path().join("own/swapped")).unwrap();
        let own = [
            ("/own", "own"),
            ("/own/inner", "own/inner"),
            ("/own/swapped", "own/inner"),
        ];
        let place = ContainerRoot {
            root: open("."),
            private_mounts: Some(own.map(|(at, top)| (at.into(), Some(open(top)))).into()),
        };
        for (at, created) in [
            ("/own/a/b", Some("own/a/b")),
            ("/own/inner/c", Some("own/inner/c")),
            ("/own/link/d", Some("own/etc/d")),
            ("/own/../../e", Some("own/e")),
            ("/own/inner/../f", Some("own/inner/f")),
            ("/own/swapped/h", Some("own/inner/h")),
            ("/other/g", None),
        ] {
            let found = place.ensure(Path::new(at), MountPointKind::Directory);
            assert_eq!(found.is_ok(), created.is_some(), "{at}: {found:?}");
            let is_there = created.is_none_or(|created| root.path().join(created).is_dir());
            assert!(is_there, "{at}");
        }
        let mut top = fs::read_dir(root.path()).unwrap();
        assert!(top.all(|entry| entry.unwrap().file_name() == "own"));
    }
}

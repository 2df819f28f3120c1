//! Mounts a sandbox over the files that were sent for its run.
//!
//! The sandbox is the upper directory of an overlay, so it has only what the run creates or changes,
//! and no run pays for the size of the sent files.

use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat};
use rustix::mount::{OpenTreeFlags, UnmountFlags, open_tree, unmount};
use rustix::process::fchdir;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::mount_points::{attach_at, idmap};
use super::user_namespace::UserNamespace;
use crate::edge::files::tree;
use crate::edge::kernel::overlay::{self, open_dir};
use crate::edge::kernel::resolve;
use crate::rootfs::SentFilesMount;

const PATH_FLAGS: OFlags = OFlags::PATH.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

/// Returns the overlay as a detached mount. With `users`, this process must be in a mount namespace
/// of its own.
pub(super) fn open(mount: &SentFilesMount, users: Option<&UserNamespace>) -> io::Result<OwnedFd> {
    // A volatile overlay leaves a mark there that forbids the next mount.
    match tree::remove(&mount.work.join("work")) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let mut builder = DirBuilder::new();
            builder.recursive(true).mode(0o700).create(&mount.work)?;
        }
        removed => removed?,
    }
    let Some(users) = users else {
        let [files, upper, work] = [&mount.files, &mount.sandbox, &mount.work];
        let dirs = [open_dir(files)?, open_dir(upper)?, open_dir(work)?];
        return overlay::open_writable(&dirs, mount.is_volatile);
    };
    users.as_namespace_root(|| overlay::open_writable(&idmapped(mount, users)?, mount.is_volatile))
}

/// Opens the three directories through ID-mapped mounts, since an overlay cannot be ID-mapped itself.
/// It accepts only attached mounts, and needs its upper and its work directory in one of them.
fn idmapped(mount: &SentFilesMount, users: &UserNamespace) -> io::Result<[OwnedFd; 3]> {
    let attach_clone = |path: &Path, at: &Path| {
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        let clone = open_tree(CWD, path, flags)?;
        idmap(&clone, users)?;
        attach_at(&clone, &open_dir(at)?).map(|()| clone)
    };
    let mut ancestors = mount.work.ancestors();
    let shared = ancestors.find(|dir| mount.sandbox.starts_with(dir));
    let shared = shared.ok_or(ErrorKind::InvalidInput)?;
    let top = attach_clone(shared, &mount.work)?;
    let open_inner = |path: &Path| {
        let inner = path.strip_prefix(shared).map_err(io::Error::other)?;
        io::Result::Ok(openat(&top, inner, PATH_FLAGS, Mode::empty())?)
    };
    Ok([
        attach_clone(&mount.files, &mount.files)?,
        open_inner(&mount.sandbox)?,
        open_inner(&mount.work)?,
    ])
}

/// Unmounts the overlay at `at`, with all that is mounted in it. This changes the current directory.
pub(super) fn detach(at: &Path) -> io::Result<()> {
    // A symlink must not lead to a mount that hides something from the run.
    let top = resolve::open(CWD, at, PATH_FLAGS, ResolveFlags::NO_SYMLINKS)?;
    fchdir(top)?;
    Ok(unmount(".", UnmountFlags::DETACH)?)
}

/// Runs `work` in the mount namespace of a process. This process must have only one thread, and is
/// in the root directory afterwards.
pub(super) fn in_mounts_of(pid: i32, work: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    let enter =
        |file: &File| move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Mount));
    let own = File::open("/proc/self/ns/mnt")?;
    enter(&File::open(format!("/proc/{pid}/ns/mnt"))?)?;
    let done = work();
    enter(&own)?;
    done
}

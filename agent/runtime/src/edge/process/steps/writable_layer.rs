//! The parts of a container's root file system that come from its writable layer's directory: the
//! image's `VOLUME` directories, private copies of host files, and the attributes of `/`.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;

use rustix::fs::{Stat, fstat};

use super::mount_points::{
    ContainerRoot, MountPointKind, attach_at, clone_tree, fd_path, mount_point_kind, open_bind,
};
use crate::edge::kernel::raw::MountChange;
use crate::rootfs::BindMount;

/// Gives the writable layer, and so `/`, the owner and mode of the image's top layer. Every user may
/// still read and search it: containerd ignores the mode of `/`, so images that were built from a
/// private directory work there.
pub(super) fn inherit_root_attributes(upper: &Path, top_layer: &OwnedFd) -> io::Result<()> {
    let mut wanted = fstat(top_layer)?;
    wanted.st_mode |= 0o555;
    set_attributes(upper, &wanted)
}

fn set_attributes(path: &Path, wanted: &Stat) -> io::Result<()> {
    chown(path, Some(wanted.st_uid), Some(wanted.st_gid))?;
    fs::set_permissions(path, Permissions::from_mode(wanted.st_mode & 0o7777))
}

/// Makes a `VOLUME` of the image a mount, which stays writable if the root is read-only.
///
/// An empty directory is replaced by `backing`, a new directory outside the overlay, because nested
/// container engines cannot store layers on overlayfs. A directory with content is mounted on
/// itself, which avoids a copy.
pub(super) fn mount_image_volume(
    rootfs: &ContainerRoot,
    at: &Path,
    backing: &Path,
) -> io::Result<()> {
    let dir = rootfs.ensure(at, MountPointKind::Directory)?;
    let found = fstat(&dir)?;
    let root = fstat(&rootfs.root)?;
    let is_root = (found.st_dev, found.st_ino) == (root.st_dev, root.st_ino);
    if is_root || mount_point_kind(&dir)? != MountPointKind::Directory {
        return Ok(());
    }
    if fs::read_dir(fd_path(&dir))?.next().is_some() {
        return attach_at(&clone_tree(&dir, MountChange::default())?, &dir);
    }
    fs::create_dir(backing)?;
    set_attributes(backing, &found)?;
    let opened = open_bind(&BindMount::from_path(backing), None)?;
    opened.map_or(Ok(()), |opened| attach_at(&opened, &dir))
}

/// Mounts a writable copy of a host file, if that file exists. The copy is stored at `copy`.
pub(super) fn mount_copy(
    rootfs: &ContainerRoot,
    at: &Path,
    original: &Path,
    copy: &Path,
) -> io::Result<()> {
    match fs::copy(original, copy) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(()),
        copied => copied?,
    };
    let opened = open_bind(&BindMount::from_path(copy), None)?;
    opened.map_or(Ok(()), |opened| rootfs.attach(at, &opened))
}

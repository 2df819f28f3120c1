//! Mounts the layers of an image, or sent files, with overlayfs.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen, mount,
};

use super::id_map;

/// The kernel accepts at most one page of mount options.
const OPTIONS_BYTES_MAX: usize = 4_095;

/// Mounts these layers, the topmost first, read-only on the empty directory `at`.
///
/// # Errors
/// A layer is missing, or the kernel refuses the mount.
pub fn mount_read_only(layers: &[PathBuf], at: &Path) -> io::Result<()> {
    // Without an upper directory, overlayfs needs two lower ones.
    let dirs = layers.iter().map(PathBuf::as_path).chain([at]);
    let lower: Vec<OwnedFd> = dirs.map(open_dir).collect::<io::Result<_>>()?;
    match layers {
        [] => Ok(()),
        _ => mount_layers(&lower, None, at),
    }
}

pub(crate) fn open_dir(path: &Path) -> io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(open(path, flags, Mode::empty())?)
}

/// Mounts `lower`, the topmost first. `writable` has the upper and the work directory.
pub(crate) fn mount_layers(
    lower: &[OwnedFd],
    writable: Option<[&OwnedFd; 2]>,
    at: &Path,
) -> io::Result<()> {
    // Paths in `/proc/self/fd` are short enough for about 200 layers to fit in the mount options, and
    // they need no escaping. They also hide the layers' host paths from the container.
    let mut options = format!(
        "lowerdir={}",
        Vec::from_iter(lower.iter().map(link)).join(":")
    );
    if let Some([upper, work]) = writable {
        // `volatile` skips fsync, since the writable layer is not needed after a host crash.
        options += &format!(",upperdir={},workdir={},volatile", link(upper), link(work));
    }
    if id_map::is_nested() {
        options += ",userxattr";
    }
    if options.len() > OPTIONS_BYTES_MAX {
        let count = lower.len();
        let message = format!("the image has {count} layers, too many for the kernel");
        return Err(io::Error::other(message));
    }
    let options = CString::new(options)?;
    let flags = MountFlags::NODEV;
    mount("overlay", at, "overlay", flags, options.as_c_str()).map_err(explain)
}

/// Returns a detached overlay of a lower, an upper and a work directory. Whatever the kernel's
/// defaults are, the upper one gets the whole content of all that is changed or renamed.
pub(crate) fn open_writable(dirs: &[OwnedFd; 3], is_volatile: bool) -> io::Result<OwnedFd> {
    let create = || {
        let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        for (key, dir) in ["lowerdir", "upperdir", "workdir"].into_iter().zip(dirs) {
            fsconfig_set_string(&context, key, link(dir))?;
        }
        fsconfig_set_string(&context, "index", "off")?;
        fsconfig_set_string(&context, "metacopy", "off")?;
        fsconfig_set_string(&context, "redirect_dir", "nofollow")?;
        if is_volatile {
            fsconfig_set_flag(&context, "volatile")?;
        }
        if id_map::is_nested() {
            fsconfig_set_flag(&context, "userxattr")?;
        }
        fsconfig_create(&context)?;
        let attributes = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
        fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
    };
    create().map_err(explain)
}

fn link(dir: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", dir.as_raw_fd())
}

fn explain(error: Errno) -> io::Error {
    if error != Errno::INVAL {
        return error.into();
    }
    io::Error::other(
        "cannot mount overlayfs in the agent's data directory; if the agent itself runs \
         in a container, that directory must be a volume",
    )
}

//! Mounts the layers of an image with overlayfs.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use rustix::mount::{MountFlags, mount};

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
    let link = |dir: &OwnedFd| format!("/proc/self/fd/{}", dir.as_raw_fd());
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
    match mount("overlay", at, "overlay", flags, options.as_c_str()) {
        Err(Errno::INVAL) => Err(io::Error::other(
            "cannot mount overlayfs in the agent's data directory; if the agent itself runs \
             in a container, that directory must be a volume",
        )),
        mounted => Ok(mounted?),
    }
}

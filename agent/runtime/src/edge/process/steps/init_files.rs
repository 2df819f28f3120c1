//! Shows the command's files in `/proc/1` when PID 1 is Stoa's init process.
//!
//! Images write logs to `/proc/1/fd/1` and read variables from `/proc/1/environ`. The init process
//! keeps its own files closed, because it is a fork of the supervisor and holds its secrets.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::{
    AtFlags, Mode, OFlags, PROC_SUPER_MAGIC, fstatfs, open, openat, readlinkat, symlinkat, unlinkat,
};
use rustix::mount::{MountFlags, mount};
use rustix::process::getpid;

use super::mount_points::{attach_at, clone_tree, fd_path, read_only};
use crate::edge::kernel::raw;

/// Covers the standard streams and the `environ` of PID 1 with symlinks to those of this process.
///
/// Bind mounts of the files themselves would keep their present owner, root, after this process has
/// switched to its user.
pub(in crate::edge::process) fn replace_init_files() -> io::Result<()> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let find = |dir: &OwnedFd, path: &str| openat(dir, path, flags, Mode::empty());
    let proc = open("/proc", flags, Mode::empty())?;
    let pid = getpid().as_raw_nonzero().to_string();
    // A volume may cover the container's `/proc`.
    if fstatfs(&proc)?.f_type != PROC_SUPER_MAGIC
        || readlinkat(&proc, "self", Vec::new())?.as_bytes() != pid.as_bytes()
    {
        return Ok(());
    }
    let covered = find(&proc, "1/fd")?;
    let options = c"mode=555,size=4k";
    mount(
        "tmpfs",
        fd_path(&covered),
        "tmpfs",
        MountFlags::NOEXEC,
        options,
    )?;
    let links = find(&proc, "1/fd")?;
    for stream in ["0", "1", "2"] {
        symlinkat(format!("/proc/{pid}/fd/{stream}"), &links, stream)?;
    }
    symlinkat(format!("/proc/{pid}/environ"), &links, "environ")?;
    let environ = clone_tree(&find(&links, "environ")?, read_only(false))?;
    attach_at(&environ, &find(&proc, "1/environ")?)?;
    unlinkat(&links, "environ", AtFlags::empty())?;
    raw::mount_setattr(&links, read_only(false))
}

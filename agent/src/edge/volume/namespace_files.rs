//! Gives a namespace's user the files that an earlier one has left in a persistent volume.
//!
//! That user has another uid on each agent, and in a namespace that was recreated or restored. An imported
//! or retained volume therefore has files of a uid that is not, or no longer, the namespace's.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rustix::fs::{
    AtFlags, FileType, Gid, Mode, OFlags, Uid, XattrFlags, chownat, fstat, getxattr, open, setxattr,
};
use stoa_image::edge::volume_archive::USER_XATTR;
use stoa_runtime::edge::kernel::host::NAMESPACE_USER_IDS;

/// Deeper directories keep their owner, because each level holds two file descriptors.
const DEPTH_MAX: usize = 128;

/// Walks the volume once for each uid. Does nothing for a uid that an administrator has assigned.
pub(crate) fn adopt(top: &Path, id: u32) -> io::Result<()> {
    let wanted = id.to_be_bytes();
    let mut found = [0; 4];
    let is_adopted = getxattr(top, USER_XATTR, &mut found).is_ok() && found == wanted;
    if is_adopted || !NAMESPACE_USER_IDS.contains(&id) {
        return Ok(());
    }

    let opened = open(top, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    change(&opened, id, 0)?;
    let _walked_again_next_time = setxattr(top, USER_XATTR, &wanted, XattrFlags::empty());
    Ok(())
}

/// Works on descriptors, because a task that has the volume may replace any path by a symlink.
fn change(file: &OwnedFd, id: u32, depth: usize) -> io::Result<()> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    let found = fstat(file)?;
    let kind = FileType::from_raw_mode(found.st_mode);
    if kind.is_dir() && depth < DEPTH_MAX {
        for entry in fs::read_dir(&path)? {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match open(entry?.path(), flags, Mode::empty()).map_err(io::Error::from) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                child => change(&child?, id, depth + 1)?,
            }
        }
    }

    let is_foreign = |own: u32| own != id && NAMESPACE_USER_IDS.contains(&own);
    let user = is_foreign(found.st_uid).then(|| Uid::from_raw(id));
    let group = is_foreign(found.st_gid).then(|| Gid::from_raw(id));
    if user.is_none() && group.is_none() {
        return Ok(());
    }
    chownat(file, c"", user, group, AtFlags::EMPTY_PATH)?;
    // The kernel has cleared the set-ID bits.
    if kind.is_file() && found.st_mode & 0o6000 != 0 {
        fs::set_permissions(&path, Permissions::from_mode(found.st_mode))?;
    }
    Ok(())
}

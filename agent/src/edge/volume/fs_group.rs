//! Gives the files of a volume to a task's `fsGroup`, as the kubelet does with `OnRootMismatch`.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open};
use stoa_runtime::edge::kernel::id_map::file_owner;

/// Deeper directories keep their group, because each level holds two file descriptors.
const DEPTH_MAX: usize = 128;

const FILE_BITS: u32 = 0o660;

/// With the set-group-ID bit, so that new files get the group.
const DIRECTORY_BITS: u32 = 0o2770;

/// Does nothing if the top directory has the group already. That is changed last, so an interrupted
/// walk is repeated.
pub(super) fn apply(top: &Path, group: u32) -> io::Result<()> {
    let found = fs::metadata(top)?;
    if found.gid() == group && found.mode() & DIRECTORY_BITS == DIRECTORY_BITS {
        return Ok(());
    }
    let top = open(top, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    change(&top, group, 0)
}

/// Works on descriptors, because a task that has the volume may replace any path by a symlink.
fn change(file: &OwnedFd, group: u32, depth: usize) -> io::Result<()> {
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let mode = rustix::fs::fstat(file)?.st_mode;
    let kind = rustix::fs::FileType::from_raw_mode(mode);
    if kind.is_dir() && depth < DEPTH_MAX {
        for entry in fs::read_dir(&path)? {
            let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            match open(entry?.path(), flags, Mode::empty()).map_err(io::Error::from) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                child => change(&child?, group, depth + 1)?,
            }
        }
    } else if !kind.is_file() {
        return Ok(());
    }
    chown(&path, None, Some(file_owner(group)?))?;
    // A program must not keep a set-ID bit once the group may write to it.
    let mode = if kind.is_dir() {
        mode | DIRECTORY_BITS
    } else {
        (mode & 0o777) | FILE_BITS
    };
    fs::set_permissions(&path, Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_group_gets_the_files_and_symlinks_are_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        fs::create_dir_all(at("volume/dir")).unwrap();
        for name in ["outside", "volume/dir/file"] {
            fs::write(at(name), "").unwrap();
            fs::set_permissions(at(name), Permissions::from_mode(0o600)).unwrap();
        }
        symlink(at("outside"), at("volume/link")).unwrap();
        apply(&at("volume"), rustix::process::getegid().as_raw()).unwrap();
        let mode = |name| fs::metadata(at(name)).unwrap().mode() & 0o2770;
        assert_eq!(
            ["outside", "volume/dir/file", "volume/dir"].map(mode),
            [0o600, 0o660, 0o2770]
        );
    }
}

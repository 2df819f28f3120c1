//! Runs Stoa's executable from a read-only mount, so that containers cannot overwrite it.
//!
//! A process in a container can be a fork of Stoa, either briefly or for as long as the container's
//! command runs. Any sufficiently privileged process can then open Stoa's executable through
//! `/proc/PID/exe` and overwrite it. Root on the host would later run the overwritten file. The
//! executable is therefore started from a detached read-only bind mount, which cannot be remounted.

use std::env;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{CWD, StatVfsMountFlags, statvfs};
use rustix::mount::{MountAttrFlags, OpenTreeFlags, open_tree};

use super::raw::{MountChange, mount_setattr};

/// An executable on a detached read-only mount.
#[derive(Debug)]
pub struct ReadOnlyExe {
    path: PathBuf,
    /// The mount that `path` refers to.
    mount: Option<OwnedFd>,
}

impl ReadOnlyExe {
    /// Puts `program` on a detached read-only mount. If this process may not mount, uses the plain
    /// path instead; such a process cannot run containers either. A bare program name is left
    /// unchanged for `PATH` lookup.
    pub fn new(program: &Path) -> Self {
        let mount = program
            .is_absolute()
            .then(|| mount_read_only(program).ok())
            .flatten();
        let path = mount.as_ref().map_or_else(
            || program.to_path_buf(),
            |mount| PathBuf::from(format!("/proc/self/fd/{}", mount.as_raw_fd())),
        );
        Self { path, mount }
    }

    /// Returns the path to execute, valid while `self` is alive.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Environment variable that marks a process as re-executed by [`ensure_read_only`].
const REEXEC_ENV: &str = "STOA_STARTED_AGAIN";

/// Re-executes this program with the same arguments from a read-only mount. Does nothing if the
/// program already runs from such a mount, or if re-executing is not possible.
///
/// Call this before entering a container. An image can name `/proc/self/exe` as a script
/// interpreter and thereby open the executable.
pub(crate) fn ensure_read_only() {
    let mine = Path::new("/proc/self/exe");
    let is_read_only = statvfs(mine).is_ok_and(|at| at.f_flag.contains(StatVfsMountFlags::RDONLY));
    if is_read_only || env::var_os(REEXEC_ENV).is_some() {
        return;
    }
    let program = ReadOnlyExe::new(mine);
    let mut args = env::args_os();
    if program.mount.is_some()
        && let Some(name) = args.next()
    {
        let mut again = Command::new(program.path());
        let _exec_error = again.arg0(name).args(args).env(REEXEC_ENV, "").exec();
    }
}

fn mount_read_only(program: &Path) -> std::io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let mount = open_tree(CWD, program, flags)?;
    let change = MountChange {
        set: MountAttrFlags::MOUNT_ATTR_RDONLY.bits().into(),
        ..MountChange::default()
    };
    mount_setattr(&mount, change)?;
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::io::ErrorKind;
    use std::process::Command;

    use super::*;

    #[test]
    fn program_runs_from_a_read_only_mount() {
        let root = tempfile::tempdir().unwrap();
        let file = root.path().join("true");
        fs::copy("/bin/true", &file).unwrap();
        let program = ReadOnlyExe::new(&file);
        assert!(Command::new(program.path()).status().unwrap().success());
        let written = File::options().write(true).open(program.path());
        match written {
            Err(e) => assert_eq!(e.kind(), ErrorKind::ReadOnlyFilesystem),
            // Mounting is not permitted on this host.
            Ok(_) => assert_eq!(program.path(), file),
        }
    }
}

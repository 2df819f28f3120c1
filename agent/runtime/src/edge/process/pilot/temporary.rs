//! Removes what an index has left in its pilot's own `/tmp`, `/dev/shm` and IPC namespace, so that the
//! next index finds none of it.
//!
//! The supervisor is root and the entries are the tenant's, so no symlink is followed.

use std::collections::BTreeSet;
use std::ffi::{CString, OsStr};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{AtFlags, CWD, Dir, Mode, OFlags, openat, unlinkat};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};

use crate::IsolationStep;
use crate::container_spec::ProcessPlan;
use crate::edge::files::tree;
use crate::rootfs::MountSource;

const DIR_FLAGS: OFlags = OFlags::RDONLY
    .union(OFlags::DIRECTORY)
    .union(OFlags::CLOEXEC);

/// Each has a heading, and a line for each System V object.
const IPC_TABLES: [&str; 3] = [
    "/proc/sysvipc/msg",
    "/proc/sysvipc/sem",
    "/proc/sysvipc/shm",
];

/// The places that the indexes of one launcher use in turn.
#[derive(Debug, Default)]
pub(super) struct TemporaryFiles {
    dirs: Vec<TemporaryDir>,
    ipc_tables: Vec<File>,
}

#[derive(Debug)]
struct TemporaryDir {
    dir: Dir,
    /// `.`, `..` and the ways to mount points. They are root's, so no index changes them.
    initial: BTreeSet<CString>,
}

impl TemporaryFiles {
    /// Call it when the launcher is isolated, and before the first index starts. With `has_own_ipc`,
    /// this process is in the launcher's IPC namespace.
    pub(super) fn open(plan: &ProcessPlan, has_own_ipc: bool) -> io::Result<Self> {
        let mut files = Self::default();
        for step in &plan.steps {
            let IsolationStep::Root(tree) = step else {
                continue;
            };
            for mount in &tree.mounts {
                if let MountSource::Bind(bind) = &mount.source
                    && bind.is_temporary
                {
                    files.add(openat(CWD, &bind.path, DIR_FLAGS, Mode::empty())?)?;
                }
            }
        }
        if has_own_ipc {
            // A kernel may lack either kind of IPC.
            let tables = IPC_TABLES.into_iter();
            files.ipc_tables = tables.filter_map(|path| File::open(path).ok()).collect();
            match open_message_queues() {
                Err(Errno::NODEV) => {}
                queues => files.add(queues?)?,
            }
        }
        Ok(files)
    }

    fn add(&mut self, dir: OwnedFd) -> io::Result<()> {
        let mut dir = Dir::new(dir)?;
        let initial = names(&mut dir)?.into_iter().collect();
        self.dirs.push(TemporaryDir { dir, initial });
        Ok(())
    }

    /// Returns false if something is left, which ends with the pilot.
    pub(super) fn clear(&mut self) -> bool {
        self.dirs.iter_mut().all(|dir| dir.clear().is_ok()) && self.ipc_tables.iter().all(is_empty)
    }
}

impl TemporaryDir {
    fn clear(&mut self) -> io::Result<()> {
        for name in names(&mut self.dir)? {
            if self.initial.contains(&name) {
                continue;
            }
            let dir = self.dir.fd()?;
            match unlinkat(dir, &name, AtFlags::empty()) {
                Err(Errno::ISDIR) => {
                    let parent = format!("/proc/self/fd/{}", dir.as_raw_fd());
                    tree::remove(&Path::new(&parent).join(OsStr::from_bytes(name.to_bytes())))?;
                }
                unlinked => unlinked?,
            }
        }
        Ok(())
    }
}

fn names(dir: &mut Dir) -> rustix::io::Result<Vec<CString>> {
    dir.rewind();
    dir.map(|entry| Ok(entry?.file_name().to_owned())).collect()
}

/// Opens the directory of the POSIX message queues, whether or not the host mounts one.
fn open_message_queues() -> rustix::io::Result<OwnedFd> {
    let context = fsopen("mqueue", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let mount = fsmount(&context, flags, MountAttrFlags::empty())?;
    openat(&mount, ".", DIR_FLAGS, Mode::empty())
}

fn is_empty(table: &File) -> bool {
    let mut text = [0; 512];
    let length = table.read_at(&mut text, 0);
    length.is_ok_and(|length| !text[..length].trim_ascii_end().contains(&b'\n'))
}

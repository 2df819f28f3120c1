//! Which sandboxes a client of the executor port may read, and how a path is opened within them.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::Errno;

/// What a client may read.
#[derive(Clone, Debug)]
pub(super) enum Scope {
    /// A tool of the host: every sandbox in this directory.
    All(PathBuf),
    /// A process of a task: this sandbox.
    Own(PathBuf),
}

/// A file or directory within a scope. It stays the same one when a task renames it or replaces it with a link.
#[derive(Debug)]
pub(super) struct Pinned(File);

impl Pinned {
    /// Leads to the file while this value lives.
    pub(super) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

impl Scope {
    /// The sandboxes in the scope.
    pub(super) fn sandboxes(&self) -> io::Result<Vec<PathBuf>> {
        match self {
            Self::All(root) => fs::read_dir(root)?.map(|one| Ok(one?.path())).collect(),
            Self::Own(sandbox) => Ok(vec![sandbox.clone()]),
        }
    }

    /// The file that a path leads to. Links are followed, and none leads out of the scope.
    pub(super) fn resolve(&self, path: &str) -> io::Result<Pinned> {
        let (root, full, place) = match self {
            Self::All(root) => {
                let place = "in no sandbox; those are below";
                (fs::canonicalize(root)?, fs::canonicalize(path)?, place)
            }
            // Not canonicalized: the error would show which files exist elsewhere.
            Self::Own(sandbox) => {
                let place = "outside of this task's sandbox, which is";
                (sandbox.clone(), PathBuf::from(path), place)
            }
        };
        let outside = || {
            let why = format!("{path} is {place} {}", root.display());
            io::Error::new(ErrorKind::PermissionDenied, why)
        };
        let inner = full.strip_prefix(&root).map_err(|_elsewhere| outside())?;
        let (top, inner) = (File::open(&root)?, Path::new(".").join(inner));
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        match openat2(top, inner, flags, Mode::empty(), resolve) {
            Err(Errno::XDEV) => Err(outside()),
            opened => Ok(Pinned(opened?.into())),
        }
    }
}

//! Access control for sandbox files on the executor port, and path resolution that cannot escape a
//! sandbox.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, ResolveFlags};
use rustix::io::Errno;
use stoa_runtime::edge::kernel;

/// The sandboxes that a client may read.
#[derive(Clone, Debug)]
pub(crate) enum SandboxScope {
    /// For a tool on the host: every sandbox in this directory.
    All(PathBuf),
    /// For a task's process: only that task's sandbox.
    Own(PathBuf),
    /// For a client of the agent's Mesos API or of the servers: the sandboxes that it may read, by
    /// the paths under which it sees them.
    Listed(BTreeMap<PathBuf, PathBuf>),
}

/// An `O_PATH` descriptor of a file or directory within a [`SandboxScope`]. The descriptor refers
/// to the same inode even if a task renames the file or replaces it with a symlink.
#[derive(Debug)]
pub(crate) struct PinnedFile(File);

impl PinnedFile {
    /// Returns a `/proc/self/fd` path to the file, valid while `self` is alive.
    pub(crate) fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }
}

impl SandboxScope {
    /// Lists the sandboxes in this scope.
    pub(super) fn sandboxes(&self) -> io::Result<Vec<PathBuf>> {
        match self {
            Self::All(root) => fs::read_dir(root)?.map(|one| Ok(one?.path())).collect(),
            Self::Own(sandbox) => Ok(vec![sandbox.clone()]),
            Self::Listed(all) => Ok(all.keys().cloned().collect()),
        }
    }

    /// Resolves `path`. Follows symlinks, but fails if they lead outside the scope.
    pub(crate) fn resolve(&self, path: &str) -> io::Result<PinnedFile> {
        let (root, full, location) = match self {
            Self::All(root) => {
                let location = "not in a sandbox; sandboxes are under";
                (fs::canonicalize(root)?, fs::canonicalize(path)?, location)
            }
            // Do not canonicalize the path: the resulting error would reveal which files exist
            // outside the sandbox.
            Self::Own(sandbox) => {
                let location = "outside this task's sandbox";
                (sandbox.clone(), PathBuf::from(path), location)
            }
            Self::Listed(all) => {
                let found = Path::new(path)
                    .ancestors()
                    .find_map(|above| all.get_key_value(above));
                // The error is the same whether or not another tenant has such a sandbox.
                let reason = "no sandbox that you may read has this path";
                let (shown, sandbox) =
                    found.ok_or_else(|| io::Error::new(ErrorKind::NotFound, reason))?;
                let inner = Path::new(path)
                    .strip_prefix(shown)
                    .map_err(io::Error::other)?;
                (sandbox.clone(), sandbox.join(inner), "outside the sandbox")
            }
        };
        let outside = || {
            let reason = format!("{path} is {location} {}", root.display());
            io::Error::new(ErrorKind::PermissionDenied, reason)
        };
        let inner = full.strip_prefix(&root).map_err(|_elsewhere| outside())?;
        let top = File::open(&root)?;
        let inner = Path::new(".").join(inner);
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        match kernel::resolve::open(top, &inner, flags, resolve) {
            Err(Errno::XDEV) => Err(outside()),
            opened => Ok(PinnedFile(opened?.into())),
        }
    }
}

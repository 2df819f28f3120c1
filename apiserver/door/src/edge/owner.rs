//! Who holds the other end of a loopback connection: the kernel knows the user and the socket, and `/proc` the process.
//!
//! One netlink question finds the socket. Where the kernel answers none, as in some sandboxes, its tables are read.
//! `origin.rs` decides whether the socket is a task's.

mod cgroup;
mod diag;
mod origin;
mod process;
mod table;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

pub(crate) use origin::is_from_agent;
pub use origin::{AGENT_VIA, Origin, mark_for_task};
pub use process::{Holder, ProcessId};

/// Who holds a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The user who made the socket.
    pub uid: u32,
    /// The socket's number. See [`holds`].
    pub inode: u64,
    /// The id of the cgroup v2 in which the socket was created, if the kernel reports it.
    pub cgroup_id: Option<u64>,
    /// Whether the socket is a task's. [`of`] leaves it unknown.
    pub origin: Origin,
}

impl Owner {
    /// An owner of whose socket nothing else is known.
    #[must_use]
    pub const fn new(uid: u32, inode: u64) -> Self {
        Self {
            uid,
            inode,
            cgroup_id: None,
            origin: Origin::Unknown,
        }
    }

    /// Determines the origin of the connection between `peer` and `local`. Reads `/proc`, so it blocks.
    #[must_use]
    pub fn find_origin(&self, peer: SocketAddr, local: SocketAddr) -> Origin {
        let origin = origin::of(self);
        // A task that has ended meanwhile has left no evidence, and no open socket either.
        let is_open = || matches!(of(peer, local), Ok(Some(now)) if now.inode == self.inode);
        if origin == Origin::Host && !is_open() {
            return Origin::Unknown;
        }
        origin
    }
}

/// Who holds the other end of a connection between `peer` and this process's end, `local`. None if that is no loopback
/// connection, or if the other end is closed. A request that was sent before shows its owner in
/// [`Asked::owner`](crate::Asked::owner).
///
/// # Errors
/// If the kernel answers neither way.
pub fn of(peer: SocketAddr, local: SocketAddr) -> io::Result<Option<Owner>> {
    let Some((peer, local)) = loopback(peer, local) else {
        return Ok(None);
    };
    let known = match diag::find(peer, local) {
        Ok(Some(owner)) => Some(owner),
        // It may also not know any sockets. It does if it finds this end.
        Ok(None) if matches!(diag::find(local, peer), Ok(Some(_))) => None,
        Ok(None) | Err(_) => table::find(peer, local)?,
    };
    // A socket that no process holds any more has no number, and root as its owner.
    Ok(known.filter(|owner| owner.inode != 0))
}

/// Whether a process has this socket open. A process that has ended holds nothing.
///
/// # Errors
/// If the process belongs to another user, and this one is not root.
pub fn holds(pid: i32, inode: u64) -> io::Result<bool> {
    Ok(descriptor(pid, inode)?.is_some())
}

/// The link in `/proc` by which a process has this socket open.
fn descriptor(pid: i32, inode: u64) -> io::Result<Option<PathBuf>> {
    let wanted = format!("socket:[{inode}]");
    let files = match fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(files) => files,
        Err(error) if is_over(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    for file in files {
        let file = match file {
            Ok(file) => file,
            Err(error) if is_over(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        // A file that was closed meanwhile is another one.
        if fs::read_link(file.path()).is_ok_and(|name| name.as_os_str() == wanted.as_str()) {
            return Ok(Some(file.path()));
        }
    }
    Ok(None)
}

/// What `/proc` says of a process that has ended.
fn is_over(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

/// [`of`] for a new connection, with its origin if `with_origin`. No thread of the runtime reads `/proc`.
pub(crate) async fn look(peer: SocketAddr, local: SocketAddr, with_origin: bool) -> Option<Owner> {
    loopback(peer, local)?;
    let found = tokio::task::spawn_blocking(move || {
        let mut found = of(peer, local);
        if with_origin && let Ok(Some(owner)) = &mut found {
            owner.origin = owner.find_origin(peer, local);
        }
        found
    });
    match found.await {
        Ok(Ok(owner)) => owner,
        Ok(Err(error)) => {
            tracing::warn!(%peer, %error, "cannot find out who holds a connection");
            None
        }
        Err(_shutdown) => None,
    }
}

/// Both ends in their own family, if both are on this machine's loopback.
fn loopback(peer: SocketAddr, local: SocketAddr) -> Option<(SocketAddr, SocketAddr)> {
    let plain = |end: SocketAddr| SocketAddr::new(end.ip().to_canonical(), end.port());
    let ends = (plain(peer), plain(local));
    (ends.0.ip().is_loopback() && ends.1.ip().is_loopback()).then_some(ends)
}

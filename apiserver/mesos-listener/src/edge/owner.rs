//! Identifies the peer of a loopback connection. The kernel reports the uid and inode of the peer's
//! socket, and `/proc` shows which process holds it.
//!
//! One `sock_diag` netlink request finds the socket. Where netlink is unavailable, as in some
//! sandboxes, `/proc/net/tcp` is read instead. `origin.rs` decides whether the socket belongs to a
//! task.

mod cgroup;
mod diag;
mod origin;
mod process;
mod table;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

pub use origin::ConnectionOrigin;
pub(crate) use origin::is_from_agent;
pub use process::{ProcessId, SocketHolder};
pub use table::SocketTableRow;

/// The owner of a socket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SocketOwner {
    /// The user who created the socket.
    pub uid: u32,
    /// The socket's inode number. See [`holds_socket`].
    pub inode: u64,
    /// The id of the cgroup v2 in which the socket was created, if the kernel reports it.
    pub cgroup_id: Option<u64>,
    /// Whether the socket belongs to a task. [`of_peer`] leaves it `Unknown`.
    pub origin: ConnectionOrigin,
}

impl SocketOwner {
    /// Creates an owner with unknown cgroup and origin.
    #[must_use]
    pub const fn new(uid: u32, inode: u64) -> Self {
        Self {
            uid,
            inode,
            cgroup_id: None,
            origin: ConnectionOrigin::Unknown,
        }
    }

    /// Determines the origin of the connection between `peer` and `local`. Reads `/proc`, so it blocks.
    #[must_use]
    pub fn find_origin(&self, peer: SocketAddr, local: SocketAddr) -> ConnectionOrigin {
        let origin = origin::classify(self);
        // If a task exits during the check, its socket can be misclassified as `Host`. The socket
        // is closed in that case, so confirm that it is still open.
        let is_open = || matches!(of_peer(peer, local), Ok(Some(now)) if now.inode == self.inode);
        if origin == ConnectionOrigin::Host && !is_open() {
            return ConnectionOrigin::Unknown;
        }
        origin
    }
}

/// Returns the owner of the `peer` end of a connection to `local`, or `None` if the connection is
/// not on loopback or the peer has closed it. For a request that was already received, use
/// [`MesosRequest::owner`](crate::MesosRequest::owner).
///
/// # Errors
/// Both netlink and `/proc/net/tcp` fail.
pub fn of_peer(peer: SocketAddr, local: SocketAddr) -> io::Result<Option<SocketOwner>> {
    let Some((peer, local)) = loopback_pair(peer, local) else {
        return Ok(None);
    };
    let known = match diag::find(peer, local) {
        Ok(Some(owner)) => Some(owner),
        // `sock_diag` may be a stub that never finds a socket. Trust its "not found" result only if
        // it does find this server's end of the connection.
        Ok(None) if matches!(diag::find(local, peer), Ok(Some(_))) => None,
        Ok(None) | Err(_) => table::find(Path::new("/proc/net"), peer, |other| other == local)?,
    };
    // A socket that no process holds any more is reported with inode 0 and uid 0. Do not mistake it
    // for one of root's.
    Ok(known.filter(|owner| owner.inode != 0))
}

/// Like [`of_peer`], for a connection that may come from the network namespace of the process `pid`.
///
/// # Errors
/// The process has exited.
pub fn of_peer_in_namespace(
    pid: i32,
    peer: SocketAddr,
    local: SocketAddr,
) -> io::Result<Option<SocketOwner>> {
    let tables = PathBuf::from(format!("/proc/{pid}/net"));
    // The process may have connected to its gateway, whose address the host has translated.
    let is_this_port = |other: SocketAddr| other.port() == local.port();
    let known = table::find(&tables, canonical(peer), is_this_port)?;
    Ok(known.filter(|owner| owner.inode != 0))
}

/// Returns true if the process has this socket open, and false if it has exited.
///
/// # Errors
/// The process belongs to another user and the caller is not root.
pub fn holds_socket(pid: i32, inode: u64) -> io::Result<bool> {
    Ok(fd_path(pid, inode)?.is_some())
}

/// Returns the `/proc/PID/fd` link through which a process has this socket open.
fn fd_path(pid: i32, inode: u64) -> io::Result<Option<PathBuf>> {
    let wanted = format!("socket:[{inode}]");
    let files = match fs::read_dir(format!("/proc/{pid}/fd")) {
        Ok(files) => files,
        Err(error) if is_process_gone(&error) => return Ok(None),
        Err(error) => return Err(error),
    };
    for file in files {
        let file = match file {
            Ok(file) => file,
            Err(error) if is_process_gone(&error) => return Ok(None),
            Err(error) => return Err(error),
        };
        // If the descriptor was closed in the meantime, `read_link` fails and the descriptor is
        // skipped.
        if fs::read_link(file.path()).is_ok_and(|name| name.as_os_str() == wanted.as_str()) {
            return Ok(Some(file.path()));
        }
    }
    Ok(None)
}

/// Returns true for the errors that `/proc` gives after a process has exited.
fn is_process_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

/// Runs [`of_peer`] for a new connection on a blocking thread, and also determines the origin if
/// `with_origin` is set.
pub(crate) async fn lookup(
    peer: SocketAddr,
    local: SocketAddr,
    with_origin: bool,
) -> Option<SocketOwner> {
    loopback_pair(peer, local)?;
    let found = tokio::task::spawn_blocking(move || {
        let mut found = of_peer(peer, local);
        if with_origin && let Ok(Some(owner)) = &mut found {
            owner.origin = owner.find_origin(peer, local);
        }
        found
    });
    match found.await {
        Ok(Ok(owner)) => owner,
        Ok(Err(error)) => {
            tracing::warn!(%peer, %error, "cannot determine the owner of a connection");
            None
        }
        Err(_shutdown) => None,
    }
}

/// Returns both addresses in canonical form if both are loopback addresses.
fn loopback_pair(peer: SocketAddr, local: SocketAddr) -> Option<(SocketAddr, SocketAddr)> {
    let ends = (canonical(peer), canonical(local));
    (ends.0.ip().is_loopback() && ends.1.ip().is_loopback()).then_some(ends)
}

fn canonical(end: SocketAddr) -> SocketAddr {
    SocketAddr::new(end.ip().to_canonical(), end.port())
}

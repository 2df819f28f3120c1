//! The namespaces of an agent without root (docs/decisions/057-rootless.md).
//!
//! The agent is root of a user and a mount namespace, and stays in the host's network namespace. Its
//! bridges and nftables rules are in a further network namespace, which a thread enters to use them.

use std::env;
use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::os::fd::AsFd;
use std::sync::OnceLock;
use std::thread;

use rustix::process::{getegid, geteuid};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::{id_map, raw};
use crate::confine::RootlessHost;

/// The network between the namespace of the bridges and the program that connects it to the host's.
/// It is link-local, so it hides no network of the host.
pub const UPLINK_NETWORK: Ipv4Addr = Ipv4Addr::new(169, 254, 77, 0);

/// Like the namespaces that it describes, this belongs to the whole process.
static JOINED: OnceLock<(RootlessHost, File)> = OnceLock::new();

/// Moves this single-threaded process into a new user, mount and network namespace.
pub fn unshare() -> io::Result<()> {
    raw::unshare_namespaces(UnshareFlags::NEWUSER | UnshareFlags::NEWNS | UnshareFlags::NEWNET)
}

/// Makes this single-threaded process an agent in the namespaces of the process `holder`.
pub fn join(holder: u32, has_uplink: bool) -> io::Result<()> {
    let uid = geteuid().as_raw();
    let gid = getegid().as_raw();
    let open = |kind| File::open(format!("/proc/{holder}/ns/{kind}"));
    let users = open("user")?;
    let mounts = open("mnt")?;
    let network = open("net")?;
    let dir = env::current_dir();
    move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))?;
    move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
    let _was_deleted = dir.and_then(env::set_current_dir);
    let host = RootlessHost {
        uid,
        gid,
        is_single_user: id_map::is_single_user(),
        has_uplink,
    };
    let joined = JOINED.set((host, network));
    joined.map_err(|_second| io::ErrorKind::AlreadyExists.into())
}

/// Returns `None` unless this process has called [`join`].
#[must_use]
pub fn host() -> Option<RootlessHost> {
    JOINED.get().map(|(host, _)| *host)
}

/// Returns the name of the image store's directory. The owners of unpacked files depend on the ID
/// map, so each map has a store of its own.
pub(crate) fn image_store_name() -> String {
    match (host(), id_map::first_subordinate()) {
        (None, _) => "images".to_owned(),
        (Some(_), None) => "images-single-user".to_owned(),
        (Some(_), Some(first)) => format!("images-{first}"),
    }
}

/// Runs `work` in the network namespace of the bridges. Tasks that it spawns run in the host's.
pub fn in_bridge_namespace<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let Some((_, namespace)) = JOINED.get() else {
        return work();
    };
    let runtime = Handle::try_current().ok();
    // A thread may not return to the host's namespace, so it cannot be reused.
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, || {
            let _context = runtime.as_ref().map(Handle::enter);
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        });
        let done = thread?.join();
        done.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Like [`in_bridge_namespace`], on the blocking thread pool.
pub fn spawn_in_bridge_namespace<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> JoinHandle<io::Result<T>> {
    tokio::task::spawn_blocking(|| in_bridge_namespace(work))
}

/// Calls `open` in the network namespace from which the agent reaches `peer`.
pub(super) fn open_socket_for<T: Send>(
    peer: SocketAddr,
    open: impl Fn() -> io::Result<T> + Sync,
) -> io::Result<T> {
    if let SocketAddr::V4(peer) = peer
        && host().is_some()
        && let Some(socket) = in_bridge_namespace(|| is_bridged(peer).then(&open).transpose())?
    {
        return Ok(socket);
    }
    open()
}

fn is_bridged(peer: SocketAddrV4) -> bool {
    // Connecting a UDP socket looks up the route and sends nothing.
    let source = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
        .and_then(|socket| socket.connect(peer).and_then(|()| socket.local_addr()));
    matches!(source, Ok(SocketAddr::V4(own)) if !own.ip().is_loopback() && !own.ip().is_link_local())
}

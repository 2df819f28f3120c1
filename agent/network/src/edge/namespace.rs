//! Network namespaces. A run's is pinned by a bind mount, so that it exists before its first process
//! and outlives the agent.

use std::fs::{self, File};
use std::path::Path;
use std::{io, thread};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, mount_bind, unmount};

use super::socket::NetlinkSocket;
use crate::link::{LOOPBACK, set_up};
use crate::route;
use crate::subnet::Subnet;

/// The calling thread's network namespace.
const THREAD_NETNS: &str = "/proc/thread-self/ns/net";

/// Sysctls that let unprivileged users bind any port and use ping in a run's network namespace, as
/// in Docker. The first range of groups that the agent's user namespace has applies.
const UNPRIVILEGED_SYSCTLS: [(&str, &[&str]); 2] = [
    ("/proc/sys/net/ipv4/ip_unprivileged_port_start", &["0"]),
    (
        "/proc/sys/net/ipv4/ping_group_range",
        &["0 2147483647", "0 65535", "0 0"],
    ),
];

/// Handles for configuring a new network namespace, from the host and from inside the namespace.
#[derive(Debug)]
pub(super) struct NamespaceHandles {
    /// Netlink socket in the host's namespace.
    pub(super) outer: NetlinkSocket,
    /// Netlink socket in the new namespace.
    pub(super) inner: NetlinkSocket,
    /// The new namespace's file.
    pub(super) namespace: File,
}

/// Creates a network namespace with loopback up, pins it at `path`, and calls `configure` to finish
/// its setup.
pub(super) fn create(
    path: &Path,
    configure: impl FnOnce(&NamespaceHandles) -> io::Result<()> + Send,
) -> io::Result<()> {
    let created = create_unpinned(|handles| {
        File::create(path)?;
        mount_bind(THREAD_NETNS, path)?;
        configure(handles)
    });
    created.map(drop)
}

/// Like [`create`], for a namespace that lasts only while its file or one of its sockets is open.
pub(super) fn create_unpinned(
    configure: impl FnOnce(&NamespaceHandles) -> io::Result<()> + Send,
) -> io::Result<File> {
    on_own_thread(|| {
        let outer = NetlinkSocket::route()?;
        unshare(CloneFlags::CLONE_NEWNET)?;
        for (path, values) in UNPRIVILEGED_SYSCTLS {
            // Ignore a read-only sysctl. Programs in the namespace then need capabilities to bind
            // low ports or use ping.
            let _is_set = values.iter().any(|value| fs::write(path, value).is_ok());
        }
        let handles = NamespaceHandles {
            outer,
            inner: NetlinkSocket::route()?,
            namespace: File::open(THREAD_NETNS)?,
        };
        handles.inner.request(&set_up(LOOPBACK))?;
        configure(&handles)?;
        Ok(handles.namespace)
    })
}

/// Calls `open` in a namespace. The sockets that it returns stay there.
pub(super) fn within<T: Send>(
    namespace: &File,
    open: impl FnOnce() -> io::Result<T> + Send,
) -> io::Result<T> {
    on_own_thread(|| {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        open()
    })
}

/// Calls `configure` in the namespace that is pinned at `path`.
pub(super) fn enter(
    path: &Path,
    configure: impl FnOnce(&NamespaceHandles) -> io::Result<()> + Send,
) -> io::Result<()> {
    on_own_thread(|| {
        let outer = NetlinkSocket::route()?;
        let namespace = File::open(path)?;
        setns(&namespace, CloneFlags::CLONE_NEWNET)?;
        configure(&NamespaceHandles {
            outer,
            inner: NetlinkSocket::route()?,
            namespace,
        })
    })
}

/// Makes a range of addresses unreachable from the namespace that is pinned at `path`.
///
/// # Errors
/// The namespace is gone, or the kernel rejects the route.
pub fn prohibit_range(path: &Path, range: Subnet) -> io::Result<()> {
    enter(path, |handles| {
        handles.inner.request(&route::prohibit(range)).map(drop)
    })
}

/// Returns true if a namespace is mounted at `path`. After a reboot there is only a file.
pub(super) fn is_pinned(path: &Path) -> bool {
    const NSFS_MAGIC: rustix::fs::FsWord = 0x6e73_6673;
    rustix::fs::statfs(path).is_ok_and(|found| found.f_type == NSFS_MAGIC)
}

/// A thread that has left the host's namespace cannot be reused.
fn on_own_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| {
        let thread = thread::Builder::new().spawn_scoped(scope, work)?.join();
        thread.unwrap_or_else(|_panic| Err(io::Error::other("the network setup thread panicked")))
    })
}

/// Removes the bind mount that pins a network namespace. The kernel destroys the namespace when its
/// last process exits.
pub(super) fn release(path: &Path) -> io::Result<()> {
    if !path.exists() {
        return Ok(());
    }
    match unmount(path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        // EINVAL: nothing is mounted there after a reboot.
        Ok(()) | Err(Errno::INVAL) => fs::remove_file(path),
        Err(error) => Err(error.into()),
    }
}

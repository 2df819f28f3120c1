//! Decides whether a loopback connection comes from a task, from an agent that acts for one, or from the host.
//!
//! The uid cannot decide that: a container on the host network is root. A connection counts as the host's only on
//! positive evidence, so a task gains nothing by hiding its socket.

use std::fs;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;

use http::HeaderMap;
use http::header::VIA;
use rustix::fs::{Mode, Uid, fchmod, fchown};

use super::process::{self, Holder};
use super::{Owner, cgroup};

/// The `Via` header of the HTTP requests that an agent sends for a task. Unlike [`mark_for_task`], it passes proxies.
pub const AGENT_VIA: &str = "1.1 stoa-agent";

/// The owner of sockets that an agent opens for a task. No account has this uid.
const AGENT_UID: u32 = u32::MAX - 1;

/// The inode number of the host's pid namespace (`PROC_PID_INIT_INO`).
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A process of root or of this process's user that belongs to no task.
    Host,
    /// A process of a task.
    Task,
    /// An agent, on behalf of a task: a fetch, an image pull, a probe, a hook or a port-forward.
    Agent,
    /// Not determined, which includes all other users. It may be a task.
    Unknown,
}

/// Marks a socket, before it connects, as one that an agent opens for a task: its origin is [`Origin::Agent`].
///
/// # Errors
/// If the kernel does not change the socket's mode.
pub fn mark_for_task(socket: impl AsFd) -> io::Result<()> {
    // A server that may look into the agent sees the mode. Any other sees the owner, which only root can change.
    fchmod(&socket, Mode::empty())?;
    let _not_root = fchown(&socket, Some(Uid::from_raw(AGENT_UID)), None);
    Ok(())
}

/// Whether a request has [`AGENT_VIA`]. A proxy appends its own name.
pub(crate) fn is_from_agent(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(VIA).iter();
    values.any(|value| value.as_bytes().starts_with(AGENT_VIA.as_bytes()))
}

/// The origin of a socket. It holds only if the socket is still open afterwards.
pub(super) fn of(owner: &Owner) -> Origin {
    if owner.uid == AGENT_UID {
        return Origin::Agent;
    }
    if ![0, rustix::process::geteuid().as_raw()].contains(&owner.uid) {
        return Origin::Unknown;
    }
    let Some(server) = Holder::read(rustix::process::getpid().as_raw_nonzero().get()) else {
        return Origin::Unknown;
    };
    // A socket stays in the cgroup v2 in which it was created, whoever holds it later.
    let cgroup = owner.cgroup_id.and_then(cgroup::of_id);
    let run = cgroup.as_deref().and_then(cgroup::run);
    if run.is_some_and(|run| !server.cgroup_runs.iter().any(|own| own == run)) {
        return Origin::Task;
    }
    match Holder::find(owner.uid, owner.inode) {
        Some(holder) if holder.is_task(&server) => Origin::Task,
        Some(holder) => match mode(&holder, owner.inode) {
            Some(0) => Origin::Agent,
            Some(_) => Origin::Host,
            None => Origin::Unknown,
        },
        None if no_task_can_own(owner.uid, cgroup.as_deref()) => Origin::Host,
        None => Origin::Unknown,
    }
}

/// The permission bits of a socket. None if the holder has closed it.
fn mode(holder: &Holder, inode: u64) -> Option<u32> {
    let path = super::descriptor(holder.ancestry.first()?.pid, inode).ok()??;
    let socket = fs::metadata(path).ok()?;
    (socket.ino() == inode).then_some(socket.mode() & 0o777)
}

/// The evidence for a socket whose holder is not visible, as root's are not to an ordinary user. A task's process is
/// in its run's cgroup v2 or in its supervisor's, and the supervisor outlives it. So the socket is no task's if every
/// supervisor that can start processes of `uid` is in another cgroup, or if there is none.
fn no_task_can_own(uid: u32, socket_cgroup: Option<&str>) -> bool {
    let namespace = fs::metadata("/proc/self/ns/pid").map(|namespace| namespace.ino());
    let sees_all = namespace.is_ok_and(|ino| ino == HOST_PID_NAMESPACE) && !process::is_absent(1);
    let is_unrelated = |pid: i32| {
        if !process::is_supervisor(pid)? || ![0, uid].contains(&process::real_uid(pid)?) {
            return Some(true);
        }
        Some(socket_cgroup? != cgroup::of_process(pid)?)
    };
    let is_harmless = |pid: i32| is_unrelated(pid).unwrap_or_else(|| process::is_absent(pid));
    sees_all && process::newest_first().is_some_and(|pids| pids.into_iter().all(is_harmless))
}

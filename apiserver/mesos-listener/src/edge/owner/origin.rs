//! Decides whether a loopback connection comes from a task, from an agent acting for a task, or
//! from the host.
//!
//! The uid is not enough, because a container on the host network runs as root. A connection is
//! attributed to the host only on positive evidence, so a task gains nothing by hiding its socket.

use std::fs;
use std::os::unix::fs::MetadataExt;

use http::HeaderMap;
use http::header::VIA;
use stoa_client::edge::task_mark::{AGENT_UID, AGENT_VIA};

use super::process::{self, SocketHolder};
use super::{SocketOwner, cgroup};

/// The inode number of the host's pid namespace (`PROC_PID_INIT_INO`).
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// Where a connection comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionOrigin {
    /// A process that runs as root or as this process's user and belongs to no task.
    Host,
    /// A process of a task.
    Task,
    /// An agent, on behalf of a task: a fetch, an image pull, a probe, a hook or a port-forward.
    Agent,
    /// The origin could not be determined, so it may be a task. This is always the case for users
    /// other than root and this process's user.
    Unknown,
}

/// Returns true if a request carries [`AGENT_VIA`]. Proxies append their own names to the header.
pub(crate) fn is_from_agent(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(VIA).iter();
    values.any(|value| value.as_bytes().starts_with(AGENT_VIA.as_bytes()))
}

/// Returns the origin of a socket. The result is valid only if the socket is still open afterwards.
pub(super) fn classify(owner: &SocketOwner) -> ConnectionOrigin {
    if owner.uid == AGENT_UID {
        return ConnectionOrigin::Agent;
    }
    if ![0, rustix::process::geteuid().as_raw()].contains(&owner.uid) {
        return ConnectionOrigin::Unknown;
    }
    let Some(server) = SocketHolder::read(rustix::process::getpid().as_raw_nonzero().get()) else {
        return ConnectionOrigin::Unknown;
    };
    // A socket stays in the v2 cgroup in which it was created, even if it is later passed to
    // another process.
    let cgroup = owner.cgroup_id.and_then(cgroup::path_by_id);
    let run = cgroup.as_deref().and_then(cgroup::run_name);
    if run.is_some_and(|run| !server.cgroup_runs.iter().any(|own| own == run)) {
        return ConnectionOrigin::Task;
    }
    match SocketHolder::find(owner.uid, owner.inode) {
        Some(holder) if holder.is_task(&server) => ConnectionOrigin::Task,
        Some(holder) => match socket_mode(&holder, owner.inode) {
            Some(0) => ConnectionOrigin::Agent,
            Some(_) => ConnectionOrigin::Host,
            None => ConnectionOrigin::Unknown,
        },
        None if no_task_can_own(owner.uid, cgroup.as_deref()) => ConnectionOrigin::Host,
        None => ConnectionOrigin::Unknown,
    }
}

/// Returns the permission bits of a socket, or `None` if the holder has closed it.
fn socket_mode(holder: &SocketHolder, inode: u64) -> Option<u32> {
    let path = super::fd_path(holder.ancestry.first()?.pid, inode).ok()??;
    let socket = fs::metadata(path).ok()?;
    (socket.ino() == inode).then_some(socket.mode() & 0o777)
}

/// Returns true if the socket cannot belong to a task. Used when the process that holds the socket
/// is not visible, for example a root process when the server runs as an ordinary user.
///
/// A task's process is in the v2 cgroup of its run or of its supervisor, and the supervisor
/// outlives that process. So the socket cannot belong to a task if its cgroup contains no
/// supervisor that can start processes as `uid`.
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
    sees_all && process::pids_newest_first().is_some_and(|pids| pids.into_iter().all(is_harmless))
}

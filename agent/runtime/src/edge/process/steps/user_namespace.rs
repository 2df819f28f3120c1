//! The user namespace of a run with `hostUsers: false`.
//!
//! The namespace's 65,536 IDs map to a range of host IDs that no other run uses. Image layers and
//! volumes are ID-mapped mounts, so file ownership on disk does not depend on that range. The run's
//! other namespaces remain owned by the host, so root in the run has no privileges over the run's
//! mounts or network.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::process;

use rustix::fs::{Gid, Uid};
use rustix::process::{DumpableBehavior, Pid, WaitOptions, set_dumpable_behavior, waitpid};
use rustix::thread::{
    CapabilitySets, LinkNameSpaceType, UnshareFlags, capabilities, move_into_link_name_space,
    set_capabilities, set_thread_res_gid, set_thread_res_uid,
};

use super::identity;
use crate::edge::files::user_ids::claimed_ids;
use crate::edge::kernel::fork::SingleThreaded;
use crate::edge::kernel::{id_map, raw, subordinate_ids};

/// Number of UIDs, and of GIDs, per run.
const RANGE_SIZE: u32 = 1 << 16;

/// The lowest host ID that a run can have. A run that 0.5.0 has started may be below `FIRST_ID`.
const ID_MIN: u32 = 0x7000_0000;

/// The first host ID of the first ID range. It is above the IDs that `useradd` and systemd assign
/// to containers, and those that SSSD and FreeIPA give a directory's users.
const FIRST_ID: u32 = 0x7739_0000;

/// Number of ranges between `FIRST_ID` and the IDs that systemd reserves just below 2^31.
const RANGE_COUNT: u32 = 2_245;

/// An open user namespace.
#[derive(Debug)]
pub(in crate::edge::process) struct UserNamespace {
    namespace: File,
    /// The host ID that root in the namespace maps to.
    root_id: u32,
    /// An abstract socket that reserves the namespace's range of host IDs. The kernel releases the
    /// socket when the supervisor exits for any reason.
    _claim: Option<UnixDatagram>,
}

impl UserNamespace {
    /// Creates a user namespace that maps to a free range of host IDs. A process that creates a
    /// namespace also enters it, so a short-lived child process creates the namespace.
    pub(in crate::edge::process) fn new(single_threaded: SingleThreaded) -> io::Result<Self> {
        let (root_id, claim) = reserve_range()?;
        let (mut is_created, created) = io::pipe()?;
        let (mut is_done, done) = io::pipe()?;
        let Some(child) = single_threaded.fork()? else {
            drop(done);
            let unshared = raw::unshare_namespaces(UnshareFlags::NEWUSER);
            drop(created);
            let _either_way = io::copy(&mut is_done, &mut io::sink());
            process::exit(unshared.err().and_then(|e| e.raw_os_error()).unwrap_or(0));
        };
        drop(created);
        let namespace =
            io::copy(&mut is_created, &mut io::sink()).and_then(|_| write_id_maps(child, root_id));
        drop(done);
        let ended = waitpid(Some(child), WaitOptions::empty())?;
        if let Some(errno @ 1..) = ended.and_then(|(_, status)| status.exit_status()) {
            let error = io::Error::from_raw_os_error(errno);
            return Err(if error.kind() == io::ErrorKind::StorageFull {
                io::Error::other("the host has reached its sysctl user.max_user_namespaces")
            } else {
                error
            });
        }
        Ok(Self {
            namespace: namespace?,
            root_id,
            _claim: Some(claim),
        })
    }

    /// Opens the user namespace of a process.
    pub(in crate::edge::process) fn of_process(pid: i32) -> io::Result<Self> {
        let namespace = File::open(format!("/proc/{pid}/ns/user"))?;
        let map = fs::read_to_string(format!("/proc/{pid}/uid_map"))?;
        let first = map.split_whitespace().nth(1).and_then(|id| id.parse().ok());
        let first = first.filter(|first| *first >= ID_MIN);
        Ok(Self {
            namespace,
            root_id: first.ok_or_else(|| {
                io::Error::other("the process is not in the run's user namespace")
            })?,
            _claim: None,
        })
    }

    /// Opens the namespace that a process has entered with [`enter_private`].
    pub(in crate::edge::process) fn private_of(pid: i32) -> io::Result<Self> {
        Ok(Self {
            namespace: File::open(format!("/proc/{pid}/ns/user"))?,
            root_id: 0,
            _claim: None,
        })
    }

    pub(super) fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }

    /// Joins the namespace and becomes its root user.
    pub(super) fn join(&self) -> io::Result<()> {
        identity::chown_pipes(self.root_id, Some(self.root_id))?;
        move_into_link_name_space(self.namespace(), Some(LinkNameSpaceType::User))?;
        identity::become_root()?;
        // Changing the user reset the dumpable flag to the host's default, so clear it again.
        Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
    }

    /// Runs `work` with the effective UID and GID of the namespace's root user, so that the files
    /// that `work` creates belong to that user. The process keeps all its host capabilities.
    pub(super) fn as_namespace_root<T>(
        &self,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        set_effective_ids(self.root_id)?;
        let done = work();
        set_effective_ids(0).and(done)
    }
}

/// Enters a user namespace with this process's IDs: that of the running command, or else a new one.
///
/// The kernel charges a namespace's inotify instances, pending signals and the like to its owner too, who
/// may also inspect its processes. So the owner is neither root nor the tenant's user `id`, but an ID
/// that stands for that user and that no process has.
pub(super) fn enter_private(id: u32, running: Option<&UserNamespace>) -> io::Result<()> {
    if let Some(running) = running {
        let kind = Some(LinkNameSpaceType::User);
        return Ok(move_into_link_name_space(running.namespace(), kind)?);
    }
    // An agent in a container may lack that ID.
    set_effective_ids(id_map::file_owner(id | (1 << 31)).unwrap_or(0))?;
    subordinate_ids::enter_unchanged()?;
    set_effective_ids(0)
}

fn set_effective_ids(id: u32) -> io::Result<()> {
    set_thread_res_gid(None, Gid::from_raw(id), None)?;
    set_thread_res_uid(None, Uid::from_raw(id), None)?;
    let held = capabilities(None)?;
    let all = CapabilitySets {
        effective: held.permitted,
        ..held
    };
    Ok(set_capabilities(None, all)?)
}

/// Reserves a free ID range by binding an abstract socket that is named after the range. Returns
/// the range's first ID and the socket.
fn reserve_range() -> io::Result<(u32, UnixDatagram)> {
    for step in 0..RANGE_COUNT {
        let first = FIRST_ID + (process::id() + step) % RANGE_COUNT * RANGE_SIZE;
        let claim = match UnixDatagram::bind_addr(&range_address(first)?) {
            Err(e) if e.kind() == ErrorKind::AddrInUse => continue,
            bound => bound?,
        };
        // An account claims its uid before it looks for this socket, so one of the two sees the other.
        if !claimed_ids().any(|id| (first..first + RANGE_SIZE).contains(&id)) {
            return Ok((first, claim));
        }
    }
    Err(io::Error::other(format!(
        "all {RANGE_COUNT} ID ranges are in use by other tasks"
    )))
}

/// Whether the user namespace of a run has this host ID.
pub(in crate::edge::process) fn is_mapped(id: u32) -> io::Result<bool> {
    let address = range_address(id - id % RANGE_SIZE)?;
    Ok(id >= ID_MIN && UnixDatagram::unbound()?.connect_addr(&address).is_ok())
}

fn range_address(first: u32) -> io::Result<SocketAddr> {
    SocketAddr::from_abstract_name(format!("stoa/users/{first}"))
}

/// Writes the UID and GID maps of a process's new user namespace, and opens the namespace.
fn write_id_maps(pid: Pid, first: u32) -> io::Result<File> {
    let dir = format!("/proc/{}", pid.as_raw_nonzero());
    for file in ["uid_map", "gid_map"] {
        fs::write(format!("{dir}/{file}"), format!("0 {first} {RANGE_SIZE}"))?;
    }
    File::open(format!("{dir}/ns/user"))
}

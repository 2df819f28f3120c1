//! The user namespace of a run with `hostUsers: false`.
//!
//! Its 65,536 IDs map to a host range that no other run uses. Layers and volumes are ID-mapped
//! mounts, so nothing on disk depends on that range. The other namespaces remain owned by the host,
//! so root in the run has no privileges over its mounts or network.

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
use crate::edge::kernel::fork::SingleThreaded;
use crate::edge::kernel::raw;

/// Number of UIDs, and of GIDs, per run.
const SIZE: u32 = 1 << 16;

/// Start of the first range, above the IDs that `useradd` and systemd assign to containers.
const FIRST: u32 = 0x7000_0000;

/// Number of ranges between `FIRST` and the IDs that systemd reserves just below 2^31.
const RANGES: u32 = 4_094;

/// An open user namespace.
#[derive(Debug)]
pub(in crate::edge::process) struct UserNamespace {
    namespace: File,
    /// The host ID that root in the namespace maps to.
    first: u32,
    /// An abstract socket that reserves the range. The kernel releases it when the supervisor exits
    /// for any reason.
    _claim: Option<UnixDatagram>,
}

impl UserNamespace {
    /// Creates a user namespace with a free range. A namespace can only be created by a process
    /// that enters it, so a short-lived child does that.
    pub(in crate::edge::process) fn new(single_threaded: SingleThreaded) -> io::Result<Self> {
        let (first, claim) = claim()?;
        let ((mut is_made, made), (mut is_done, done)) = (io::pipe()?, io::pipe()?);
        let Some(maker) = single_threaded.fork()? else {
            drop(done);
            let left = raw::unshare_namespaces(UnshareFlags::NEWUSER);
            drop(made);
            let _either_way = io::copy(&mut is_done, &mut io::sink());
            process::exit(left.err().and_then(|e| e.raw_os_error()).unwrap_or(0));
        };
        drop(made);
        let namespace = io::copy(&mut is_made, &mut io::sink()).and_then(|_| map(maker, first));
        drop(done);
        let ended = waitpid(Some(maker), WaitOptions::empty())?;
        if let Some(errno @ 1..) = ended.and_then(|(_, status)| status.exit_status()) {
            return Err(io::Error::from_raw_os_error(errno));
        }
        Ok(Self {
            namespace: namespace?,
            first,
            _claim: Some(claim),
        })
    }

    /// Opens the user namespace of a process.
    pub(in crate::edge::process) fn of(pid: i32) -> io::Result<Self> {
        let namespace = File::open(format!("/proc/{pid}/ns/user"))?;
        let map = fs::read_to_string(format!("/proc/{pid}/uid_map"))?;
        let first = map.split_whitespace().nth(1).and_then(|id| id.parse().ok());
        let first = first.filter(|first| *first >= FIRST);
        Ok(Self {
            namespace,
            first: first.ok_or_else(|| {
                io::Error::other("the process is not in the run's user namespace")
            })?,
            _claim: None,
        })
    }

    pub(super) fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }

    /// Joins the namespace and becomes its root user.
    pub(super) fn join(&self) -> io::Result<()> {
        identity::chown_pipes(self.first, Some(self.first))?;
        move_into_link_name_space(self.namespace(), Some(LinkNameSpaceType::User))?;
        identity::become_root()?;
        // Changing the user reset this flag to the host's default.
        Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
    }

    /// Runs `work` with the effective IDs of the namespace's root but all host capabilities, so
    /// that the files it creates belong to that user.
    pub(super) fn as_namespace_root<T>(
        &self,
        work: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        act_as(self.first)?;
        let done = work();
        act_as(0).and(done)
    }
}

fn act_as(id: u32) -> io::Result<()> {
    set_thread_res_gid(None, Gid::from_raw(id), None)?;
    set_thread_res_uid(None, Uid::from_raw(id), None)?;
    let held = capabilities(None)?;
    let all = CapabilitySets {
        effective: held.permitted,
        ..held
    };
    Ok(set_capabilities(None, all)?)
}

/// Reserves a free ID range by binding an abstract socket named after it. Returns the first ID and
/// the socket.
fn claim() -> io::Result<(u32, UnixDatagram)> {
    for step in 0..RANGES {
        let first = FIRST + (process::id() + step) % RANGES * SIZE;
        let name = SocketAddr::from_abstract_name(format!("stoa/users/{first}"))?;
        match UnixDatagram::bind_addr(&name) {
            Err(e) if e.kind() == ErrorKind::AddrInUse => {}
            bound => return Ok((first, bound?)),
        }
    }
    Err(io::Error::other(format!(
        "all {RANGES} ID ranges are in use by other tasks"
    )))
}

/// Writes the UID and GID maps of a process's new user namespace, and opens the namespace.
fn map(maker: Pid, first: u32) -> io::Result<File> {
    let dir = format!("/proc/{}", maker.as_raw_nonzero());
    for file in ["uid_map", "gid_map"] {
        fs::write(format!("{dir}/{file}"), format!("0 {first} {SIZE}"))?;
    }
    File::open(format!("{dir}/ns/user"))
}

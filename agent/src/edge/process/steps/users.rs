//! The user namespace of a run with `hostUsers: false`.
//!
//! Its 65,536 users are a range of the machine's that no other run has. Layers and volumes are mounted with their owners
//! shifted into that range, so nothing on the disk depends on it. The other namespaces stay the machine's: root of the
//! run has no right over its mounts or its network.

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
use crate::edge::kernel::fork::Alone;
use crate::edge::kernel::raw;

/// Users, and groups, of one run.
const SIZE: u32 = 1 << 16;

/// The first id of the first range: above what `useradd` and systemd give to containers.
const FIRST: u32 = 0x7000_0000;

/// Ranges between that and the ids which systemd keeps just below 2^31.
const RANGES: u32 = 4_094;

/// A user namespace.
#[derive(Debug)]
pub(in crate::edge::process) struct Users {
    namespace: File,
    /// The machine's id of its root.
    first: u32,
    /// Keeps the range from other runs. The kernel lets it go with the supervisor, however that ends.
    _claim: Option<UnixDatagram>,
}

impl Users {
    /// Makes one with a free range. Only a process can make one, so a copy of this one does and ends.
    pub(in crate::edge::process) fn new(alone: Alone) -> io::Result<Self> {
        let (first, claim) = claim()?;
        let ((mut is_made, made), (mut is_done, done)) = (io::pipe()?, io::pipe()?);
        let Some(maker) = alone.fork()? else {
            drop(done);
            let left = raw::leave_namespaces(UnshareFlags::NEWUSER);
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

    /// The one that a process is in.
    pub(in crate::edge::process) fn of(pid: i32) -> io::Result<Self> {
        let namespace = File::open(format!("/proc/{pid}/ns/user"))?;
        let map = fs::read_to_string(format!("/proc/{pid}/uid_map"))?;
        let first = map.split_whitespace().nth(1).and_then(|id| id.parse().ok());
        let first = first.filter(|first| *first >= FIRST);
        Ok(Self {
            namespace,
            first: first.ok_or_else(|| io::Error::other("it is not among its own users"))?,
            _claim: None,
        })
    }

    pub(super) fn namespace(&self) -> BorrowedFd<'_> {
        self.namespace.as_fd()
    }

    /// Makes this process the namespace's root.
    pub(super) fn join(&self) -> io::Result<()> {
        identity::give_pipes(self.first, Some(self.first))?;
        move_into_link_name_space(self.namespace(), Some(LinkNameSpaceType::User))?;
        identity::become_root()?;
        // A change of the user has made it what the machine's default is.
        Ok(set_dumpable_behavior(DumpableBehavior::NotDumpable)?)
    }

    /// Does some work with all rights of the machine's root, so that what it makes belongs to the namespace's root.
    pub(super) fn in_their_name<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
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

/// The first id of a range that no other supervisor has, and the socket whose name says so.
fn claim() -> io::Result<(u32, UnixDatagram)> {
    for step in 0..RANGES {
        let first = FIRST + (process::id() + step) % RANGES * SIZE;
        let name = SocketAddr::from_abstract_name(format!("stoa/users/{first}"))?;
        match UnixDatagram::bind_addr(&name) {
            Err(e) if e.kind() == ErrorKind::AddrInUse => {}
            bound => return Ok((first, bound?)),
        }
    }
    Err(io::Error::other(format!("{RANGES} tasks have one already")))
}

/// Gives the new namespace of a process its range, and opens it.
fn map(maker: Pid, first: u32) -> io::Result<File> {
    let folder = format!("/proc/{}", maker.as_raw_nonzero());
    for file in ["uid_map", "gid_map"] {
        fs::write(format!("{folder}/{file}"), format!("0 {first} {SIZE}"))?;
    }
    File::open(format!("{folder}/ns/user"))
}

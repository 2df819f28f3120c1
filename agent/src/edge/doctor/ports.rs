//! Checks that each configured port is free, or held by Stoa.

use std::fs;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::path::PathBuf;

use rustix::process::geteuid;
use stoa_mesos_listener::owner::SocketTableRow;
use stoa_network::VXLAN_PORT;
use stoa_runtime::edge::kernel::procs;
use tokio::net::TcpSocket;

use super::RUN_AS_ROOT;
use crate::finding::FindingLevel::{Failed, Skipped};
use crate::finding::HostFinding;

const TOPIC: &str = "ports";

/// The states of a listening TCP socket and an unconnected UDP socket in `/proc/net`.
const LISTENING_STATES: [u8; 2] = [0x0A, 0x07];

pub(super) fn tcp(flag: &str, text: &str) -> HostFinding {
    let subject = format!("{text} ({flag})");
    let unusable = |error: io::Error| {
        let remedy = format!("set {flag} to HOST:PORT with an address of this host");
        Failed.finding(TOPIC, format!("{subject}: {error}"), remedy)
    };
    let resolved = text.to_socket_addrs();
    let address = match resolved.and_then(|mut all| all.next().ok_or(ErrorKind::NotFound.into())) {
        Ok(address) => address,
        Err(error) => return unusable(error),
    };
    match bind(address) {
        Ok(()) => HostFinding::passed(TOPIC, format!("{subject} is free")),
        Err(error) if error.kind() == ErrorKind::AddrInUse => in_use(
            &subject,
            holder(&sockets("tcp", address)),
            &format!("change {flag}"),
        ),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Skipped.finding(TOPIC, format!("{subject}: {error}"), RUN_AS_ROOT)
        }
        Err(error) => unusable(error),
    }
}

pub(super) fn vxlan() -> HostFinding {
    let subject = format!("{VXLAN_PORT}/UDP (VXLAN)");
    let sockets = sockets("udp", (Ipv4Addr::UNSPECIFIED, VXLAN_PORT).into());
    if sockets.is_empty() {
        return HostFinding::passed(TOPIC, format!("{subject} is free"));
    }
    match holder(&sockets) {
        None if geteuid().is_root() => {
            HostFinding::passed(TOPIC, format!("{subject} is held by the kernel"))
        }
        holder => in_use(&subject, holder, "set agent --pod-routing to direct"),
    }
}

/// Binds without listening, which does not keep a starting service from the port.
fn bind(address: SocketAddr) -> io::Result<()> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

fn in_use(subject: &str, holder: Option<i32>, alternative: &str) -> HostFinding {
    let Some(pid) = holder else {
        let message = format!("{subject} is held by a process that this user cannot see");
        return Skipped.finding(TOPIC, message, "find it with `sudo ss -tulnp` on the host");
    };
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    let message = format!("{subject} is held by {} (pid {pid})", name.trim_end());
    if name.starts_with("stoa") {
        HostFinding::passed(TOPIC, message)
    } else {
        Failed.finding(
            TOPIC,
            message,
            format!("stop that program, or {alternative}"),
        )
    }
}

/// Returns the listening sockets that conflict with `address`, as the links in `/proc/PID/fd` name them.
fn sockets(protocol: &str, address: SocketAddr) -> Vec<PathBuf> {
    let read =
        |version| fs::read_to_string(format!("/proc/net/{protocol}{version}")).unwrap_or_default();
    let table = ["", "6"].map(read).concat();
    let socket = |line: &str| {
        let row = SocketTableRow::parse(line)?;
        let ips = [row.local.ip().to_canonical(), address.ip()];
        let overlaps = ips[0] == ips[1] || ips.iter().any(IpAddr::is_unspecified);
        (overlaps && row.local.port() == address.port() && LISTENING_STATES.contains(&row.state))
            .then(|| PathBuf::from(format!("socket:[{}]", row.owner.inode)))
    };
    table.lines().filter_map(socket).collect()
}

/// Returns the PID of a process that has one of these sockets open.
fn holder(sockets: &[PathBuf]) -> Option<i32> {
    procs::list()
        .ok()?
        .iter()
        .map(|process| process.pid)
        .find(|pid| {
            let mut files = fs::read_dir(format!("/proc/{pid}/fd"))
                .into_iter()
                .flatten()
                .flatten();
            files.any(|file| fs::read_link(file.path()).is_ok_and(|link| sockets.contains(&link)))
        })
}

//! The sockets on which a run listens, from the kernel's tables in `/proc/PID/net`. The response has
//! a line such as `TCP 127.0.0.1:8080` for each.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::{fs, io};

use axum::extract::{Path, State};
use axum::http::StatusCode;
use stoa_runtime::RunId;
use stoa_runtime::edge::kernel::procs;
use stoa_runtime::edge::process::cgroup;
use tokio::task::spawn_blocking;

use super::query::StreamRequest;
use super::{StreamRejection, StreamingSession, StreamingState, forward};

/// Each table, its protocol, and the state of a socket that waits for peers.
const TABLES: [(&str, &str, &str); 4] = [
    ("tcp", "TCP", "0A"),
    ("tcp6", "TCP", "0A"),
    ("udp", "UDP", "07"),
    ("udp6", "UDP", "07"),
];

/// Handles `GET /v1/tasks/UID/ATTEMPT/sockets`.
pub(super) async fn handle(
    State(state): State<StreamingState>,
    Path((uid, attempt)): Path<(String, u32)>,
) -> Result<String, StreamRejection> {
    let invalid = || (StatusCode::BAD_REQUEST, "invalid task uid".to_owned());
    let id = RunId::new(&uid, attempt).ok_or_else(invalid)?;
    let session = state.session(&id, StreamRequest::Forward(Vec::new()))?;
    let guard = Arc::clone(&state.cpu_history).lock_owned().await;
    let lines = spawn_blocking(move || (listening(&session), guard).0).await;
    let lines = lines.map_err(io::Error::other).flatten();
    lines.map_err(|error| (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()))
}

fn listening(session: &StreamingSession) -> io::Result<String> {
    let gone = || io::Error::other("its process is not running");
    let processes = forward::running_processes(session)?;
    let (pid, ticks) = *processes.first().ok_or_else(gone)?;
    // The host's network namespace also has the sockets of other tenants.
    let is_shared =
        fs::read_link(format!("/proc/{pid}/ns/net"))? == fs::read_link("/proc/self/ns/net")?;
    let own = is_shared
        .then(|| socket_inodes(session, &processes))
        .transpose()?;
    let mut lines = BTreeSet::new();
    for (name, protocol, state) in TABLES {
        let table = match fs::read_to_string(format!("/proc/{pid}/net/{name}")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && name.ends_with('6') => {
                continue;
            }
            table => table?,
        };
        let sockets = table.lines().filter_map(|row| parse_row(row, state));
        let sockets =
            sockets.filter(|(_, inode)| own.as_ref().is_none_or(|own| own.contains(inode)));
        lines.extend(sockets.map(|(address, _)| format!("{protocol} {address}\n")));
    }
    // Another task's process may have reused the PID.
    procs::is_alive(pid, ticks)?
        .then(|| lines.into_iter().collect())
        .ok_or_else(gone)
}

/// Returns the sockets of the processes in the run's cgroups, and of its containers' descendants.
fn socket_inodes(
    session: &StreamingSession,
    containers: &[(i32, u64)],
) -> io::Result<BTreeSet<u64>> {
    let cgroups = session.dir.spec()?.unwrap_or_default().cgroups;
    let mut pids: BTreeSet<i32> = cgroups.iter().flat_map(|one| cgroup::pids(one)).collect();
    let mut all = procs::list()?;
    // A parent starts before its children.
    all.sort_by_key(|one| (one.start_ticks, one.pid));
    for one in all {
        if containers.contains(&(one.pid, one.start_ticks))
            || pids.contains(&one.parent)
            || pids.contains(&one.session)
        {
            pids.insert(one.pid);
        }
    }
    let mut inodes = BTreeSet::new();
    for pid in pids {
        let descriptors = match fs::read_dir(format!("/proc/{pid}/fd")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            descriptors => descriptors?,
        };
        inodes.extend(descriptors.flatten().filter_map(|entry| {
            let target = fs::read_link(entry.path()).ok()?;
            let inode = target
                .to_str()?
                .strip_prefix("socket:[")?
                .strip_suffix(']')?;
            inode.parse::<u64>().ok()
        }));
    }
    Ok(inodes)
}

/// Returns the local address and the inode of a socket in this state. The kernel prints an address
/// as 32-bit words in host byte order.
fn parse_row(row: &str, state: &str) -> Option<(SocketAddr, u64)> {
    let fields: Vec<&str> = row.split_ascii_whitespace().collect();
    fields.get(3).filter(|own| **own == state)?;
    let (host, port) = fields[1].split_once(':')?;
    let mut octets = Vec::new();
    for at in (0..host.len()).step_by(8) {
        octets.extend(
            u32::from_str_radix(host.get(at..at + 8)?, 16)
                .ok()?
                .to_ne_bytes(),
        );
    }
    let host = match <[u8; 4]>::try_from(&octets[..]) {
        Ok(four) => IpAddr::from(four),
        Err(_longer) => IpAddr::from(<[u8; 16]>::try_from(octets).ok()?).to_canonical(),
    };
    let port = u16::from_str_radix(port, 16).ok()?;
    Some((SocketAddr::new(host, port), fields.get(9)?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_endian = "little")]
    fn only_listening_sockets_are_read() {
        for (local, state, expected) in [
            ("0100007F:1F90", "0A", Some("127.0.0.1:8080")),
            (
                "00000000000000000000000001000000:0050",
                "0A",
                Some("[::1]:80"),
            ),
            (
                "0000000000000000FFFF00000100007F:0050",
                "0A",
                Some("127.0.0.1:80"),
            ),
            ("0100007F:1F90", "01", None),
            ("0100:1F90", "0A", None),
        ] {
            let row = format!("0: {local} 00000000:0000 {state} 0:0 00:0 0 0 0 11 1");
            let expected = expected.map(|address| (address.parse().unwrap(), 11));
            assert_eq!(parse_row(&row, "0A"), expected, "{row}");
        }
    }
}

//! Parses the kernel's socket tables in `/proc/net` (`proc_net_tcp.txt`), and finds a TCP socket in them.

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use super::{SocketOwner, canonical};

/// A socket in `/proc/net/tcp`, `tcp6`, `udp` or `udp6`.
#[derive(Clone, Copy, Debug)]
pub struct SocketTableRow {
    /// The socket's own address. In an IPv6 table, an IPv4 address is IPv4-mapped.
    pub local: SocketAddr,
    /// The address of its peer.
    pub remote: SocketAddr,
    /// The kernel's number of its state, such as 10 for `TCP_LISTEN`.
    pub state: u8,
    /// Its uid and inode.
    pub owner: SocketOwner,
}

impl SocketTableRow {
    /// Parses a line of a table. Returns `None` for the heading and for a malformed line.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, local, remote, state, _, _, _, uid, _, inode, ..] = fields[..] else {
            return None;
        };
        Some(Self {
            local: parse_address(local)?,
            remote: parse_address(remote)?,
            state: u8::from_str_radix(state, 16).ok()?,
            owner: SocketOwner::new(uid.parse().ok()?, inode.parse().ok()?),
        })
    }
}

/// Finds the TCP socket with the local address `own`, whose peer's address satisfies `is_other`.
/// `tables` is a directory such as `/proc/net`.
pub(super) fn find(
    tables: &Path,
    own: SocketAddr,
    is_other: impl Fn(SocketAddr) -> bool,
) -> io::Result<Option<SocketOwner>> {
    if own.is_ipv4() {
        let found = search(&fs::read_to_string(tables.join("tcp"))?, own, &is_other);
        if found.is_some() {
            return Ok(found);
        }
    }
    // A program may connect to an IPv4 address from an IPv6 socket.
    match fs::read_to_string(tables.join("tcp6")) {
        Ok(table) => Ok(search(&table, own, &is_other)),
        // The host has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn search(
    table: &str,
    own: SocketAddr,
    is_other: impl Fn(SocketAddr) -> bool,
) -> Option<SocketOwner> {
    let mut rows = table.lines().filter_map(SocketTableRow::parse);
    let found = rows.find(|row| canonical(row.local) == own && is_other(canonical(row.remote)))?;
    Some(found.owner)
}

/// Parses an address of a table, which has 32-bit words in the host's byte order.
fn parse_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for at in (0..words.len()).step_by(8) {
        let word = u32::from_str_radix(words.get(at..at + 8)?, 16).ok()?;
        bytes.extend(word.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(octets) => IpAddr::from(octets),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Captured on a little-endian host.
    const TABLE: &str = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:13BA 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 11 1 0 100 0 0 10 0
   1: 0100007F:C350 0100007F:13BA 01 00000000:00000000 00:00000000 00000000  1000        0 4711 1 0 20 4 30 10 -1
   2: 0100007F:13BA 0100007F:C350 01 00000000:00000000 00:00000000 00000000     0        0 12 1 0 20 4 30 10 -1
   3: 0000000000000000FFFF00000100007F:C351 0000000000000000FFFF00000100007F:13BA 01 00000000:00000000 00:00000000 00000000  1001        0 4712 1 0
   4: broken
";

    #[test]
    #[cfg(target_endian = "little")]
    fn a_socket_is_found_by_both_ends() {
        let end = |port| SocketAddr::new([127, 0, 0, 1].into(), port);
        let found = |own, other| {
            let owner = search(TABLE, own, |remote| remote == other)?;
            Some((owner.uid, owner.inode))
        };
        assert_eq!(found(end(50000), end(5050)), Some((1000, 4711)));
        assert_eq!(found(end(5050), end(50000)), Some((0, 12)));
        assert_eq!(found(end(50002), end(5050)), None);
        assert_eq!(found(end(50000), end(5051)), None);
        assert_eq!(found(end(50001), end(5050)), Some((1001, 4712)));
    }
}

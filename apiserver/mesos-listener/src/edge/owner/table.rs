//! Finds a TCP socket in the kernel's tables, `/proc/net/tcp` and `/proc/net/tcp6` (`proc_net_tcp.txt`).

use std::fs;
use std::io;
use std::net::{IpAddr, SocketAddr};

use super::SocketOwner;

/// Finds the socket with local address `own` and peer address `other`.
pub(super) fn find(own: SocketAddr, other: SocketAddr) -> io::Result<Option<SocketOwner>> {
    if own.is_ipv4() {
        let found = search(&fs::read_to_string("/proc/net/tcp")?, own, other);
        if found.is_some() {
            return Ok(found);
        }
    }
    match fs::read_to_string("/proc/net/tcp6") {
        Ok(table) => Ok(search(&table, to_ipv6_mapped(own), to_ipv6_mapped(other))),
        // The host has no IPv6.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Converts an IPv4 address to its IPv4-mapped IPv6 form, because a program may connect to an IPv4
/// address from an IPv6 socket.
fn to_ipv6_mapped(end: SocketAddr) -> SocketAddr {
    match end.ip() {
        IpAddr::V4(four) => SocketAddr::new(four.to_ipv6_mapped().into(), end.port()),
        IpAddr::V6(_) => end,
    }
}

fn search(table: &str, own: SocketAddr, other: SocketAddr) -> Option<SocketOwner> {
    let ends = [format_address(own), format_address(other)];
    table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(1);
        let is_it = ends.iter().all(|end| fields.next() == Some(end));
        if !is_it {
            return None;
        }
        // The state, queues, timer and retransmits precede the uid. The timeout lies between uid
        // and inode.
        let uid = fields.nth(4)?.parse().ok()?;
        let inode = fields.nth(1)?.parse().ok()?;
        Some(SocketOwner::new(uid, inode))
    })
}

/// Formats an address as in `/proc/net/tcp`: 32-bit words in host byte order.
fn format_address(end: SocketAddr) -> String {
    let octets = match end.ip() {
        IpAddr::V4(four) => four.octets().to_vec(),
        IpAddr::V6(six) => six.octets().to_vec(),
    };
    let words = octets
        .chunks_exact(4)
        .filter_map(|word| word.try_into().ok());
    let words = words.map(|word| format!("{:08X}", u32::from_ne_bytes(word)));
    format!("{}:{:04X}", words.collect::<String>(), end.port())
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
        let found = |own, other| search(TABLE, own, other).map(|owner| (owner.uid, owner.inode));
        assert_eq!(found(end(50000), end(5050)), Some((1000, 4711)));
        assert_eq!(found(end(5050), end(50000)), Some((0, 12)));
        assert_eq!(found(end(50001), end(5050)), None);
        let six = |port| to_ipv6_mapped(end(port));
        assert_eq!(found(six(50001), six(5050)), Some((1001, 4712)));
    }
}

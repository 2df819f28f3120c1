//! Looks up one TCP socket over netlink (`sock_diag(7)`, `linux/inet_diag.h`).

use std::io;
use std::net::{IpAddr, SocketAddr};

use rustix::io::Errno;
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

use super::SocketOwner;

const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const NLMSG_ERROR: u16 = 2;
const HEADER_BYTES: u32 = 16;
const REQUEST_BYTES: u32 = 56;
const IPPROTO_TCP: u8 = 6;
const INET_DIAG_NOCOOKIE: [u8; 8] = [0xff; 8];

/// Field offsets in a response, from the start of the netlink header.
const STATE_OFFSET: usize = 17;
const UID_OFFSET: usize = 80;
const INODE_OFFSET: usize = 84;
const ATTRIBUTES_OFFSET: usize = 88;

const TCP_LISTEN: u8 = 10;

/// The netlink attribute that holds the socket's cgroup id. The kernel reports it since Linux 5.8.
const INET_DIAG_CGROUP_ID: u16 = 21;

/// Finds the socket with local address `own` and peer address `other`.
pub(super) fn find(own: SocketAddr, other: SocketAddr) -> io::Result<Option<SocketOwner>> {
    let flags = SocketFlags::CLOEXEC;
    let protocol = Some(netlink::SOCK_DIAG);
    let socket =
        rustix::net::socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, protocol)?;
    rustix::net::send(&socket, &request(own, other), SendFlags::empty())?;
    // The kernel queues the response during `send`, so `recv` need not block.
    let mut response = [0; 1024];
    let (_, length) = rustix::net::recv(&socket, &mut response, RecvFlags::DONTWAIT)?;
    parse_response(response.get(..length).unwrap_or_default())
}

fn request(own: SocketAddr, other: SocketAddr) -> Vec<u8> {
    let family = match own {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let mut bytes = Vec::new();
    bytes.extend((HEADER_BYTES + REQUEST_BYTES).to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST.to_ne_bytes());
    // Sequence number and sender port id. The kernel fills in the latter.
    bytes.extend([0; 8]);
    // Family, protocol, and no extensions.
    bytes.extend([family.as_raw().to_le_bytes()[0], IPPROTO_TCP, 0, 0]);
    // Match any TCP state.
    bytes.extend(u32::MAX.to_ne_bytes());
    bytes.extend(own.port().to_be_bytes());
    bytes.extend(other.port().to_be_bytes());
    bytes.extend(octets(own.ip()));
    bytes.extend(octets(other.ip()));
    // Match any interface and any cookie.
    bytes.extend([0; 4]);
    bytes.extend(INET_DIAG_NOCOOKIE);
    bytes
}

/// Pads an address to the 16-byte field that both families use.
fn octets(address: IpAddr) -> [u8; 16] {
    match address {
        IpAddr::V4(four) => {
            let [a, b, c, d] = four.octets();
            let mut octets = [0; 16];
            octets[..4].copy_from_slice(&[a, b, c, d]);
            octets
        }
        IpAddr::V6(six) => six.octets(),
    }
}

fn parse_response(response: &[u8]) -> io::Result<Option<SocketOwner>> {
    let truncated = || io::Error::from(io::ErrorKind::UnexpectedEof);
    let kind = response.get(4..6).ok_or_else(truncated)?;
    if kind == NLMSG_ERROR.to_ne_bytes() {
        let code = read_u32(response, 16).ok_or_else(truncated)?.cast_signed();
        let code = code.saturating_neg();
        return if code == Errno::NOENT.raw_os_error() {
            Ok(None)
        } else {
            Err(io::Error::from_raw_os_error(code))
        };
    }
    let uid = read_u32(response, UID_OFFSET).ok_or_else(truncated)?;
    let inode = read_u32(response, INODE_OFFSET)
        .ok_or_else(truncated)?
        .into();
    // If the connection does not exist, the kernel returns the socket that listens on the address
    // instead.
    if response.get(STATE_OFFSET) == Some(&TCP_LISTEN) {
        return Ok(None);
    }
    let cgroup_id = response.get(ATTRIBUTES_OFFSET..).and_then(cgroup_id);
    Ok(Some(SocketOwner {
        cgroup_id,
        ..SocketOwner::new(uid, inode)
    }))
}

/// Returns the cgroup id from a list of netlink attributes. Each attribute consists of a length, a
/// type and a value, and is padded to a multiple of four bytes.
fn cgroup_id(mut attributes: &[u8]) -> Option<u64> {
    loop {
        let (length, rest) = attributes.split_first_chunk()?;
        let (kind, value) = rest.split_first_chunk()?;
        if u16::from_ne_bytes(*kind) == INET_DIAG_CGROUP_ID {
            return Some(u64::from_ne_bytes(*value.first_chunk()?));
        }
        let length = usize::from(u16::from_ne_bytes(*length)).max(4);
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn read_u32(bytes: &[u8], at: usize) -> Option<u32> {
    let word = bytes.get(at..at + 4)?.try_into().ok()?;
    Some(u32::from_ne_bytes(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_request_length_matches_its_header() {
        for end in ["127.0.0.1:1", "[::1]:1"] {
            let end = end.parse().unwrap();
            assert_eq!(request(end, end).len(), 72);
        }
    }

    #[test]
    fn the_cgroup_id_is_found_among_the_attributes() {
        let head = |length: u16, kind: u16| [length.to_ne_bytes(), kind.to_ne_bytes()].concat();
        let other = [head(5, 8), vec![0; 4]].concat();
        let id = [head(12, INET_DIAG_CGROUP_ID), 77_u64.to_ne_bytes().to_vec()].concat();
        assert_eq!(cgroup_id(&other), None);
        assert_eq!(cgroup_id(&[other, id].concat()), Some(77));
    }

    #[test]
    fn errors_differ_from_truncated_responses() {
        let error = |code: i32| {
            let mut response = vec![0; 16];
            response[4..6].copy_from_slice(&NLMSG_ERROR.to_ne_bytes());
            response.extend(code.to_ne_bytes());
            parse_response(&response)
        };
        assert_eq!(error(-2).unwrap(), None);
        let denied = error(-13).unwrap_err();
        assert_eq!(denied.kind(), io::ErrorKind::PermissionDenied);
        assert!(error(i32::MIN).is_err());
        assert!(parse_response(&[0; 80]).is_err());
        assert!(parse_response(&[]).is_err());
    }
}

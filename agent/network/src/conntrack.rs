//! Finds and deletes conntrack entries of UDP flows (`linux/netfilter/nfnetlink_conntrack.h`).
//!
//! The kernel decides NAT on a flow's first packet. If a client started sending to a port before a
//! run published it, the client's packets would never reach the run. The conntrack entries of such
//! flows must therefore be deleted.

use std::net::{Ipv4Addr, SocketAddrV4};

use super::message::{ACKNOWLEDGE, DUMP, attribute, find_attribute, message, nest, u32_ne};
use crate::uapi;

/// The high byte of the message type is the conntrack subsystem, 1.
const GET: u16 = (1 << 8) | 1;
const DELETE: u16 = (1 << 8) | 2;

/// The `nfgenmsg` header, for IPv4.
const NFGENMSG: [u8; 4] = [2, 0, 0, 0];

/// `CTA_TUPLE_ORIG`: the addresses and ports of the original direction.
const TUPLE_ORIG: u16 = 1;

/// The IP protocol number of UDP.
const UDP: u8 = 17;

/// Builds a dump request for the UDP flows to a port. Kernels before 5.8 ignore the filter and
/// return all flows.
pub(crate) fn dump_request(port: u16) -> Vec<u8> {
    /// Filter flags: match only the protocol and destination port.
    const FILTER_FLAGS: u32 = 8 | 32;
    let to = [
        attribute(uapi::CTA_PROTO_NUM, &[UDP]),
        attribute(uapi::CTA_PROTO_DST_PORT, &port.to_be_bytes()),
    ];
    let attributes = [
        nest(TUPLE_ORIG, &[nest(uapi::CTA_TUPLE_PROTO, &to)]),
        nest(
            uapi::CTA_FILTER,
            &[
                u32_ne(uapi::CTA_FILTER_ORIG_FLAGS, FILTER_FLAGS),
                u32_ne(uapi::CTA_FILTER_REPLY_FLAGS, 0),
            ],
        ),
    ];
    message(GET, DUMP, &NFGENMSG, &attributes)
}

/// Builds the request that deletes a conntrack entry from a dump. Returns `None` unless the entry
/// is a UDP flow to `port` whose destination address satisfies `is_local`.
pub(crate) fn delete_request(
    entry: &[u8],
    port: u16,
    is_local: impl Fn(Ipv4Addr) -> bool,
) -> Option<Vec<u8>> {
    let flow = find_attribute(entry.get(NFGENMSG.len()..)?, TUPLE_ORIG)?;
    let addresses = find_attribute(flow, uapi::CTA_TUPLE_IP)?;
    let ports = find_attribute(flow, uapi::CTA_TUPLE_PROTO)?;
    let to: [u8; 4] = find_attribute(addresses, uapi::CTA_IP_V4_DST)?
        .try_into()
        .ok()?;
    let is_match = find_attribute(ports, uapi::CTA_PROTO_NUM)? == [UDP]
        && find_attribute(ports, uapi::CTA_PROTO_DST_PORT)? == port.to_be_bytes();
    let is_match = is_match && is_local(to.into());
    is_match.then(|| {
        message(
            DELETE,
            ACKNOWLEDGE,
            &NFGENMSG,
            &[nest(TUPLE_ORIG, &[flow.to_vec()])],
        )
    })
}

/// Returns the address from which a conntrack entry of a dump expects replies: the flow's
/// destination after DNAT.
pub(crate) fn responder(entry: &[u8]) -> Option<SocketAddrV4> {
    const TUPLE_REPLY: u16 = 2;
    let flow = find_attribute(entry.get(NFGENMSG.len()..)?, TUPLE_REPLY)?;
    let address: [u8; 4] = find_attribute(
        find_attribute(flow, uapi::CTA_TUPLE_IP)?,
        uapi::CTA_IP_V4_SRC,
    )?
    .try_into()
    .ok()?;
    let port = find_attribute(
        find_attribute(flow, uapi::CTA_TUPLE_PROTO)?,
        uapi::CTA_PROTO_SRC_PORT,
    )?
    .try_into()
    .ok()?;
    Some(SocketAddrV4::new(address.into(), u16::from_be_bytes(port)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flows_to_a_local_port_are_deleted() {
        let own = Ipv4Addr::new(10, 0, 0, 5);
        let flow = |protocol: u8, to: [u8; 4], port: u16| {
            let addresses = [attribute(1, &[10, 0, 0, 9]), attribute(2, &to)];
            let ports = [
                attribute(1, &[protocol]),
                attribute(2, &[4, 0]),
                attribute(3, &port.to_be_bytes()),
            ];
            let parts = [nest(1, &addresses), nest(2, &ports)];
            [NFGENMSG.to_vec(), nest(TUPLE_ORIG, &parts)].concat()
        };
        let wanted = flow(UDP, own.octets(), 53);
        let message = delete_request(&wanted, 53, |to| to == own).unwrap();
        assert!(message.ends_with(&wanted), "it is named as the kernel has");
        for other in [
            flow(6, own.octets(), 53),
            flow(UDP, own.octets(), 54),
            flow(UDP, [9, 9, 9, 9], 53),
            wanted[..20].to_vec(),
        ] {
            assert_eq!(
                delete_request(&other, 53, |to| to == own),
                None,
                "{other:?}"
            );
        }
    }
}

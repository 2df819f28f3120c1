//! Finds and deletes conntrack entries of UDP flows (`linux/netfilter/nfnetlink_conntrack.h`).
//!
//! NAT is decided on a flow's first packet. A client that has been sending to a port since before a
//! run published it would never reach the run, so such entries must be deleted.

use std::net::Ipv4Addr;

use super::message::{ACKNOWLEDGE, DUMP, attribute, find, message, native, nest};

/// The high byte of the message type is the conntrack subsystem, 1.
const GET: u16 = (1 << 8) | 1;
const DELETE: u16 = (1 << 8) | 2;

/// The `nfgenmsg` header, for IPv4.
const FIXED: [u8; 4] = [2, 0, 0, 0];

/// `CTA_TUPLE_ORIG`: the addresses and ports of the original direction.
const TUPLE_ORIG: u16 = 1;

/// The IP protocol number of UDP.
const UDP: u8 = 17;

/// Builds a dump request for the UDP flows to a port. Kernels before 5.8 ignore the filter and
/// return all flows.
pub(crate) fn dump_request(port: u16) -> Vec<u8> {
    /// Filter flags: match only the protocol and destination port.
    const SAME: u32 = 8 | 32;
    let to = [attribute(1, &[UDP]), attribute(3, &port.to_be_bytes())];
    let attributes = [
        nest(TUPLE_ORIG, &[nest(2, &to)]),
        nest(25, &[native(1, SAME), native(2, 0)]),
    ];
    message(GET, DUMP, &FIXED, &attributes)
}

/// Builds the request that deletes a dumped entry. Returns `None` unless it is a UDP flow to this
/// port at an address for which `is_own` holds.
pub(crate) fn delete_request(
    found: &[u8],
    port: u16,
    is_own: impl Fn(Ipv4Addr) -> bool,
) -> Option<Vec<u8>> {
    let flow = find(found.get(FIXED.len()..)?, TUPLE_ORIG)?;
    let (addresses, ports) = (find(flow, 1)?, find(flow, 2)?);
    let to: [u8; 4] = find(addresses, 2)?.try_into().ok()?;
    let is_it = find(ports, 1)? == [UDP] && find(ports, 3)? == port.to_be_bytes();
    let is_it = is_it && is_own(to.into());
    is_it.then(|| {
        message(
            DELETE,
            ACKNOWLEDGE,
            &FIXED,
            &[nest(TUPLE_ORIG, &[flow.to_vec()])],
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flows_to_an_own_port_are_forgotten() {
        let own = Ipv4Addr::new(10, 0, 0, 5);
        let flow = |protocol: u8, to: [u8; 4], port: u16| {
            let addresses = [attribute(1, &[10, 0, 0, 9]), attribute(2, &to)];
            let ports = [
                attribute(1, &[protocol]),
                attribute(2, &[4, 0]),
                attribute(3, &port.to_be_bytes()),
            ];
            let parts = [nest(1, &addresses), nest(2, &ports)];
            [FIXED.to_vec(), nest(TUPLE_ORIG, &parts)].concat()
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

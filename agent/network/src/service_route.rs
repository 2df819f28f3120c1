//! The route to the range of cluster IPs, for a host without a default route. The kernel needs some
//! route to an address before it shows a packet to nftables.

use std::net::Ipv4Addr;

use super::message::{ACKNOWLEDGE, CREATE, attribute, message, u32_ne};
use super::subnet::Subnet;
use crate::uapi;

const NEW_ROUTE: u16 = 24;
const DELETE_ROUTE: u16 = 25;

/// Builds the request for `ip route add RANGE dev lo src SOURCE`.
pub(crate) fn add(range: Subnet, source: Ipv4Addr) -> Vec<u8> {
    request(
        NEW_ROUTE,
        CREATE,
        range,
        attribute(uapi::RTA_PREFSRC, &source.octets()),
    )
}

/// Builds the request that deletes that route.
pub(crate) fn delete(range: Subnet) -> Vec<u8> {
    request(DELETE_ROUTE, 0, range, Vec::new())
}

fn request(kind: u16, flags: u16, range: Subnet, source: Vec<u8>) -> Vec<u8> {
    /// The main table, the protocol `static`, the scope `link` and the type `unicast`.
    const PROPERTIES: [u8; 4] = [
        uapi::RT_TABLE_MAIN,
        uapi::RTPROT_STATIC,
        uapi::RT_SCOPE_LINK,
        uapi::RTN_UNICAST,
    ];
    let fixed = [[uapi::AF_INET, range.prefix(), 0, 0], PROPERTIES, [0; 4]].concat();
    let attributes = [
        attribute(uapi::RTA_DST, &range.network().octets()),
        u32_ne(uapi::RTA_OIF, 1),
        source,
    ];
    message(kind, flags | ACKNOWLEDGE, &fixed, &attributes)
}

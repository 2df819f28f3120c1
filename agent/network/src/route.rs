//! Builds and parses rtnetlink messages for the routes to other agents' blocks, and for the VXLAN
//! device that carries some of them (`linux/rtnetlink.h`, `linux/neighbour.h`).

use std::net::Ipv4Addr;

use super::link::{self, InterfaceIndex, Mac};
use super::message::{
    ACKNOWLEDGE, CREATE, DUMP, EXCLUSIVE, attribute, find_attribute, message, nest, read_i32,
    string, u32_ne,
};
use super::subnet::{Subnet, block_id, subnet_at};
use crate::uapi;

/// The UDP port of VXLAN. Flannel uses 8472, and Calico and Docker use 4789.
pub const VXLAN_PORT: u16 = 8473;

/// The outer IP, UDP and VXLAN headers, and the inner Ethernet header.
pub(crate) const VXLAN_OVERHEAD_BYTES: u32 = 50;

/// The type of service of the probes that try VXLAN beside a direct route.
pub(crate) const VXLAN_PROBE_TOS: u8 = 0x08;

const NEW_ROUTE: u16 = 24;
const DELETE_ROUTE: u16 = 25;
const GET_ROUTE: u16 = 26;
const NEW_NEIGHBOUR: u16 = 28;
const DELETE_NEIGHBOUR: u16 = 29;

/// `NLM_F_CREATE | NLM_F_REPLACE`, acknowledged.
const UPSERT: u16 = ACKNOWLEDGE | CREATE | 0x100;

/// Marks Stoa's routes: `ip route show proto 83`.
const PROTOCOL: u8 = 83;

const IPV4: u8 = 2;
const BRIDGE: u8 = 7;
const MAIN_TABLE: u8 = 254;
const ANY_SCOPE: u8 = 255;
const ON_LINK: u32 = 4;

/// Route attributes (`RTA_*`).
const DESTINATION: u16 = 1;
const INTERFACE: u16 = 4;
const GATEWAY: u16 = 5;
const METRIC: u16 = 6;
const SOURCE: u16 = 7;

/// Agents of one host each have their own route to a block, and the metric distinguishes them. It
/// is above 0, so the route of a local bridge always wins.
fn metric(own: Subnet) -> u32 {
    block_id(own) + 1
}

fn rtmsg(prefix: u8, tos: u8, scope: u8, flags: u32) -> Vec<u8> {
    const UNICAST: u8 = 1;
    let fixed = [IPV4, prefix, 0, tos, MAIN_TABLE, PROTOCOL, scope, UNICAST];
    [fixed.as_slice(), &flags.to_ne_bytes()].concat()
}

fn route_key(own: Subnet, block: Subnet) -> Vec<u8> {
    let destination = attribute(DESTINATION, &block.network().octets());
    [destination, u32_ne(METRIC, metric(own))].concat()
}

/// Routes a block through a host on the same link, or through a neighbour on a VXLAN device.
///
/// The host's own packets get the bridge's address as their source, so replies take the same path.
/// The kernel deletes the route together with that address.
pub(crate) fn set_route(
    own: Subnet,
    block: Subnet,
    gateway: Ipv4Addr,
    vxlan: Option<InterfaceIndex>,
) -> Vec<u8> {
    let flags = vxlan.map_or(0, |_index| ON_LINK);
    let fixed = rtmsg(block.prefix(), 0, 0, flags);
    message(
        NEW_ROUTE,
        UPSERT,
        &fixed,
        &route_via(own, block, gateway, vxlan),
    )
}

/// Routes only the packets with [`VXLAN_PROBE_TOS`] for a block's network address through VXLAN. A
/// probe can then try that path without moving the traffic of any Pod.
pub(crate) fn set_probe_route(own: Subnet, block: Subnet, vxlan: InterfaceIndex) -> Vec<u8> {
    let fixed = rtmsg(32, VXLAN_PROBE_TOS, 0, ON_LINK);
    let attributes = route_via(own, block, block.gateway(), Some(vxlan));
    message(NEW_ROUTE, UPSERT, &fixed, &attributes)
}

/// Deletes a route that [`set_probe_route`] added.
pub(crate) fn delete_probe_route(own: Subnet, block: Subnet) -> Vec<u8> {
    let fixed = rtmsg(32, VXLAN_PROBE_TOS, ANY_SCOPE, 0);
    message(DELETE_ROUTE, ACKNOWLEDGE, &fixed, &[route_key(own, block)])
}

fn route_via(
    own: Subnet,
    block: Subnet,
    gateway: Ipv4Addr,
    vxlan: Option<InterfaceIndex>,
) -> Vec<Vec<u8>> {
    let mut attributes = vec![
        route_key(own, block),
        attribute(GATEWAY, &gateway.octets()),
        attribute(SOURCE, &own.gateway().octets()),
    ];
    attributes.extend(vxlan.map(|index| u32_ne(INTERFACE, index)));
    attributes
}

/// Builds the request for `ip route replace prohibit RANGE`.
pub(crate) fn prohibit(range: Subnet) -> Vec<u8> {
    const PROHIBIT: u8 = 8;
    const LOCAL_TABLE: u8 = 255;
    // The cluster IPs of a rootless agent have a route there, which this replaces.
    let table = if range.network().is_loopback() {
        LOCAL_TABLE
    } else {
        MAIN_TABLE
    };
    let fixed = [
        [IPV4, range.prefix(), 0, 0],
        [table, PROTOCOL, 0, PROHIBIT],
        [0; 4],
    ];
    let destination = attribute(DESTINATION, &range.network().octets());
    message(NEW_ROUTE, UPSERT, &fixed.concat(), &[destination])
}

/// Deletes a route that [`set_route`] added.
pub(crate) fn delete_route(own: Subnet, block: Subnet) -> Vec<u8> {
    let fixed = rtmsg(block.prefix(), 0, ANY_SCOPE, 0);
    message(DELETE_ROUTE, ACKNOWLEDGE, &fixed, &[route_key(own, block)])
}

/// Requests all IPv4 routes of the host.
pub(crate) fn dump_routes() -> Vec<u8> {
    let mut fixed = [0; 12];
    fixed[0] = IPV4;
    message(GET_ROUTE, DUMP, &fixed, &[])
}

/// Parses one response to [`dump_routes`]. Returns the destination if [`set_route`] added the route
/// for this block.
pub(crate) fn read_own_route(own: Subnet, body: &[u8]) -> Option<Subnet> {
    let attributes = body.get(12..)?;
    let found = read_i32(find_attribute(attributes, METRIC)?, 0)?;
    if *body.get(5)? != PROTOCOL || found.cast_unsigned() != metric(own) {
        return None;
    }
    let network: [u8; 4] = find_attribute(attributes, DESTINATION)?.try_into().ok()?;
    subnet_at(network.into(), *body.get(1)?)
}

/// Returns the name of a block's VXLAN device.
pub(crate) fn vxlan_name(block: Subnet) -> String {
    format!("stoavx{:06x}", block_id(block))
}

/// The MAC address of a block's VXLAN device. Peers derive it, so it need not be published.
fn vxlan_mac(block: Subnet) -> Mac {
    let [a, b, c, d] = block.network().octets();
    [0x02, 0x56, a, b, c, d]
}

fn vxlan_info(local: Ipv4Addr, more: &[Vec<u8>]) -> Vec<u8> {
    const LOCAL: u16 = 4;
    let data = [attribute(LOCAL, &local.octets()), more.concat()];
    nest(
        link::LINK_INFO,
        &[
            string(uapi::IFLA_INFO_KIND, "vxlan"),
            nest(uapi::IFLA_INFO_DATA, &data),
        ],
    )
}

/// Creates a block's VXLAN device. Its VNI is the block's id, so agents of one host share the port.
pub(crate) fn create_vxlan(own: Subnet, local: Ipv4Addr, mtu: u32) -> Vec<u8> {
    const VNI: u16 = 1;
    const LEARNING: u16 = 7;
    const PORT: u16 = 15;
    let settings = [
        u32_ne(VNI, block_id(own)),
        attribute(LEARNING, &[0]),
        attribute(PORT, &VXLAN_PORT.to_be_bytes()),
    ];
    let attributes = [
        string(link::NAME, &vxlan_name(own)),
        attribute(link::ADDRESS, &vxlan_mac(own)),
        u32_ne(link::MTU, mtu),
        vxlan_info(local, &settings),
    ];
    let flags = ACKNOWLEDGE | CREATE | EXCLUSIVE;
    let fixed = link::ifinfomsg(0, 0, true);
    message(link::NEW_LINK, flags, &fixed, &attributes)
}

/// Sets the source address of a VXLAN device's packets, and brings the device up.
pub(crate) fn set_vxlan_source(index: InterfaceIndex, local: Ipv4Addr) -> Vec<u8> {
    let fixed = link::ifinfomsg(0, index, true);
    let info = vxlan_info(local, &[]);
    message(link::NEW_LINK, ACKNOWLEDGE, &fixed, &[info])
}

/// Builds the two entries by which a VXLAN device reaches a block: the MAC address of the block's
/// gateway, and the host and VNI of that MAC address. Without a host, it deletes them.
pub(crate) fn vxlan_neighbours(
    index: InterfaceIndex,
    block: Subnet,
    host: Option<Ipv4Addr>,
) -> [Vec<u8>; 2] {
    const PERMANENT: u16 = 0x80;
    const OF_DEVICE: u8 = 2;
    const IP: u16 = 1;
    const MAC: u16 = 2;
    const VNI: u16 = 7;
    let (kind, flags) = host.map_or((DELETE_NEIGHBOUR, ACKNOWLEDGE), |_| (NEW_NEIGHBOUR, UPSERT));
    let entry = |family: u8, ndm_flags: u8, more: Vec<u8>| {
        let [low, high] = PERMANENT.to_ne_bytes();
        let fixed = [
            [family, 0, 0, 0],
            index.to_ne_bytes(),
            [low, high, ndm_flags, 0],
        ];
        let attributes = [attribute(MAC, &vxlan_mac(block)), more];
        message(kind, flags, &fixed.concat(), &attributes)
    };
    let remote = host.map(|host| [attribute(IP, &host.octets()), u32_ne(VNI, block_id(block))]);
    [
        entry(IPV4, 0, attribute(IP, &block.gateway().octets())),
        entry(BRIDGE, OF_DEVICE, remote.unwrap_or_default().concat()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_recognises_only_its_own_routes() {
        let [own, other, remote] = ["10.192.0.0/22", "10.192.4.0/22", "10.192.8.0/22"]
            .map(|text| text.parse::<Subnet>().unwrap());
        let added = set_route(own, remote, Ipv4Addr::new(10, 0, 0, 5), None);
        let body = &added[16..];
        assert_eq!(read_own_route(own, body), Some(remote));
        assert_eq!(read_own_route(other, body), None);
        assert!((0..20).all(|cut| read_own_route(own, &body[..cut]).is_none()));
    }
}

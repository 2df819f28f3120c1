//! The rtnetlink requests for routes, and for the VXLAN device that carries some of those to other
//! agents' blocks.

use std::net::Ipv4Addr;

use netlink_packet_core::{NLM_F_REPLACE, Parseable};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{
    DelNeighbour, DelRoute, GetRoute, NewLink, NewNeighbour, NewRoute,
};
use netlink_packet_route::link::{InfoData, InfoKind, InfoVxlan, LinkAttribute};
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::RouteAttribute::{
    Destination, Gateway, Oif, PrefSource, Priority,
};
use netlink_packet_route::route::{
    RouteAddress, RouteFlags, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType,
};

use super::link::{self, ADD, InterfaceIndex, Mac, request};
use super::message::{ACKNOWLEDGE, CREATE, DUMP};
use super::subnet::{Subnet, block_id, subnet_at};

/// The UDP port of VXLAN. Flannel uses 8472, and Calico and Docker use 4789.
pub const VXLAN_PORT: u16 = 8473;

/// The outer IP, UDP and VXLAN headers, and the inner Ethernet header.
pub(crate) const VXLAN_OVERHEAD_BYTES: u32 = 50;

/// The type of service of the probes that try VXLAN beside a direct route.
pub(crate) const VXLAN_PROBE_TOS: u8 = 0x08;

const UPSERT: u16 = ACKNOWLEDGE | CREATE | NLM_F_REPLACE;

/// Marks the routes to other agents: `ip route show proto 83`.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(83);

const RT_TABLE_LOCAL: u8 = 255;

/// Describes a unicast route in the main table.
fn route(protocol: RouteProtocol, network: Ipv4Addr, prefix: u8) -> RouteMessage {
    let mut route = RouteMessage::default();
    route.header.address_family = AddressFamily::Inet;
    route.header.destination_prefix_length = prefix;
    route.header.table = RouteHeader::RT_TABLE_MAIN;
    route.header.protocol = protocol;
    route.header.kind = RouteType::Unicast;
    route.attributes.push(Destination(network.into()));
    route
}

/// Adds a route through a gateway: the default route, or that to a range of loopback addresses.
pub(crate) fn add_route_via(
    index: InterfaceIndex,
    range: Option<Subnet>,
    gateway: Ipv4Addr,
) -> Vec<u8> {
    let mut via = route(RouteProtocol::Static, Ipv4Addr::UNSPECIFIED, 0);
    if let Some(range) = range {
        via = route(RouteProtocol::Static, range.network(), range.prefix());
        // The kernel looks for loopback addresses in the local table, before the main one.
        via.header.table = RT_TABLE_LOCAL;
    }
    via.attributes.extend([Gateway(gateway.into()), Oif(index)]);
    request(ADD, NewRoute(via))
}

/// Adds a route to one address on the interface's link.
pub(crate) fn add_neighbour_route(index: InterfaceIndex, address: Ipv4Addr) -> Vec<u8> {
    let mut route = route(RouteProtocol::Static, address, 32);
    route.header.scope = RouteScope::Link;
    route.attributes.push(Oif(index));
    request(ADD, NewRoute(route))
}

/// Adds the route that the kernel creates together with the gateway's address.
pub(crate) fn add_subnet_route(index: InterfaceIndex, subnet: Subnet) -> Vec<u8> {
    let mut route = route(RouteProtocol::Kernel, subnet.network(), subnet.prefix());
    route.header.scope = RouteScope::Link;
    let source = PrefSource(subnet.gateway().into());
    route.attributes.extend([Oif(index), source]);
    request(ADD, NewRoute(route))
}

/// Builds the request for `ip route add RANGE dev lo src SOURCE`, for the cluster IPs on a host
/// without a default route. The kernel needs some route before it shows a packet to nftables.
pub(crate) fn add_service_route(range: Subnet, source: Ipv4Addr) -> Vec<u8> {
    let mut route = service_route(range);
    route.attributes.push(PrefSource(source.into()));
    request(ACKNOWLEDGE | CREATE, NewRoute(route))
}

/// Deletes the route that [`add_service_route`] added.
pub(crate) fn delete_service_route(range: Subnet) -> Vec<u8> {
    request(ACKNOWLEDGE, DelRoute(service_route(range)))
}

fn service_route(range: Subnet) -> RouteMessage {
    let mut route = route(RouteProtocol::Static, range.network(), range.prefix());
    route.header.scope = RouteScope::Link;
    route.attributes.push(Oif(link::LOOPBACK));
    route
}

/// Builds the request for `ip route replace prohibit RANGE`.
pub(crate) fn prohibit(range: Subnet) -> Vec<u8> {
    let mut route = route(PROTOCOL, range.network(), range.prefix());
    route.header.kind = RouteType::Prohibit;
    // The cluster IPs of a rootless agent have a route there, which this replaces.
    if range.network().is_loopback() {
        route.header.table = RT_TABLE_LOCAL;
    }
    request(UPSERT, NewRoute(route))
}

/// Agents of one host each have their own route to a block, and the metric distinguishes them. It
/// is above 0, so the route of a local bridge always wins.
fn metric(own: Subnet) -> u32 {
    block_id(own) + 1
}

/// Identifies this agent's route to another block.
fn block_route(own: Subnet, block: Subnet) -> RouteMessage {
    let mut route = route(PROTOCOL, block.network(), block.prefix());
    route.attributes.push(Priority(metric(own)));
    route
}

/// Identifies this agent's route for the probes of another block.
fn probe_route(own: Subnet, block: Subnet) -> RouteMessage {
    let mut route = block_route(own, block);
    route.header.destination_prefix_length = 32;
    route.header.tos = VXLAN_PROBE_TOS;
    route
}

fn upsert_via(
    mut route: RouteMessage,
    own: Subnet,
    gateway: Ipv4Addr,
    vxlan: Option<InterfaceIndex>,
) -> Vec<u8> {
    let source = PrefSource(own.gateway().into());
    route.attributes.extend([Gateway(gateway.into()), source]);
    if let Some(index) = vxlan {
        route.header.flags = RouteFlags::OnLink;
        route.attributes.push(Oif(index));
    }
    request(UPSERT, NewRoute(route))
}

fn delete(mut route: RouteMessage) -> Vec<u8> {
    // In a deletion, this matches every scope.
    route.header.scope = RouteScope::Nowhere;
    request(ACKNOWLEDGE, DelRoute(route))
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
    upsert_via(block_route(own, block), own, gateway, vxlan)
}

/// Deletes a route that [`set_route`] added.
pub(crate) fn delete_route(own: Subnet, block: Subnet) -> Vec<u8> {
    delete(block_route(own, block))
}

/// Routes only the packets with [`VXLAN_PROBE_TOS`] for a block's network address through VXLAN. A
/// probe can then try that path without moving the traffic of any Pod.
pub(crate) fn set_probe_route(own: Subnet, block: Subnet, vxlan: InterfaceIndex) -> Vec<u8> {
    upsert_via(probe_route(own, block), own, block.gateway(), Some(vxlan))
}

/// Deletes a route that [`set_probe_route`] added.
pub(crate) fn delete_probe_route(own: Subnet, block: Subnet) -> Vec<u8> {
    delete(probe_route(own, block))
}

/// Requests all IPv4 routes of the host.
pub(crate) fn dump_routes() -> Vec<u8> {
    let mut all = RouteMessage::default();
    all.header.address_family = AddressFamily::Inet;
    request(DUMP, GetRoute(all))
}

/// Parses one response to [`dump_routes`]. Returns the destination if [`set_route`] added the route
/// for this block.
pub(crate) fn read_own_route(own: Subnet, body: &[u8]) -> Option<Subnet> {
    let route = RouteMessage::parse(body).ok()?;
    if route.header.protocol != PROTOCOL || !route.attributes.contains(&Priority(metric(own))) {
        return None;
    }
    route.attributes.iter().find_map(|attribute| {
        let Destination(RouteAddress::Inet(network)) = attribute else {
            return None;
        };
        subnet_at(*network, route.header.destination_prefix_length)
    })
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

/// Creates a block's VXLAN device. Its VNI is the block's id, so agents of one host share the port.
pub(crate) fn create_vxlan(own: Subnet, local: Ipv4Addr, mtu: u32) -> Vec<u8> {
    let settings = vec![
        InfoVxlan::Local(local),
        InfoVxlan::Id(block_id(own)),
        InfoVxlan::Learning(false),
        InfoVxlan::Port(VXLAN_PORT),
    ];
    let attributes = vec![
        LinkAttribute::IfName(vxlan_name(own)),
        LinkAttribute::Address(vxlan_mac(own).to_vec()),
        LinkAttribute::Mtu(mtu),
        link::kind(InfoKind::Vxlan, InfoData::Vxlan(settings)),
    ];
    request(ADD, NewLink(link::link_up(0, attributes)))
}

/// Sets the source address of a VXLAN device's packets, and brings the device up.
pub(crate) fn set_vxlan_source(index: InterfaceIndex, local: Ipv4Addr) -> Vec<u8> {
    let settings = InfoData::Vxlan(vec![InfoVxlan::Local(local)]);
    let attributes = vec![link::kind(InfoKind::Vxlan, settings)];
    request(ACKNOWLEDGE, NewLink(link::link_up(index, attributes)))
}

/// Builds the two entries by which a VXLAN device reaches a block: the MAC address of the block's
/// gateway, and the host and VNI of that MAC address. Without a host, it deletes them.
pub(crate) fn vxlan_neighbours(
    index: InterfaceIndex,
    block: Subnet,
    host: Option<Ipv4Addr>,
) -> [Vec<u8>; 2] {
    let mut arp = NeighbourMessage::default();
    arp.header.ifindex = index;
    arp.header.state = NeighbourState::Permanent;
    let mac = vxlan_mac(block).to_vec();
    arp.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac)];
    let mut forwarding = arp.clone();

    arp.header.family = AddressFamily::Inet;
    let gateway = NeighbourAttribute::Destination(block.gateway().into());
    arp.attributes.push(gateway);
    forwarding.header.family = AddressFamily::Bridge;
    forwarding.header.flags = NeighbourFlags::Own;

    let Some(host) = host else {
        return [arp, forwarding].map(|entry| request(ACKNOWLEDGE, DelNeighbour(entry)));
    };
    forwarding.attributes.extend([
        NeighbourAttribute::Destination(host.into()),
        NeighbourAttribute::Vni(block_id(block)),
    ]);
    [arp, forwarding].map(|entry| request(UPSERT, NewNeighbour(entry)))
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

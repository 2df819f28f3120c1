//! The rtnetlink requests for links and addresses, and what the agent reads of the responses.

use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_core::{
    Emitable, NetlinkMessage, NlasIterator, Parseable, ParseableParametrized,
};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::RouteNetlinkMessage::{
    self, DelLink, GetAddress, GetLink, NewAddress, NewLink, SetLink,
};
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    self as rtnl, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoVeth, LinkAttribute,
    LinkFlags, LinkHeader, LinkMessage,
};

use super::message::{ACKNOWLEDGE, CREATE, DUMP, EXCLUSIVE, REQUEST};
use super::subnet::Subnet;

/// An interface index, unique within a network namespace.
pub(crate) type InterfaceIndex = u32;

/// A MAC address.
pub(crate) type Mac = [u8; 6];

/// Loopback is the first interface of every namespace.
pub(crate) const LOOPBACK: InterfaceIndex = 1;

/// The name of a run's interface inside its namespace.
pub(crate) const CONTAINER_INTERFACE: &str = "eth0";

/// The flags of a request that fails if its object exists.
pub(super) const ADD: u16 = ACKNOWLEDGE | CREATE | EXCLUSIVE;

/// The size of `ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;

/// Encodes a request.
pub(super) fn request(flags: u16, message: RouteNetlinkMessage) -> Vec<u8> {
    let mut message = NetlinkMessage::from(message);
    message.header.flags = REQUEST | flags;
    let mut bytes = Vec::new();
    message
        .emit(&mut bytes)
        .expect("names and addresses fit in an attribute");
    bytes
}

/// Describes an interface. The index 0 stands for a new one, or for the one that has the name.
fn link(index: InterfaceIndex, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes = attributes;
    message
}

/// Like [`link`], and brings the interface up.
pub(super) fn link_up(index: InterfaceIndex, attributes: Vec<LinkAttribute>) -> LinkMessage {
    let mut message = link(index, attributes);
    message.header.flags = LinkFlags::Up;
    message.header.change_mask = LinkFlags::Up;
    message
}

/// The type of an interface, with the settings of that type.
pub(super) fn kind(kind: InfoKind, settings: InfoData) -> LinkAttribute {
    LinkAttribute::LinkInfo(vec![
        rtnl::LinkInfo::Kind(kind),
        rtnl::LinkInfo::Data(settings),
    ])
}

/// Creates a bridge and brings it up. Its MAC address identifies the agent that owns it.
pub(crate) fn create_bridge(name: &str, owner: Mac) -> Vec<u8> {
    let attributes = vec![
        LinkAttribute::IfName(name.to_owned()),
        LinkAttribute::Address(owner.to_vec()),
        LinkAttribute::LinkInfo(vec![rtnl::LinkInfo::Kind(InfoKind::Bridge)]),
    ];
    request(ADD, NewLink(link_up(0, attributes)))
}

/// Creates a veth pair with one end on a bridge and the other in a network namespace. `namespace`
/// is an open file descriptor of that namespace.
pub(crate) fn create_veth_pair(
    name: &str,
    bridge: InterfaceIndex,
    namespace: u32,
    inner: Mac,
    mtu: Option<u32>,
) -> Vec<u8> {
    let mut peer = vec![
        LinkAttribute::IfName(CONTAINER_INTERFACE.to_owned()),
        LinkAttribute::Address(inner.to_vec()),
        LinkAttribute::NetNsFd(namespace.cast_signed()),
    ];
    peer.extend(mtu.map(LinkAttribute::Mtu));
    let peer = InfoData::Veth(vec![InfoVeth::Peer(link(0, peer))]);

    let mut attributes = vec![
        LinkAttribute::IfName(name.to_owned()),
        LinkAttribute::Controller(bridge),
        kind(InfoKind::Veth, peer),
    ];
    attributes.extend(mtu.map(LinkAttribute::Mtu));
    request(ADD, NewLink(link_up(0, attributes)))
}

/// Passes a bridge's IPv4 traffic through netfilter, whatever `bridge-nf-call-iptables` is.
pub(crate) fn filter_bridged_traffic(index: InterfaceIndex) -> Vec<u8> {
    let settings = InfoData::Bridge(vec![InfoBridge::NfCallIpTables(true)]);
    let attributes = vec![kind(InfoKind::Bridge, settings)];
    request(ACKNOWLEDGE, NewLink(link(index, attributes)))
}

/// Enables hairpin mode on a bridge port. A run needs it to reach its own published port on hosts
/// where bridged traffic passes through netfilter.
pub(crate) fn enable_hairpin(index: InterfaceIndex) -> Vec<u8> {
    configure_port(index, InfoBridgePort::HairpinMode(true))
}

/// Lets a bridge port exchange frames only with the bridge's own interface.
pub(crate) fn isolate_port(index: InterfaceIndex) -> Vec<u8> {
    configure_port(index, InfoBridgePort::Isolated(true))
}

fn configure_port(index: InterfaceIndex, setting: InfoBridgePort) -> Vec<u8> {
    let mut port = link(index, vec![LinkAttribute::ProtoInfoBridge(vec![setting])]);
    port.header.interface_family = AddressFamily::Bridge;
    request(ACKNOWLEDGE, SetLink(port))
}

/// Sets an interface's alias, which `ip link` shows.
pub(crate) fn set_alias(index: InterfaceIndex, alias: &str) -> Vec<u8> {
    let alias = LinkAttribute::IfAlias(alias.to_owned());
    request(ACKNOWLEDGE, SetLink(link(index, vec![alias])))
}

/// Brings an interface up.
pub(crate) fn set_up(index: InterfaceIndex) -> Vec<u8> {
    request(ACKNOWLEDGE, SetLink(link_up(index, Vec::new())))
}

/// Makes an interface a port of a bridge, and brings it up.
pub(crate) fn set_master(index: InterfaceIndex, bridge: InterfaceIndex) -> Vec<u8> {
    let master = LinkAttribute::Controller(bridge);
    request(ACKNOWLEDGE, SetLink(link_up(index, vec![master])))
}

/// Requests all interfaces.
pub(crate) fn dump_links() -> Vec<u8> {
    request(DUMP, GetLink(LinkMessage::default()))
}

/// Requests an interface by name.
pub(crate) fn get_by_name(name: &str) -> Vec<u8> {
    let name = LinkAttribute::IfName(name.to_owned());
    request(ACKNOWLEDGE, GetLink(link(0, vec![name])))
}

/// Requests an interface by index.
pub(crate) fn get_by_index(index: InterfaceIndex) -> Vec<u8> {
    request(ACKNOWLEDGE, GetLink(link(index, Vec::new())))
}

/// Deletes an interface, and with it its veth peer.
pub(crate) fn delete(index: InterfaceIndex) -> Vec<u8> {
    request(ACKNOWLEDGE, DelLink(link(index, Vec::new())))
}

/// Assigns an address in a subnet to an interface.
pub(crate) fn add_address(index: InterfaceIndex, address: Ipv4Addr, subnet: Subnet) -> Vec<u8> {
    add_address_with_prefix(index, address, subnet.prefix())
}

/// Assigns an address to an interface.
pub(crate) fn add_address_with_prefix(
    index: InterfaceIndex,
    address: Ipv4Addr,
    prefix: u8,
) -> Vec<u8> {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    message.header.prefix_len = prefix;
    message.header.index = index;
    message.attributes = vec![
        AddressAttribute::Local(address.into()),
        AddressAttribute::Address(address.into()),
    ];
    request(ADD, NewAddress(message))
}

/// Requests all IPv4 addresses of the host.
pub(crate) fn dump_addresses() -> Vec<u8> {
    let mut message = AddressMessage::default();
    message.header.family = AddressFamily::Inet;
    request(DUMP, GetAddress(message))
}

/// An interface, as the kernel reports it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkInfo {
    pub(crate) index: InterfaceIndex,
    pub(crate) name: String,
    /// `None` for interfaces without an Ethernet address.
    pub(crate) mac: Option<Mac>,
    pub(crate) is_up: bool,
    pub(crate) mtu: Option<u32>,
    /// The bridge of which it is a port.
    pub(crate) master: Option<InterfaceIndex>,
}

/// Parses one response to a request for interfaces.
///
/// The attributes are parsed one by one. One that the library cannot read, of an unusual driver or
/// a newer kernel, would otherwise hide the whole interface.
pub(crate) fn read_link(body: &[u8]) -> Option<LinkInfo> {
    let header = LinkHeader::parse(body).ok()?;
    let mut link = LinkInfo {
        index: header.index,
        is_up: header.flags.contains(LinkFlags::Up),
        ..LinkInfo::default()
    };
    for attribute in NlasIterator::new(body.get(LINK_HEADER_BYTES..)?).ok()? {
        match LinkAttribute::parse_with_param(&attribute, header.interface_family) {
            Ok(LinkAttribute::IfName(name)) => link.name = name,
            Ok(LinkAttribute::Address(mac)) => link.mac = mac.try_into().ok(),
            Ok(LinkAttribute::Mtu(mtu)) => link.mtu = Some(mtu),
            Ok(LinkAttribute::Controller(bridge)) => link.master = Some(bridge),
            Ok(_) | Err(_) => {}
        }
    }
    Some(link)
}

/// An IPv4 address of the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HostAddress {
    pub(crate) address: Ipv4Addr,
    pub(crate) prefix: u8,
    pub(crate) index: InterfaceIndex,
}

impl HostAddress {
    /// Returns true if the other address is in this one's network.
    pub(crate) fn shares_link_with(&self, other: Ipv4Addr) -> bool {
        let shared_bits = (self.address.to_bits() ^ other.to_bits()).leading_zeros();
        self.index != LOOPBACK && shared_bits >= u32::from(self.prefix)
    }
}

/// Parses one response to [`dump_addresses`].
pub(crate) fn read_address(body: &[u8]) -> Option<HostAddress> {
    let message = AddressMessage::parse(body).ok()?;
    // On a point-to-point link, `Address` is that of the other end.
    let address = message.attributes.iter().find_map(|attribute| {
        let AddressAttribute::Local(IpAddr::V4(address)) = attribute else {
            return None;
        };
        Some(*address)
    })?;
    Some(HostAddress {
        address,
        prefix: message.header.prefix_len,
        index: message.header.index,
    })
}

/// Derives a run's MAC address from its IP address, so that ARP caches stay valid when the address
/// is reused.
pub(crate) fn mac_for(address: Ipv4Addr) -> Mac {
    let [a, b, c, d] = address.octets();
    // 0x02 marks a locally administered address.
    [0x02, 0, a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::attribute;

    #[test]
    fn an_unreadable_attribute_does_not_hide_an_interface() {
        const IFLA_TXQLEN: u16 = 13;
        let created = create_bridge("stoa0", [2, 0, 0, 0, 0, 1]);
        let body = [&created[16..], &attribute(IFLA_TXQLEN, &[1])[..]].concat();
        let expected = LinkInfo {
            name: "stoa0".to_owned(),
            mac: Some([2, 0, 0, 0, 0, 1]),
            is_up: true,
            ..LinkInfo::default()
        };
        assert_eq!(read_link(&body), Some(expected));
        assert_eq!(read_link(&body[..10]), None);
    }
}

//! Builds and parses rtnetlink messages for links, addresses and routes (`linux/rtnetlink.h`).

use std::net::Ipv4Addr;

use super::message::{
    ACKNOWLEDGE, CREATE, DUMP, EXCLUSIVE, attribute, find_attribute, find_string, message, nest,
    read_i32, string, u32_ne,
};
use super::subnet::Subnet;
use crate::uapi;

/// An interface index, unique within a network namespace.
pub(crate) type InterfaceIndex = u32;

/// A MAC address.
pub(crate) type Mac = [u8; 6];

/// Loopback is the first interface of every namespace.
pub(crate) const LOOPBACK: InterfaceIndex = 1;

/// The name of a run's interface inside its namespace.
pub(crate) const CONTAINER_INTERFACE: &str = "eth0";

pub(super) const NEW_LINK: u16 = 16;
const DELETE_LINK: u16 = 17;
const GET_LINK: u16 = 18;
const SET_LINK: u16 = 19;
const NEW_ADDRESS: u16 = 20;
const GET_ADDRESS: u16 = 22;
const NEW_ROUTE: u16 = 24;

const IPV4: u8 = 2;
const BRIDGE: u8 = 7;

/// Link attributes (`IFLA_*`).
pub(super) const ADDRESS: u16 = 1;
pub(super) const NAME: u16 = 3;
pub(super) const MTU: u16 = 4;
const MASTER: u16 = 10;
const PROTINFO: u16 = 12;
pub(super) const LINK_INFO: u16 = 18;
const ALIAS: u16 = 20;
const NAMESPACE: u16 = 28;

/// Builds an `ifinfomsg` header. With `up`, it sets `IFF_UP`.
pub(super) fn ifinfomsg(family: u8, index: InterfaceIndex, up: bool) -> Vec<u8> {
    let up = u32::from(up).to_ne_bytes();
    let index = index.to_ne_bytes();
    [[family, 0, 0, 0].as_slice(), &index, &up, &up].concat()
}

/// Creates a bridge and brings it up. Its MAC address identifies the agent that owns it.
pub(crate) fn create_bridge(name: &str, owner: Mac) -> Vec<u8> {
    let kind = nest(LINK_INFO, &[string(uapi::IFLA_INFO_KIND, "bridge")]);
    let attributes = [string(NAME, name), attribute(ADDRESS, &owner), kind];
    let flags = ACKNOWLEDGE | CREATE | EXCLUSIVE;
    message(NEW_LINK, flags, &ifinfomsg(0, 0, true), &attributes)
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
    let mtu = mtu.map(|mtu| u32_ne(MTU, mtu)).unwrap_or_default();
    let ends = [
        ifinfomsg(0, 0, false),
        string(NAME, CONTAINER_INTERFACE),
        attribute(ADDRESS, &inner),
        u32_ne(NAMESPACE, namespace),
        mtu.clone(),
    ];
    let kind = nest(
        LINK_INFO,
        &[
            string(uapi::IFLA_INFO_KIND, "veth"),
            nest(uapi::IFLA_INFO_DATA, &[nest(uapi::VETH_INFO_PEER, &ends)]),
        ],
    );
    let attributes = [string(NAME, name), u32_ne(MASTER, bridge), mtu, kind];
    let flags = ACKNOWLEDGE | CREATE | EXCLUSIVE;
    message(NEW_LINK, flags, &ifinfomsg(0, 0, true), &attributes)
}

/// Passes a bridge's IPv4 traffic through netfilter, whatever `bridge-nf-call-iptables` is.
pub(crate) fn filter_bridged_traffic(index: InterfaceIndex) -> Vec<u8> {
    const NF_CALL_IPTABLES: u16 = 36;
    let data = nest(uapi::IFLA_INFO_DATA, &[attribute(NF_CALL_IPTABLES, &[1])]);
    let info = nest(LINK_INFO, &[string(uapi::IFLA_INFO_KIND, "bridge"), data]);
    message(NEW_LINK, ACKNOWLEDGE, &ifinfomsg(0, index, false), &[info])
}

/// Enables hairpin mode on a bridge port. A run needs it to reach its own published port on hosts
/// where bridged traffic passes through netfilter.
pub(crate) fn enable_hairpin(index: InterfaceIndex) -> Vec<u8> {
    set_port_flag(index, uapi::IFLA_BRPORT_MODE)
}

/// Lets a bridge port exchange frames only with the bridge's own interface.
pub(crate) fn isolate_port(index: InterfaceIndex) -> Vec<u8> {
    set_port_flag(index, uapi::IFLA_BRPORT_ISOLATED)
}

fn set_port_flag(index: InterfaceIndex, flag: u16) -> Vec<u8> {
    let port = nest(PROTINFO, &[attribute(flag, &[1])]);
    message(
        SET_LINK,
        ACKNOWLEDGE,
        &ifinfomsg(BRIDGE, index, false),
        &[port],
    )
}

/// Sets an interface's alias, which `ip link` shows.
pub(crate) fn set_alias(index: InterfaceIndex, alias: &str) -> Vec<u8> {
    let alias = attribute(ALIAS, alias.as_bytes());
    message(SET_LINK, ACKNOWLEDGE, &ifinfomsg(0, index, false), &[alias])
}

/// Brings an interface up.
pub(crate) fn set_up(index: InterfaceIndex) -> Vec<u8> {
    message(SET_LINK, ACKNOWLEDGE, &ifinfomsg(0, index, true), &[])
}

/// Makes an interface a port of a bridge, and brings it up.
pub(crate) fn set_master(index: InterfaceIndex, bridge: InterfaceIndex) -> Vec<u8> {
    let master = u32_ne(MASTER, bridge);
    message(SET_LINK, ACKNOWLEDGE, &ifinfomsg(0, index, true), &[master])
}

/// Requests all interfaces.
pub(crate) fn dump_links() -> Vec<u8> {
    message(GET_LINK, DUMP, &ifinfomsg(0, 0, false), &[])
}

/// Requests an interface by name.
pub(crate) fn get_by_name(name: &str) -> Vec<u8> {
    message(
        GET_LINK,
        ACKNOWLEDGE,
        &ifinfomsg(0, 0, false),
        &[string(NAME, name)],
    )
}

/// Requests an interface by index.
pub(crate) fn get_by_index(index: InterfaceIndex) -> Vec<u8> {
    message(GET_LINK, ACKNOWLEDGE, &ifinfomsg(0, index, false), &[])
}

/// Deletes an interface, and with it its veth peer.
pub(crate) fn delete(index: InterfaceIndex) -> Vec<u8> {
    message(DELETE_LINK, ACKNOWLEDGE, &ifinfomsg(0, index, false), &[])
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
    let fixed = [[IPV4, prefix, 0, 0], index.to_ne_bytes()].concat();
    let octets = address.octets();
    let attributes = [
        attribute(uapi::IFA_LOCAL, &octets),
        attribute(uapi::IFA_ADDRESS, &octets),
    ];
    let flags = ACKNOWLEDGE | CREATE | EXCLUSIVE;
    message(NEW_ADDRESS, flags, &fixed, &attributes)
}

/// Adds a route through a gateway: the default route, or that to a range of loopback addresses.
pub(crate) fn add_route_via(
    index: InterfaceIndex,
    range: Option<Subnet>,
    gateway: Ipv4Addr,
) -> Vec<u8> {
    // The kernel looks for loopback addresses in the local table, before the main one.
    let (table, prefix) = range.map_or((uapi::RT_TABLE_MAIN, 0), |range| {
        (uapi::RT_TABLE_LOCAL, range.prefix())
    });
    let fixed = [
        [IPV4, prefix, 0, 0],
        [
            table,
            uapi::RTPROT_STATIC,
            uapi::RT_SCOPE_UNIVERSE,
            uapi::RTN_UNICAST,
        ],
        [0; 4],
    ]
    .concat();
    let to = range.map(|range| attribute(uapi::RTA_DST, &range.network().octets()));
    let attributes = [
        to.unwrap_or_default(),
        attribute(uapi::RTA_GATEWAY, &gateway.octets()),
        u32_ne(uapi::RTA_OIF, index),
    ];
    message(
        NEW_ROUTE,
        ACKNOWLEDGE | CREATE | EXCLUSIVE,
        &fixed,
        &attributes,
    )
}

/// Adds a route to one address on the interface's link.
pub(crate) fn add_neighbour_route(index: InterfaceIndex, address: Ipv4Addr) -> Vec<u8> {
    // The main table, `RTPROT_STATIC`, link scope, unicast.
    let fixed = [
        [IPV4, 32, 0, 0],
        [
            uapi::RT_TABLE_MAIN,
            uapi::RTPROT_STATIC,
            uapi::RT_SCOPE_LINK,
            uapi::RTN_UNICAST,
        ],
        [0; 4],
    ]
    .concat();
    let attributes = [
        attribute(uapi::RTA_DST, &address.octets()),
        u32_ne(uapi::RTA_OIF, index),
    ];
    message(
        NEW_ROUTE,
        ACKNOWLEDGE | CREATE | EXCLUSIVE,
        &fixed,
        &attributes,
    )
}

/// Adds the route that the kernel creates together with the gateway's address.
pub(crate) fn add_subnet_route(index: InterfaceIndex, subnet: Subnet) -> Vec<u8> {
    // The main table, `RTPROT_KERNEL`, link scope, unicast.
    let fixed = [
        [IPV4, subnet.prefix(), 0, 0],
        [
            uapi::RT_TABLE_MAIN,
            uapi::RTPROT_KERNEL,
            uapi::RT_SCOPE_LINK,
            uapi::RTN_UNICAST,
        ],
        [0; 4],
    ]
    .concat();
    let attributes = [
        attribute(uapi::RTA_DST, &subnet.network().octets()),
        u32_ne(uapi::RTA_OIF, index),
        attribute(uapi::RTA_PREFSRC, &subnet.gateway().octets()),
    ];
    let flags = ACKNOWLEDGE | CREATE | EXCLUSIVE;
    message(NEW_ROUTE, flags, &fixed, &attributes)
}

/// Requests all IPv4 addresses of the host.
pub(crate) fn dump_addresses() -> Vec<u8> {
    message(GET_ADDRESS, DUMP, &[IPV4, 0, 0, 0, 0, 0, 0, 0], &[])
}

/// An interface, as the kernel reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkInfo {
    pub(crate) index: InterfaceIndex,
    /// `None` for interfaces without an Ethernet address.
    pub(crate) mac: Option<Mac>,
    pub(crate) is_up: bool,
    /// The bridge of which it is a port.
    pub(crate) master: Option<InterfaceIndex>,
}

/// Parses the response to [`get_by_name`].
pub(crate) fn read_link(body: &[u8]) -> Option<LinkInfo> {
    let index = u32::try_from(read_i32(body, 4)?).ok()?;
    let mac = find_attribute(body.get(16..)?, ADDRESS).and_then(|mac| mac.try_into().ok());
    let master = find_attribute(body.get(16..)?, MASTER).and_then(|value| read_i32(value, 0));
    Some(LinkInfo {
        index,
        mac,
        is_up: read_i32(body, 8)? & 1 != 0,
        master: master.map(i32::cast_unsigned),
    })
}

/// Returns the name in one response to [`dump_links`].
pub(crate) fn read_name(body: &[u8]) -> Option<&str> {
    find_string(body.get(16..)?, NAME)
}

/// Returns the MTU in the response to [`get_by_index`].
pub(crate) fn read_mtu(body: &[u8]) -> Option<u32> {
    u32::try_from(read_i32(find_attribute(body.get(16..)?, MTU)?, 0)?).ok()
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
    let attributes = body.get(8..)?;
    let octets: [u8; 4] = find_attribute(attributes, uapi::IFA_LOCAL)
        .or_else(|| find_attribute(attributes, uapi::IFA_ADDRESS))?
        .try_into()
        .ok()?;
    Some(HostAddress {
        address: octets.into(),
        prefix: *body.get(1)?,
        index: u32::try_from(read_i32(body, 4)?).ok()?,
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
#[cfg(target_endian = "little")]
mod tests {
    use std::fmt::Write;

    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    }

    /// The expected bytes come from messages that a kernel accepted.
    #[test]
    fn messages_match_bytes_that_a_kernel_accepted() {
        let address = Ipv4Addr::new(10, 209, 0, 2);
        let block: Subnet = "10.209.0.0/21".parse().unwrap();
        let table = [
            (
                create_bridge("stoa0", [2, 1, 2, 3, 4, 5]),
                "48000000100005060000000000000000000000000000000001000000010000000a00030073746f61300000000a\
                 0001000201020304050000100012800b0001006272696467650000",
            ),
            (
                create_veth_pair("stoa0-0002", 3, 9, mac_for(address), None),
                "80000000100005060000000000000000000000000000000001000000010000000f00030073746f61302d303030\
                 32000008000a0003000000480012800900010076657468000000003800028034000180000000000000000000000000\
                 000000000900030065746830000000000a00010002000ad10002000008001c0009000000",
            ),
            (
                add_address(2, address, block),
                "280000001400050600000000000000000215000002000000080002000ad10002080001000ad10002",
            ),
            (
                add_route_via(2, None, block.gateway()),
                "2c00000018000506000000000000000002000000fe04000100000000080005000ad100010800040002000000",
            ),
        ];
        for (message, wanted) in table {
            assert_eq!(hex(&message), wanted);
        }
    }

    #[test]
    fn responses_are_parsed() {
        let link = [
            ifinfomsg(0, 7, true),
            attribute(ADDRESS, &[2, 0, 0, 0, 0, 1]),
        ]
        .concat();
        let found = LinkInfo {
            index: 7,
            mac: Some([2, 0, 0, 0, 0, 1]),
            is_up: true,
            master: None,
        };
        assert_eq!(read_link(&link), Some(found));
        assert_eq!(read_link(&link[..10]), None);
        let fixed = [IPV4, 8, 0, 0, 1, 0, 0, 0].to_vec();
        let address = [fixed, attribute(1, &[127, 0, 0, 1])].concat();
        let found = read_address(&address).map(|at| (at.address, at.prefix, at.index));
        assert_eq!(found, Some((Ipv4Addr::LOCALHOST, 8, LOOPBACK)));
        assert_eq!(read_address(&address[..9]), None);
    }
}

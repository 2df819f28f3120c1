//! The nftables table of a bridge: DNAT for published ports, and masquerading for outbound traffic.
//!
//! This is the table as `nft list ruleset` prints it. Ports are elements of two maps, so adding one
//! takes constant time.
//!
//! ```text
//! table ip stoa0 {
//!   map ports     { type inet_proto . inet_service : ipv4_addr . inet_service }
//!   map addresses { type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service }
//!   chain guard { type filter hook prerouting priority raw; policy accept;
//!     iifname "stoa0" ip daddr 127.0.0.0/8 drop }
//!   chain forward { type filter hook forward priority filter; policy accept;
//!     oifname "stoa0" iifname != "stoa0" ct state ! established,related ct status ! dnat drop }
//!   chain prerouting { type nat hook prerouting priority dstnat; policy accept;
//!     ip daddr 127.0.0.0/8 accept
//!     dnat ip to ip daddr . meta l4proto . th dport map @addresses
//!     fib daddr type local dnat ip to meta l4proto . th dport map @ports }
//!   chain output { type nat hook output priority -100; policy accept; (the last two rules again) }
//!   chain postrouting { type nat hook postrouting priority srcnat; policy accept;
//!     ip saddr 10.209.0.0/21 oifname != "stoa0" masquerade
//!     oifname "stoa0" ip saddr 127.0.0.0/8 masquerade
//!     oifname "stoa0" ct status dnat ip saddr 10.209.0.0/21 masquerade }
//! }
//! ```
//!
//! `guard` blocks runs from services on the host's loopback, which the bridge would otherwise
//! route. `forward` blocks other hosts from unpublished ports. The first rule of `prerouting`
//! blocks them from ports published only on 127.0.0.1: local packets to that address pass through
//! `output`, and the kernel drops external ones unless a DNAT rule rewrites them first.

mod expressions;

use std::net::Ipv4Addr;

use super::message::{ACKNOWLEDGE, APPEND, CREATE, message, nest, string, u32_be};
use super::port::{PortProtocol, PublishedPort};
use super::subnet::Subnet;

/// The high byte of the message type is the nftables subsystem, 10.
const SUBSYS_NFTABLES: u16 = 10 << 8;
const NEW_TABLE: u16 = 0;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const NEW_RULE: u16 = 6;
const NEW_MAP: u16 = 9;
const NEW_ELEMENTS: u16 = 12;
const DELETE_ELEMENTS: u16 = 14;

/// Batch delimiters. The messages between them are applied atomically.
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// Maximum map elements per message. The attribute length has 16 bits, and an element takes about
/// 50 bytes.
const ELEMENTS_MAX: usize = 500;

/// The map of ports published on all host addresses.
const PORTS: &str = "ports";
/// The map of ports published on a single address.
const ADDRESSES: &str = "addresses";

/// A port forwarding entry: a host port and its DNAT target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DnatEntry {
    protocol: PortProtocol,
    address: Option<Ipv4Addr>,
    port: u16,
    to: (Ipv4Addr, u16),
}

impl DnatEntry {
    /// Forwards a published port to the run at this address.
    pub(crate) const fn to_run(port: &PublishedPort, run: Ipv4Addr) -> Self {
        Self {
            protocol: port.protocol,
            address: port.address,
            port: port.outside,
            to: (run, port.inside),
        }
    }

    /// Forwards a port at the bridge's address to the same port on the host's loopback.
    pub(crate) const fn to_loopback(gateway: Ipv4Addr, port: u16) -> Self {
        Self {
            protocol: PortProtocol::Tcp,
            address: Some(gateway),
            port,
            to: (Ipv4Addr::LOCALHOST, port),
        }
    }

    const fn map(&self) -> &'static str {
        match self.address {
            Some(_) => ADDRESSES,
            None => PORTS,
        }
    }

    /// Encodes the map key: the concatenated fields, each padded to four bytes.
    fn key(&self) -> Vec<u8> {
        let address = self.address.map(|address| address.octets());
        let protocol = [self.protocol.number(), 0, 0, 0];
        let fields = address
            .into_iter()
            .chain([protocol, padded_port(self.port)]);
        fields.flatten().collect()
    }

    fn target(&self) -> Vec<u8> {
        let (address, port) = self.to;
        [address.octets(), padded_port(port)].concat()
    }

    fn element(&self, with_target: bool) -> Vec<u8> {
        let mut parts = vec![expressions::value(1, &self.key())];
        if with_target {
            parts.push(expressions::value(2, &self.target()));
        }
        nest(1, &parts)
    }
}

fn padded_port(port: u16) -> [u8; 4] {
    let [high, low] = port.to_be_bytes();
    [high, low, 0, 0]
}

/// Builds a batch that atomically creates or replaces the table of a bridge.
pub(crate) fn replace_table(bridge: &str, subnet: Subnet, forwards: &[DnatEntry]) -> Vec<u8> {
    let table = || string(1, bridge);
    let mut messages = vec![
        // Create the table first, because deleting a missing table fails.
        nft_message(NEW_TABLE, CREATE, &[table()]),
        nft_message(DELETE_TABLE, 0, &[table()]),
        nft_message(NEW_TABLE, CREATE, &[table()]),
        map(bridge, PORTS, 1, &[PROTOCOL, SERVICE]),
        map(bridge, ADDRESSES, 2, &[ADDRESS, PROTOCOL, SERVICE]),
    ];
    for chain in CHAINS {
        messages.push(chain.message(bridge));
        let rules = (chain.rules)(bridge, subnet);
        messages.extend(rules.iter().map(|rule| {
            let parts = [table(), string(2, chain.name), nest(4, rule)];
            nft_message(NEW_RULE, CREATE | APPEND, &parts)
        }));
    }
    messages.extend(elements(NEW_ELEMENTS, bridge, forwards));
    batch(bridge, &messages)
}

/// Builds a batch that publishes ports. It fails as a whole if a port is already forwarded
/// elsewhere or the table is missing.
pub(crate) fn publish_ports(bridge: &str, forwards: &[DnatEntry]) -> Vec<u8> {
    batch(bridge, &elements(NEW_ELEMENTS, bridge, forwards))
}

/// Builds a batch that unpublishes ports. It fails as a whole if a port is not published.
pub(crate) fn unpublish_ports(bridge: &str, forwards: &[DnatEntry]) -> Vec<u8> {
    batch(bridge, &elements(DELETE_ELEMENTS, bridge, forwards))
}

/// Builds a batch that deletes the table if it exists.
pub(crate) fn delete_table(bridge: &str) -> Vec<u8> {
    let table = [string(1, bridge)];
    let messages = [
        batch_delimiter(BATCH_BEGIN),
        nft_message(NEW_TABLE, CREATE, &table),
        nft_message(DELETE_TABLE, ACKNOWLEDGE, &table),
        batch_delimiter(BATCH_END),
    ];
    messages.concat()
}

/// Wraps messages in an atomic batch. A no-op message is appended, and its acknowledgement signals
/// that the batch is complete.
fn batch(bridge: &str, messages: &[Vec<u8>]) -> Vec<u8> {
    let last = nft_message(NEW_TABLE, CREATE | ACKNOWLEDGE, &[string(1, bridge)]);
    [
        batch_delimiter(BATCH_BEGIN),
        messages.concat(),
        last,
        batch_delimiter(BATCH_END),
    ]
    .concat()
}

fn batch_delimiter(kind: u16) -> Vec<u8> {
    message(kind, 0, &[0, 0, 0, 10], &[])
}

/// Builds an nftables message for the IPv4 family.
fn nft_message(kind: u16, flags: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    message(SUBSYS_NFTABLES | kind, flags, &[2, 0, 0, 0], attributes)
}

/// The data type IDs that `nft` uses to print fields.
const ADDRESS: u32 = 7;
const PROTOCOL: u32 = 12;
const SERVICE: u32 = 13;

fn map(bridge: &str, name: &str, id: u32, key: &[u32]) -> Vec<u8> {
    /// `NFT_SET_MAP`: each element has a value.
    const SET_MAP: u32 = 8;
    let kind = |fields: &[u32]| {
        fields
            .iter()
            .fold(0_u32, |kind, field| (kind << 6) | *field)
    };
    let length: u32 = key.iter().map(|_field| 4_u32).sum();
    let parts = [
        string(1, bridge),
        string(2, name),
        u32_be(3, SET_MAP),
        u32_be(4, kind(key)),
        u32_be(5, length),
        u32_be(6, kind(&[ADDRESS, SERVICE])),
        u32_be(7, 8),
        u32_be(10, id),
    ];
    nft_message(NEW_MAP, CREATE, &parts)
}

fn elements(kind: u16, bridge: &str, forwards: &[DnatEntry]) -> Vec<Vec<u8>> {
    let with_target = kind == NEW_ELEMENTS;
    let flags = if with_target { CREATE } else { 0 };
    let mut messages = Vec::new();
    for map in [PORTS, ADDRESSES] {
        let of_map = forwards.iter().filter(|forward| forward.map() == map);
        let elements: Vec<_> = of_map.map(|one| one.element(with_target)).collect();
        messages.extend(elements.chunks(ELEMENTS_MAX).map(|elements| {
            let parts = [string(1, bridge), string(2, map), nest(3, elements)];
            nft_message(kind, flags, &parts)
        }));
    }
    messages
}

/// The expressions of one rule.
type NftRule = Vec<Vec<u8>>;

/// A base chain: a netfilter hook and its rules.
struct NftChain {
    name: &'static str,
    kind: &'static str,
    hook: u32,
    priority: i32,
    rules: fn(&str, Subnet) -> Vec<NftRule>,
}

const CHAINS: [NftChain; 5] = [
    NftChain {
        name: "guard",
        kind: "filter",
        hook: 0,
        priority: -300,
        rules: guard_rules,
    },
    NftChain {
        name: "forward",
        kind: "filter",
        hook: 2,
        priority: 0,
        rules: forward_rules,
    },
    NftChain {
        name: "prerouting",
        kind: "nat",
        hook: 0,
        priority: -100,
        rules: prerouting_rules,
    },
    NftChain {
        name: "output",
        kind: "nat",
        hook: 3,
        priority: -100,
        rules: dnat_rules,
    },
    NftChain {
        name: "postrouting",
        kind: "nat",
        hook: 4,
        priority: 100,
        rules: postrouting_rules,
    },
];

impl NftChain {
    fn message(&self, bridge: &str) -> Vec<u8> {
        /// The chain's default policy.
        const ACCEPT: u32 = 1;
        let hook = [
            u32_be(1, self.hook),
            u32_be(2, self.priority.cast_unsigned()),
        ];
        let parts = [
            string(1, bridge),
            string(3, self.name),
            nest(4, &hook),
            u32_be(5, ACCEPT),
            string(7, self.kind),
        ];
        nft_message(NEW_CHAIN, CREATE, &parts)
    }
}

fn guard_rules(bridge: &str, _subnet: Subnet) -> Vec<NftRule> {
    let parts = [
        expressions::iifname(bridge, true),
        expressions::daddr_loopback(),
        expressions::drop(),
    ];
    vec![parts.concat()]
}

fn forward_rules(bridge: &str, _subnet: Subnet) -> Vec<NftRule> {
    let parts = [
        expressions::oifname(bridge, true),
        expressions::iifname(bridge, false),
        expressions::ct_not_established(),
        expressions::ct_not_dnat(),
        expressions::drop(),
    ];
    vec![parts.concat()]
}

fn prerouting_rules(bridge: &str, subnet: Subnet) -> Vec<NftRule> {
    let to_loopback = [expressions::daddr_loopback(), expressions::accept()].concat();
    [vec![to_loopback], dnat_rules(bridge, subnet)].concat()
}

fn dnat_rules(_bridge: &str, _subnet: Subnet) -> Vec<NftRule> {
    let by_address = expressions::dnat_by_address(ADDRESSES);
    let by_port = [expressions::daddr_local(), expressions::dnat_by_port(PORTS)].concat();
    vec![by_address, by_port]
}

fn postrouting_rules(bridge: &str, subnet: Subnet) -> Vec<NftRule> {
    let to_others = [
        expressions::saddr_in(subnet),
        expressions::oifname(bridge, false),
        expressions::masquerade(),
    ];
    let from_loopback = [
        expressions::oifname(bridge, true),
        expressions::saddr_loopback(),
        expressions::masquerade(),
    ];
    // Masquerade run-to-run traffic through a published port. Otherwise the reply would bypass NAT,
    // and the client would not recognise it.
    let from_runs = [
        expressions::oifname(bridge, true),
        expressions::ct_dnat(),
        expressions::saddr_in(subnet),
        expressions::masquerade(),
    ];
    vec![
        to_others.concat(),
        from_loopback.concat(),
        from_runs.concat(),
    ]
}

#[cfg(test)]
#[cfg(target_endian = "little")]
mod tests {
    use sha2::{Digest, Sha256};

    use super::*;

    const GOLDEN: [u8; 8] = [0xf2, 0x6a, 0x87, 0x73, 0x55, 0x98, 0x6b, 0xff];

    fn forwards() -> Vec<DnatEntry> {
        let run = Ipv4Addr::new(10, 209, 0, 2);
        let published = |protocol, outside, inside| PublishedPort {
            protocol,
            address: None,
            outside,
            inside,
        };
        vec![
            DnatEntry::to_run(&published(PortProtocol::Tcp, 8080, 80), run),
            DnatEntry::to_run(&published(PortProtocol::Udp, 5353, 53), run),
            DnatEntry::to_loopback(Ipv4Addr::new(10, 209, 0, 1), 7777),
        ]
    }

    /// A kernel accepted the table that has this digest, and `nft` printed that table as shown in
    /// the module comment. After changing the table, run `agent/tests/agent/network.rs` before you
    /// update the digest.
    #[test]
    fn the_table_matches_the_golden_digest() {
        let block = "10.209.0.0/21".parse().unwrap();
        let digest = Sha256::digest(replace_table("stoa0", block, &forwards()));
        let start: Vec<u8> = digest.iter().copied().take(8).collect();
        assert_eq!(start, GOLDEN);
    }

    #[test]
    fn many_ports_are_split_across_messages() {
        let many = |count: u16| {
            let mut one = forwards()[0];
            let ports = (1..=count).map(|port| {
                one.port = port;
                one
            });
            elements(NEW_ELEMENTS, "stoa0", &ports.collect::<Vec<_>>())
        };
        let counts = [0, 1, 500, 501, 60_000].map(|count| many(count).len());
        assert_eq!(counts, [0, 1, 1, 2, 120]);
        let longest = many(500)[0].len();
        assert!(longest < usize::from(u16::MAX), "{longest}");
    }
}

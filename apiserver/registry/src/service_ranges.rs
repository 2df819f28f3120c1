//! The ranges from which Services get their cluster IPs and node ports. They are stored in the
//! cluster, so that all replicas allocate from the same ones.

use std::fmt;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The namespace and the name of the Service through which Pods reach the API.
pub const API_SERVICE: (&str, &str) = ("default", "kubernetes");

/// The namespace and the name of the Service at whose address every agent serves DNS.
pub const DNS_SERVICE: (&str, &str) = ("kube-system", "kube-dns");

/// The Services that the servers maintain, each with the offset of its address in the range.
pub const SYSTEM_SERVICES: [((&str, &str), u32); 2] = [(API_SERVICE, 1), (DNS_SERVICE, 10)];

/// The shortest prefix bounds the search for a free address. The longest still has a tenth address.
const PREFIX_LENGTHS: RangeInclusive<u8> = 12..=28;

/// An IPv4 network for cluster IPs, such as `10.96.0.0/16`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterIpRange {
    network: u32,
    prefix_length: u8,
}

/// A range of node ports, such as `30000-32767`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct NodePortRange {
    first: u16,
    last: u16,
}

/// The ranges that a server was started with. `None` accepts what the cluster has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceRangeFlags {
    /// Counts only in a cluster that has no range yet, because clients keep cluster IPs.
    pub cidr: Option<ClusterIpRange>,
    /// Lets `cidr` replace the cluster's range. No agent may be running: each reads the range once.
    pub replaces_cidr: bool,
    /// Replaces the cluster's range when this server becomes the leader.
    pub node_ports: Option<NodePortRange>,
}

/// The cluster's ranges, as they are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ServiceRanges {
    /// The range of cluster IPs.
    pub cidr: ClusterIpRange,
    /// The range of node ports.
    pub node_ports: NodePortRange,
}

impl ServiceRanges {
    /// Returns the ranges that a view of the store has.
    pub fn stored(view: &stoa_store::StoreView) -> Option<Self> {
        stoa_objects::object::decode_as(&view.get(&stoa_objects::keys::service_ranges())?.value)
    }
}

impl ServiceRangeFlags {
    /// Returns the ranges that a leader with these flags stores.
    pub fn applied_to(self, stored: Option<ServiceRanges>) -> ServiceRanges {
        let stored_cidr = stored.map(|stored| stored.cidr);
        let cidr = if self.replaces_cidr {
            self.cidr.or(stored_cidr)
        } else {
            stored_cidr.or(self.cidr)
        };
        let node_ports = self.node_ports.or(stored.map(|stored| stored.node_ports));
        ServiceRanges {
            cidr: cidr.unwrap_or_default(),
            node_ports: node_ports.unwrap_or_default(),
        }
    }
}

impl ClusterIpRange {
    /// The addresses as numbers, without the network's own and its broadcast address.
    pub(crate) fn usable(self) -> RangeInclusive<u32> {
        self.network + 1..=self.network + (self.size() - 2)
    }

    /// How many of the lowest addresses are assigned last, so that users can choose among them.
    pub(crate) fn static_count(self) -> u32 {
        (self.size() / 16).clamp(16, 256)
    }

    /// Returns the address of a Service that the servers maintain.
    pub fn system_address(self, service: (&str, &str)) -> Option<Ipv4Addr> {
        let (_, offset) = SYSTEM_SERVICES.iter().find(|(own, _)| *own == service)?;
        Some(Ipv4Addr::from(self.network + offset))
    }

    /// The first address and the length of the prefix.
    pub fn parts(self) -> (Ipv4Addr, u8) {
        (self.network.into(), self.prefix_length)
    }

    fn size(self) -> u32 {
        1 << (32 - self.prefix_length)
    }
}

impl NodePortRange {
    /// The ports.
    pub(crate) fn usable(self) -> RangeInclusive<u32> {
        self.first.into()..=self.last.into()
    }

    /// How many of the lowest ports are assigned last, so that users can choose among them.
    pub(crate) fn static_count(self) -> u32 {
        ((u32::from(self.last - self.first) + 1) / 32).clamp(16, 128)
    }
}

impl Default for ClusterIpRange {
    fn default() -> Self {
        Self {
            network: Ipv4Addr::new(10, 96, 0, 0).into(),
            prefix_length: 16,
        }
    }
}

impl Default for NodePortRange {
    fn default() -> Self {
        Self {
            first: 30_000,
            last: 32_767,
        }
    }
}

impl FromStr for ClusterIpRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/').and_then(|(address, length)| {
            Some((
                address.parse::<Ipv4Addr>().ok()?,
                length.parse::<u8>().ok()?,
            ))
        });
        let (address, prefix_length) = parts.ok_or("must be an IPv4 range such as 10.96.0.0/16")?;
        if !PREFIX_LENGTHS.contains(&prefix_length) {
            let (shortest, longest) = PREFIX_LENGTHS.into_inner();
            return Err(format!("the prefix must be /{shortest} to /{longest}"));
        }
        let network = u32::from(address) & (u32::MAX << (32 - prefix_length));
        let range = Self {
            network,
            prefix_length,
        };
        if network != u32::from(address) {
            return Err(format!(
                "{address} is not the start of a range; write {range}"
            ));
        }
        if !(1..224).contains(&address.octets()[0]) || address.is_link_local() {
            return Err("must be a range of unicast addresses that are not link-local".to_owned());
        }
        Ok(range)
    }
}

impl FromStr for NodePortRange {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ends = text.split_once('-');
        match ends.and_then(|(first, last)| first.parse().ok().zip(last.parse().ok())) {
            Some((first, last)) if 0 < first && first <= last => Ok(Self { first, last }),
            _ => Err("must be FIRST-LAST, between 1 and 65535, such as 30000-32767".to_owned()),
        }
    }
}

impl fmt::Display for ClusterIpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", Ipv4Addr::from(self.network), self.prefix_length)
    }
}

impl fmt::Display for NodePortRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

impl TryFrom<String> for ClusterIpRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl TryFrom<String> for NodePortRange {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<ClusterIpRange> for String {
    fn from(range: ClusterIpRange) -> Self {
        range.to_string()
    }
}

impl From<NodePortRange> for String {
    fn from(range: NodePortRange) -> Self {
        range.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_parsed_or_rejected_with_a_reason() {
        for (text, expected) in [
            ("10.96.0.0/12", "10.96.0.0/12"),
            ("127.7.0.0/28", "127.7.0.0/28"),
            ("10.96.0.1/16", "write 10.96.0.0/16"),
            ("10.96.0.0/29", "/12 to /28"),
            ("0.0.0.0/0", "/12 to /28"),
            ("255.255.0.0/16", "unicast"),
            ("169.254.0.0/16", "link-local"),
            ("fd00::/112", "IPv4"),
        ] {
            let found = text.parse::<ClusterIpRange>();
            let found = found.map_or_else(|problem| problem, String::from);
            assert!(found.contains(expected), "{text}: {found}");
        }
        assert_eq!(
            "1-65535".parse::<NodePortRange>().unwrap().static_count(),
            128
        );
        for wrong in ["", "7", "0-9", "9-8", "1-65536"] {
            assert!(wrong.parse::<NodePortRange>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_flag_changes_the_node_ports_but_not_the_addresses() {
        let flags = ServiceRangeFlags {
            cidr: "10.0.0.0/24".parse().ok(),
            replaces_cidr: false,
            node_ports: "8000-9000".parse().ok(),
        };
        let first = flags.applied_to(None);
        assert_eq!(Some(first.cidr), flags.cidr);
        assert_eq!(ServiceRangeFlags::default().applied_to(Some(first)), first);
        let later = flags.applied_to(Some(ServiceRanges::default()));
        assert_eq!(later.cidr, ClusterIpRange::default());
        assert_eq!(Some(later.node_ports), flags.node_ports);
    }
}

//! IPv4 subnets and address ranges.

use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

/// An IPv4 network such as `10.209.0.0/16`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet(Ipv4Net);

/// The longest prefix allowed. A subnet of this size has addresses for the bridge and one run.
const PREFIX_MAX: u8 = 30;

/// The default subnet is a range that Docker, Podman, Kubernetes and their common network plugins
/// do not use.
impl Default for Subnet {
    fn default() -> Self {
        Self(Ipv4Net::new_assert(Ipv4Addr::new(10, 209, 0, 0), 16))
    }
}

/// The error for an invalid subnet string.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid subnet; use an IPv4 network with a prefix of 8 to 30 bits, such as \
     10.209.0.0/16"
)]
pub struct InvalidSubnet(String);

impl FromStr for Subnet {
    type Err = InvalidSubnet;

    fn from_str(text: &str) -> Result<Self, InvalidSubnet> {
        let fits = |net: &Ipv4Net| (8..=PREFIX_MAX).contains(&net.prefix_len());
        let parsed = parse_cidr(text).filter(|net| fits(net) && net.addr() == net.network());
        parsed
            .map(Self)
            .ok_or_else(|| InvalidSubnet(text.to_owned()))
    }
}

impl TryFrom<String> for Subnet {
    type Error = InvalidSubnet;

    fn try_from(text: String) -> Result<Self, InvalidSubnet> {
        text.parse()
    }
}

impl From<Subnet> for String {
    fn from(subnet: Subnet) -> Self {
        subnet.to_string()
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl Subnet {
    /// Returns the network address.
    #[must_use]
    pub const fn network(self) -> Ipv4Addr {
        self.0.addr()
    }

    /// Returns the prefix length.
    #[must_use]
    pub const fn prefix(self) -> u8 {
        self.0.prefix_len()
    }

    /// Returns the netmask.
    #[must_use]
    pub fn mask(self) -> Ipv4Addr {
        self.0.netmask()
    }

    /// The address of the bridge.
    #[must_use]
    pub fn gateway(self) -> Ipv4Addr {
        self.address_at(1)
    }

    /// Returns the address at this offset.
    #[must_use]
    pub fn address_at(self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network().to_bits().saturating_add(offset))
    }

    /// Returns the offset of an address within the subnet.
    #[must_use]
    pub fn offset(self, address: Ipv4Addr) -> Option<u32> {
        let is_inside = self.0.contains(&address);
        is_inside.then(|| address.to_bits() - self.network().to_bits())
    }

    /// Whether the subnet overlaps the given network. `address` may be any address in that network.
    #[must_use]
    pub fn overlaps(self, address: Ipv4Addr, prefix: u8) -> bool {
        Ipv4Net::new_assert(address, self.prefix().min(prefix)).contains(&self.network())
    }

    /// Returns the number of blocks with this prefix length in the subnet.
    #[must_use]
    pub fn block_count(self, prefix: u8) -> u32 {
        if (self.prefix()..=PREFIX_MAX).contains(&prefix) {
            1 << (prefix - self.prefix())
        } else {
            0
        }
    }

    /// Returns one of the blocks with this prefix length.
    #[must_use]
    pub fn block(self, prefix: u8, index: u32) -> Option<Self> {
        (index < self.block_count(prefix)).then(|| {
            let network = self.address_at(index << (32 - prefix));
            Self(Ipv4Net::new_assert(network, prefix))
        })
    }

    /// Whether `block` is one of the blocks with this prefix length.
    #[must_use]
    pub fn has_block(self, prefix: u8, block: Self) -> bool {
        block.prefix() == prefix && self.0.contains(&block.0)
    }
}

/// The parser of `ipnet` would reject prefixes such as `016`, which stored objects may have.
fn parse_cidr(text: &str) -> Option<Ipv4Net> {
    let (address, prefix) = text.split_once('/')?;
    Ipv4Net::new(address.parse().ok()?, prefix.parse().ok()?).ok()
}

/// Consecutive IPv4 addresses. As text: `10.0.0.1` or `10.0.0.1-10.0.0.9`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ipv4Range {
    /// The first address.
    pub first: Ipv4Addr,
    /// The last address, inclusive.
    pub last: Ipv4Addr,
}

impl Ipv4Range {
    /// Parses an address, a range or a CIDR of any length. Returns `None` for IPv6.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(net) = parse_cidr(text) {
            let first = net.network();
            let last = net.broadcast();
            return Some(Self { first, last });
        }
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        let first = first.parse().ok()?;
        let last = last.parse().ok()?;
        (first <= last).then_some(Self { first, last })
    }

    const fn from_bits(first: u32, last: u32) -> Self {
        Self {
            first: Ipv4Addr::from_bits(first),
            last: Ipv4Addr::from_bits(last),
        }
    }

    /// Returns the IPv4 addresses of an `ipBlock`: `cidr` without the exceptions.
    #[must_use]
    pub fn of_ip_block(block: &k8s_openapi::api::networking::v1::IPBlock) -> Vec<Self> {
        let holes = block.except.iter().flatten();
        let holes = holes.filter_map(|text| Self::parse(text));
        holes.fold(Vec::from_iter(Self::parse(&block.cidr)), |ranges, hole| {
            let parts = ranges.into_iter().flat_map(|range| range.without(hole));
            parts.collect()
        })
    }

    fn without(self, hole: Self) -> impl Iterator<Item = Self> {
        let first = self.first.to_bits();
        let last = self.last.to_bits();
        let below = hole.first.to_bits().checked_sub(1);
        let below = below.map(|end| Self::from_bits(first, last.min(end)));
        let above = hole.last.to_bits().checked_add(1);
        let above = above.map(|start| Self::from_bits(first.max(start), last));
        let parts = below.into_iter().chain(above);
        parts.filter(|part| part.first <= part.last)
    }

    /// Sorts ranges, and joins those that overlap or touch.
    #[must_use]
    pub fn merge(ranges: impl IntoIterator<Item = Self>) -> Vec<Self> {
        let mut ranges: Vec<Self> = ranges.into_iter().collect();
        ranges.sort();
        ranges.dedup_by(|next, kept| {
            let touches = next.first.to_bits().saturating_sub(1) <= kept.last.to_bits();
            if touches {
                kept.last = kept.last.max(next.last);
            }
            touches
        });
        ranges
    }

    /// Whether the address is in the range.
    #[must_use]
    pub fn contains(self, address: Ipv4Addr) -> bool {
        (self.first..=self.last).contains(&address)
    }
}

impl From<Ipv4Addr> for Ipv4Range {
    fn from(address: Ipv4Addr) -> Self {
        Self::from_bits(address.to_bits(), address.to_bits())
    }
}

impl fmt::Display for Ipv4Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.first == self.last {
            write!(f, "{}", self.first)
        } else {
            write!(f, "{}-{}", self.first, self.last)
        }
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::networking::v1::IPBlock;

    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
    }

    fn text(ranges: &[Ipv4Range]) -> String {
        let all: Vec<_> = ranges.iter().map(ToString::to_string).collect();
        all.join(" ")
    }

    #[test]
    fn subnets_are_parsed_strictly() {
        for text in ["10.209.0.0/16", "192.168.7.4/30", "10.0.0.0/8"] {
            assert_eq!(subnet(text).to_string(), text);
        }
        let wrong = [
            "",
            "10.0.0.0",
            "10.0.0.1/24",
            "10.0.0.0/31",
            "0.0.0.0/0",
            "10.0.0.0/x",
            "10.0.0/16",
            "fd00::/64",
        ];
        for text in wrong {
            assert!(text.parse::<Subnet>().is_err(), "{text}");
        }
    }

    #[test]
    fn overlap_is_symmetric() {
        let table = [
            ([10_u8, 209, 8, 1], 21, true),
            ([10, 209, 0, 1], 21, false),
            ([10, 0, 0, 5], 8, true),
            ([10, 209, 9, 9], 32, true),
            ([192, 168, 0, 1], 16, false),
            ([1, 2, 3, 4], 0, true),
        ];
        for (address, prefix, wanted) in table {
            let found = subnet("10.209.8.0/21").overlaps(address.into(), prefix);
            assert_eq!(found, wanted, "{address:?}/{prefix}");
        }
    }

    #[test]
    fn blocks_lie_inside_the_subnet() {
        let range = subnet("10.192.0.0/12");
        assert_eq!(range.block(22, 1023), Some(subnet("10.207.252.0/22")));
        assert_eq!(range.block(22, 1024), None);
        assert_eq!([11, 12, 31].map(|bits| range.block_count(bits)), [0, 1, 0]);
        let blocks = ["10.192.4.0/22", "10.192.4.0/23", "10.208.0.0/22"];
        let found = blocks.map(|block| range.has_block(22, subnet(block)));
        assert_eq!(found, [true, false, false]);
    }

    #[test]
    fn ranges_are_cut_and_merged() {
        let holes = ["0.0.0.0/8", "10.0.0.0/8", "10.1.0.0/16", "255.0.0.0/8"];
        let block = IPBlock {
            cidr: "0.0.0.0/0".to_owned(),
            except: Some(holes.map(str::to_owned).into()),
        };
        let rest = "1.0.0.0-9.255.255.255 11.0.0.0-254.255.255.255";
        assert_eq!(text(&Ipv4Range::of_ip_block(&block)), rest);
        let parts = [
            "1.0.0.9",
            "1.0.0.4",
            "1.0.0.0/30",
            "1.0.0.1-1.0.0.2",
            "::/0",
        ];
        let merged = Ipv4Range::merge(parts.into_iter().filter_map(Ipv4Range::parse));
        assert_eq!(text(&merged), "1.0.0.0-1.0.0.4 1.0.0.9");
    }
}

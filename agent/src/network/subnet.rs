//! IP address management: subnets, the address block of each agent, and the IP leases within a
//! block.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// An IPv4 network such as `10.209.0.0/16`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Subnet {
    network: Ipv4Addr,
    prefix: u8,
}

/// The prefix length of each agent's address block. A block has enough addresses for 2,045 runs,
/// and the default subnet has 32 blocks.
const BLOCK_PREFIX: u8 = 21;

/// Maximum number of address blocks that an agent tries when it looks for a free block. No host has
/// that many agents.
const BLOCKS_MAX: u32 = 256;

/// The longest prefix allowed. A subnet of this size has addresses for the bridge and one run.
const PREFIX_MAX: u8 = 30;

/// The default subnet is a range that Docker, Podman, Kubernetes and their common network plugins
/// do not use.
impl Default for Subnet {
    fn default() -> Self {
        Self {
            network: Ipv4Addr::new(10, 209, 0, 0),
            prefix: 16,
        }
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
        let parsed = text.split_once('/').and_then(|(network, prefix)| {
            let subnet = Self {
                network: network.parse().ok()?,
                prefix: prefix.parse().ok()?,
            };
            let fits = (8..=PREFIX_MAX).contains(&subnet.prefix);
            (fits && subnet.bits() & !subnet.mask_bits() == 0).then_some(subnet)
        });
        parsed.ok_or_else(|| InvalidSubnet(text.to_owned()))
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
        write!(f, "{}/{}", self.network, self.prefix)
    }
}

impl Subnet {
    fn bits(self) -> u32 {
        self.network.to_bits()
    }

    fn mask_bits(self) -> u32 {
        u32::MAX
            .checked_shl(32 - u32::from(self.prefix))
            .unwrap_or(0)
    }

    /// Returns the network address.
    pub(crate) const fn network(self) -> Ipv4Addr {
        self.network
    }

    /// Returns the prefix length.
    pub(crate) const fn prefix(self) -> u8 {
        self.prefix
    }

    /// Returns the netmask.
    pub(crate) fn mask(self) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.mask_bits())
    }

    /// The address of the bridge.
    pub(crate) fn gateway(self) -> Ipv4Addr {
        self.address_at(1)
    }

    fn address_at(self, offset: u32) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.bits().saturating_add(offset))
    }

    /// Returns the offset of an address within the subnet.
    pub(crate) fn offset(self, address: Ipv4Addr) -> Option<u32> {
        let is_inside = address.to_bits() & self.mask_bits() == self.bits();
        is_inside.then(|| address.to_bits() - self.bits())
    }

    /// Whether the subnet overlaps the given network. `address` may be any address in that network.
    pub(crate) fn overlaps(self, address: Ipv4Addr, prefix: u8) -> bool {
        let shared = self.prefix.min(prefix).min(32);
        let mask = u32::MAX.checked_shl(32 - u32::from(shared)).unwrap_or(0);
        (self.bits() ^ address.to_bits()) & mask == 0
    }

    /// Returns the address blocks that agents may claim, each with the name of its bridge.
    pub(crate) fn blocks(self) -> impl Iterator<Item = (String, Self)> {
        let prefix = self.prefix.max(BLOCK_PREFIX);
        let count = 1_u32
            .checked_shl(u32::from(prefix - self.prefix))
            .unwrap_or(u32::MAX);
        (0..count.min(BLOCKS_MAX)).map(move |index| {
            let block = Self {
                network: self.address_at(index << (32 - u32::from(prefix))),
                prefix,
            };
            (format!("stoa{index}"), block)
        })
    }
}

/// The IP address allocator of one address block. It allocates round-robin, so that a released
/// address is not reused at once.
#[derive(Debug)]
pub(crate) struct IpLeases {
    subnet: Subnet,
    taken: BTreeSet<u32>,
    next: u32,
}

/// The first allocatable offset, after the network address and the bridge.
const FIRST_OFFSET: u32 = 2;

impl IpLeases {
    /// Creates an allocator with these addresses already leased.
    pub(crate) fn new(subnet: Subnet, taken: impl IntoIterator<Item = Ipv4Addr>) -> Self {
        let taken: BTreeSet<u32> = taken
            .into_iter()
            .filter_map(|address| subnet.offset(address))
            .collect();
        let next = taken
            .last()
            .map_or(FIRST_OFFSET, |last| last.saturating_add(1));
        Self {
            subnet,
            taken,
            next,
        }
    }

    /// Leases a free address, if there is one.
    pub(crate) fn allocate(&mut self) -> Option<Ipv4Addr> {
        // The last address is the broadcast address.
        let end = !self.subnet.mask_bits();
        let from = self.next.clamp(FIRST_OFFSET, end);
        let mut offsets = (from..end).chain(FIRST_OFFSET..from);
        let free = offsets.find(|offset| !self.taken.contains(offset))?;
        self.taken.insert(free);
        self.next = free + 1;
        Some(self.subnet.address_at(free))
    }

    /// Releases an address.
    pub(crate) fn release(&mut self, address: Ipv4Addr) {
        if let Some(offset) = self.subnet.offset(address) {
            self.taken.remove(&offset);
        }
    }

    /// Whether no address is leased.
    pub(crate) fn is_idle(&self) -> bool {
        self.taken.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(text: &str) -> Subnet {
        text.parse().unwrap()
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
    fn every_agent_gets_a_block_of_its_own() {
        let blocks: Vec<_> = Subnet::default().blocks().collect();
        assert_eq!(blocks.len(), 32);
        assert_eq!(blocks[1], ("stoa1".to_owned(), subnet("10.209.8.0/21")));
        assert_eq!(blocks[31].1, subnet("10.209.248.0/21"));
        let small: Vec<_> = subnet("10.1.2.0/24").blocks().collect();
        assert_eq!(small, [("stoa0".to_owned(), subnet("10.1.2.0/24"))]);
        assert_eq!(subnet("10.0.0.0/8").blocks().count(), 256);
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
    fn a_released_address_is_not_reused_at_once() {
        let block = subnet("10.1.2.0/29");
        let mut leases = IpLeases::new(block, [Ipv4Addr::new(10, 1, 2, 3)]);
        let mut take = || leases.allocate().map(|address| address.octets()[3]);
        assert_eq!([take(), take(), take()], [Some(4), Some(5), Some(6)]);
        assert_eq!([take(), take()], [Some(2), None]);
        for last in [2, 3, 4, 5, 6] {
            assert!(!leases.is_idle());
            leases.release(Ipv4Addr::new(10, 1, 2, last));
        }
        assert!(leases.is_idle());
        assert_eq!(leases.allocate(), Some(Ipv4Addr::new(10, 1, 2, 3)));
    }
}

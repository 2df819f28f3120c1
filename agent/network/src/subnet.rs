//! IP address management: the address block of each agent, and the IP leases within a block.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

pub use stoa_manifests::subnet::Subnet;

/// The prefix length of an agent's block of `--task-subnet`. A block has enough addresses for 2,045
/// runs, and the default subnet has 32 blocks.
const BLOCK_PREFIX: u8 = 21;

/// Maximum number of address blocks that an agent tries when it looks for a free block. No host has
/// that many agents.
const BLOCKS_MAX: u32 = 256;

/// Returns the blocks of `--task-subnet` that agents may claim, each with the name of its bridge.
pub(crate) fn local_blocks(subnet: Subnet) -> impl Iterator<Item = (String, Subnet)> {
    let prefix = subnet.prefix().max(BLOCK_PREFIX);
    (0..BLOCKS_MAX)
        .map_while(move |index| Some((format!("stoa{index}"), subnet.block(prefix, index)?)))
}

/// Returns 24 bits that distinguish a block from the others of its range.
pub(crate) fn block_id(block: Subnet) -> u32 {
    (block.network().to_bits() >> (32 - block.prefix())) & 0x00ff_ffff
}

/// Returns the name of the bridge for a block of the cluster's Pod range. Creating that bridge
/// reserves the block on the host.
pub(crate) fn bridge_name(block: Subnet) -> String {
    format!("stoa{:06x}", block_id(block))
}

/// Returns the subnet with this network address and prefix length, if it is valid.
pub(crate) fn subnet_at(network: Ipv4Addr, prefix: u8) -> Option<Subnet> {
    format!("{network}/{prefix}").parse().ok()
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
        self.allocate_if(|_| true)
    }

    /// Leases the next free address that `is_allowed` accepts.
    pub(crate) fn allocate_if(
        &mut self,
        is_allowed: impl Fn(Ipv4Addr) -> bool,
    ) -> Option<Ipv4Addr> {
        // The last address is the broadcast address.
        let end = !self.subnet.mask().to_bits();
        let from = self.next.clamp(FIRST_OFFSET, end);
        let mut offsets = (from..end).chain(FIRST_OFFSET..from);
        let free = offsets.find(|offset| {
            !self.taken.contains(offset) && is_allowed(self.subnet.address_at(*offset))
        })?;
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
    fn every_agent_gets_a_block_of_its_own() {
        let blocks: Vec<_> = local_blocks(Subnet::default()).collect();
        assert_eq!(blocks.len(), 32);
        assert_eq!(blocks[1], ("stoa1".to_owned(), subnet("10.209.8.0/21")));
        assert_eq!(blocks[31].1, subnet("10.209.248.0/21"));
        let small: Vec<_> = local_blocks(subnet("10.1.2.0/24")).collect();
        assert_eq!(small, [("stoa0".to_owned(), subnet("10.1.2.0/24"))]);
        assert_eq!(local_blocks(subnet("10.0.0.0/8")).count(), 256);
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

//! The other agents' blocks: how this host reaches each, and the nftables table that admits them.
//!
//! ```text
//! table ip stoa02b000-peers {
//!   set blocks { type ipv4_addr }
//!   set hosts  { type ipv4_addr }
//!   chain input { type filter hook input priority filter; policy accept;
//!     udp dport 8473 @th,96,24 VNI ip saddr != @hosts drop }
//!   chain forward { type filter hook forward priority filter; policy accept;
//!     iifname "stoa02b000" ip saddr != 10.192.0.0/22 drop
//!     ct state established,related accept
//!     iifname "stoa02b000" udp dport 8473 drop
//!     iifname "stoa02b000" ip saddr != 10.192.0.0 ip daddr @blocks drop
//!     oifname "stoa02b000" ct status ! dnat ip saddr & MASK != @blocks ip saddr != @hosts drop }
//!   chain postrouting { type nat hook postrouting priority srcnat; policy accept;
//!     ip saddr 10.192.0.0/22 oifname != "stoa02b000" ip daddr & MASK != @blocks masquerade }
//! }
//! ```
//!
//! A Pod may not send to the VXLAN port: masquerading would give its packet the host's address, and
//! the peer would accept whatever the packet contains. The table is separate from the bridge's, so
//! a restarted agent leaves it alone until it has listed the blocks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use stoa_manifests::kinds::pod_network::{PodBlockSpec, PodBlockState, PodRouting};

use super::link::{HostAddress, LOOPBACK};
use super::nftables::batch::{BaseChain, NetfilterHook, NftBatch};
use super::nftables::expressions::{self as nft, PacketField};
use super::nftables::sets::{NftElement, NftKey, NftSet, NftType};
use super::route::{VXLAN_OVERHEAD_BYTES, VXLAN_PORT};
use super::subnet::{Subnet, block_id, bridge_name};

/// The MTU of Ethernet, for a host whose link is unknown.
const DEFAULT_MTU: u32 = 1_500;

const BLOCKS: &str = "blocks";
const HOSTS: &str = "hosts";
const UDP: u8 = 17;

/// A block that an agent has claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClaimedBlock {
    pub(crate) block: Subnet,
    pub(crate) agent: String,
    pub(crate) host: Option<Ipv4Addr>,
    pub(crate) routing: PodRouting,
    pub(crate) state: Option<PodBlockState>,
}

/// How this host reaches another host's block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRoute {
    /// The host with this address is the next hop.
    Direct(Ipv4Addr),
    /// By VXLAN to the host with this address.
    Vxlan(Ipv4Addr),
}

impl ClaimedBlock {
    pub(crate) fn parse(spec: &PodBlockSpec) -> Option<Self> {
        Some(Self {
            block: spec.cidr.parse().ok()?,
            agent: spec.agent.clone(),
            host: spec.address.as_ref().and_then(|text| text.parse().ok()),
            routing: spec.routing,
            state: spec.state,
        })
    }

    /// Returns the address of the block's host, unless that is this host.
    pub(crate) fn remote_host(&self, local: &[HostAddress]) -> Option<Ipv4Addr> {
        let is_local = |host| local.iter().any(|own| own.address == host);
        self.host
            .filter(|host| !host.is_loopback() && !is_local(*host))
    }

    /// Returns the route to this block. There is none to a block that overlaps a network of this
    /// host, and none if the network's own routers must know the way.
    pub(crate) fn route(&self, own: PodRouting, local: &[HostAddress]) -> Option<PeerRoute> {
        let host = self.remote_host(local)?;
        if !is_free(self.block, local) {
            return None;
        }
        let is_forced = |routing| own == routing || self.routing == routing;
        let is_on_link = local.iter().any(|own| own.shares_link_with(host));
        // Direct wins over Vxlan, because such an agent has no VXLAN device.
        if is_forced(PodRouting::Direct) {
            is_on_link.then_some(PeerRoute::Direct(host))
        } else if is_on_link && !is_forced(PodRouting::Vxlan) {
            Some(PeerRoute::Direct(host))
        } else {
            Some(PeerRoute::Vxlan(host))
        }
    }

    /// Returns the host's address that this block's agent advertises, if it is on a real link.
    pub(crate) fn uplink<'a>(&self, local: &'a [HostAddress]) -> Option<&'a HostAddress> {
        let mut real = local.iter().filter(|own| own.index != LOOPBACK);
        real.find(|own| Some(own.address) == self.host)
    }

    /// Returns the MTU of this block's Pods. A Pod keeps its MTU, so it allows for VXLAN even while
    /// no peer needs that.
    pub(crate) fn pod_mtu(&self, uplink_mtu: Option<u32>) -> u32 {
        let mtu = uplink_mtu.unwrap_or(DEFAULT_MTU);
        if self.routing == PodRouting::Direct || self.host.is_some_and(|host| host.is_loopback()) {
            mtu
        } else {
            mtu.saturating_sub(VXLAN_OVERHEAD_BYTES)
        }
    }
}

/// Returns true if no network of the host overlaps the block.
pub(crate) fn is_free(block: Subnet, local: &[HostAddress]) -> bool {
    let overlaps = |own: &HostAddress| block.overlaps(own.address, own.prefix);
    !local.iter().any(overlaps)
}

/// Returns the unclaimed blocks of the range. Agents start at different places, so that they rarely
/// compete for one block.
pub(crate) fn unclaimed_blocks(
    (range, prefix): (Subnet, u8),
    claimed: &[ClaimedBlock],
    seed: u32,
) -> impl Iterator<Item = Subnet> + use<> {
    let taken: BTreeSet<Subnet> = claimed.iter().map(|one| one.block).collect();
    let count = range.block_count(prefix);
    let start = seed.checked_rem(count).unwrap_or(0);
    let blocks = (start..count).chain(0..start);
    let blocks = blocks.filter_map(move |index| range.block(prefix, index));
    blocks.filter(move |block| !taken.contains(block))
}

/// What the kernel must know about the peers of one block.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerPlan {
    pub(crate) routes: BTreeMap<Subnet, PeerRoute>,
    /// The network address of every block, including this agent's.
    blocks: BTreeSet<Ipv4Addr>,
    hosts: BTreeSet<Ipv4Addr>,
}

impl PeerPlan {
    pub(crate) fn new(own: &ClaimedBlock, all: &[ClaimedBlock], local: &[HostAddress]) -> Self {
        let route = |one: &ClaimedBlock| Some((one.block, one.route(own.routing, local)?));
        let hosts = all.iter().filter_map(|one| one.remote_host(local));
        Self {
            routes: all.iter().filter_map(route).collect(),
            blocks: all.iter().map(|one| one.block.network()).collect(),
            hosts: hosts.collect(),
        }
    }

    /// Builds a batch that turns the table of `before` into this one. It fails if the table is
    /// missing, even if nothing has changed.
    pub(crate) fn update_table(&self, own: Subnet, before: &Self) -> Vec<u8> {
        let mut batch = NftBatch::update(&table_name(own));
        batch.add_elements(BLOCKS, &elements([&own.network()]));
        self.change_elements(batch, before)
    }

    fn change_elements(&self, mut batch: NftBatch, before: &Self) -> Vec<u8> {
        let sets = [
            (BLOCKS, &before.blocks, &self.blocks),
            (HOSTS, &before.hosts, &self.hosts),
        ];
        for (name, before, after) in sets {
            batch.delete_elements(name, &elements(before.difference(after)));
            batch.add_elements(name, &elements(after.difference(before)));
        }
        batch.finish()
    }

    /// Builds a batch that creates or replaces the table.
    pub(crate) fn replace_table(&self, own: Subnet) -> Vec<u8> {
        use PacketField::{Destination, Source};
        let mut batch = NftBatch::replace(&table_name(own));
        for name in [BLOCKS, HOSTS] {
            batch.add_set(name, &NftSet::Keys(&[NftType::Address]));
        }
        let bridge = bridge_name(own);
        let from_bridge = || nft::iifname(&bridge, true);
        let no_host = || nft::in_set(&[Source], HOSTS, false);
        let no_pod = |field| nft::network_not_in_set(field, own.mask(), BLOCKS);
        let ports = VXLAN_PORT..=VXLAN_PORT;
        let to_vxlan = || [nft::protocol_is(UDP), nft::port_in(&ports)].concat();

        batch.add_base_chain("input", BaseChain::Filter(NetfilterHook::Input, 0));
        let own_vni = nft::vni_is(block_id(own));
        batch.add_rule("input", &[to_vxlan(), own_vni, no_host(), nft::drop()]);

        batch.add_base_chain("forward", BaseChain::Filter(NetfilterHook::Forward, 0));
        let forged = nft::address_in(Source, (own.network(), own.prefix()), false);
        batch.add_rule("forward", &[from_bridge(), forged, nft::drop()]);
        batch.add_rule("forward", &[nft::ct_established(), nft::accept()]);
        batch.add_rule("forward", &[from_bridge(), to_vxlan(), nft::drop()]);
        // The network addresses of the blocks are those of the agents' probes.
        let from_pod = nft::address_in(Source, (own.network(), 32), false);
        let to_prober = nft::in_set(&[Destination], BLOCKS, true);
        batch.add_rule(
            "forward",
            &[from_bridge(), from_pod, to_prober, nft::drop()],
        );
        let from_stranger = [
            nft::oifname(&bridge, true),
            nft::ct_not_dnat(),
            no_pod(Source),
            no_host(),
            nft::drop(),
        ];
        batch.add_rule("forward", &from_stranger);

        let source_nat = BaseChain::Nat(NetfilterHook::Postrouting, 100);
        batch.add_base_chain("postrouting", source_nat);
        let leaves_cluster = [
            nft::saddr_in(own),
            nft::oifname(&bridge, false),
            no_pod(Destination),
            nft::masquerade(),
        ];
        batch.add_rule("postrouting", &leaves_cluster);
        self.change_elements(batch, &Self::default())
    }
}

/// Returns the name of the table for a block.
pub(crate) fn table_name(own: Subnet) -> String {
    format!("{}-peers", bridge_name(own))
}

fn elements<'a>(addresses: impl IntoIterator<Item = &'a Ipv4Addr>) -> Vec<NftElement> {
    let element = |address: &Ipv4Addr| NftElement::new(NftKey::default().address(*address));
    addresses.into_iter().map(element).collect()
}

#[cfg(test)]
mod tests {
    use PodRouting::{Auto, Direct, Vxlan};

    use super::*;

    fn claimed(block: &str, host: &str, routing: PodRouting) -> ClaimedBlock {
        ClaimedBlock {
            block: block.parse().unwrap(),
            agent: "a".to_owned(),
            host: host.parse().ok(),
            routing,
            state: None,
        }
    }

    #[test]
    fn the_route_follows_the_link_and_both_agents_flags() {
        let local = [HostAddress {
            address: Ipv4Addr::new(10, 0, 0, 4),
            prefix: 24,
            index: 2,
        }];
        let table = [
            (Auto, "10.0.0.5", Auto, "Some(Direct(10.0.0.5))"),
            (Auto, "10.0.1.5", Auto, "Some(Vxlan(10.0.1.5))"),
            (Vxlan, "10.0.0.5", Auto, "Some(Vxlan(10.0.0.5))"),
            (Auto, "10.0.0.5", Vxlan, "Some(Vxlan(10.0.0.5))"),
            (Vxlan, "10.0.0.5", Direct, "Some(Direct(10.0.0.5))"),
            (Direct, "10.0.1.5", Auto, "None"),
            (Vxlan, "10.0.0.4", Auto, "None"),
            (Auto, "127.0.0.1", Auto, "None"),
            (Auto, "fd00::1", Auto, "None"),
        ];
        for (own, host, theirs, wanted) in table {
            let route = claimed("10.192.4.0/22", host, theirs).route(own, &local);
            assert_eq!(format!("{route:?}"), wanted, "{own:?} {host} {theirs:?}");
        }
        let over_the_link = claimed("10.0.0.0/25", "10.0.1.5", Auto);
        assert_eq!(over_the_link.route(Auto, &local), None);
    }

    #[test]
    fn the_mtu_allows_for_vxlan_where_it_can_be_used() {
        let mtu = |host, routing, link| claimed("10.192.0.0/22", host, routing).pod_mtu(link);
        assert_eq!(mtu("10.0.0.4", Auto, Some(9_000)), 8_950);
        assert_eq!(mtu("10.0.0.4", Vxlan, None), 1_450);
        assert_eq!(mtu("10.0.0.4", Direct, Some(9_000)), 9_000);
        assert_eq!(mtu("127.0.0.1", Auto, None), 1_500);
    }

    #[test]
    fn every_unclaimed_block_is_tried_once() {
        let range = ("10.192.0.0/22".parse().unwrap(), 24);
        let taken = [claimed("10.192.3.0/24", "", Auto)];
        let found = unclaimed_blocks(range, &taken, 6).map(|block| block.network().octets()[2]);
        assert_eq!(found.collect::<Vec<_>>(), [2, 0, 1]);
        assert_eq!(unclaimed_blocks((range.0, 8), &[], 1).count(), 0);
    }
}

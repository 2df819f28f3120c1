//! Encodes a [`PolicyTable`] for nftables.
//!
//! ```text
//! table ip stoa-policy-1a2b3c4d {
//!   map ingress { type ipv4_addr : verdict; elements = { 10.192.0.2 : goto ingress-10.192.0.2 } }
//!   set peers-0f3e... { type ipv4_addr; flags interval }
//!   chain ingress { type filter hook forward priority filter; policy accept;
//!     ct state established,related accept
//!     ip daddr vmap @ingress }
//!   chain ingress-10.192.0.2 {
//!     ip saddr 10.192.0.2 accept
//!     ip saddr @peers-0f3e... tcp dport 80-80 accept
//!     drop }
//!   (and the same for egress)
//! }
//! ```
//!
//! The forward hook runs after the DNAT of Services and before masquerading, so it sees the
//! addresses of both Pods. It does not see connections between a Pod and its own host. The input hook
//! sends the Pod's through its egress chain. The host's pass, such as probes, but the Ingress marks its own,
//! and the output hook sends those through `own-ingress`.

use std::net::Ipv4Addr;

use stoa_runtime::INGRESS_MARK;

use super::{AllowRule, PeerMatch, PolicyTable, TrafficDirection};
use crate::nftables::batch::{BaseChain, NetfilterHook, NftBatch};
use crate::nftables::expressions as nft;
use crate::nftables::expressions::services::{has_mark, reject_with_reset};
use crate::nftables::expressions::{NftVerdict, PacketField};
use crate::nftables::sets::{NftElement, NftKey, NftSet, NftType};
use crate::port::PortProtocol;

/// A chain without rules. Flushing it changes nothing, but fails if the table is missing.
const MARKER: &str = "marker";

const TENANT_RUNS: &str = "tenant-runs";

/// The metadata service of most clouds, that of Alibaba Cloud, and Azure's WireServer.
const METADATA_SERVICES: [Ipv4Addr; 3] = [
    Ipv4Addr::new(169, 254, 169, 254),
    Ipv4Addr::new(100, 100, 100, 200),
    Ipv4Addr::new(168, 63, 129, 16),
];

/// Some clouds serve DNS at the address of their metadata service.
const DNS_PORT: u16 = 53;

impl TrafficDirection {
    /// The name of its base chain and of its verdict map.
    const fn name(self) -> &'static str {
        match self {
            Self::Ingress => "ingress",
            Self::Egress => "egress",
            Self::OwnIngress => "own-ingress",
        }
    }

    /// The addresses of the isolated run and of its peer.
    const fn fields(self) -> (PacketField, PacketField) {
        match self {
            Self::Ingress | Self::OwnIngress => (PacketField::Destination, PacketField::Source),
            Self::Egress => (PacketField::Source, PacketField::Destination),
        }
    }
}

impl PolicyTable {
    /// Builds a batch that creates or replaces the table, or deletes it if it isolates no run.
    pub(crate) fn replace(&self, table: &str) -> Vec<u8> {
        if self.is_empty() {
            return NftBatch::delete_table(table);
        }
        let mut batch = NftBatch::replace(table);
        batch.add_chain(MARKER);
        for direction in [TrafficDirection::Ingress, TrafficDirection::Egress] {
            let name = direction.name();
            let (own, _peer) = direction.fields();
            batch.add_set(name, &NftSet::Verdicts(&[NftType::Address]));
            batch.add_base_chain(name, BaseChain::Filter(NetfilterHook::Forward, 0));
            batch.add_rule(name, &[nft::ct_established(), nft::accept()]);
            batch.add_rule(name, &[nft::verdict_map(&[own], name)]);
        }

        let egress = nft::verdict_map(&[PacketField::Source], TrafficDirection::Egress.name());
        batch.add_base_chain("own-host", BaseChain::Filter(NetfilterHook::Input, 0));
        batch.add_rule("own-host", &[nft::ct_established(), nft::accept()]);
        batch.add_rule("own-host", &[egress]);
        add_metadata_chain(&mut batch);

        let name = TrafficDirection::OwnIngress.name();
        batch.add_set(name, &NftSet::Verdicts(&[NftType::Address]));
        batch.add_base_chain(name, BaseChain::Filter(NetfilterHook::Output, 0));
        batch.add_rule(name, &[nft::ct_established(), nft::accept()]);
        let by_pod = nft::verdict_map(&[PacketField::Destination], name);
        batch.add_rule(name, &[has_mark(INGRESS_MARK), by_pod]);
        self.add_changes(batch, &Self::default())
    }

    /// Builds a batch that turns the table of `before` into this one. It fails if the table is
    /// missing, even if nothing has changed.
    pub(crate) fn update(&self, table: &str, before: &Self) -> Vec<u8> {
        let mut batch = NftBatch::update(table);
        batch.flush_chain(MARKER);
        self.add_changes(batch, before)
    }

    fn add_changes(&self, mut batch: NftBatch, before: &Self) -> Vec<u8> {
        let element = |address: &Ipv4Addr| NftElement::new(NftKey::default().address(*address));
        let ended = before.tenant_runs.difference(&self.tenant_runs);
        let started = self.tenant_runs.difference(&before.tenant_runs);
        batch.delete_elements(TENANT_RUNS, &Vec::from_iter(ended.map(element)));
        batch.add_elements(TENANT_RUNS, &Vec::from_iter(started.map(element)));

        for (name, ranges) in &self.sets {
            if !before.sets.contains_key(name) {
                let ranges = ranges.iter();
                let bounds = ranges.flat_map(|one| NftElement::address_range(one.first, one.last));
                batch.add_set(name, &NftSet::Intervals(&[NftType::Address]));
                batch.add_elements(name, &bounds.collect::<Vec<_>>());
            }
        }
        for (&(direction, address), rules) in &self.chains {
            let (chain, element) = chain_of(direction, address);
            match before.chains.get(&(direction, address)) {
                Some(old) if old == rules => continue,
                Some(_) => batch.flush_chain(&chain),
                None => {
                    batch.add_chain(&chain);
                    batch.add_elements(direction.name(), &[element]);
                }
            }
            add_rules(&mut batch, &chain, (direction, address), rules);
        }
        for &(direction, address) in before.chains.keys() {
            if !self.chains.contains_key(&(direction, address)) {
                let (chain, element) = chain_of(direction, address);
                batch.delete_elements(direction.name(), &[element]);
                batch.delete_chain(&chain);
            }
        }
        for name in before.sets.keys() {
            if !self.sets.contains_key(name) {
                batch.delete_set(name);
            }
        }
        batch.finish()
    }
}

/// A reset lets a cloud's SDK try its next source of credentials at once.
fn add_metadata_chain(batch: &mut NftBatch) {
    batch.add_set(TENANT_RUNS, &NftSet::Keys(&[NftType::Address]));
    batch.add_base_chain("metadata", BaseChain::Filter(NetfilterHook::Forward, -1));
    for service in METADATA_SERVICES {
        let rule = [
            nft::address_in(PacketField::Destination, (service, 32), true),
            nft::in_set(&[PacketField::Source], TENANT_RUNS, true),
            nft::protocol_is(PortProtocol::Tcp.number()),
            nft::port_in(&(DNS_PORT + 1..=u16::MAX)),
            reject_with_reset(),
        ];
        batch.add_rule("metadata", &rule);
    }
}

/// Returns the name of an address's chain, and the map element that leads to it.
fn chain_of(direction: TrafficDirection, address: Ipv4Addr) -> (String, NftElement) {
    let chain = format!("{}-{address}", direction.name());
    let element = NftElement::new(NftKey::default().address(address));
    let element = element.with_verdict(NftVerdict::Goto(&chain));
    (chain, element)
}

fn add_rules(
    batch: &mut NftBatch,
    chain: &str,
    (direction, address): (TrafficDirection, Ipv4Addr),
    rules: &[AllowRule],
) {
    let (_own, peer) = direction.fields();
    // A Pod can always reach itself, also through a Service.
    let itself = nft::address_in(peer, (address, 32), true);
    batch.add_rule(chain, &[itself, nft::accept()]);
    for rule in rules {
        let mut parts = Vec::new();
        match &rule.peers {
            PeerMatch::Any => {}
            PeerMatch::Set(set) => parts.push(nft::in_set(&[peer], set, true)),
            PeerMatch::Gateways(range, prefix) => {
                parts.push(nft::is_gateway(peer, *range, *prefix));
            }
        }
        if let Some(ports) = rule.ports {
            parts.push(nft::protocol_is(ports.protocol));
            parts.push(nft::port_in(&(ports.first..=ports.last)));
        }
        parts.push(nft::accept());
        batch.add_rule(chain, &parts);
    }
    batch.add_rule(chain, &[nft::drop()]);
}

//! The sets, chains and map elements of a frontend. They never change: a frontend that changes
//! releases its old objects and acquires new ones, and frontends share equal objects.

use std::collections::BTreeMap;
use std::mem;
use std::net::SocketAddrV4;

use sha2::{Digest, Sha256};
use stoa_services::{ServicePortId, ServiceProtocol, SourceRange};

use super::frontend::{Frontend, FrontendKey, TrafficOrigin};
use crate::nftables::batch::NftBatch;
use crate::nftables::expressions::services::{dnat_to, one_in, remember_source};
use crate::nftables::expressions::{
    Expressions, NftVerdict, PacketField, address_in, dnat_by_map, drop, in_set, protocol_is,
    verdict, verdict_map,
};
use crate::nftables::sets::{NftElement, NftKey, NftSet, NftType};

/// The chain that marks a packet for masquerading, unless it comes from the bridge.
pub(super) const MARK_CHAIN: &str = "mark-source";

/// The set that pairs the address of each local endpoint with itself.
pub(super) const HAIRPINS: &str = "hairpins";

/// The two maps for the frontends of one origin and one form of key.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrontendMaps {
    /// Maps a destination to the chain that chooses an endpoint.
    chains: &'static str,
    /// Maps a destination and a number to an endpoint.
    endpoints: &'static str,
    has_address: bool,
}

impl FrontendMaps {
    pub(super) const fn of(origin: TrafficOrigin, has_address: bool) -> Self {
        use TrafficOrigin::{External, Internal};
        let (chains, endpoints) = match (origin, has_address) {
            (Internal, true) => ("internal-addresses", "internal-addresses-endpoints"),
            (Internal, false) => ("internal-ports", "internal-ports-endpoints"),
            (External, true) => ("external-addresses", "external-addresses-endpoints"),
            (External, false) => ("external-ports", "external-ports-endpoints"),
        };
        Self {
            chains,
            endpoints,
            has_address,
        }
    }

    /// The statement that continues in the chain of the packet's frontend, if it has one.
    pub(super) fn dispatch(self) -> Expressions {
        verdict_map(self.key(), self.chains)
    }

    fn key(self) -> &'static [PacketField] {
        use PacketField::{Destination, Port, Protocol};
        if self.has_address {
            &[Destination, Protocol, Port]
        } else {
            &[Protocol, Port]
        }
    }

    fn dnat_to_one_of(self, count: u32) -> Expressions {
        let key = [self.key(), &[PacketField::Random(count)]].concat();
        dnat_by_map(&key, self.endpoints)
    }
}

/// Adds the maps and the set that all frontends share.
pub(super) fn add_maps(batch: &mut NftBatch) {
    use NftType::{Address, Number, Port, Protocol};
    let keys: [(bool, &[_], &[_]); 2] = [
        (
            true,
            &[Address, Protocol, Port],
            &[Address, Protocol, Port, Number],
        ),
        (false, &[Protocol, Port], &[Protocol, Port, Number]),
    ];
    batch.add_set(HAIRPINS, &NftSet::Keys(&[Address, Address]));
    for origin in [TrafficOrigin::Internal, TrafficOrigin::External] {
        for (has_address, key, numbered) in keys {
            let maps = FrontendMaps::of(origin, has_address);
            batch.add_set(maps.chains, &NftSet::Verdicts(key));
            batch.add_set(maps.endpoints, &NftSet::Map(numbered, &[Address, Port]));
        }
    }
}

/// Something that a frontend needs in the table. An object refers only to objects of earlier
/// variants, and its name determines its content.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NftObject {
    /// The recent clients of one endpoint, with their timeout in seconds.
    Clients(String, u32),
    /// A chain that chooses an endpoint, with its rules.
    Balancer(String, Vec<Expressions>),
    /// A chain that admits some clients to a balancer.
    Firewall(String, Vec<Expressions>),
    Element(&'static str, NftElement),
}

/// How many frontends use each object.
#[derive(Debug, Default)]
pub(super) struct NftObjectCounts {
    counts: BTreeMap<NftObject, isize>,
    /// The changes of the counts since the last transaction.
    changes: BTreeMap<NftObject, isize>,
}

impl NftObjectCounts {
    pub(super) fn acquire(&mut self, key: FrontendKey, frontend: &Frontend) {
        for object in objects(key, frontend) {
            *self.changes.entry(object).or_default() += 1;
        }
    }

    pub(super) fn release(&mut self, key: FrontendKey, frontend: &Frontend) {
        for object in objects(key, frontend) {
            *self.changes.entry(object).or_default() -= 1;
        }
    }

    /// Adds the objects that got their first user, and deletes those that lost their last.
    pub(super) fn write_changes(&mut self, batch: &mut NftBatch) {
        let mut added = Vec::new();
        let mut deleted = Vec::new();
        for (object, change) in mem::take(&mut self.changes) {
            let before = self.counts.remove(&object).unwrap_or(0);
            match (before, before + change) {
                (0, 0) => {}
                (_, 0) => deleted.push(object),
                (_, after) => {
                    added.extend((before == 0).then(|| object.clone()));
                    self.counts.insert(object, after);
                }
            }
        }
        // Elements go first, since a new one may have the key of an old one.
        for (map, elements) in elements_by_map(&deleted) {
            batch.delete_elements(map, &elements);
        }
        added.iter().for_each(|object| object.add_to(batch));
        for (map, elements) in elements_by_map(&added) {
            batch.add_elements(map, &elements);
        }
        deleted.iter().rev().for_each(|old| old.delete_from(batch));
    }
}

impl NftObject {
    fn add_to(&self, batch: &mut NftBatch) {
        match self {
            Self::Clients(name, timeout_s) => {
                let timeout_ms = u64::from(*timeout_s) * 1_000;
                batch.add_set(name, &NftSet::Expiring(&[NftType::Address], timeout_ms));
            }
            Self::Balancer(name, rules) | Self::Firewall(name, rules) => {
                batch.add_chain(name);
                rules.chunks(1).for_each(|rule| batch.add_rule(name, rule));
            }
            Self::Element(..) => {}
        }
    }

    fn delete_from(&self, batch: &mut NftBatch) {
        match self {
            Self::Clients(name, _) => batch.delete_set(name),
            Self::Balancer(name, _) | Self::Firewall(name, _) => batch.delete_chain(name),
            Self::Element(..) => {}
        }
    }
}

fn elements_by_map(objects: &[NftObject]) -> BTreeMap<&'static str, Vec<NftElement>> {
    let mut maps = BTreeMap::<_, Vec<_>>::new();
    for object in objects {
        if let NftObject::Element(map, element) = object {
            maps.entry(*map).or_default().push(element.clone());
        }
    }
    maps
}

fn objects(key: FrontendKey, frontend: &Frontend) -> Vec<NftObject> {
    let count = u32::try_from(frontend.endpoints.len()).unwrap_or(u32::MAX);
    if count == 0 {
        return Vec::new();
    }
    let hairpins = frontend.local_ips.iter().map(|own| {
        let pair = NftKey::default().address(*own).address(*own);
        NftObject::Element(HAIRPINS, NftElement::new(pair))
    });
    let at = key.at;
    let mut all = Vec::from_iter(hairpins);
    let maps = FrontendMaps::of(key.origin, at.address.is_some());
    let destination = at
        .address
        .into_iter()
        .fold(NftKey::default(), NftKey::address);
    let destination = destination.protocol(number(at.protocol)).port(at.port);
    let mark = (!frontend.keeps_source).then(|| verdict(NftVerdict::Jump(MARK_CHAIN)));
    let mut rules: Vec<_> = mark.into_iter().collect();
    let mut chain = if let Some((id, timeout_s)) = &frontend.affinity {
        let clients = |to: &SocketAddrV4| (*to, clients_set(id, *to, *timeout_s));
        let sets: Vec<_> = frontend.endpoints.iter().map(clients).collect();
        rules.extend(affinity_rules(at.protocol, &sets));
        let set = |(_, name)| NftObject::Clients(name, *timeout_s);
        all.extend(sets.into_iter().map(set));
        unique_name("affinity", &rules)
    } else {
        all.extend(frontend.endpoints.iter().zip(0..).map(|(to, index)| {
            let target = NftKey::default().address(*to.ip()).port(to.port());
            let element = NftElement::new(destination.clone().number(index));
            NftObject::Element(maps.endpoints, element.with_value(target))
        }));
        rules.push(maps.dnat_to_one_of(count));
        // A transaction can remove the chosen number while a packet is in this chain.
        rules.push(maps.dnat_to_one_of(1));
        let suffix = if frontend.keeps_source { "-local" } else { "" };
        format!("{}-{count}{suffix}", maps.chains)
    };
    all.push(NftObject::Balancer(chain.clone(), rules));
    if let Some(sources) = &frontend.sources {
        let rules = firewall_rules(sources, &chain);
        chain = unique_name("sources", &rules);
        all.push(NftObject::Firewall(chain.clone(), rules));
    }
    let entry = NftElement::new(destination).with_verdict(NftVerdict::Goto(&chain));
    all.push(NftObject::Element(maps.chains, entry));
    all
}

/// Sends a client to the endpoint whose set has it, or else to a random one.
fn affinity_rules(protocol: ServiceProtocol, sets: &[(SocketAddrV4, String)]) -> Vec<Expressions> {
    // `nft` can only read a rule with a port back if the rule names the protocol.
    let dnat = |to| [protocol_is(number(protocol)), dnat_to(to)].concat();
    let known = sets.iter().map(|(to, set)| {
        let is_known = in_set(&[PacketField::Source], set, true);
        [is_known, remember_source(set), dnat(*to)].concat()
    });
    let remaining = (1..=u32::try_from(sets.len()).unwrap_or(u32::MAX)).rev();
    let new = sets.iter().zip(remaining).flat_map(|((to, set), count)| {
        let remembered = [one_in(count), remember_source(set), dnat(*to)].concat();
        // If all sets are full, clients get the last endpoint without affinity.
        [remembered]
            .into_iter()
            .chain((count == 1).then(|| dnat(*to)))
    });
    known.chain(new).collect()
}

fn firewall_rules(sources: &[SourceRange], balancer: &str) -> Vec<Expressions> {
    let allowed = sources.iter().map(|range| {
        let is_inside = address_in(PacketField::Source, (range.network, range.prefix_len), true);
        [is_inside, verdict(NftVerdict::Goto(balancer))].concat()
    });
    allowed.chain([drop()]).collect()
}

/// All frontends of a Service port share this set, so a client keeps its endpoint on each of them.
fn clients_set(id: &ServicePortId, endpoint: SocketAddrV4, timeout_s: u32) -> String {
    let service = &id.service;
    let port = id.port;
    let protocol = id.protocol.as_str();
    let identity = format!("{service} {port} {protocol} {endpoint} {timeout_s}");
    unique_name("clients", &[vec![identity.into_bytes()]])
}

fn unique_name(prefix: &str, content: &[Expressions]) -> String {
    let digest = base16ct::lower::encode_string(&Sha256::digest(content.concat().concat()));
    format!("{prefix}-{digest:.24}")
}

pub(super) const fn number(protocol: ServiceProtocol) -> u8 {
    match protocol {
        ServiceProtocol::Tcp => 6,
        ServiceProtocol::Udp => 17,
        ServiceProtocol::Sctp => 132,
    }
}

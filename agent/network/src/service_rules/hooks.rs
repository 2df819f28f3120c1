//! The fixed chains of the table of Services: they find a packet's frontend, masquerade, and refuse
//! connections to cluster IPs that lead nowhere.

use std::net::Ipv4Addr;

use stoa_services::ServiceProtocol;

use super::frontend::TrafficOrigin;
use super::objects::{FrontendMaps, HAIRPINS, MARK_CHAIN, number};
use crate::nftables::batch::{BaseChain, NetfilterHook, NftBatch};
use crate::nftables::expressions::services::{
    ct_invalid, has_mark, input_interface, output_interface, reject_with_icmp, reject_with_reset,
    set_mark,
};
use crate::nftables::expressions::{
    Expressions, NftVerdict, PacketField, accept, address_in, daddr_local, drop, in_set,
    masquerade, protocol_is, verdict,
};
use crate::subnet::Subnet;

/// A chain that always has rules. If it has none, somebody has flushed the table.
pub(crate) const OUTPUT_CHAIN: &str = "output";

/// The priority at which the connections of this and other hosts are redirected.
pub(crate) const DNAT_PRIORITY: i32 = -110;

/// The bit of the packet mark that requests masquerading. kube-proxy uses the same, so host
/// firewalls leave it alone.
const MASQUERADE_BIT: u32 = 0x4000;

/// The index of the loopback interface in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

type FixedChain = (&'static str, Option<BaseChain>, Vec<Expressions>);

/// Adds the chains if they are missing, and replaces their rules.
pub(super) fn write_chains(batch: &mut NftBatch, range: Subnet, bridges: &[u32]) {
    let chains = [dnat(bridges), snat(bridges), refusal(range)].concat();
    for (name, base, rules) in chains {
        match base {
            Some(base) => batch.add_base_chain(name, base),
            None => batch.add_chain(name),
        }
        batch.flush_chain(name);
        rules.chunks(1).for_each(|rule| batch.add_rule(name, rule));
    }
}

/// The first table that redirects a connection decides. `pods` has the earliest priority, so that
/// Pods get the table of their own agent if a host has several.
fn dnat(bridges: &[u32]) -> Vec<FixedChain> {
    use NetfilterHook::{Output, Prerouting};
    let from_bridge = |then| {
        let rule = |index: &u32| [input_interface(*index), verdict(then)].concat();
        bridges.iter().map(rule).collect::<Vec<_>>()
    };
    let skip = NftVerdict::Return;
    let internal = NftVerdict::Goto("internal");
    let mark = [from_bridge(skip), vec![set_mark(MASQUERADE_BIT, true)]];
    let external = [from_bridge(skip), lookups(TrafficOrigin::External)];
    let nat = |hook, priority| Some(BaseChain::Nat(hook, priority));
    vec![
        (MARK_CHAIN, None, mark.concat()),
        ("internal", None, lookups(TrafficOrigin::Internal)),
        ("pods", nat(Prerouting, -120), from_bridge(internal)),
        (
            "external",
            nat(Prerouting, DNAT_PRIORITY),
            external.concat(),
        ),
        (
            OUTPUT_CHAIN,
            nat(Output, DNAT_PRIORITY),
            vec![verdict(internal)],
        ),
    ]
}

/// Node ports come first, so that no Service can take one by its address.
fn lookups(origin: TrafficOrigin) -> Vec<Expressions> {
    let by_port = [
        address_in(PacketField::Destination, (Ipv4Addr::LOCALHOST, 8), false),
        daddr_local(),
        FrontendMaps::of(origin, false).dispatch(),
    ];
    vec![by_port.concat(), FrontendMaps::of(origin, true).dispatch()]
}

/// Replies from the host itself and from its bridge pass the host anyway, so they need no
/// masquerading. The mark is cleared, since a VXLAN packet inherits it.
fn snat(bridges: &[u32]) -> Vec<FixedChain> {
    let local = [LOOPBACK_INDEX].iter().chain(bridges);
    let local = local.map(|index| [output_interface(*index), accept()].concat());
    let clear = [set_mark(MASQUERADE_BIT, false)].into_iter();
    let rules = clear.chain(local).chain([masquerade()]);
    let marked = [
        has_mark(MASQUERADE_BIT),
        verdict(NftVerdict::Goto("marked")),
    ];
    // A Pod would not send the reply to its own address through the host.
    let hairpins = bridges.iter().map(|index| {
        let is_own = in_set(
            &[PacketField::Source, PacketField::Destination],
            HAIRPINS,
            true,
        );
        [output_interface(*index), is_own, masquerade()].concat()
    });
    let base = BaseChain::Nat(NetfilterHook::Postrouting, 90);
    vec![
        ("marked", None, rules.collect()),
        (
            "postrouting",
            Some(base),
            hairpins.chain([marked.concat()]).collect(),
        ),
    ]
}

/// A packet that still has a cluster IP after DNAT has no endpoint. A late packet of a connection is
/// dropped, since a reset would end that connection.
fn refusal(range: Subnet) -> Vec<FixedChain> {
    let rules = vec![
        [ct_invalid(), drop()].concat(),
        [
            protocol_is(number(ServiceProtocol::Tcp)),
            reject_with_reset(),
        ]
        .concat(),
        reject_with_icmp(),
    ];
    let in_range = address_in(
        PacketField::Destination,
        (range.network(), range.prefix()),
        true,
    );
    let refuse = vec![[in_range, verdict(NftVerdict::Goto("refuse"))].concat()];
    let filter = |hook| Some(BaseChain::Filter(hook, -10));
    vec![
        ("refuse", None, rules),
        (
            "refuse-forward",
            filter(NetfilterHook::Forward),
            refuse.clone(),
        ),
        ("refuse-output", filter(NetfilterHook::Output), refuse),
    ]
}

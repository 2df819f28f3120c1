//! The table that marks the agent's packets while they pass the host's filter chains. It exists
//! only beside a firewall that denies by default.
//!
//! A mark overrides no `drop`, so the tables of peers and of NetworkPolicies still apply.

use std::collections::BTreeMap;

use crate::nftables::batch::{BaseChain, NetfilterHook, NftBatch};
use crate::nftables::expressions::services::{has_ct_mark, set_ct_mark, set_mark};
use crate::nftables::expressions::{self as nft, Expressions};
use crate::port::PortProtocol;
use crate::route::VXLAN_PORT;
use crate::service_rules::DNAT_PRIORITY;
use crate::subnet::{Subnet, block_id, bridge_name};

/// The bit of the packet mark and of the connection mark. Administrators mostly choose low ones.
pub(super) const ACCEPT_BIT: u32 = 0x1000_0000;

/// After `mangle`, which may overwrite marks, and after the DNAT of the host's own packets.
pub(super) const MARK_PRIORITY: i32 = -99;

/// After every filter chain, and before conntrack's last hook.
const UNMARK_PRIORITY: i32 = i32::MAX - 1;

/// What the firewall must let through, besides connections to Services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AgentTraffic {
    pub(crate) bridges: BTreeMap<String, Subnet>,
}

impl AgentTraffic {
    /// Builds a batch that creates or replaces the table.
    pub(crate) fn replace_table(&self, table: &str) -> Vec<u8> {
        use NetfilterHook::{Forward, Input, Output, Prerouting};
        let mut batch = NftBatch::replace(table);
        // The first NAT chain that redirects a connection is the last to see it. So the mark stays
        // only on connections to Services, and not on those that Docker or the host redirects.
        for (name, hook) in [("external", Prerouting), ("local", Output)] {
            for (step, offset, is_set) in [("mark", -1, true), ("unmark", 1, false)] {
                let chain = format!("{step}-{name}");
                batch.add_base_chain(&chain, BaseChain::Nat(hook, DNAT_PRIORITY + offset));
                batch.add_rule(&chain, &[set_ct_mark(ACCEPT_BIT, is_set)]);
            }
        }
        let matches = self.matches();
        for (name, hook) in [("input", Input), ("forward", Forward), ("output", Output)] {
            let mark = || set_mark(ACCEPT_BIT, true);
            let unmark = format!("unmark-{name}");
            batch.add_base_chain(name, BaseChain::Filter(hook, MARK_PRIORITY));
            batch.add_rule(name, &[has_ct_mark(ACCEPT_BIT), nft::ct_dnat(), mark()]);
            for (_, packets) in matches.iter().filter(|(at, _)| *at == hook) {
                batch.add_rule(name, &[packets.clone(), mark()]);
            }
            // The content of a VXLAN packet would inherit the mark.
            batch.add_base_chain(&unmark, BaseChain::Filter(hook, UNMARK_PRIORITY));
            batch.add_rule(&unmark, &[set_mark(ACCEPT_BIT, false)]);
        }
        batch.finish()
    }

    fn matches(&self) -> Vec<(NetfilterHook, Expressions)> {
        use NetfilterHook::{Forward, Input, Output};
        let mut all = Vec::new();
        for (name, &subnet) in &self.bridges {
            all.push((Forward, nft::iifname(name, true)));
            // Replies, DNS, the executor API and Services. For other ports of the host, a Pod is a
            // client like any other.
            for state in [nft::ct_established(), nft::ct_dnat()] {
                all.push((Input, [nft::iifname(name, true), state].concat()));
            }
            all.extend([Forward, Output].map(|hook| (hook, nft::oifname(name, true))));
            if *name == bridge_name(subnet) {
                let vxlan = to_port(PortProtocol::Udp, VXLAN_PORT);
                all.push((
                    Input,
                    [vxlan.clone(), nft::vni_is(block_id(subnet))].concat(),
                ));
                // The host reaches other hosts' Pods from the bridge's address.
                all.extend([(Output, vxlan), (Output, nft::saddr_in(subnet))]);
            }
        }
        all
    }
}

fn to_port(protocol: PortProtocol, port: u16) -> Expressions {
    [
        nft::protocol_is(protocol.number()),
        nft::port_in(&(port..=port)),
    ]
    .concat()
}

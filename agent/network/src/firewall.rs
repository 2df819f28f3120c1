//! Lets the agent's traffic through the host's firewall.
//!
//! A packet must pass every base chain of a hook, so an `accept` in one of Stoa's tables does not
//! help. The agent marks its packets (`marks.rs`), reads the other tables (`ruleset.rs`), and keeps
//! one rule in each chain that denies by default:
//!
//! ```text
//! meta mark & 0x10000000 != 0 accept comment "stoa-firewall-1a2b3c4d"
//! ```
//!
//! The rule replaces only the chain's default, so what the administrator denies explicitly stays
//! denied. It must not use `ct` or sets: iptables-nft refuses a table that it cannot translate.

pub(crate) mod marks;
pub(crate) mod ruleset;
#[cfg(test)]
mod tests;

use stoa_runtime::host_problem::HostProblem;

use self::marks::{ACCEPT_BIT, MARK_PRIORITY};
use self::ruleset::{ForeignChain, ForeignRule, ForeignTable, RuleEffect};
use crate::message::{ACKNOWLEDGE, APPEND, CREATE, attribute, nest, string};
use crate::nftables::batch::{DELETE_RULE, NEW_RULE, NetfilterHook, delimit, family_message};
use crate::nftables::expressions::accept;
use crate::nftables::expressions::services::has_mark;
use crate::route::VXLAN_PORT;
use crate::uapi;

/// An agent's table of marks and the comment of its rules are this prefix and the agent's id.
pub(crate) const NAME_PREFIX: &str = "stoa-firewall-";

/// The Pod range in a shell command. An agent that can read the range puts it in this place.
pub(crate) const POD_RANGE: &str = "$(stoa get podnetwork default -o jsonpath={.spec.cidr})";

/// How many jumps are followed in search of a chain's default.
const JUMPS_MAX: u8 = 8;

/// A change to a foreign chain. Rules are identified by their handles.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RuleEdit {
    Delete(u64),
    InsertBefore(u64),
    Append,
}

impl ForeignTable {
    /// Returns true if a chain needs the agent's rule and can take it.
    pub(crate) fn needs_rule(&self) -> bool {
        self.chains
            .iter()
            .any(|chain| self.rule_position(chain).is_some())
    }

    /// Returns what the administrator must do about chains that get no rule. Stoa does not evaluate
    /// a firewall: once a table mentions Stoa, the probes show whether it is open.
    pub(crate) fn problem(&self, may_edit: bool) -> Option<HostProblem> {
        let is_closed = |chain: &&ForeignChain| {
            chain.hook != NetfilterHook::Output
                && self.default_position(chain).is_some()
                && !(may_edit && self.can_edit(chain))
        };
        let closed: Vec<_> = self.chains.iter().filter(is_closed).collect();
        let mut rules = self.rules.values().flatten();
        if closed.is_empty() || rules.any(|rule| rule.agent.is_none() && rule.mentions_stoa) {
            return None;
        }
        let command = if self.name == "firewalld" {
            // firewalld chooses a packet's zone by where it comes from, so the interfaces admit
            // nothing that other hosts route directly.
            format!(
                "firewall-cmd --permanent --zone=trusted --add-interface=stoa+ && \
                 firewall-cmd --permanent --zone=trusted --add-source={POD_RANGE} && \
                 firewall-cmd --permanent --add-port={VXLAN_PORT}/udp && firewall-cmd --reload"
            )
        } else if self.rules.contains_key("ufw-before-input") {
            format!(
                "ufw allow in on stoa+ && ufw route allow in on stoa+ && \
                 ufw route allow out on stoa+ && ufw allow {VXLAN_PORT}/udp"
            )
        } else {
            let commands = closed.iter().flat_map(|chain| self.nft_commands(chain));
            format!("nft '{}'", commands.collect::<Vec<_>>().join("; "))
        };
        let why = if may_edit {
            "the agent cannot open it"
        } else {
            "the agent has --no-firewall-rules"
        };
        Some(closed_firewall(
            &format!("the nftables table {self}"),
            why,
            &command,
        ))
    }

    fn nft_commands(&self, chain: &ForeignChain) -> Vec<String> {
        let from_peers = if chain.hook == NetfilterHook::Forward {
            "oifname \"stoa*\"".to_owned()
        } else {
            format!("udp dport {VXLAN_PORT}")
        };
        let command = |packets| format!("insert rule {self} {} {packets} accept", chain.name);
        ["iifname \"stoa*\"", from_peers.as_str()]
            .map(command)
            .into()
    }

    const fn can_edit(&self, chain: &ForeignChain) -> bool {
        !self.is_owned && chain.priority > MARK_PRIORITY
    }

    fn rule_position(&self, chain: &ForeignChain) -> Option<usize> {
        if !self.can_edit(chain) {
            return None;
        }
        self.default_position(chain)
    }

    /// Returns a chain's rules without those of agents.
    fn host_rules(&self, chain: &str) -> Vec<&ForeignRule> {
        let all = self.rules.get(chain).into_iter().flatten();
        all.filter(|rule| rule.agent.is_none()).collect()
    }

    /// If the chain denies by default, returns how many of the host's rules precede that default
    /// and the rules that log it.
    fn default_position(&self, chain: &ForeignChain) -> Option<usize> {
        let effects = self.effects(&chain.name, JUMPS_MAX);
        let denial = effects.iter().position(|one| *one == RuleEffect::DenyAll);
        let end = denial.or(chain.drops.then_some(effects.len()))?;
        let last = effects[..end]
            .iter()
            .rposition(|one| *one != RuleEffect::Unspecific);
        Some(last.map_or(0, |last| last + 1))
    }

    /// Returns the effect of each rule. A jump has the effect of its chain.
    fn effects(&self, chain: &str, jumps_left: u8) -> Vec<RuleEffect> {
        let resolve = |rule: &ForeignRule| {
            if jumps_left == 0 {
                return rule.effect.clone();
            }
            let RuleEffect::Jump(target) = &rule.effect else {
                return rule.effect.clone();
            };
            let inner = self.effects(target, jumps_left - 1);
            let mut reached = inner.iter().take_while(|one| **one != RuleEffect::Return);
            if reached.any(|one| *one == RuleEffect::DenyAll) {
                RuleEffect::DenyAll
            } else if inner.iter().all(|one| *one == RuleEffect::Unspecific) {
                RuleEffect::Unspecific
            } else {
                RuleEffect::Specific
            }
        };
        self.host_rules(chain).into_iter().map(resolve).collect()
    }

    fn edits(&self, chain: &ForeignChain, agent: &str, is_wanted: bool) -> Vec<RuleEdit> {
        let mut missing = if is_wanted {
            self.rule_position(chain)
        } else {
            None
        };
        let mut edits = Vec::new();
        let mut position = 0;
        for rule in self.rules.get(&chain.name).into_iter().flatten() {
            match rule.agent.as_deref() {
                None => position += 1,
                Some(other) if other != agent => {}
                Some(_) if missing == Some(position) => missing = None,
                Some(_) => edits.push(RuleEdit::Delete(rule.handle)),
            }
        }
        let rules = self.host_rules(&chain.name);
        edits.extend(missing.map(|position| match rules.get(position) {
            Some(next) => RuleEdit::InsertBefore(next.handle),
            None => RuleEdit::Append,
        }));
        edits
    }
}

impl RuleEdit {
    /// Returns the message's type, flags and attributes.
    fn encode(self, agent: &str) -> (u16, u16, Vec<u8>) {
        let length = u8::try_from(agent.len() + 1).unwrap_or(u8::MAX);
        let comment = [[0, length].as_slice(), agent.as_bytes(), &[0]].concat();
        let expressions = nest(
            uapi::NFTA_RULE_EXPRESSIONS,
            &[has_mark(ACCEPT_BIT), accept()].concat(),
        );
        let rule = [expressions, attribute(uapi::NFTA_RULE_USERDATA, &comment)].concat();
        match self {
            Self::Delete(handle) => (
                DELETE_RULE,
                0,
                attribute(uapi::NFTA_RULE_HANDLE, &handle.to_be_bytes()),
            ),
            Self::InsertBefore(handle) => (
                NEW_RULE,
                CREATE,
                [
                    rule,
                    attribute(uapi::NFTA_RULE_POSITION, &handle.to_be_bytes()),
                ]
                .concat(),
            ),
            Self::Append => (NEW_RULE, CREATE | APPEND, rule),
        }
    }
}

/// Returns the transaction that puts the agent's rules in place or removes them, if one is needed.
/// It fails with `ERESTART` after `generation`, when a handle may belong to another rule.
pub(crate) fn edit_rules(
    tables: &[ForeignTable],
    generation: u32,
    agent: &str,
    is_wanted: bool,
) -> Option<Vec<u8>> {
    let mut edits = Vec::new();
    for table in tables {
        for chain in &table.chains {
            let of_chain = table.edits(chain, agent, is_wanted).into_iter();
            edits.extend(of_chain.map(|edit| (table, chain, edit)));
        }
    }
    let last = edits.len().checked_sub(1)?;
    let mut messages = Vec::new();
    for (index, (table, chain, edit)) in edits.into_iter().enumerate() {
        let (kind, flags, rule) = edit.encode(agent);
        let flags = if index == last {
            flags | ACKNOWLEDGE
        } else {
            flags
        };
        let attributes = [
            string(uapi::NFTA_RULE_TABLE, &table.name),
            string(uapi::NFTA_RULE_CHAIN, &chain.name),
            rule,
        ];
        messages.extend(family_message(table.family, kind, flags, &attributes));
    }
    Some(delimit(messages, Some(generation)))
}

/// Judges the output of `iptables-legacy-save -t filter`.
pub(crate) fn legacy_problem(saved: &str) -> Option<HostProblem> {
    let is_closed = |(chain, _): &(&str, &str)| {
        let denials = [
            format!("\n:{chain} DROP"),
            format!("\n-A {chain} -j DROP\n"),
            format!("\n-A {chain} -j REJECT "),
        ];
        denials.iter().any(|line| saved.contains(line.as_str()))
    };
    let vxlan = format!("-p udp --dport {VXLAN_PORT}");
    let sides = [
        ("INPUT", "-i stoa+"),
        ("INPUT", vxlan.as_str()),
        ("FORWARD", "-i stoa+"),
        ("FORWARD", "-o stoa+"),
    ];
    let command = |(chain, side)| format!("iptables-legacy -I {chain} {side} -j ACCEPT");
    let commands: Vec<_> = sides.into_iter().filter(is_closed).map(command).collect();
    (!commands.is_empty() && !saved.contains("stoa")).then(|| {
        closed_firewall(
            "legacy iptables",
            "the agent changes only nftables",
            &commands.join(" && "),
        )
    })
}

fn closed_firewall(firewall: &str, why: &str, command: &str) -> HostProblem {
    HostProblem {
        reason: "FirewallDropsPackets",
        message: format!("{firewall} drops the packets of Pods, and {why}"),
        remedy: format!("run `{command}`"),
    }
}

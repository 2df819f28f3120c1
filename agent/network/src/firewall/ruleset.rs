//! Requests and parses the nftables tables of other programs (`linux/netfilter/nf_tables.h`).

use std::collections::BTreeMap;
use std::fmt;

use super::NAME_PREFIX;
use crate::message::{
    ACKNOWLEDGE, DUMP, find_attribute, find_string, find_u32_be, split_attributes, string,
};
use crate::nftables::batch::{GET_RULE, IPV4, NetfilterHook, family_message};
use crate::uapi;

const GET_TABLE: u16 = 1;
const GET_CHAIN: u16 = 4;
const GET_GENERATION: u16 = 16;

const ANY_FAMILY: u8 = 0;
const INET: u8 = 1;

/// A table of another program that sees IPv4 packets.
#[derive(Debug, Default)]
pub(crate) struct ForeignTable {
    pub(super) family: u8,
    pub(super) name: String,
    /// Only the process that created the table may change it.
    pub(super) is_owned: bool,
    pub(super) chains: Vec<ForeignChain>,
    /// The rules of all chains, by chain.
    pub(super) rules: BTreeMap<String, Vec<ForeignRule>>,
}

/// A base chain that filters input, forwarded packets or output.
#[derive(Debug)]
pub(super) struct ForeignChain {
    pub(super) name: String,
    pub(super) hook: NetfilterHook,
    pub(super) priority: i32,
    /// True if its policy is `drop`.
    pub(super) drops: bool,
}

#[derive(Debug)]
pub(super) struct ForeignRule {
    pub(super) handle: u64,
    pub(super) effect: RuleEffect,
    /// The comment, if an agent added the rule.
    pub(super) agent: Option<String>,
    pub(super) mentions_stoa: bool,
}

/// What a rule contributes to the default of its chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RuleEffect {
    /// Drops or rejects every packet.
    DenyAll,
    /// Counts, logs or rejects, whatever the address, port and interface.
    Unspecific,
    /// Sends every packet to this chain.
    Jump(String),
    /// Returns some or all packets to the calling chain.
    Return,
    /// Any other rule.
    Specific,
}

/// Requests the number that the kernel increments with each transaction.
pub(crate) fn get_generation() -> Vec<u8> {
    family_message(ANY_FAMILY, GET_GENERATION, ACKNOWLEDGE, &[])
}

/// Parses the response to [`get_generation`].
pub(crate) fn read_generation(bodies: &[Vec<u8>]) -> Option<u32> {
    find_u32_be(bodies.first()?.get(4..)?, uapi::NFTA_GEN_ID)
}

pub(crate) fn dump_tables() -> Vec<u8> {
    family_message(ANY_FAMILY, GET_TABLE, DUMP, &[])
}

pub(crate) fn dump_chains() -> Vec<u8> {
    family_message(ANY_FAMILY, GET_CHAIN, DUMP, &[])
}

impl ForeignTable {
    /// Parses one response to [`dump_tables`], given all responses to [`dump_chains`]. Returns `None`
    /// for Stoa's tables and for those that filter no IPv4 packets.
    pub(crate) fn parse(body: &[u8], chains: &[Vec<u8>]) -> Option<Self> {
        const DORMANT: u32 = 1;
        const OWNER: u32 = 2;
        let (family, name) = table_of(body)?;
        let flags = find_u32_be(body.get(4..)?, uapi::NFTA_TABLE_FLAGS)?;
        if ![INET, IPV4].contains(&family) || name.starts_with("stoa") || flags & DORMANT != 0 {
            return None;
        }
        let own = chains
            .iter()
            .filter(|chain| table_of(chain) == Some((family, name)));
        let chains: Vec<_> = own
            .filter_map(|chain| read_chain(chain.get(4..)?))
            .collect();
        (!chains.is_empty()).then(|| Self {
            family,
            name: name.to_owned(),
            is_owned: flags & OWNER != 0,
            chains,
            rules: BTreeMap::new(),
        })
    }

    pub(crate) fn dump_rules(&self) -> Vec<u8> {
        family_message(
            self.family,
            GET_RULE,
            DUMP,
            &[string(uapi::NFTA_RULE_TABLE, &self.name)],
        )
    }

    /// Takes the responses to [`Self::dump_rules`].
    pub(crate) fn add_rules(&mut self, bodies: &[Vec<u8>]) {
        for (chain, rule) in bodies.iter().filter_map(|body| read_rule(body.get(4..)?)) {
            self.rules.entry(chain.to_owned()).or_default().push(rule);
        }
    }
}

/// The family and the name, as `nft` takes them.
impl fmt::Display for ForeignTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = if self.family == INET { "inet" } else { "ip" };
        write!(f, "{family} {}", self.name)
    }
}

/// Returns the family and the table of any nftables object.
pub(crate) fn table_of(body: &[u8]) -> Option<(u8, &str)> {
    Some((
        *body.first()?,
        find_string(body.get(4..)?, uapi::NFTA_TABLE_NAME)?,
    ))
}

fn read_chain(attributes: &[u8]) -> Option<ForeignChain> {
    use NetfilterHook::{Forward, Input, Output};
    find_string(attributes, uapi::NFTA_CHAIN_TYPE).filter(|kind| *kind == "filter")?;
    let hook = find_attribute(attributes, uapi::NFTA_CHAIN_HOOK)?;
    let number = find_u32_be(hook, uapi::NFTA_HOOK_HOOKNUM)?;
    Some(ForeignChain {
        name: find_string(attributes, uapi::NFTA_CHAIN_NAME)?.to_owned(),
        hook: [Input, Forward, Output]
            .into_iter()
            .find(|one| *one as u32 == number)?,
        priority: find_u32_be(hook, uapi::NFTA_HOOK_PRIORITY)?.cast_signed(),
        drops: find_u32_be(attributes, uapi::NFTA_CHAIN_POLICY)? == 0,
    })
}

fn read_rule(attributes: &[u8]) -> Option<(&str, ForeignRule)> {
    // A comment is user data, or an expression once it has been through `iptables-restore`.
    let text = String::from_utf8_lossy(attributes);
    let comment = text
        .find(NAME_PREFIX)
        .and_then(|at| text[at..].split('\0').next());
    let expressions = find_attribute(attributes, uapi::NFTA_RULE_EXPRESSIONS).unwrap_or_default();
    let rule = ForeignRule {
        handle: u64::from_be_bytes(
            *find_attribute(attributes, uapi::NFTA_RULE_HANDLE)?.first_chunk()?,
        ),
        effect: read_effect(expressions).unwrap_or(RuleEffect::Specific),
        agent: comment.map(str::to_owned),
        mentions_stoa: text.contains("stoa"),
    };
    Some((find_string(attributes, uapi::NFTA_RULE_CHAIN)?, rule))
}

/// Returns `None` for a specific rule.
pub(super) fn read_effect(expressions: &[u8]) -> Option<RuleEffect> {
    let mut is_conditional = false;
    let mut is_specific = false;
    for (_, expression) in split_attributes(expressions) {
        let data = find_attribute(expression, uapi::NFTA_EXPR_DATA).unwrap_or_default();
        let name = match find_string(expression, uapi::NFTA_EXPR_NAME)? {
            // The extensions of iptables.
            "match" | "target" => find_string(data, uapi::NFTA_MATCH_NAME)?,
            native => native,
        };
        match name {
            "counter" | "comment" | "log" | "LOG" | "NFLOG" => {}
            "limit" | "cmp" => is_conditional = true,
            // `nfproto`, `l4proto` and `pkttype` choose the kind of a rejection.
            "meta"
                if matches!(
                    find_u32_be(data, uapi::NFTA_META_KEY),
                    Some(uapi::NFT_META_NFPROTO | uapi::NFT_META_L4PROTO | uapi::NFT_META_PKTTYPE)
                ) => {}
            "reject" | "REJECT" if is_conditional || is_specific => {}
            "reject" | "REJECT" => return Some(RuleEffect::DenyAll),
            "immediate" => {
                let is_for_all = !is_conditional && !is_specific;
                return read_verdict(data).filter(|one| is_for_all || *one == RuleEffect::Return);
            }
            _ => is_specific = true,
        }
    }
    (!is_specific).then_some(RuleEffect::Unspecific)
}

fn read_verdict(immediate: &[u8]) -> Option<RuleEffect> {
    const DROP: i32 = 0;
    const RETURN: i32 = -5;
    let verdict = find_attribute(
        find_attribute(immediate, uapi::NFTA_IMMEDIATE_DATA)?,
        uapi::NFTA_DATA_VERDICT,
    )?;
    match find_u32_be(verdict, uapi::NFTA_VERDICT_CODE)?.cast_signed() {
        DROP => Some(RuleEffect::DenyAll),
        RETURN => Some(RuleEffect::Return),
        _ => Some(RuleEffect::Jump(
            find_string(verdict, uapi::NFTA_VERDICT_CHAIN)?.to_owned(),
        )),
    }
}

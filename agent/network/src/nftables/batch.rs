//! Builds nftables transactions: changes to the chains, rules, sets and elements of one IPv4 table,
//! which the kernel applies atomically (`linux/netfilter/nf_tables.h`).

use super::expressions::Expressions;
use super::sets::{NftElement, NftSet};
use crate::message::{ACKNOWLEDGE, APPEND, CREATE, DUMP, message, nest, string, u32_be};
use crate::uapi;

/// The high byte of the message type is the nftables subsystem, 10.
const SUBSYS_NFTABLES: u16 = 10 << 8;
const NEW_TABLE: u16 = 0;
const DELETE_TABLE: u16 = 2;
const NEW_CHAIN: u16 = 3;
const DELETE_CHAIN: u16 = 5;
pub(crate) const NEW_RULE: u16 = 6;
pub(crate) const GET_RULE: u16 = 7;
pub(crate) const DELETE_RULE: u16 = 8;
const NEW_SET: u16 = 9;
const DELETE_SET: u16 = 11;
const NEW_ELEMENTS: u16 = 12;
const DELETE_ELEMENTS: u16 = 14;

/// The family `ip`.
pub(crate) const IPV4: u8 = 2;

/// Batch delimiters. The messages between them are applied atomically.
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// Maximum size of the elements in one message. The length of an attribute has 16 bits.
const ELEMENT_BYTES_MAX: usize = 60_000;

/// The netfilter hooks of the IPv4 family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NetfilterHook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}

/// The type, hook and priority of a base chain. Its policy is `accept`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BaseChain {
    Filter(NetfilterHook, i32),
    Nat(NetfilterHook, i32),
}

/// A transaction on one table. The kernel applies the changes in order, so a chain or set must be
/// added before what refers to it, and deleted after it.
#[derive(Debug)]
pub(crate) struct NftBatch {
    table: String,
    messages: Vec<u8>,
    /// The kernel requires an id for each new set that is unique in the transaction.
    sets_added: u32,
}

impl NftBatch {
    /// Starts a transaction on an existing table. Every change fails if the table is missing.
    pub(crate) fn update(table: &str) -> Self {
        Self {
            table: table.to_owned(),
            messages: Vec::new(),
            sets_added: 0,
        }
    }

    /// Starts a transaction that replaces the table, if it exists, with an empty one.
    pub(crate) fn replace(table: &str) -> Self {
        let mut batch = Self::update(table);
        // Create the table first, because deleting a missing table fails.
        batch.push(NEW_TABLE, CREATE, &[]);
        batch.push(DELETE_TABLE, 0, &[]);
        batch.push(NEW_TABLE, CREATE, &[]);
        batch
    }

    /// Returns a transaction that deletes the table if it exists.
    pub(crate) fn delete_table(table: &str) -> Vec<u8> {
        let mut batch = Self::update(table);
        batch.push(NEW_TABLE, CREATE, &[]);
        batch.push(DELETE_TABLE, ACKNOWLEDGE, &[]);
        delimit(batch.messages, None)
    }

    /// Returns the request for the rules of a chain. A missing table or chain has none.
    pub(crate) fn dump_rules(table: &str, chain: &str) -> Vec<u8> {
        family_message(
            IPV4,
            GET_RULE,
            DUMP,
            &[
                string(uapi::NFTA_RULE_TABLE, table),
                string(uapi::NFTA_RULE_CHAIN, chain),
            ],
        )
    }

    /// Adds a chain that rules and verdict maps can jump to. It is no error if it exists.
    pub(crate) fn add_chain(&mut self, name: &str) {
        self.push(NEW_CHAIN, CREATE, &[string(uapi::NFTA_CHAIN_NAME, name)]);
    }

    /// Adds a chain that a hook calls.
    pub(crate) fn add_base_chain(&mut self, name: &str, base: BaseChain) {
        const ACCEPT: u32 = 1;
        let (kind, hook, priority) = match base {
            BaseChain::Filter(hook, priority) => ("filter", hook, priority),
            BaseChain::Nat(hook, priority) => ("nat", hook, priority),
        };
        let hook = [
            u32_be(uapi::NFTA_HOOK_HOOKNUM, hook as u32),
            u32_be(uapi::NFTA_HOOK_PRIORITY, priority.cast_unsigned()),
        ];
        let parts = [
            string(uapi::NFTA_CHAIN_NAME, name),
            nest(uapi::NFTA_CHAIN_HOOK, &hook),
            u32_be(uapi::NFTA_CHAIN_POLICY, ACCEPT),
            string(uapi::NFTA_CHAIN_TYPE, kind),
        ];
        self.push(NEW_CHAIN, CREATE, &parts);
    }

    /// Deletes all rules of a chain.
    pub(crate) fn flush_chain(&mut self, name: &str) {
        self.push(DELETE_RULE, 0, &[string(uapi::NFTA_RULE_CHAIN, name)]);
    }

    /// Deletes a chain and its rules. Nothing may jump to it.
    pub(crate) fn delete_chain(&mut self, name: &str) {
        self.flush_chain(name);
        self.push(DELETE_CHAIN, 0, &[string(uapi::NFTA_CHAIN_NAME, name)]);
    }

    /// Appends a rule, given as its matches and statements.
    pub(crate) fn add_rule(&mut self, chain: &str, parts: &[Expressions]) {
        let parts = [
            string(uapi::NFTA_RULE_CHAIN, chain),
            nest(uapi::NFTA_RULE_EXPRESSIONS, &parts.concat()),
        ];
        self.push(NEW_RULE, CREATE | APPEND, &parts);
    }

    /// Adds a set or map.
    pub(crate) fn add_set(&mut self, name: &str, set: &NftSet) {
        self.sets_added += 1;
        let name = string(uapi::NFTA_SET_NAME, name);
        let id = u32_be(uapi::NFTA_SET_ID, self.sets_added);
        self.push(NEW_SET, CREATE, &[name, set.attributes(), id]);
    }

    /// Deletes a set or map. No rule may refer to it.
    pub(crate) fn delete_set(&mut self, name: &str) {
        self.push(DELETE_SET, 0, &[string(uapi::NFTA_SET_NAME, name)]);
    }

    /// Adds elements. It fails if a map has another value for one of the keys.
    pub(crate) fn add_elements(&mut self, set: &str, elements: &[NftElement]) {
        let encoded = elements.iter().map(NftElement::encode);
        self.push_elements(NEW_ELEMENTS, CREATE, set, encoded);
    }

    /// Deletes the elements with these keys. It fails if one is missing.
    pub(crate) fn delete_elements(&mut self, set: &str, elements: &[NftElement]) {
        let encoded = elements.iter().map(NftElement::encode_key);
        self.push_elements(DELETE_ELEMENTS, 0, set, encoded);
    }

    /// Returns true if the transaction changes nothing.
    pub(crate) const fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Returns the bytes to send. The kernel acknowledges a last message that changes nothing, which
    /// signals that the transaction is complete.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.push(NEW_TABLE, CREATE | ACKNOWLEDGE, &[]);
        delimit(self.messages, None)
    }

    fn push_elements(
        &mut self,
        kind: u16,
        flags: u16,
        set: &str,
        elements: impl Iterator<Item = Vec<u8>>,
    ) {
        let mut elements = elements.peekable();
        let mut list = Vec::new();
        while let Some(element) = elements.next() {
            list.extend(element);
            if list.len() > ELEMENT_BYTES_MAX || elements.peek().is_none() {
                let list = nest(
                    uapi::NFTA_SET_ELEM_LIST_ELEMENTS,
                    &[std::mem::take(&mut list)],
                );
                self.push(
                    kind,
                    flags,
                    &[string(uapi::NFTA_SET_ELEM_LIST_SET, set), list],
                );
            }
        }
    }

    /// Appends a message. The first attribute of every message is the table's name.
    fn push(&mut self, kind: u16, flags: u16, attributes: &[Vec<u8>]) {
        let attributes = [
            string(uapi::NFTA_TABLE_NAME, &self.table),
            attributes.concat(),
        ];
        let encoded = family_message(IPV4, kind, flags, &attributes);
        self.messages.extend(encoded);
    }
}

/// Makes messages one transaction. With a generation, it fails if the ruleset has another.
pub(crate) fn delimit(messages: Vec<u8>, generation: Option<u32>) -> Vec<u8> {
    const FIXED: [u8; 4] = [0, 0, 0, 10];
    let guard = generation.map(|generation| u32_be(uapi::NFNL_BATCH_GENID, generation));
    let begin = message(BATCH_BEGIN, 0, &FIXED, guard.as_slice());
    [begin, messages, message(BATCH_END, 0, &FIXED, &[])].concat()
}

/// Builds an nftables message.
pub(crate) fn family_message(family: u8, kind: u16, flags: u16, attributes: &[Vec<u8>]) -> Vec<u8> {
    message(
        SUBSYS_NFTABLES | kind,
        flags,
        &[family, 0, 0, 0],
        attributes,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{NetlinkResponse, parse_responses};
    use crate::nftables::sets::NftKey;

    #[test]
    fn many_elements_are_split_across_messages() {
        let lengths = |count: u16| {
            let element = |port| NftElement::new(NftKey::default().port(port));
            let mut batch = NftBatch::update("t");
            batch.add_elements("s", &(0..count).map(element).collect::<Vec<_>>());
            let length = |message| match message {
                NetlinkResponse::Payload(body) => body.len(),
                NetlinkResponse::Done | NetlinkResponse::Errno(_) => 0,
            };
            let messages = parse_responses(&batch.messages);
            messages.into_iter().map(length).collect::<Vec<_>>()
        };
        assert_eq!([0, 1, 60_000].map(|count| lengths(count).len()), [0, 1, 16]);
        assert!(lengths(60_000).iter().all(|length| *length < 1 << 16));
    }
}

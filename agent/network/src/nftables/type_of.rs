//! The user data from which `nft` prints a map's `typeof`.
//!
//! The result of `numgen` has no named type. With a plain `type`, `nft` would reject the output of
//! its own `list ruleset`, and a host that has saved that output would boot without a firewall.

use super::sets::NftType;

/// The tags of the key's and the value's expression.
const KEY: u8 = 3;
const VALUE: u8 = 4;

/// The kinds of expressions.
const PAYLOAD: u32 = 7;
const META: u32 = 9;
const CONCATENATION: u32 = 13;
const NUMGEN: u32 = 23;

pub(super) fn user_data(key: &[NftType], value: &[NftType]) -> Vec<u8> {
    let fields = |all: &[NftType]| expression(CONCATENATION, all.iter().copied().map(field));
    [entry(KEY, &fields(key)), entry(VALUE, &fields(value))].concat()
}

fn field(field: NftType) -> Vec<u8> {
    let (kind, numbers): (_, &[u32]) = match field {
        // `ip daddr`
        NftType::Address => (PAYLOAD, &[12, 12]),
        // `meta l4proto`
        NftType::Protocol => (META, &[16]),
        // `th dport`
        NftType::Port => (PAYLOAD, &[11, 2]),
        // `numgen random mod 1`
        NftType::Number => (NUMGEN, &[1, 1, 0]),
    };
    expression(kind, numbers.iter().map(|one| one.to_ne_bytes().into()))
}

/// The tag of each part is its position.
fn expression(kind: u32, parts: impl Iterator<Item = Vec<u8>>) -> Vec<u8> {
    let parts = parts.zip(0..).flat_map(|(part, tag)| entry(tag, &part));
    let parts: Vec<u8> = parts.collect();
    [entry(0, &kind.to_ne_bytes()), entry(1, &parts)].concat()
}

fn entry(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u8::try_from(content.len()).expect("a key has at most four fields");
    [&[tag, length], content].concat()
}

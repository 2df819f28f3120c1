//! The matches and statements that only the rules of Services and of the firewall use.

use std::net::SocketAddrV4;

use super::{
    Expressions, PacketField, REG_1, REG32_01, compare, ct, dnat, expression, load, mask, meta,
    value,
};
use crate::message::{attribute, string, u32_be};
use crate::uapi;

/// `NFT_META_MARK`, and also `NFT_CT_MARK`.
const MARK: u32 = 3;

/// `iif INDEX`.
pub(crate) fn input_interface(index: u32) -> Expressions {
    interface_index(uapi::NFT_META_IIF, index)
}

/// `oif INDEX`.
pub(crate) fn output_interface(index: u32) -> Expressions {
    interface_index(uapi::NFT_META_OIF, index)
}

/// Sets an unused bit on both sides, so that `nft list ruleset` prints a number. It would otherwise
/// print the bridge's name, and a saved ruleset would not load at boot, before the bridge exists.
fn interface_index(key: u32, index: u32) -> Expressions {
    const UNUSED_BIT: u32 = 1 << 30;
    let wanted = compare(true, &(index | UNUSED_BIT).to_ne_bytes());
    vec![meta(key, REG_1), set_bit(UNUSED_BIT, true), wanted]
}

/// `meta mark & BIT != 0`.
pub(crate) fn has_mark(bit: u32) -> Expressions {
    let masked = mask(bit.to_ne_bytes());
    vec![meta(MARK, REG_1), masked, compare(false, &[0; 4])]
}

/// Sets or clears one bit of the packet's mark.
pub(crate) fn set_mark(bit: u32, is_set: bool) -> Expressions {
    let store = expression(
        "meta",
        &[
            u32_be(uapi::NFTA_META_KEY, MARK),
            u32_be(uapi::NFTA_META_SREG, REG_1),
        ],
    );
    vec![meta(MARK, REG_1), set_bit(bit, is_set), store]
}

/// `ct mark & BIT != 0`.
pub(crate) fn has_ct_mark(bit: u32) -> Expressions {
    vec![ct(MARK), mask(bit.to_ne_bytes()), compare(false, &[0; 4])]
}

/// Sets or clears one bit of the connection's mark.
pub(crate) fn set_ct_mark(bit: u32, is_set: bool) -> Expressions {
    let store = expression(
        "ct",
        &[
            u32_be(uapi::NFTA_CT_KEY, MARK),
            u32_be(uapi::NFTA_CT_SREG, REG_1),
        ],
    );
    vec![ct(MARK), set_bit(bit, is_set), store]
}

fn set_bit(bit: u32, is_set: bool) -> Vec<u8> {
    let flipped = if is_set { bit } else { 0 };
    let bitwise = [
        u32_be(uapi::NFTA_BITWISE_SREG, REG_1),
        u32_be(uapi::NFTA_BITWISE_DREG, REG_1),
        u32_be(uapi::NFTA_BITWISE_LEN, 4),
        value(uapi::NFTA_BITWISE_MASK, &(!bit).to_ne_bytes()),
        value(uapi::NFTA_BITWISE_XOR, &flipped.to_ne_bytes()),
    ];
    expression("bitwise", &bitwise)
}

/// `ct state invalid`.
pub(crate) fn ct_invalid() -> Expressions {
    vec![
        ct(uapi::NFT_CT_STATE),
        mask(1_u32.to_ne_bytes()),
        compare(false, &[0; 4]),
    ]
}

/// `numgen random mod COUNT 0`: matches one of `count` packets.
pub(crate) fn one_in(count: u32) -> Expressions {
    let random = load(&[PacketField::Random(count)]);
    [random, vec![compare(true, &[0; 4])]].concat()
}

/// `update @set { ip saddr }`: adds the source address, or restarts its timeout. The rule does not
/// continue if the set is full.
pub(crate) fn remember_source(set: &str) -> Expressions {
    const UPDATE: u32 = 1;
    let update = [
        string(uapi::NFTA_DYNSET_SET_NAME, set),
        u32_be(uapi::NFTA_DYNSET_OP, UPDATE),
        u32_be(uapi::NFTA_DYNSET_SREG_KEY, REG_1),
    ];
    let source = load(&[PacketField::Source]);
    [source, vec![expression("dynset", &update)]].concat()
}

/// `dnat to ADDRESS:PORT`.
pub(crate) fn dnat_to(target: SocketAddrV4) -> Expressions {
    let constant = |to, bytes: &[u8]| {
        expression(
            "immediate",
            &[
                u32_be(uapi::NFTA_IMMEDIATE_DREG, to),
                value(uapi::NFTA_IMMEDIATE_DATA, bytes),
            ],
        )
    };
    vec![
        constant(REG_1, &target.ip().octets()),
        constant(REG32_01, &target.port().to_be_bytes()),
        dnat(),
    ]
}

/// `reject with tcp reset`.
pub(crate) fn reject_with_reset() -> Expressions {
    vec![expression(
        "reject",
        &[u32_be(uapi::NFTA_REJECT_TYPE, uapi::NFT_REJECT_TCP_RST)],
    )]
}

/// `reject with icmp port-unreachable`.
pub(crate) fn reject_with_icmp() -> Expressions {
    const PORT_UNREACHABLE: u8 = 3;
    let parts = [
        u32_be(uapi::NFTA_REJECT_TYPE, uapi::NFT_REJECT_ICMP_UNREACH),
        attribute(uapi::NFTA_REJECT_ICMP_CODE, &[PORT_UNREACHABLE]),
    ];
    vec![expression("reject", &parts)]
}

//! The matches and statements that only the rules of Services and of the firewall use.

use std::net::SocketAddrV4;

use super::{
    Expressions, PacketField, REG_1, REG32_01, compare, ct, dnat, expression, load, mask, meta,
    value,
};
use crate::message::{attribute, string, u32_be};

/// `NFT_META_MARK`, and also `NFT_CT_MARK`.
const MARK: u32 = 3;

/// `iif INDEX`.
pub(crate) fn input_interface(index: u32) -> Expressions {
    interface_index(4, index)
}

/// `oif INDEX`.
pub(crate) fn output_interface(index: u32) -> Expressions {
    interface_index(5, index)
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
    let store = expression("meta", &[u32_be(2, MARK), u32_be(3, REG_1)]);
    vec![meta(MARK, REG_1), set_bit(bit, is_set), store]
}

/// `ct mark & BIT != 0`.
pub(crate) fn has_ct_mark(bit: u32) -> Expressions {
    vec![ct(MARK), mask(bit.to_ne_bytes()), compare(false, &[0; 4])]
}

/// Sets or clears one bit of the connection's mark.
pub(crate) fn set_ct_mark(bit: u32, is_set: bool) -> Expressions {
    let store = expression("ct", &[u32_be(2, MARK), u32_be(4, REG_1)]);
    vec![ct(MARK), set_bit(bit, is_set), store]
}

fn set_bit(bit: u32, is_set: bool) -> Vec<u8> {
    let flipped = if is_set { bit } else { 0 };
    let bitwise = [
        u32_be(1, REG_1),
        u32_be(2, REG_1),
        u32_be(3, 4),
        value(4, &(!bit).to_ne_bytes()),
        value(5, &flipped.to_ne_bytes()),
    ];
    expression("bitwise", &bitwise)
}

/// `ct state invalid`.
pub(crate) fn ct_invalid() -> Expressions {
    vec![ct(0), mask(1_u32.to_ne_bytes()), compare(false, &[0; 4])]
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
    let update = [string(1, set), u32_be(3, UPDATE), u32_be(4, REG_1)];
    let source = load(&[PacketField::Source]);
    [source, vec![expression("dynset", &update)]].concat()
}

/// `dnat to ADDRESS:PORT`.
pub(crate) fn dnat_to(target: SocketAddrV4) -> Expressions {
    let constant = |to, bytes: &[u8]| expression("immediate", &[u32_be(1, to), value(2, bytes)]);
    vec![
        constant(REG_1, &target.ip().octets()),
        constant(REG32_01, &target.port().to_be_bytes()),
        dnat(),
    ]
}

/// `reject with tcp reset`.
pub(crate) fn reject_with_reset() -> Expressions {
    vec![expression("reject", &[u32_be(1, 1)])]
}

/// `reject with icmp port-unreachable`.
pub(crate) fn reject_with_icmp() -> Expressions {
    const PORT_UNREACHABLE: u8 = 3;
    let parts = [u32_be(1, 0), attribute(2, &[PORT_UNREACHABLE])];
    vec![expression("reject", &parts)]
}

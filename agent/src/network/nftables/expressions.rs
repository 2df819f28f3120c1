//! nftables expressions (`linux/netfilter/nf_tables.h`). Each function returns one match or
//! statement of a rule, as expressions that the kernel evaluates in order.
//!
//! Expressions read and write registers. Only lookups with a concatenated key use more than the
//! first register.

use crate::network::message::{attribute, nest, string, u32_be};
use crate::network::subnet::Subnet;

/// `NFT_REG_1`, the first 16-byte register.
const REG_1: u32 = 1;
/// The second and third 32-bit words of `REG_1`.
const REG32_01: u32 = 9;
const REG32_02: u32 = 10;

/// Payload bases: the network and transport headers.
const NETWORK: u32 = 1;
const TRANSPORT: u32 = 2;

/// `IFNAMSIZ`: the longest interface name, including its NUL.
const NAME_SIZE: usize = 16;

type Expressions = Vec<Vec<u8>>;

fn expression(name: &str, parts: &[Vec<u8>]) -> Vec<u8> {
    nest(1, &[string(1, name), nest(2, parts)])
}

/// Encodes an `NFTA_DATA_VALUE` attribute.
pub(super) fn value(kind: u16, value: &[u8]) -> Vec<u8> {
    nest(kind, &[attribute(1, value)])
}

/// `cmp`: matches if the first register equals `to`. If `is_equal` is false, the match is inverted.
fn compare(is_equal: bool, to: &[u8]) -> Vec<u8> {
    let operator = u32::from(!is_equal);
    expression(
        "cmp",
        &[u32_be(1, REG_1), u32_be(2, operator), value(3, to)],
    )
}

/// `meta`: loads packet metadata into a register.
fn meta(key: u32, to: u32) -> Vec<u8> {
    expression("meta", &[u32_be(1, to), u32_be(2, key)])
}

/// `payload`: loads packet bytes into a register.
fn payload(base: u32, offset: u32, length: u32, to: u32) -> Vec<u8> {
    let parts = [
        u32_be(1, to),
        u32_be(2, base),
        u32_be(3, offset),
        u32_be(4, length),
    ];
    expression("payload", &parts)
}

/// `ct`: loads a conntrack field into the first register.
fn ct(key: u32) -> Vec<u8> {
    expression("ct", &[u32_be(1, REG_1), u32_be(2, key)])
}

/// `bitwise`: masks the first register.
fn mask(bits: [u8; 4]) -> Vec<u8> {
    let parts = [
        u32_be(1, REG_1),
        u32_be(2, REG_1),
        u32_be(3, 4),
        value(4, &bits),
        value(5, &[0; 4]),
    ];
    expression("bitwise", &parts)
}

fn interface(key: u32, name: &str, is_equal: bool) -> Expressions {
    let mut padded = name.as_bytes().to_vec();
    padded.resize(NAME_SIZE, 0);
    vec![meta(key, REG_1), compare(is_equal, &padded)]
}

/// `iifname`: matches if the input interface has this name. If `is_equal` is false, the match is
/// inverted.
pub(super) fn iifname(name: &str, is_equal: bool) -> Expressions {
    interface(6, name, is_equal)
}

/// `oifname`: matches if the output interface has this name. If `is_equal` is false, the match is
/// inverted.
pub(super) fn oifname(name: &str, is_equal: bool) -> Expressions {
    interface(7, name, is_equal)
}

/// `ip daddr 127.0.0.0/8`.
pub(super) fn daddr_loopback() -> Expressions {
    vec![payload(NETWORK, 16, 1, REG_1), compare(true, &[127])]
}

/// `ct state ! established,related`.
pub(super) fn ct_not_established() -> Expressions {
    /// The conntrack state bits for `established` and `related`.
    const ESTABLISHED_OR_RELATED: u32 = 2 | 4;
    vec![
        ct(0),
        mask(ESTABLISHED_OR_RELATED.to_ne_bytes()),
        compare(true, &[0; 4]),
    ]
}

/// `ct status dnat`: the connection was redirected by [`dnat_by_port`].
pub(super) fn ct_dnat() -> Expressions {
    ct_status_dnat(false)
}

/// `ct status ! dnat`: the connection was not redirected.
pub(super) fn ct_not_dnat() -> Expressions {
    ct_status_dnat(true)
}

fn ct_status_dnat(is_negated: bool) -> Expressions {
    /// The conntrack status bit for `dnat`.
    const DST_NAT: u32 = 1 << 5;
    vec![
        ct(2),
        mask(DST_NAT.to_ne_bytes()),
        compare(is_negated, &[0; 4]),
    ]
}

/// `ip saddr 127.0.0.0/8`.
pub(super) fn saddr_loopback() -> Expressions {
    vec![payload(NETWORK, 12, 1, REG_1), compare(true, &[127])]
}

/// `ip saddr`: matches if the source address is in this subnet.
pub(super) fn saddr_in(subnet: Subnet) -> Expressions {
    vec![
        payload(NETWORK, 12, 4, REG_1),
        mask(subnet.mask().octets()),
        compare(true, &subnet.network().octets()),
    ]
}

/// `fib daddr type local`: the destination is an address of this host.
pub(super) fn daddr_local() -> Expressions {
    /// Look up the address type (`NFT_FIB_RESULT_ADDRTYPE`) of the destination.
    const ADDRTYPE: u32 = 3;
    const DADDR: u32 = 2;
    const LOCAL: u32 = 2;
    let lookup = expression(
        "fib",
        &[u32_be(1, REG_1), u32_be(2, ADDRTYPE), u32_be(3, DADDR)],
    );
    vec![lookup, compare(true, &LOCAL.to_ne_bytes())]
}

/// Looks up the packet's protocol and destination port in `map`, and applies DNAT to the target
/// found there, if any.
pub(super) fn dnat_by_port(map: &str) -> Expressions {
    let fields = vec![meta(16, REG_1), payload(TRANSPORT, 2, 2, REG32_01)];
    [fields, lookup_and_dnat(map)].concat()
}

/// Like [`dnat_by_port`], but the key also includes the destination address.
pub(super) fn dnat_by_address(map: &str) -> Expressions {
    let fields = vec![
        payload(NETWORK, 16, 4, REG_1),
        meta(16, REG32_01),
        payload(TRANSPORT, 2, 2, REG32_02),
    ];
    [fields, lookup_and_dnat(map)].concat()
}

fn lookup_and_dnat(map: &str) -> Expressions {
    const DESTINATION: u32 = 1;
    const IPV4: u32 = 2;
    let lookup = [string(1, map), u32_be(2, REG_1), u32_be(3, REG_1)];
    let to = [
        u32_be(1, DESTINATION),
        u32_be(2, IPV4),
        u32_be(3, REG_1),
        u32_be(5, REG32_01),
    ];
    vec![expression("lookup", &lookup), expression("nat", &to)]
}

/// The `drop` verdict.
pub(super) fn drop() -> Expressions {
    immediate_verdict(0)
}

/// The `accept` verdict, which skips the rest of this chain.
pub(super) fn accept() -> Expressions {
    immediate_verdict(1)
}

fn immediate_verdict(verdict: u32) -> Expressions {
    /// `NFT_REG_VERDICT`.
    const VERDICT: u32 = 0;
    let verdict = nest(2, &[nest(2, &[u32_be(1, verdict)])]);
    vec![expression("immediate", &[u32_be(1, VERDICT), verdict])]
}

/// `masquerade`: rewrites the source to the host's address.
pub(super) fn masquerade() -> Expressions {
    vec![expression("masq", &[])]
}

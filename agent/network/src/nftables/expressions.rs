//! nftables expressions (`linux/netfilter/nf_tables.h`). Each function returns one match or
//! statement of a rule, as expressions that the kernel evaluates in order.
//!
//! Expressions read and write registers. Only lookups with a concatenated key use more than the
//! first register.

pub(crate) mod services;

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use crate::message::{attribute, nest, string, u32_be};
use crate::subnet::Subnet;
use crate::uapi;

/// `NFT_REG_1`, the first 16-byte register.
const REG_1: u32 = 1;
/// The second 32-bit word of `REG_1`. The following words have the following numbers.
const REG32_01: u32 = 9;
/// `NFT_REG_VERDICT`.
const REG_VERDICT: u32 = 0;

/// Payload bases: the network and transport headers.
const NETWORK: u32 = 1;
const TRANSPORT: u32 = 2;

/// `IFNAMSIZ`: the longest interface name, including its NUL.
const NAME_SIZE: usize = 16;

/// One match or statement of a rule.
pub(crate) type Expressions = Vec<Vec<u8>>;

/// A field of a packet that a rule can use in a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacketField {
    /// `ip saddr`.
    Source,
    /// `ip daddr`.
    Destination,
    /// `meta l4proto`.
    Protocol,
    /// `th dport`.
    Port,
    /// `numgen random mod N`.
    Random(u32),
}

/// What happens to a packet next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NftVerdict<'a> {
    /// Skips the rest of the base chain. Other base chains still see the packet.
    Accept,
    Drop,
    Return,
    Jump(&'a str),
    Goto(&'a str),
}

impl NftVerdict<'_> {
    /// Encodes the data attribute of an `immediate` expression or of a map's element.
    pub(super) fn encode(self) -> Vec<u8> {
        let (code, chain): (i32, _) = match self {
            Self::Drop => (uapi::NF_DROP, None),
            Self::Accept => (uapi::NF_ACCEPT, None),
            Self::Jump(chain) => (uapi::NFT_JUMP, Some(chain)),
            Self::Goto(chain) => (uapi::NFT_GOTO, Some(chain)),
            Self::Return => (uapi::NFT_RETURN, None),
        };
        let chain = chain
            .map(|chain| string(uapi::NFTA_VERDICT_CHAIN, chain))
            .unwrap_or_default();
        nest(
            uapi::NFTA_IMMEDIATE_DATA,
            &[nest(
                uapi::NFTA_DATA_VERDICT,
                &[u32_be(uapi::NFTA_VERDICT_CODE, code.cast_unsigned()), chain],
            )],
        )
    }
}

/// Loads fields into consecutive 32-bit registers, as a concatenated key needs them.
fn load(fields: &[PacketField]) -> Expressions {
    let registers = [REG_1].into_iter().chain(REG32_01..);
    let one = |(field, to): (&PacketField, u32)| match *field {
        PacketField::Source => payload(NETWORK, 12, 4, to),
        PacketField::Destination => payload(NETWORK, 16, 4, to),
        PacketField::Protocol => meta(uapi::NFT_META_L4PROTO, to),
        PacketField::Port => payload(TRANSPORT, 2, 2, to),
        PacketField::Random(modulus) => expression(
            "numgen",
            &[
                u32_be(uapi::NFTA_NG_DREG, to),
                u32_be(uapi::NFTA_NG_MODULUS, modulus),
                u32_be(uapi::NFTA_NG_TYPE, uapi::NFT_NG_RANDOM),
            ],
        ),
    };
    fields.iter().zip(registers).map(one).collect()
}

fn expression(name: &str, parts: &[Vec<u8>]) -> Vec<u8> {
    nest(
        uapi::NFTA_LIST_ELEM,
        &[
            string(uapi::NFTA_EXPR_NAME, name),
            nest(uapi::NFTA_EXPR_DATA, parts),
        ],
    )
}

/// Encodes an `NFTA_DATA_VALUE` attribute.
pub(super) fn value(kind: u16, value: &[u8]) -> Vec<u8> {
    nest(kind, &[attribute(uapi::NFTA_DATA_VALUE, value)])
}

/// `cmp`: matches if the first register equals `to`. If `is_equal` is false, the match is inverted.
fn compare(is_equal: bool, to: &[u8]) -> Vec<u8> {
    let operator = u32::from(!is_equal);
    expression(
        "cmp",
        &[
            u32_be(uapi::NFTA_CMP_SREG, REG_1),
            u32_be(uapi::NFTA_CMP_OP, operator),
            value(uapi::NFTA_CMP_DATA, to),
        ],
    )
}

/// `meta`: loads packet metadata into a register.
fn meta(key: u32, to: u32) -> Vec<u8> {
    expression(
        "meta",
        &[
            u32_be(uapi::NFTA_META_DREG, to),
            u32_be(uapi::NFTA_META_KEY, key),
        ],
    )
}

/// `payload`: loads packet bytes into a register.
fn payload(base: u32, offset: u32, length: u32, to: u32) -> Vec<u8> {
    let parts = [
        u32_be(uapi::NFTA_PAYLOAD_DREG, to),
        u32_be(uapi::NFTA_PAYLOAD_BASE, base),
        u32_be(uapi::NFTA_PAYLOAD_OFFSET, offset),
        u32_be(uapi::NFTA_PAYLOAD_LEN, length),
    ];
    expression("payload", &parts)
}

/// `ct`: loads a conntrack field into the first register.
fn ct(key: u32) -> Vec<u8> {
    expression(
        "ct",
        &[
            u32_be(uapi::NFTA_CT_DREG, REG_1),
            u32_be(uapi::NFTA_CT_KEY, key),
        ],
    )
}

/// `bitwise`: masks the first register.
fn mask(bits: [u8; 4]) -> Vec<u8> {
    let parts = [
        u32_be(uapi::NFTA_BITWISE_SREG, REG_1),
        u32_be(uapi::NFTA_BITWISE_DREG, REG_1),
        u32_be(uapi::NFTA_BITWISE_LEN, 4),
        value(uapi::NFTA_BITWISE_MASK, &bits),
        value(uapi::NFTA_BITWISE_XOR, &[0; 4]),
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
pub(crate) fn iifname(name: &str, is_equal: bool) -> Expressions {
    interface(uapi::NFT_META_IIFNAME, name, is_equal)
}

/// `oifname`: matches if the output interface has this name. If `is_equal` is false, the match is
/// inverted.
pub(crate) fn oifname(name: &str, is_equal: bool) -> Expressions {
    interface(uapi::NFT_META_OIFNAME, name, is_equal)
}

/// `ip daddr 127.0.0.0/8`.
pub(crate) fn daddr_loopback() -> Expressions {
    vec![payload(NETWORK, 16, 1, REG_1), compare(true, &[127])]
}

/// `ct state ! established,related`.
pub(crate) fn ct_not_established() -> Expressions {
    ct_established_or_related(false)
}

/// `ct state established,related`.
pub(crate) fn ct_established() -> Expressions {
    ct_established_or_related(true)
}

fn ct_established_or_related(is_set: bool) -> Expressions {
    /// The conntrack state bits for `established` and `related`.
    const ESTABLISHED_OR_RELATED: u32 = 2 | 4;
    vec![
        ct(uapi::NFT_CT_STATE),
        mask(ESTABLISHED_OR_RELATED.to_ne_bytes()),
        compare(!is_set, &[0; 4]),
    ]
}

/// `ct status dnat`: the connection was redirected.
pub(crate) fn ct_dnat() -> Expressions {
    ct_status_dnat(false)
}

/// `ct status ! dnat`: the connection was not redirected.
pub(crate) fn ct_not_dnat() -> Expressions {
    ct_status_dnat(true)
}

fn ct_status_dnat(is_negated: bool) -> Expressions {
    /// The conntrack status bit for `dnat`.
    const DST_NAT: u32 = 1 << 5;
    vec![
        ct(uapi::NFT_CT_STATUS),
        mask(DST_NAT.to_ne_bytes()),
        compare(is_negated, &[0; 4]),
    ]
}

/// `ip saddr 127.0.0.0/8`.
pub(crate) fn saddr_loopback() -> Expressions {
    vec![payload(NETWORK, 12, 1, REG_1), compare(true, &[127])]
}

/// `ip saddr`: matches if the source address is in this subnet.
pub(crate) fn saddr_in(subnet: Subnet) -> Expressions {
    vec![
        payload(NETWORK, 12, 4, REG_1),
        mask(subnet.mask().octets()),
        compare(true, &subnet.network().octets()),
    ]
}

/// `fib daddr type local`: the destination is an address of this host.
pub(crate) fn daddr_local() -> Expressions {
    /// Look up the address type (`NFT_FIB_RESULT_ADDRTYPE`) of the destination.
    const ADDRTYPE: u32 = 3;
    const DADDR: u32 = 2;
    const LOCAL: u32 = 2;
    let lookup = expression(
        "fib",
        &[
            u32_be(uapi::NFTA_FIB_DREG, REG_1),
            u32_be(uapi::NFTA_FIB_RESULT, ADDRTYPE),
            u32_be(uapi::NFTA_FIB_FLAGS, DADDR),
        ],
    );
    vec![lookup, compare(true, &LOCAL.to_ne_bytes())]
}

/// `ip saddr ADDRESS/PREFIX` or `ip daddr ADDRESS/PREFIX`. If `is_inside` is false, the match is
/// inverted.
pub(crate) fn address_in(
    field: PacketField,
    (address, prefix): (Ipv4Addr, u8),
    is_inside: bool,
) -> Expressions {
    let bits = !u32::MAX.checked_shr(prefix.into()).unwrap_or(0);
    let network = (address.to_bits() & bits).to_be_bytes();
    let test = vec![mask(bits.to_be_bytes()), compare(is_inside, &network)];
    [load(&[field]), test].concat()
}

/// Matches the first address of each block of `range` that has this prefix length.
pub(crate) fn is_gateway(field: PacketField, range: Subnet, block_prefix: u8) -> Expressions {
    let in_block = u32::MAX.checked_shr(block_prefix.into()).unwrap_or(0);
    let bits = range.mask().to_bits() | in_block;
    let test = vec![
        mask(bits.to_be_bytes()),
        compare(true, &range.gateway().octets()),
    ];
    [load(&[field]), test].concat()
}

/// `meta l4proto NUMBER`.
pub(crate) fn protocol_is(number: u8) -> Expressions {
    vec![
        meta(uapi::NFT_META_L4PROTO, REG_1),
        compare(true, &[number]),
    ]
}

/// `th dport FIRST-LAST`.
pub(crate) fn port_in(ports: &RangeInclusive<u16>) -> Expressions {
    let range = [
        u32_be(uapi::NFTA_RANGE_SREG, REG_1),
        u32_be(uapi::NFTA_RANGE_OP, uapi::NFT_RANGE_EQ),
        value(uapi::NFTA_RANGE_FROM_DATA, &ports.start().to_be_bytes()),
        value(uapi::NFTA_RANGE_TO_DATA, &ports.end().to_be_bytes()),
    ];
    vec![payload(TRANSPORT, 2, 2, REG_1), expression("range", &range)]
}

/// `KEY @set`: matches if the set contains the key. If `is_member` is false, the match is inverted.
pub(crate) fn in_set(key: &[PacketField], set: &str, is_member: bool) -> Expressions {
    let inverted = u32_be(uapi::NFTA_LOOKUP_FLAGS, u32::from(!is_member));
    let lookup = expression(
        "lookup",
        &[
            string(uapi::NFTA_LOOKUP_SET, set),
            u32_be(uapi::NFTA_LOOKUP_SREG, REG_1),
            inverted,
        ],
    );
    [load(key), vec![lookup]].concat()
}

/// `KEY vmap @map`: applies the verdict that the map has for the key, if any.
pub(crate) fn verdict_map(key: &[PacketField], map: &str) -> Expressions {
    let lookup = [
        string(uapi::NFTA_LOOKUP_SET, map),
        u32_be(uapi::NFTA_LOOKUP_SREG, REG_1),
        u32_be(uapi::NFTA_LOOKUP_DREG, REG_VERDICT),
    ];
    [load(key), vec![expression("lookup", &lookup)]].concat()
}

/// `dnat ip to KEY map @map`: applies DNAT to the address and port that the map has for the key, if
/// any.
pub(crate) fn dnat_by_map(key: &[PacketField], map: &str) -> Expressions {
    let lookup = [
        string(uapi::NFTA_LOOKUP_SET, map),
        u32_be(uapi::NFTA_LOOKUP_SREG, REG_1),
        u32_be(uapi::NFTA_LOOKUP_DREG, REG_1),
    ];
    [load(key), vec![expression("lookup", &lookup), dnat()]].concat()
}

/// [`dnat_by_map`] with the packet's protocol and destination port as the key.
pub(crate) fn dnat_by_port(map: &str) -> Expressions {
    dnat_by_map(&[PacketField::Protocol, PacketField::Port], map)
}

/// Like [`dnat_by_port`], but the key also includes the destination address.
pub(crate) fn dnat_by_address(map: &str) -> Expressions {
    use PacketField::{Destination, Port, Protocol};
    dnat_by_map(&[Destination, Protocol, Port], map)
}

/// `nat`: redirects to the address in the first register and the port in the second.
fn dnat() -> Vec<u8> {
    const DESTINATION: u32 = 1;
    const IPV4: u32 = 2;
    let to = [
        u32_be(uapi::NFTA_NAT_TYPE, DESTINATION),
        u32_be(uapi::NFTA_NAT_FAMILY, IPV4),
        u32_be(uapi::NFTA_NAT_REG_ADDR_MIN, REG_1),
        u32_be(uapi::NFTA_NAT_REG_PROTO_MIN, REG32_01),
    ];
    expression("nat", &to)
}

/// The `drop` verdict.
pub(crate) fn drop() -> Expressions {
    verdict(NftVerdict::Drop)
}

/// The `accept` verdict, which skips the rest of this chain.
pub(crate) fn accept() -> Expressions {
    verdict(NftVerdict::Accept)
}

/// Any verdict.
pub(crate) fn verdict(verdict: NftVerdict<'_>) -> Expressions {
    let parts = [
        u32_be(uapi::NFTA_IMMEDIATE_DREG, REG_VERDICT),
        verdict.encode(),
    ];
    vec![expression("immediate", &parts)]
}

/// `masquerade`: rewrites the source to the host's address.
pub(crate) fn masquerade() -> Expressions {
    vec![expression("masq", &[])]
}

/// `ip saddr & MASK != @set`, or the same for `ip daddr`.
pub(crate) fn network_not_in_set(field: PacketField, netmask: Ipv4Addr, set: &str) -> Expressions {
    let masked = vec![mask(netmask.octets())];
    [load(&[field]), masked, in_set(&[], set, false)].concat()
}

/// `@th,96,24 VNI`: matches the network identifier of a VXLAN packet.
pub(crate) fn vni_is(vni: u32) -> Expressions {
    let [_, id @ ..] = vni.to_be_bytes();
    vec![payload(TRANSPORT, 12, 3, REG_1), compare(true, &id)]
}

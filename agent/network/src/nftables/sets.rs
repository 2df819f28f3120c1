//! nftables sets and maps: their types, keys and elements.

use std::net::Ipv4Addr;

use super::expressions::{NftVerdict, value};
use super::type_of;
use crate::message::{attribute, nest, u32_be};
use crate::uapi;

/// The type of one field of a key or value. The numbers are those by which `nft` prints it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NftType {
    /// `ipv4_addr`.
    Address = 7,
    /// `inet_proto`.
    Protocol = 12,
    /// `inet_service`.
    Port = 13,
    /// `mark`: 32 bits in the host's byte order.
    Number = 19,
}

/// The definition of a set or map. Several types form a concatenation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NftSet {
    /// A set of keys.
    Keys(&'static [NftType]),
    /// A set of ranges of one address that do not overlap. Its elements come from
    /// [`NftElement::address_range`].
    Intervals(&'static [NftType]),
    /// A set to which rules add keys, which expire after this many milliseconds.
    Expiring(&'static [NftType], u64),
    /// A map from keys to values.
    Map(&'static [NftType], &'static [NftType]),
    /// A map from keys to verdicts.
    Verdicts(&'static [NftType]),
}

impl NftSet {
    pub(super) fn attributes(&self) -> Vec<u8> {
        const INTERVAL: u32 = 0x4;
        const MAP: u32 = 0x8;
        const TIMEOUT: u32 = 0x10;
        const EVAL: u32 = 0x20;
        const DATA_VERDICT: u32 = 0xffff_ff00;
        let (flags, key, more) = match *self {
            Self::Keys(key) => (0, key, vec![]),
            Self::Intervals(key) => (INTERVAL, key, vec![]),
            Self::Expiring(key, timeout_ms) => {
                // The kernel then allows 65,535 keys. With a size, it would allocate them at once.
                let timeout = attribute(uapi::NFTA_SET_TIMEOUT, &timeout_ms.to_be_bytes());
                (TIMEOUT | EVAL, key, vec![timeout])
            }
            Self::Map(key, data) => {
                let mut more = vec![
                    u32_be(uapi::NFTA_SET_DATA_TYPE, type_id(data)),
                    u32_be(uapi::NFTA_SET_DATA_LEN, length(data)),
                ];
                if key.contains(&NftType::Number) {
                    more.push(attribute(
                        uapi::NFTA_SET_USERDATA,
                        &type_of::user_data(key, data),
                    ));
                }
                (MAP, key, more)
            }
            Self::Verdicts(key) => (
                MAP,
                key,
                vec![u32_be(uapi::NFTA_SET_DATA_TYPE, DATA_VERDICT)],
            ),
        };
        let key = [
            u32_be(uapi::NFTA_SET_KEY_TYPE, type_id(key)),
            u32_be(uapi::NFTA_SET_KEY_LEN, length(key)),
        ];
        [
            u32_be(uapi::NFTA_SET_FLAGS, flags),
            key.concat(),
            more.concat(),
        ]
        .concat()
    }
}

fn type_id(fields: &[NftType]) -> u32 {
    fields.iter().fold(0, |id, field| (id << 6) | *field as u32)
}

fn length(fields: &[NftType]) -> u32 {
    fields.iter().map(|_field| 4_u32).sum()
}

/// A key or value: concatenated fields, each padded to four bytes. A port or a protocol can
/// therefore not be the only field.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NftKey(Vec<u8>);

impl NftKey {
    pub(crate) fn address(self, address: Ipv4Addr) -> Self {
        self.field(address.octets())
    }

    pub(crate) fn protocol(self, number: u8) -> Self {
        self.field([number, 0, 0, 0])
    }

    pub(crate) fn port(self, port: u16) -> Self {
        let [high, low] = port.to_be_bytes();
        self.field([high, low, 0, 0])
    }

    pub(crate) fn number(self, number: u32) -> Self {
        self.field(number.to_ne_bytes())
    }

    fn field(mut self, bytes: [u8; 4]) -> Self {
        self.0.extend(bytes);
        self
    }
}

/// An element of a set or map.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NftElement {
    /// The attributes that identify the element.
    key: Vec<u8>,
    /// The attribute of its value or verdict, if it has one.
    data: Vec<u8>,
}

impl NftElement {
    pub(crate) fn new(NftKey(key): NftKey) -> Self {
        Self {
            key: value(uapi::NFTA_SET_ELEM_KEY, &key),
            data: Vec::new(),
        }
    }

    /// The elements for an inclusive range in a set of address intervals: its start, and the address
    /// after its end, if there is one.
    pub(crate) fn address_range(first: Ipv4Addr, last: Ipv4Addr) -> Vec<Self> {
        const INTERVAL_END: u32 = 1;
        let at = |address| Self::new(NftKey::default().address(address));
        let end = last.to_bits().checked_add(1).map(|after| {
            let mut end = at(after.into());
            end.key
                .extend(u32_be(uapi::NFTA_SET_ELEM_FLAGS, INTERVAL_END));
            end
        });
        [at(first)].into_iter().chain(end).collect()
    }

    /// Makes this an element of a map.
    pub(crate) fn with_value(self, NftKey(data): NftKey) -> Self {
        let data = value(uapi::NFTA_SET_ELEM_DATA, &data);
        Self { data, ..self }
    }

    /// Makes this an element of a verdict map.
    pub(crate) fn with_verdict(self, verdict: NftVerdict<'_>) -> Self {
        let data = verdict.encode();
        Self { data, ..self }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        nest(uapi::NFTA_LIST_ELEM, &[self.key.clone(), self.data.clone()])
    }

    pub(super) fn encode_key(&self) -> Vec<u8> {
        nest(uapi::NFTA_LIST_ELEM, std::slice::from_ref(&self.key))
    }
}

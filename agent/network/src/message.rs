//! Encodes and decodes netlink messages: a header, a family-specific fixed part, and attributes
//! that may be nested.
//!
//! See `linux/netlink.h`. Integers use native byte order unless a function says otherwise.

/// `NLM_F_REQUEST`: the message is a request.
pub(crate) const REQUEST: u16 = 0x1;
/// `NLM_F_ACK`: request an acknowledgement.
pub(crate) const ACKNOWLEDGE: u16 = 0x4;
/// `NLM_F_CREATE`: create the object.
pub(crate) const CREATE: u16 = 0x400;
/// `NLM_F_EXCL`: fail if the object exists.
pub(crate) const EXCLUSIVE: u16 = 0x200;
/// `NLM_F_DUMP`: return all objects of this type.
pub(crate) const DUMP: u16 = 0x300;
/// `NLM_F_APPEND`: add to the end of the list.
pub(crate) const APPEND: u16 = 0x800;

/// `NLA_F_NESTED`: the attribute contains other attributes.
const NESTED: u16 = 0x8000;

const HEADER_BYTES: usize = 16;

/// Encodes an attribute. The value must be under 64 KiB. A longer value is encoded with a wrong
/// length, and the kernel rejects it.
pub(crate) fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let length = u16::try_from(value.len() + 4).unwrap_or(u16::MAX);
    let mut bytes = Vec::with_capacity(padded(value.len() + 4));
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend(value);
    bytes.resize(padded(bytes.len()), 0);
    bytes
}

/// Encodes a nested attribute.
pub(crate) fn nest(kind: u16, items: &[Vec<u8>]) -> Vec<u8> {
    attribute(kind | NESTED, &items.concat())
}

/// Encodes a NUL-terminated string attribute.
pub(crate) fn string(kind: u16, value: &str) -> Vec<u8> {
    attribute(kind, &[value.as_bytes(), b"\0"].concat())
}

/// Encodes a `u32` attribute in native byte order.
pub(crate) fn u32_ne(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_ne_bytes())
}

/// Encodes a `u32` attribute in network byte order, as nftables expects.
pub(crate) fn u32_be(kind: u16, value: u32) -> Vec<u8> {
    attribute(kind, &value.to_be_bytes())
}

/// Encodes a message from its type, flags, fixed part and attributes.
pub(crate) fn message(kind: u16, flags: u16, fixed: &[u8], attributes: &[Vec<u8>]) -> Vec<u8> {
    let attributes = attributes.concat();
    let length = HEADER_BYTES + fixed.len() + attributes.len();
    let length = u32::try_from(length).unwrap_or(u32::MAX);
    let mut bytes = Vec::with_capacity(HEADER_BYTES + fixed.len() + attributes.len());
    bytes.extend(length.to_ne_bytes());
    bytes.extend(kind.to_ne_bytes());
    bytes.extend((flags | REQUEST).to_ne_bytes());
    // The socket sets the sequence number, and the kernel knows the port ID.
    bytes.extend([0; 8]);
    bytes.extend(fixed);
    bytes.extend(attributes);
    bytes
}

const fn padded(length: usize) -> usize {
    length.next_multiple_of(4)
}

/// A netlink message from the kernel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NetlinkResponse {
    /// An acknowledgement, or the end of a dump.
    Done,
    /// The request failed with this errno.
    Errno(i32),
    /// A requested object: its fixed part and attributes.
    Payload(Vec<u8>),
}

/// Splits received bytes into messages. Parsing stops at the first truncated message.
pub(crate) fn parse_responses(bytes: &[u8]) -> Vec<NetlinkResponse> {
    const ERROR: u16 = 2;
    const DONE: u16 = 3;
    let mut responses = Vec::new();
    for (kind, _sequence, body) in split_messages(bytes) {
        responses.push(match kind {
            ERROR => match read_i32(body, 0) {
                Some(0) => NetlinkResponse::Done,
                Some(error) => NetlinkResponse::Errno(error.saturating_neg()),
                None => break,
            },
            DONE => NetlinkResponse::Done,
            _ => NetlinkResponse::Payload(body.to_vec()),
        });
    }
    responses
}

/// Returns the type, sequence number and body of each complete message.
pub(crate) fn split_messages(mut bytes: &[u8]) -> impl Iterator<Item = (u16, i32, &[u8])> {
    std::iter::from_fn(move || {
        let (length, kind) = parse_header(bytes)?;
        let found = (kind, read_i32(bytes, 8)?, bytes.get(HEADER_BYTES..length)?);
        bytes = bytes.get(padded(length)..).unwrap_or_default();
        Some(found)
    })
}

/// Sets the sequence number of every message.
pub(crate) fn with_sequence(messages: &[u8], sequence: i32) -> Vec<u8> {
    let mut bytes = messages.to_vec();
    let mut start = 0;
    for (_, _, body) in split_messages(messages) {
        bytes[start + 8..start + 12].copy_from_slice(&sequence.to_ne_bytes());
        start += padded(HEADER_BYTES + body.len());
    }
    bytes
}

/// Returns the length and type of the first message.
fn parse_header(bytes: &[u8]) -> Option<(usize, u16)> {
    let length = usize::try_from(read_i32(bytes, 0)?).ok()?;
    let kind = bytes.get(4..6)?.first_chunk()?;
    (length >= HEADER_BYTES).then_some((length, u16::from_ne_bytes(*kind)))
}

/// Reads a native-endian `i32` at this offset.
pub(crate) fn read_i32(bytes: &[u8], at: usize) -> Option<i32> {
    let bytes = bytes.get(at..)?.first_chunk()?;
    Some(i32::from_ne_bytes(*bytes))
}

/// Returns the type and value of each attribute.
pub(crate) fn split_attributes(mut attributes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    std::iter::from_fn(move || {
        let length = usize::from(u16::from_ne_bytes(*attributes.first_chunk()?));
        let kind = u16::from_ne_bytes(*attributes.get(2..)?.first_chunk()?);
        let value = attributes.get(4..length)?;
        attributes = attributes.get(padded(length)..).unwrap_or_default();
        Some((kind & !NESTED, value))
    })
}

/// Returns the value of the first attribute of this type.
pub(crate) fn find_attribute(attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    split_attributes(attributes).find_map(|(kind, value)| (kind == wanted).then_some(value))
}

/// Decodes what [`string`] encodes.
pub(crate) fn find_string(attributes: &[u8], wanted: u16) -> Option<&str> {
    let value = std::ffi::CStr::from_bytes_until_nul(find_attribute(attributes, wanted)?);
    value.ok()?.to_str().ok()
}

/// Decodes what [`u32_be`] encodes.
pub(crate) fn find_u32_be(attributes: &[u8], wanted: u16) -> Option<u32> {
    let value = find_attribute(attributes, wanted)?;
    Some(u32::from_be_bytes(*value.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_round_trip() {
        let attributes = [
            string(3, "stoa0"),
            nest(18, &[string(1, "bridge")]),
            u32_ne(9, 7),
        ]
        .concat();
        assert_eq!(attributes.len() % 4, 0);
        assert_eq!(find_attribute(&attributes, 3), Some(b"stoa0\0".as_slice()));
        let inner = find_attribute(&attributes, 18).unwrap();
        assert_eq!(find_attribute(inner, 1), Some(b"bridge\0".as_slice()));
        assert_eq!(
            read_i32(find_attribute(&attributes, 9).unwrap(), 0),
            Some(7)
        );
        assert_eq!(find_attribute(&attributes, 4), None);
        for cut in 0..attributes.len() {
            let _no_panic = find_attribute(&attributes[..cut], 9);
        }
    }

    #[test]
    fn responses_are_classified() {
        let found = message(16, 0, &[1; 4], &[u32_ne(1, 5)]);
        let refused = message(2, 0, &(-17_i32).to_ne_bytes(), &[]);
        let done = message(2, 0, &[0; 4], &[]);
        let all = [found.clone(), refused, done, message(3, 0, &[0; 4], &[])].concat();
        let wanted = [
            NetlinkResponse::Payload(found[HEADER_BYTES..].to_vec()),
            NetlinkResponse::Errno(17),
            NetlinkResponse::Done,
            NetlinkResponse::Done,
        ];
        assert_eq!(parse_responses(&all), wanted);
        let numbered = with_sequence(&all, 7);
        assert_eq!(parse_responses(&numbered), wanted);
        assert!(split_messages(&numbered).all(|(_, sequence, _)| sequence == 7));
        for cut in 0..all.len() {
            assert!(parse_responses(&all[..cut]).len() < 4, "{cut}");
        }
        assert!(parse_responses(&[0; 64]).is_empty());
    }
}

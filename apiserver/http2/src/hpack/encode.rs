//! Encodes response headers using only the static table. RFC 7541 §6.

use http::{HeaderMap, StatusCode, header};

use super::table::STATIC_TABLE;
use super::{INDEXED_FIELD, LITERAL_WITHOUT_INDEXING, TABLE_SIZE_UPDATE};

/// First byte of a block: sets the size of the dynamic table to 0, so that the peer needs none
/// either.
const NO_TABLE: u8 = TABLE_SIZE_UPDATE;

/// The index of `:status` 200. Other common codes follow it.
const STATUS_200_INDEX: usize = 8;

/// Appends the header block of a response.
pub(crate) fn response(out: &mut Vec<u8>, status: StatusCode, headers: &HeaderMap) {
    out.push(NO_TABLE);
    put_status(out, status);
    for (name, value) in headers {
        // Connection-specific fields are not allowed in HTTP/2, RFC 9113 §8.2.2.
        if matches!(
            *name,
            header::CONNECTION | header::TRANSFER_ENCODING | header::UPGRADE
        ) {
            continue;
        }
        put_name(out, name.as_str());
        put_string(out, value.as_bytes());
    }
}

fn put_status(out: &mut Vec<u8>, status: StatusCode) {
    let text = status.as_str();
    let usual = &STATIC_TABLE[STATUS_200_INDEX - 1..STATUS_200_INDEX + 6];
    if let Some(index) = usual.iter().position(|(_, value)| *value == text) {
        indexed(out, STATUS_200_INDEX + index);
    } else {
        literal(out, STATUS_200_INDEX, text.as_bytes());
    }
}

/// Appends a name. The value follows and is not added to a table.
fn put_name(out: &mut Vec<u8>, name: &str) {
    match STATIC_TABLE.iter().position(|(known, _)| *known == name) {
        Some(index) => put_integer(out, LITERAL_WITHOUT_INDEXING, 4, index + 1),
        None => {
            out.push(LITERAL_WITHOUT_INDEXING);
            put_string(out, name.as_bytes());
        }
    }
}

/// Appends a field whose name and value are both in the static table.
pub fn indexed(out: &mut Vec<u8>, number: usize) {
    put_integer(out, INDEXED_FIELD, 7, number);
}

/// Appends a field whose name is in the static table. The value is not added to a table.
pub fn literal(out: &mut Vec<u8>, name: usize, value: &[u8]) {
    put_integer(out, LITERAL_WITHOUT_INDEXING, 4, name);
    put_string(out, value);
}

fn put_string(out: &mut Vec<u8>, text: &[u8]) {
    put_integer(out, 0, 7, text.len());
    out.extend_from_slice(text);
}

fn put_integer(out: &mut Vec<u8>, first: u8, prefix: u32, number: usize) {
    let full = (1_usize << prefix) - 1;
    let low = |number: usize| u8::try_from(number & 0x7f).unwrap_or(0);
    if number < full {
        out.push(first | low(number));
        return;
    }
    out.push(first | low(full));
    let mut rest = number - full;
    while rest >= 0x80 {
        out.push(low(rest) | 0x80);
        rest >>= 7;
    }
    out.push(low(rest));
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn response_headers_are_encoded() {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("a/b"));
        headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        headers.insert(
            HeaderName::from_static("audit-id"),
            HeaderValue::from_static("7"),
        );
        let mut out = Vec::new();
        response(&mut out, StatusCode::OK, &headers);
        let mut expected = vec![0x20, 0x88, 0x0f, 0x10, 3];
        expected.extend(b"a/b\0\x08audit-id\x017");
        assert_eq!(out, expected);
        out.clear();
        response(&mut out, StatusCode::CREATED, &HeaderMap::new());
        assert_eq!(out, b"\x20\x08\x03201");
    }

    #[test]
    fn integers_are_encoded() {
        for (prefix, number, expected) in [
            (5, 10, &[10][..]),
            (5, 1_337, &[31, 154, 10]),
            (7, 126, &[126]),
            (7, 127, &[127, 0]),
            (7, 255, &[127, 128, 1]),
        ] {
            let mut out = Vec::new();
            put_integer(&mut out, 0, prefix, number);
            assert_eq!(out, expected, "{number}");
        }
    }
}

//! HPACK encoding of request headers and decoding of response headers. Requests use only the static
//! table, so encoding takes a few copies.

use http::{Method, StatusCode};
use stoa_http2::hpack::decode::HpackDecoder;
use stoa_http2::hpack::encode::{indexed, literal};
use stoa_http2::hpack::table::HpackName;

use super::BenchRequest;

/// HPACK static table indexes (RFC 7541, Appendix A).
const HOST_INDEX: usize = 1;
const GET: usize = 2;
const METHOD: usize = GET;
const POST: usize = 3;
const PATH: usize = 4;
const HTTPS: usize = 7;
const ACCEPT_ENCODING: usize = 16;
const CONTENT_LENGTH: usize = 28;
const CONTENT_TYPE: usize = 31;

/// Appends the request's header block. `host` is the `:authority` value.
pub(super) fn write(out: &mut Vec<u8>, request: &BenchRequest, host: &str) {
    match request.method {
        Method::GET => indexed(out, GET),
        Method::POST => indexed(out, POST),
        _ => literal(out, METHOD, request.method.as_str().as_bytes()),
    }
    indexed(out, HTTPS);
    literal(out, HOST_INDEX, host.as_bytes());
    literal(out, PATH, request.path.as_bytes());
    if !request.content_type.is_empty() {
        literal(out, CONTENT_TYPE, request.content_type.as_bytes());
    }
    if !request.body.is_empty() {
        let mut digits = [0; 20];
        literal(
            out,
            CONTENT_LENGTH,
            decimal(request.body.len(), &mut digits),
        );
    }
    if request.gzip {
        literal(out, ACCEPT_ENCODING, b"gzip");
    }
}

/// Formats the number as decimal digits.
fn decimal(mut number: usize, digits: &mut [u8; 20]) -> &[u8] {
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + u8::try_from(number % 10).unwrap_or(0);
        number /= 10;
        if number == 0 {
            return &digits[at..];
        }
    }
}

/// A header block is invalid HPACK, which breaks the connection, or is a malformed response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderBlockError {
    InvalidHpack,
    MalformedResponse,
}

/// Returns the block's `:status`, if any. The whole block is always decoded, to keep the dynamic
/// table in sync.
pub(super) fn decode_status(
    decoder: &mut HpackDecoder,
    block: &[u8],
) -> Result<Option<StatusCode>, HeaderBlockError> {
    let (mut status, mut is_broken) = (None, false);
    let unpacked = decoder.decode(block, |field| {
        if field.name == HpackName::Status {
            let read = StatusCode::from_bytes(field.value.as_bytes()).ok();
            is_broken |= read.is_none() || status.is_some();
            status = read;
        }
    });
    unpacked.map_err(|_unpacked| HeaderBlockError::InvalidHpack)?;
    if is_broken {
        return Err(HeaderBlockError::MalformedResponse);
    }
    Ok(status)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::super::JSON;
    use super::*;

    fn fields(request: &BenchRequest) -> Vec<String> {
        let (mut block, mut fields) = (Vec::new(), Vec::new());
        write(&mut block, request, "127.0.0.1:6443");
        let unpacked = HpackDecoder::default().decode(&block, |field| {
            let name = match &field.name {
                HpackName::Method => ":method",
                HpackName::Scheme => ":scheme",
                HpackName::Authority => ":authority",
                HpackName::Path => ":path",
                HpackName::Status => ":status",
                HpackName::Header(name) => name.as_str(),
                HpackName::Invalid => "?",
            };
            fields.push(format!("{name} {}", field.value.to_str().unwrap()));
        });
        assert_eq!(unpacked, Ok(()));
        fields
    }

    #[test]
    fn request_headers_are_encoded() {
        let packed = BenchRequest {
            gzip: true,
            ..BenchRequest::get("/a?b=c".to_owned())
        };
        let post = BenchRequest::new(
            Method::POST,
            "/".to_owned(),
            JSON,
            Bytes::from_static(b"{}"),
        );
        let put = BenchRequest::new(Method::PUT, "/".to_owned(), JSON, vec![0; 1_204].into());
        let [scheme, ca] = [":scheme https", ":authority 127.0.0.1:6443"];
        let json = "content-type application/json";
        for (request, expected) in [
            (
                packed,
                &[
                    ":method GET",
                    scheme,
                    ca,
                    ":path /a?b=c",
                    "accept-encoding gzip",
                ][..],
            ),
            (
                post,
                &[
                    ":method POST",
                    scheme,
                    ca,
                    ":path /",
                    json,
                    "content-length 2",
                ],
            ),
            (
                put,
                &[
                    ":method PUT",
                    scheme,
                    ca,
                    ":path /",
                    json,
                    "content-length 1204",
                ],
            ),
        ] {
            assert_eq!(fields(&request), expected);
        }
    }

    #[test]
    fn response_status_is_decoded() {
        for (block, expected) in [
            (&b"\x88"[..], Ok(Some(StatusCode::OK))),
            (
                b"\x20\x08\x03201\x0f\x10\x01x",
                Ok(Some(StatusCode::CREATED)),
            ),
            (b"\x0f\x10\x01x", Ok(None)),
            (b"\x08\x0220", Err(HeaderBlockError::MalformedResponse)),
            (b"\x88\x89", Err(HeaderBlockError::MalformedResponse)),
            (b"\x80", Err(HeaderBlockError::InvalidHpack)),
        ] {
            let found = decode_status(&mut HpackDecoder::default(), block);
            assert_eq!(found, expected, "{block:?}");
        }
    }
}

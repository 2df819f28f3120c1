//! Builds operator API responses: media type and gzip compression.

use std::io::Write;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ALLOW, CONTENT_ENCODING, CONTENT_TYPE};
use http::{HeaderValue, StatusCode};
use stoa_mesos_listener::{MesosBody, MesosRequest, MesosResponse, text};

/// The content encoding of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ResponseEncoding {
    /// Uncompressed.
    Plain,
    /// Compressed with gzip.
    Gzip,
}

impl ResponseEncoding {
    /// Chooses the encoding from `Accept-Encoding`.
    pub(crate) fn from_request(request: &MesosRequest) -> Self {
        let accepted = request.header("accept-encoding").unwrap_or_default();
        let accepts_gzip = |part: &str| {
            let (name, quality) = part.split_once(';').unwrap_or((part, ""));
            let refused = matches!(quality.trim(), "q=0" | "q=0.0" | "q=0.00" | "q=0.000");
            name.trim().eq_ignore_ascii_case("gzip") && !refused
        };
        if accepted.split(',').any(accepts_gzip) {
            Self::Gzip
        } else {
            Self::Plain
        }
    }

    /// Encodes a body.
    pub(crate) fn encode(self, bytes: Vec<u8>) -> Vec<u8> {
        match self {
            Self::Plain => bytes,
            Self::Gzip => {
                let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
                // Writing to memory does not fail.
                _ = encoder.write_all(&bytes);
                encoder.finish().unwrap_or_default()
            }
        }
    }
}

/// Returns a response with an already encoded body.
pub(crate) fn encoded_response(
    media: &'static str,
    coding: ResponseEncoding,
    bytes: Bytes,
) -> MesosResponse {
    let mut response = MesosResponse::new(MesosBody::full(bytes));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
    match coding {
        ResponseEncoding::Plain => {}
        ResponseEncoding::Gzip => {
            drop(headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip")))
        }
    }
    response
}

/// Returns a 405 that lists the allowed methods.
pub(crate) fn method_not_allowed(methods: &'static str, request: &MesosRequest) -> MesosResponse {
    let message = format!(
        "Expecting one of {{ {methods} }}, but received '{}'",
        request.method
    );
    let mut response = text(StatusCode::METHOD_NOT_ALLOWED, message);
    response
        .headers_mut()
        .insert(ALLOW, HeaderValue::from_static(methods));
    response
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    #[test]
    fn gzip_round_trips() {
        let text = b"{}".repeat(100);
        assert_eq!(ResponseEncoding::Plain.encode(text.clone()), text);
        let packed = ResponseEncoding::Gzip.encode(text.clone());
        assert!(packed.len() < text.len());
        let mut back = Vec::new();
        flate2::read::GzDecoder::new(&*packed)
            .read_to_end(&mut back)
            .unwrap();
        assert_eq!(back, text);
    }
}

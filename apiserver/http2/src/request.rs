//! Builds a request from its header fields, and rejects anything that a proxy and this server might
//! parse differently (request smuggling). RFC 9113 §8.1 to §8.3.

use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version, header};

use super::hpack::table::{HpackField, HpackName};

/// Size limit of a request's header list, as the RFC counts it.
pub const HEADER_LIST_BYTES_MAX: usize = 64 << 10;

/// Why a header list is not a valid request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderListError {
    /// It violates the protocol.
    Malformed,
    /// It is too large.
    TooLarge,
}

/// A request's head, and the declared length of its body.
#[derive(Debug)]
pub struct Http2RequestHead {
    /// The request without its body.
    pub request: Request<()>,
    /// The value of `content-length`.
    pub content_length: Option<u64>,
}

/// Collects the fields of one header block.
#[derive(Debug, Default)]
pub(crate) struct HeaderCollector {
    method: Option<Method>,
    scheme: Option<Scheme>,
    authority: Option<Authority>,
    path: Option<PathAndQuery>,
    headers: HeaderMap,
    bytes: usize,
    is_malformed: bool,
}

impl HeaderCollector {
    pub(crate) fn add(&mut self, field: &HpackField) {
        self.bytes += field.size();
        if self.bytes > HEADER_LIST_BYTES_MAX || self.is_malformed {
            return;
        }
        let value = &field.value;
        let fits = match &field.name {
            HpackName::Method => {
                set_once(&mut self.method, Method::from_bytes(value.as_bytes()).ok())
            }
            HpackName::Scheme => set_once(&mut self.scheme, scheme(value)),
            HpackName::Authority => set_once(
                &mut self.authority,
                Authority::try_from(value.as_bytes()).ok(),
            ),
            HpackName::Path => set_once(&mut self.path, path(value)),
            HpackName::Header(name) => return self.header(name, value),
            HpackName::Status | HpackName::Invalid => None,
        };
        // Pseudo-header fields come first, and each at most once.
        self.is_malformed |= fits.is_none() || !self.headers.is_empty();
    }

    fn header(&mut self, name: &HeaderName, value: &HeaderValue) {
        let is_allowed = match name.as_str() {
            "connection" | "transfer-encoding" | "proxy-connection" | "keep-alive" | "upgrade" => {
                false
            }
            "te" => value == "trailers",
            _ => true,
        };
        let added = self.headers.try_append(name, value.clone());
        self.is_malformed |= !is_allowed || added.is_err();
    }

    /// Builds the request.
    pub(crate) fn finish(self) -> Result<Http2RequestHead, HeaderListError> {
        if self.bytes > HEADER_LIST_BYTES_MAX {
            return Err(HeaderListError::TooLarge);
        }
        if self.is_malformed {
            return Err(HeaderListError::Malformed);
        }
        let method = self.method.ok_or(HeaderListError::Malformed)?;
        let scheme = self.scheme.ok_or(HeaderListError::Malformed)?;
        let path = self.path.ok_or(HeaderListError::Malformed)?;

        let content_length = parse_content_length(&self.headers)?;
        let mut parts = http::uri::Parts::default();
        if self.authority.is_some() {
            parts.scheme = Some(scheme);
            parts.authority = self.authority;
        }
        parts.path_and_query = Some(path);
        let mut request = Request::new(());
        *request.method_mut() = method;
        *request.uri_mut() = Uri::from_parts(parts).map_err(|_parts| HeaderListError::Malformed)?;
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = self.headers;
        Ok(Http2RequestHead {
            request,
            content_length,
        })
    }
}

/// Sets a value that must not be set yet.
fn set_once<T>(slot: &mut Option<T>, value: Option<T>) -> Option<()> {
    if slot.is_some() {
        return None;
    }
    *slot = Some(value?);
    Some(())
}

fn scheme(value: &HeaderValue) -> Option<Scheme> {
    let bytes = Some(value.as_bytes()).filter(|bytes| !bytes.is_empty())?;
    Scheme::try_from(bytes).ok()
}

fn path(value: &HeaderValue) -> Option<PathAndQuery> {
    let bytes = value.as_bytes();
    // Only OPTIONS may use the path `*`, and this server does not support that.
    bytes
        .starts_with(b"/")
        .then(|| PathAndQuery::try_from(bytes).ok())?
}

fn parse_content_length(headers: &HeaderMap) -> Result<Option<u64>, HeaderListError> {
    let mut all = headers.get_all(header::CONTENT_LENGTH).iter();
    let first = all.next();
    let second = all.next();
    match (first, second) {
        (None, _) => Ok(None),
        (Some(value), None) => {
            let digits = value
                .to_str()
                .ok()
                .filter(|text| text.bytes().all(|byte| byte.is_ascii_digit()));
            let length = digits.and_then(|digits| digits.parse().ok());
            length.map(Some).ok_or(HeaderListError::Malformed)
        }
        (Some(_), Some(_)) => Err(HeaderListError::Malformed),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn collect(fields: &[(&str, &str)]) -> Result<Http2RequestHead, HeaderListError> {
        let mut collector = HeaderCollector::default();
        for (name, value) in fields {
            collector.add(&HpackField::new(
                name.as_bytes(),
                Bytes::copy_from_slice(value.as_bytes()),
            ));
        }
        collector.finish()
    }

    const GET: [(&str, &str); 4] = [
        (":method", "GET"),
        (":scheme", "https"),
        (":authority", "a:1"),
        (":path", "/x?y=z"),
    ];

    #[test]
    fn valid_fields_build_a_request() {
        let fields = [&GET[..], &[("accept", "*/*"), ("content-length", "12")]].concat();
        let Http2RequestHead {
            request,
            content_length,
        } = collect(&fields).unwrap();
        assert_eq!(request.uri().to_string(), "https://a:1/x?y=z");
        assert_eq!(request.method(), Method::GET);
        assert_eq!(request.headers()["accept"], "*/*");
        assert_eq!(content_length, Some(12));
        let [method, scheme, _, path] = GET;
        let nameless = collect(&[method, scheme, path]).unwrap();
        assert_eq!(nameless.request.uri().to_string(), "/x?y=z");
    }

    #[test]
    fn malformed_header_lists_are_rejected() {
        for more in [
            &[(":path", "/z")][..],
            &[("x", "y"), (":other", "z")],
            &[("connection", "close")],
            &[("te", "gzip")],
            &[("X", "y")],
            &[("", "y")],
            &[("x", "a\r\nb")],
            &[("content-length", "1"), ("content-length", "1")],
            &[("content-length", "-1")],
            &[("content-length", "+1")],
            &[("content-length", "99999999999999999999")],
        ] {
            let found = collect(&[&GET[..], more].concat());
            assert_eq!(found.unwrap_err(), HeaderListError::Malformed, "{more:?}");
        }
        for (index, value) in [
            (0, ""),
            (0, "G T"),
            (1, ""),
            (2, ""),
            (2, "a b"),
            (3, ""),
            (3, "x"),
            (3, "/ x"),
        ] {
            let mut fields = GET;
            fields[index].1 = value;
            assert_eq!(
                collect(&fields).unwrap_err(),
                HeaderListError::Malformed,
                "{fields:?}"
            );
        }
        for missing in [0, 1, 3] {
            let mut fields = GET.to_vec();
            fields.remove(missing);
            assert_eq!(
                collect(&fields).unwrap_err(),
                HeaderListError::Malformed,
                "{fields:?}"
            );
        }
        let late = [GET[0], GET[1], GET[2], ("x", "y"), GET[3]];
        assert_eq!(collect(&late).unwrap_err(), HeaderListError::Malformed);
        let long = "x".repeat(HEADER_LIST_BYTES_MAX);
        let large = [&GET[..], &[("x", long.as_str())]].concat();
        assert_eq!(collect(&large).unwrap_err(), HeaderListError::TooLarge);
    }
}

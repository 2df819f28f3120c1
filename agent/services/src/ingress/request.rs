//! What the Ingress changes in the head of a request and of a response.

use std::net::IpAddr;

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, HOST, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Version};

use super::path;

/// The headers that concern only one connection (RFC 9110, 7.6.1).
const HOP_BY_HOP: [&str; 8] = [
    "connection",
    "keep-alive",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// The connection on which a request arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClientOrigin {
    pub(crate) ip: IpAddr,
    /// The port of the Ingress's listener.
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
}

/// A response of the Ingress itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IngressRefusal(pub(crate) StatusCode, pub(crate) &'static str);

/// Turns the head of a client's request into the head for a backend, and returns the host to route
/// by. `is_sized` is false if the length of the body is not known in advance.
///
/// # Errors
/// The host, path or method cannot be forwarded.
pub(crate) fn rewrite(
    head: &mut Parts,
    origin: ClientOrigin,
    is_sized: bool,
) -> Result<String, IngressRefusal> {
    if head.method == Method::CONNECT {
        let text = "the Ingress does not support CONNECT";
        return Err(IngressRefusal(StatusCode::METHOD_NOT_ALLOWED, text));
    }
    let invalid = |text| IngressRefusal(StatusCode::BAD_REQUEST, text);
    let (host, host_header) = host(head).ok_or(invalid("the request needs one valid Host"))?;
    let target = path::normalize(head.uri.path()).and_then(|path| match head.uri.query() {
        Some(query) => format!("{path}?{query}").parse().ok(),
        None => path.parse().ok(),
    });
    head.uri = target.ok_or(invalid(
        "the path is not absolute, or has an ambiguous `..`",
    ))?;
    let upgrade = requested_upgrade(head);
    head.version = Version::HTTP_11;
    let headers = &mut head.headers;
    strip_hop_by_hop(headers, upgrade);
    // The Ingress itself sends `100 Continue` when it starts to read the body.
    headers.remove(EXPECT);
    if !is_sized {
        headers.remove(CONTENT_LENGTH);
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    join_cookies(headers);
    set_forwarded(headers, origin, &host_header);
    headers.insert(HOST, host_header);
    Ok(host)
}

/// Removes the headers of one connection, and then sets those for `upgrade`.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap, upgrade: Option<HeaderValue>) {
    let named: Vec<String> = connection_options(headers).map(str::to_owned).collect();
    for name in named.iter().map(String::as_str).chain(HOP_BY_HOP) {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol);
    }
}

/// Returns the host's name in lower case, and the value for the Host header.
fn host(head: &Parts) -> Option<(String, HeaderValue)> {
    let mut headers = head.headers.get_all(HOST).iter();
    let text = match (head.uri.authority(), headers.next(), headers.next()) {
        (_, _, Some(_)) => return None,
        (Some(in_target), _, None) => in_target.as_str(),
        (None, Some(header), None) => header.to_str().ok()?,
        // Load balancers send such health checks.
        (None, None, None) if head.version == Version::HTTP_10 => "localhost",
        (None, None, None) => return None,
    };
    let parsed: http::uri::Authority = text.parse().ok().filter(|_| !text.contains(['@', '*']))?;
    let name = parsed.host().trim_end_matches('.').to_ascii_lowercase();
    Some((name, HeaderValue::from_str(text).ok()?))
}

/// An upgrade to HTTP/2 is dropped: the client could then request any path of the backend.
fn requested_upgrade(head: &Parts) -> Option<HeaderValue> {
    let is_upgrade = |option: &str| option.eq_ignore_ascii_case("upgrade");
    let protocols = head.headers.get(UPGRADE)?;
    let has_http2 = protocols.to_str().ok()?.to_ascii_lowercase().contains("h2");
    let is_requested = connection_options(&head.headers).any(is_upgrade);
    (head.version == Version::HTTP_11 && is_requested && !has_http2).then(|| protocols.clone())
}

fn connection_options(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(CONNECTION).iter();
    let texts = values.filter_map(|value| value.to_str().ok());
    texts.flat_map(|text| text.split(',')).map(str::trim)
}

/// HTTP/2 may split the Cookie header, and HTTP/1.1 allows only one.
fn join_cookies(headers: &mut HeaderMap) {
    let values = headers.get_all(COOKIE).iter();
    let parts: Vec<&[u8]> = values.map(HeaderValue::as_bytes).collect();
    if parts.len() > 1
        && let Ok(joined) = HeaderValue::from_bytes(&parts.join(&b"; "[..]))
    {
        headers.insert(COOKIE, joined);
    }
}

/// Replaces whatever the client claims about itself.
fn set_forwarded(headers: &mut HeaderMap, origin: ClientOrigin, host: &HeaderValue) {
    // CGI and WSGI read an underscore as a hyphen, and turn `Proxy` into `HTTP_PROXY`.
    let is_claim = |name: &&HeaderName| {
        let name = name.as_str().replace('_', "-");
        name.starts_with("x-forwarded-") || matches!(&*name, "forwarded" | "x-real-ip" | "proxy")
    };
    let claims: Vec<HeaderName> = headers.keys().filter(is_claim).cloned().collect();
    for name in claims {
        headers.remove(name);
    }
    if let Ok(ip) = HeaderValue::from_str(&origin.ip.to_string()) {
        headers.insert("x-forwarded-for", ip.clone());
        headers.insert("x-real-ip", ip);
    }
    let scheme = if origin.is_tls { "https" } else { "http" };
    headers.insert("x-forwarded-proto", HeaderValue::from_static(scheme));
    headers.insert("x-forwarded-port", origin.port.into());
    headers.insert("x-forwarded-host", host.clone());
}

//! What the Ingress changes in the head of a request and of a response.

use std::net::{IpAddr, SocketAddr};

use http::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, HOST, TE, TRANSFER_ENCODING, UPGRADE,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri, Version};

use super::{IngressConfig, client_certificates, path};

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// The connection on which a request arrived.
#[derive(Clone, Debug)]
pub(crate) struct ClientOrigin {
    pub(crate) ip: IpAddr,
    /// The port of the Ingress's listener.
    pub(crate) port: u16,
    pub(crate) is_tls: bool,
    /// The address and the port as values of headers.
    texts: [HeaderValue; 2],
}

/// A request as its client sent it, with the path in normal form.
#[derive(Clone, Debug)]
pub(crate) struct ClientRequest {
    /// In lower case, and without a port.
    pub(crate) host: String,
    /// The value of `Host`.
    pub(crate) host_header: HeaderValue,
    pub(crate) method: Method,
    /// The path and the query.
    pub(crate) target: Uri,
    /// The client, also behind trusted proxies.
    pub(crate) client: IpAddr,
    pub(crate) is_https: bool,
    /// Whether the client takes trailers, as gRPC requires.
    pub(crate) takes_trailers: bool,
}

/// A response of the Ingress itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct IngressRefusal(pub(crate) StatusCode, pub(crate) &'static str);

impl ClientOrigin {
    pub(crate) fn new(ip: IpAddr, port: u16, is_tls: bool) -> Self {
        Self {
            ip,
            port,
            is_tls,
            texts: [address_value(ip), port.into()],
        }
    }
}

/// Turns the head of a client's request into the head for a backend. `is_sized` is false if the length
/// of the body is not known in advance.
///
/// # Errors
/// The host, path or method cannot be forwarded.
pub(crate) fn rewrite(
    head: &mut Parts,
    origin: &ClientOrigin,
    config: &IngressConfig,
    is_sized: bool,
) -> Result<ClientRequest, IngressRefusal> {
    if head.method == Method::CONNECT {
        let text = "the Ingress does not support CONNECT";
        return Err(IngressRefusal(StatusCode::METHOD_NOT_ALLOWED, text));
    }
    let invalid = |text| IngressRefusal(StatusCode::BAD_REQUEST, text);
    let (host, host_header) = host(head).ok_or(invalid("the request needs one valid Host"))?;
    head.uri = normal_target(&head.uri).ok_or(invalid(
        "the path is not absolute, or has an ambiguous `..`",
    ))?;
    let upgrade = requested_upgrade(head);
    head.version = Version::HTTP_11;
    let headers = &mut head.headers;
    let mut request = ClientRequest {
        host,
        host_header,
        method: head.method.clone(),
        target: head.uri.clone(),
        client: origin.ip,
        is_https: origin.is_tls,
        takes_trailers: list(headers, TE).any(|coding| coding == "trailers"),
    };
    let is_from_proxy = !config.proxy_protocol && config.trusts(origin.ip);
    let reported = is_from_proxy.then(|| read_forwarded(headers, origin, config, &mut request));
    strip(headers, upgrade, |name| {
        is_claim(name.as_str()) || name == EXPECT
    });
    if !is_sized {
        headers.remove(CONTENT_LENGTH);
        headers.insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
    }
    join_cookies(headers);
    let [ip, port] = origin.texts.clone();
    headers.reserve(5);
    headers.insert(FORWARDED_FOR, ip.clone());
    headers.insert(REAL_IP, ip);
    headers.insert(FORWARDED_PROTO, HeaderValue::from_static(request.scheme()));
    headers.insert(FORWARDED_PORT, port);
    headers.insert(FORWARDED_HOST, request.host_header.clone());
    headers.insert(HOST, request.host_header.clone());
    for (name, value) in reported.into_iter().flatten() {
        headers.insert(name, value);
    }
    Ok(request)
}

impl ClientRequest {
    pub(crate) const fn scheme(&self) -> &'static str {
        if self.is_https { "https" } else { "http" }
    }
}

/// Removes the headers of one connection (RFC 9110, 7.6.1), and then sets those for `upgrade`.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap, upgrade: Option<HeaderValue>) {
    strip(headers, upgrade, |_| false);
}

fn strip(
    headers: &mut HeaderMap,
    upgrade: Option<HeaderValue>,
    is_unwanted: impl Fn(&HeaderName) -> bool,
) {
    let options: Vec<&str> = list(headers, CONNECTION).collect();
    let is_hop_by_hop = |name: &str| {
        matches!(
            name,
            "connection"
                | "keep-alive"
                | "proxy-authenticate"
                | "proxy-authorization"
                | "proxy-connection"
                | "te"
                | "transfer-encoding"
                | "upgrade"
        ) || options
            .iter()
            .any(|option| option.eq_ignore_ascii_case(name))
    };
    let unwanted = headers
        .keys()
        .filter(|name| is_hop_by_hop(name.as_str()) || is_unwanted(name));
    for name in unwanted.cloned().collect::<Vec<_>>() {
        headers.remove(name);
    }
    if let Some(protocol) = upgrade {
        headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
        headers.insert(UPGRADE, protocol);
    }
}

/// Returns the path in normal form, with the query.
pub(crate) fn normal_target(uri: &Uri) -> Option<Uri> {
    if let Some(target) = uri
        .path_and_query()
        .filter(|it| it.as_str().starts_with('/') && path::is_plain(it.path()))
    {
        return Some(target.clone().into());
    }
    let path = path::normalize(uri.path())?;
    match uri.query() {
        Some(query) => format!("{path}?{query}").parse().ok(),
        None => path.parse().ok(),
    }
}

/// Returns the host's name in lower case, and the value for the Host header.
fn host(head: &Parts) -> Option<(String, HeaderValue)> {
    let mut headers = head.headers.get_all(HOST).iter();
    let value = match (head.uri.authority(), headers.next(), headers.next()) {
        (_, _, Some(_)) => return None,
        (Some(in_target), _, None) => HeaderValue::from_str(in_target.as_str()).ok()?,
        (None, Some(header), None) => header.clone(),
        // Load balancers send such health checks.
        (None, None, None) if head.version == Version::HTTP_10 => {
            HeaderValue::from_static("localhost")
        }
        (None, None, None) => return None,
    };
    let text = value
        .to_str()
        .ok()
        .filter(|text| !text.contains(['@', '*']))?;
    let name = text
        .parse::<http::uri::Authority>()
        .ok()?
        .host()
        .trim_end_matches('.')
        .to_ascii_lowercase();
    Some((name, value))
}

/// An upgrade to HTTP/2 is dropped: the client could then request any path of the backend.
fn requested_upgrade(head: &Parts) -> Option<HeaderValue> {
    let is_upgrade = |option: &str| option.eq_ignore_ascii_case("upgrade");
    let protocols = head.headers.get(UPGRADE)?;
    let has_http2 = protocols.to_str().ok()?.to_ascii_lowercase().contains("h2");
    let is_requested = list(&head.headers, CONNECTION).any(is_upgrade);
    (head.version == Version::HTTP_11 && is_requested && !has_http2).then(|| protocols.clone())
}

/// Returns the elements of a header that is a list.
fn list(headers: &HeaderMap, name: HeaderName) -> impl DoubleEndedIterator<Item = &str> {
    let texts = headers
        .get_all(name)
        .into_iter()
        .map(|value| value.to_str().unwrap_or("?"));
    texts.flat_map(|text| text.split(',')).map(str::trim)
}

/// HTTP/2 may split the Cookie header, and HTTP/1.1 allows only one.
fn join_cookies(headers: &mut HeaderMap) {
    let values = headers.get_all(COOKIE);
    if values.iter().nth(1).is_some() {
        let parts: Vec<&[u8]> = values.iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&parts.join(&b"; "[..])) {
            headers.insert(COOKIE, joined);
        }
    }
}

/// Whether a header says something about the client that only the Ingress may say. CGI and WSGI read an
/// underscore as a hyphen, and turn `Proxy` into `HTTP_PROXY`.
fn is_claim(name: &str) -> bool {
    if name.contains('_') {
        return is_claim(&name.replace('_', "-"));
    }
    name.starts_with("x-forwarded-")
        || name.starts_with(client_certificates::HEADER_PREFIX)
        || matches!(name, "forwarded" | "x-real-ip" | "proxy")
}

/// Takes the client and the scheme from a trusted proxy's headers, and returns those to pass on.
fn read_forwarded(
    headers: &HeaderMap,
    origin: &ClientOrigin,
    config: &IngressConfig,
    request: &mut ClientRequest,
) -> Vec<(HeaderName, HeaderValue)> {
    let mut chain = vec![origin.ip.to_string()];
    // Whatever comes before the first address that is no trusted proxy is the client's own claim.
    for text in list(headers, FORWARDED_FOR).rev() {
        let ip = text
            .parse::<IpAddr>()
            .or_else(|_| text.parse::<SocketAddr>().map(|address| address.ip()));
        if !config.trusts(request.client) {
            break;
        }
        let Ok(ip) = ip else {
            break;
        };
        request.client = ip.to_canonical();
        chain.insert(0, request.client.to_string());
    }
    if let Some(scheme) = list(headers, FORWARDED_PROTO).next_back() {
        request.is_https = scheme.eq_ignore_ascii_case("https");
    }
    let mut passed = vec![(REAL_IP, address_value(request.client))];
    passed.extend(HeaderValue::try_from(chain.join(", ")).map(|value| (FORWARDED_FOR, value)));
    let default_port =
        (request.is_https != origin.is_tls).then_some(if request.is_https { 443 } else { 80 });
    let port = headers
        .get(FORWARDED_PORT)
        .cloned()
        .or(default_port.map(HeaderValue::from));
    passed.extend(port.map(|port| (FORWARDED_PORT, port)));
    passed.extend(
        headers
            .get(FORWARDED_HOST)
            .map(|host| (FORWARDED_HOST, host.clone())),
    );
    // The proxy may have verified the client's certificate.
    let certified = headers.iter().filter(|(name, _)| {
        name.as_str()
            .starts_with(client_certificates::HEADER_PREFIX)
    });
    passed.extend(certified.map(|(name, value)| (name.clone(), value.clone())));
    passed
}

fn address_value(ip: IpAddr) -> HeaderValue {
    HeaderValue::try_from(ip.to_string()).expect("an address is visible ASCII")
}

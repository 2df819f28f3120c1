//! What the annotations of an Ingress mean for one request.

use std::net::IpAddr;

use http::header::{ACCESS_CONTROL_ALLOW_ORIGIN, COOKIE, HOST, LOCATION, ORIGIN, VARY};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_encode, utf8_percent_encode};
use stoa_manifests::ingress::{
    AccessRules, Canary, CookieAffinity, CorsPolicy, EditedMessage, ExternalAuth, HttpsRedirect,
    Redirects, UrlTemplate, UrlVariable,
};

use super::request::{ClientRequest, IngressRefusal, normal_target};
use super::rules::{IngressPathRule, PathKind};
use super::{headers, path};

/// What must be escaped in a parameter of a query.
pub(super) const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// What nginx escapes again in a group of the decoded path.
const IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');
const IN_QUERY: &AsciiSet = &IN_PATH.add(b'&').add(b'+').add(b';');

/// CAs fetch these paths over plain HTTP.
pub(crate) const ACME_PATH: &str = "/.well-known/acme-challenge/";

/// A response of the Ingress itself, with headers.
#[derive(Debug)]
pub(crate) struct IngressReply {
    pub(crate) refusal: IngressRefusal,
    pub(crate) headers: Vec<(HeaderName, HeaderValue)>,
}

/// What the source ranges say about a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceVerdict {
    Allowed,
    NeedsAuthentication,
    Denied,
}

impl From<IngressRefusal> for IngressReply {
    fn from(refusal: IngressRefusal) -> Self {
        Self {
            refusal,
            headers: Vec::new(),
        }
    }
}

impl IngressReply {
    pub(crate) fn with_header(mut self, name: HeaderName, value: &str) -> Self {
        self.headers
            .extend(HeaderValue::from_str(value).map(|value| (name, value)));
        self
    }

    pub(crate) fn redirect(status: u16, location: &str) -> Self {
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::FOUND);
        Self::from(IngressRefusal(status, "see the header Location"))
            .with_header(LOCATION, location)
    }
}

pub(crate) fn check_source(access: &AccessRules, client: IpAddr) -> SourceVerdict {
    let is_listed = access
        .allowed
        .as_ref()
        .map(|all| all.iter().any(|range| range.contains(&client)));
    match (is_listed, access.needs_only_one) {
        _ if access.denied.iter().any(|range| range.contains(&client)) => SourceVerdict::Denied,
        (Some(true), true) => SourceVerdict::Allowed,
        (Some(false), false) => SourceVerdict::Denied,
        _ if access.has_authentication() => SourceVerdict::NeedsAuthentication,
        (Some(false), true) => SourceVerdict::Denied,
        (Some(true) | None, _) => SourceVerdict::Allowed,
    }
}

/// Returns the redirect to HTTPS, if the request needs one. `ports` are those of the listeners for
/// HTTP and HTTPS: a client that names the one is sent to the other.
pub(crate) fn https_redirect(
    redirects: &Redirects,
    request: &ClientRequest,
    ports: (u16, Option<u16>),
    class_redirects: impl FnOnce() -> bool,
    has_certificate: impl FnOnce() -> bool,
) -> Option<IngressReply> {
    let is_wanted = !request.is_https
        && match redirects.https {
            HttpsRedirect::AsClass => class_redirects() && has_certificate(),
            HttpsRedirect::Never => false,
            HttpsRedirect::WithCertificate => has_certificate(),
            HttpsRedirect::Always => true,
        };
    (is_wanted && !request.target.path().starts_with(ACME_PATH)).then(|| {
        let is_direct = request
            .host_header
            .as_bytes()
            .ends_with(format!(":{}", ports.0).as_bytes());
        let port = ports
            .1
            .filter(|port| is_direct && *port != 443)
            .map(|port| format!(":{port}"));
        IngressReply::redirect(
            308,
            &format!(
                "https://{}{}{}",
                request.host,
                port.unwrap_or_default(),
                request.target
            ),
        )
    })
}

/// Returns the redirect to another location, if the request gets one.
pub(crate) fn other_redirect(
    rule: &IngressPathRule,
    request: &ClientRequest,
) -> Option<IngressReply> {
    let redirects = &rule.origin.settings.redirects;
    if let Some(root) = &redirects.app_root
        && path::decode(request.target.path()).is_some_and(|path| *path == *b"/")
    {
        return Some(IngressReply::redirect(
            302,
            &with_query(root.clone(), request),
        ));
    }
    if let Some((status, location)) = &redirects.all {
        return Some(IngressReply::redirect(
            *status,
            &expand(location, rule, request),
        ));
    }
    let location = expand(rule.rewrite().filter(|it| it.is_url())?, rule, request);
    Some(IngressReply::redirect(302, &with_query(location, request)))
}

/// As in nginx, the client's query follows that of the annotation, unless that ends in `?`.
fn with_query(mut target: String, request: &ClientRequest) -> String {
    if target.ends_with('?') {
        target.pop();
    } else if let Some(query) = request.target.query() {
        target.push(if target.contains('?') { '&' } else { '?' });
        target += query;
    }
    target
}

/// Returns the redirect to the page for signing in, with the URL to return to.
pub(crate) fn sign_in_redirect(
    auth: &ExternalAuth,
    rule: &IngressPathRule,
    request: &ClientRequest,
) -> Option<IngressReply> {
    let mut location = expand(auth.sign_in.as_ref()?, rule, request);
    let parameter = format!("{}=", auth.return_parameter);
    if !location
        .split(['?', '&'])
        .skip(1)
        .any(|pair| pair.starts_with(&parameter))
    {
        let separator = if location.contains('?') { '&' } else { '?' };
        location = format!(
            "{location}{separator}{parameter}{}",
            utf8_percent_encode(&original_url(request), RESERVED)
        );
    }
    Some(IngressReply::redirect(302, &location))
}

pub(crate) fn original_url(request: &ClientRequest) -> String {
    format!(
        "{}://{}{}",
        request.scheme(),
        request.host_header.to_str().unwrap_or_default(),
        request.target
    )
}

/// Replaces the variables by what the client has sent.
pub(crate) fn expand(
    template: &UrlTemplate,
    rule: &IngressPathRule,
    request: &ClientRequest,
) -> String {
    let target = &request.target;
    let plain = path::with_plain_slashes(request.target.path());
    let decoded = [Some(target.path()), plain.as_deref()].map(|path| path::decode(path?));
    let captures = match &rule.kind {
        PathKind::Regex(regex) => decoded
            .iter()
            .flatten()
            .find_map(|path| regex.captures(path))
            .or_else(|| regex.captures(target.path().as_bytes())),
        PathKind::Exact | PathKind::Prefix | PathKind::Start => None,
    };
    template.expand(|variable, text| match variable {
        UrlVariable::Scheme => *text += request.scheme(),
        UrlVariable::Method => *text += request.method.as_str(),
        UrlVariable::Host => *text += &request.host,
        UrlVariable::HttpHost => *text += request.host_header.to_str().unwrap_or_default(),
        UrlVariable::Client => *text += &request.client.to_string(),
        UrlVariable::Path => *text += target.path(),
        UrlVariable::Query => *text += target.query().unwrap_or_default(),
        UrlVariable::QueryMark => text.extend(target.query().map(|_| '?')),
        UrlVariable::RequestUri => *text += &target.to_string(),
        UrlVariable::EscapedRequestUri => {
            text.extend(utf8_percent_encode(&target.to_string(), RESERVED))
        }
        UrlVariable::Capture(index) => {
            let group = captures.as_ref().and_then(|all| all.get(index));
            let escaped = if text.contains('?') {
                IN_QUERY
            } else {
                IN_PATH
            };
            text.extend(percent_encode(
                group.map_or(&[], |it| it.as_bytes()),
                escaped,
            ));
        }
    })
}

/// Applies the annotations that change the request for the backend.
///
/// # Errors
/// The new path would leave the directory that the annotation names.
pub(crate) fn rewrite_for_backend(
    head: &mut Parts,
    rule: &IngressPathRule,
    request: &ClientRequest,
) -> Result<(), IngressRefusal> {
    let settings = &rule.origin.settings;
    if let Some(template) = rule.rewrite() {
        let mut text = expand(template, rule, request);
        if !text.starts_with('/') {
            text.insert(0, '/');
        }
        let target = with_query(text, request)
            .parse::<Uri>()
            .ok()
            .filter(|uri| normal_target(uri).as_ref() == Some(uri));
        head.uri = target.ok_or(IngressRefusal(
            StatusCode::BAD_REQUEST,
            "the rewritten path is not valid, or has a `..`",
        ))?;
    }
    let prefix = HeaderName::from_static("x-forwarded-prefix");
    for (name, template) in [
        (HOST, &settings.backend_host),
        (prefix, &settings.forwarded_prefix),
    ] {
        if let Some(value) = template
            .as_ref()
            .and_then(|it| HeaderValue::try_from(expand(it, rule, request)).ok())
        {
            head.headers.insert(name, value);
        }
    }
    headers::edit(
        &mut head.headers,
        &[EditedMessage::Request],
        &settings.path_headers,
        rule,
        request,
    );
    Ok(())
}

/// Sets the headers for CORS on a response. They replace the backend's own.
pub(crate) fn add_cors(cors: &CorsPolicy, origin: Option<&HeaderValue>, response: &mut HeaderMap) {
    let allowed = cors.allowed_origin(origin.and_then(|value| value.to_str().ok()));
    if allowed != Some("*") {
        response.append(VARY, ORIGIN.into());
    }
    let Some(Ok(allowed)) = allowed.map(HeaderValue::from_str) else {
        return;
    };
    response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, allowed);
    for (name, value) in &cors.headers {
        if let Ok(value) = HeaderValue::from_str(value) {
            response.insert(*name, value);
        }
    }
}

/// Whether the request chooses the canary, or the main backend. `None` leaves it to chance.
pub(crate) fn wants_canary(canary: &Canary, headers: &HeaderMap) -> Option<bool> {
    let by_word = |text| match text {
        "always" => Some(true),
        "never" => Some(false),
        _ => None,
    };
    let header = canary
        .header
        .as_ref()
        .and_then(|name| headers.get(name)?.to_str().ok());
    let by_header = header.and_then(|text| match &canary.header_value {
        Some(wanted) => (text == wanted).then_some(true),
        None => by_word(text),
    });
    by_header.or_else(|| by_word(cookie(headers, canary.cookie.as_ref()?)?))
}

/// Returns the endpoint that the client's cookie names.
pub(crate) fn pinned_endpoint(affinity: &CookieAffinity, headers: &HeaderMap) -> Option<u64> {
    u64::from_str_radix(cookie(headers, &affinity.name)?, 16).ok()
}

/// Returns the value of `Set-Cookie` that names an endpoint.
pub(crate) fn affinity_cookie(
    affinity: &CookieAffinity,
    rule: &IngressPathRule,
    request: &ClientRequest,
    endpoint: u64,
) -> Option<HeaderValue> {
    let of_rule = Some(rule.path.as_str())
        .filter(|path| !path.is_empty() && !matches!(rule.kind, PathKind::Regex(_)));
    let path = affinity.path.as_deref().or(of_rule).unwrap_or("/");
    let secure = if affinity.is_secure || request.is_https {
        "; Secure"
    } else {
        ""
    };
    format!(
        "{}={endpoint:016x}; Path={path}; HttpOnly{secure}{}",
        affinity.name, affinity.attributes
    )
    .try_into()
    .ok()
}

fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let mut pairs = headers.get(COOKIE)?.as_bytes().split(|byte| *byte == b';');
    str::from_utf8(pairs.find_map(|pair| {
        pair.trim_ascii()
            .strip_prefix(name.as_bytes())?
            .strip_prefix(b"=")
    })?)
    .ok()
}

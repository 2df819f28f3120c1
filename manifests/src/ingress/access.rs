//! The annotations that restrict access: source ranges, passwords, an external service and rates.

use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::reader::{AnnotationReader, flag, header_text, list, number, token};
use super::snippet::{self, HeaderEdit};
use super::template::UrlTemplate;
use crate::names;

/// Who may send requests. The default allows everybody.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessRules {
    /// If set, the only clients that are allowed.
    pub allowed: Option<Vec<IpNet>>,
    /// The clients that are never allowed.
    pub denied: Vec<IpNet>,
    /// The passwords.
    pub basic: Option<BasicAuth>,
    /// The service that decides.
    pub external: Option<ExternalAuth>,
    /// Whether a request needs to pass only one of `allowed`, `basic` and `external`.
    pub needs_only_one: bool,
}

/// HTTP Basic authentication.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasicAuth {
    /// The name of the Secret, in the Ingress's namespace.
    pub secret: String,
    /// Whether each key of the Secret is a user. Otherwise its key `auth` is an htpasswd file.
    pub is_map: bool,
    /// The text of the browser's prompt.
    pub realm: String,
}

/// Authentication by a request to another service, which allows with a status 2xx.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalAuth {
    /// Where the request goes.
    pub url: AuthUrl,
    /// Its method.
    pub method: String,
    /// Where a client is sent after a status 401.
    pub sign_in: Option<UrlTemplate>,
    /// The parameter of `sign_in` that says where to return to.
    pub return_parameter: String,
    /// The headers that `auth-snippet` sets on the request.
    pub request_headers: Vec<HeaderEdit>,
    /// The headers of the response that the backend gets.
    pub response_headers: Vec<String>,
}

/// The URL of an [`ExternalAuth`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthUrl {
    /// Whether its scheme is `https`.
    pub is_tls: bool,
    /// Its host.
    pub host: AuthHost,
    /// Its port, or the scheme's.
    pub port: u16,
    /// Its path and query.
    pub target: UrlTemplate,
}

/// The host of an [`AuthUrl`]. No part of a request can lead to another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthHost {
    /// The host of the request.
    Requested,
    /// A name in lower case, or an address.
    Named(String),
}

/// The rates of requests that each client address may have at one agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRateLimit {
    /// For `limit-rps` and `limit-rpm`: the time that one request uses up, and how many may come early.
    pub rates: [Option<(Duration, u32)>; 2],
    /// The clients without a limit.
    pub exempt: Vec<IpNet>,
}

impl ClientRateLimit {
    pub(super) fn read(from: &mut AnnotationReader<'_>) -> Option<Self> {
        let multiplier = from.take("limit-burst-multiplier", number).unwrap_or(5);
        let rates = [("limit-rps", 1), ("limit-rpm", 60)].map(|(name, seconds)| {
            let count = from.take(name, number).filter(|count| *count > 0)?;
            Some((
                Duration::from_secs(seconds) / count,
                count.saturating_mul(multiplier),
            ))
        });
        let exempt = ["limit-allowlist", "limit-whitelist"].map(|name| from.take(name, ranges));
        rates.iter().any(Option::is_some).then(|| Self {
            rates,
            exempt: exempt.into_iter().flatten().flatten().collect(),
        })
    }
}

/// Reads Traefik's and GKE's ways to serve an Ingress on only one listener. Any other entry point of
/// Traefik may be an internal one.
pub(super) fn read_only_https(from: &mut AnnotationReader<'_>) -> Option<bool> {
    let is_https = |name: &str| match name {
        "web" | "http" => Ok(false),
        "websecure" | "https" => Ok(true),
        _ => Err("must list only web and websecure"),
    };
    let entry_points = from.take_key("traefik.ingress.kubernetes.io/router.entrypoints", |text| {
        list(text, is_https)
    });
    let needs_tls = from.take_key("traefik.ingress.kubernetes.io/router.tls", flag) == Some(true);
    let refuses_http = from.take_key("kubernetes.io/ingress.allow-http", flag) == Some(false);
    let only = || {
        entry_points
            .as_ref()?
            .first()
            .copied()
            .filter(|first| entry_points.iter().flatten().all(|it| it == first))
    };
    (needs_tls || refuses_http).then_some(true).or_else(only)
}

impl AccessRules {
    pub(super) fn read(from: &mut AnnotationReader<'_>) -> Self {
        let allowed = ["allowlist-source-range", "whitelist-source-range"]
            .map(|name| from.take(name, ranges));
        let satisfy = |text: &str| match text {
            "any" | "all" => Ok(text == "any"),
            _ => Err("must be any or all"),
        };
        Self {
            allowed: allowed.into_iter().flatten().next(),
            denied: from
                .take("denylist-source-range", ranges)
                .unwrap_or_default(),
            basic: BasicAuth::read(from),
            external: ExternalAuth::read(from),
            needs_only_one: from.take("satisfy", satisfy).unwrap_or(false),
        }
    }

    /// Whether requests must be authenticated.
    #[must_use]
    pub const fn has_authentication(&self) -> bool {
        self.basic.is_some() || self.external.is_some()
    }
}

impl BasicAuth {
    /// Returns that of an Ingress, without the cost of reading its other settings.
    #[must_use]
    pub fn of(metadata: &ObjectMeta) -> Option<Self> {
        Self::read(&mut AnnotationReader::new(metadata))
    }

    fn read(from: &mut AnnotationReader<'_>) -> Option<Self> {
        from.take("auth-type", |text| {
            (text == "basic").then_some(()).ok_or("must be basic")
        })?;
        let secret = from.take_secret("auth-secret");
        let is_map = from.take("auth-secret-type", |text| match text {
            "auth-file" | "auth-map" => Ok(text == "auth-map"),
            _ => Err("must be auth-file or auth-map"),
        });
        let realm = from.take("auth-realm", header_text);
        if secret.is_none() {
            from.reject("auth-type", "it needs a valid auth-secret");
        }
        Some(Self {
            secret: secret?,
            is_map: is_map.unwrap_or(false),
            realm: realm.unwrap_or_else(|| "Authentication Required".to_owned()),
        })
    }
}

impl ExternalAuth {
    fn read(from: &mut AnnotationReader<'_>) -> Option<Self> {
        Some(Self {
            url: from.take("auth-url", AuthUrl::parse)?,
            method: from
                .take("auth-method", token)
                .unwrap_or_else(|| "GET".to_owned()),
            sign_in: from.take("auth-signin", UrlTemplate::parse),
            return_parameter: from
                .take("auth-signin-redirect-param", token)
                .unwrap_or_else(|| "rd".to_owned()),
            request_headers: from
                .take("auth-snippet", snippet::for_authentication)
                .unwrap_or_default(),
            response_headers: from
                .take("auth-response-headers", |text| list(text, token))
                .unwrap_or_default(),
        })
    }
}

impl AuthUrl {
    fn parse(text: &str) -> Result<Self, &'static str> {
        const FORM: &str =
            "must be an http or https URL whose host is a name, an IPv4 address or $host";
        let (scheme, rest) = text.split_once("://").ok_or(FORM)?;
        let (host_port, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (host, port) = host_port
            .split_once(':')
            .map_or((host_port, None), |(host, port)| (host, Some(port)));
        let name = host.trim_end_matches('.').to_ascii_lowercase();
        let host = match (scheme, host) {
            ("http" | "https" | "$scheme", "$host" | "$http_host" | "$best_http_host") => {
                AuthHost::Requested
            }
            ("http" | "https", _) if names::dns_subdomain(&name).is_none() => AuthHost::Named(name),
            _ => return Err(FORM),
        };
        let is_tls = scheme == "https";
        Ok(Self {
            is_tls,
            host,
            port: port
                .map_or(Some(if is_tls { 443 } else { 80 }), |port| {
                    port.parse().ok()
                })
                .ok_or(FORM)?,
            target: UrlTemplate::parse(&format!(
                "/{}",
                target.strip_prefix('/').unwrap_or(target)
            ))?,
        })
    }
}

fn ranges(text: &str) -> Result<Vec<IpNet>, &'static str> {
    list(text, |one| {
        let range = one
            .parse()
            .or_else(|_| one.parse::<IpAddr>().map(IpNet::from));
        range
            .ok()
            .ok_or("must list addresses or ranges such as 10.0.0.0/8, with commas between them")
    })
}

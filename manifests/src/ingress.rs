//! What the annotations of an Ingress request of the built-in controller. It honours the common ones of
//! ingress-nginx. Every other annotation of a known controller is a problem: if it may restrict access,
//! the Ingress is not served, and otherwise its author gets a warning.

mod access;
mod client_certificates;
mod reader;
mod responses;
mod snippet;
mod template;

use std::time::Duration;

use k8s_openapi::api::networking::v1::{Ingress, IngressRule};
use regex::bytes::{Regex, RegexBuilder};

use self::access::read_only_https;
pub use self::access::{AccessRules, AuthHost, AuthUrl, BasicAuth, ClientRateLimit, ExternalAuth};
pub use self::client_certificates::ClientCertificateAuth;
pub use self::reader::{AnnotationProblem, ProblemEffect};
use self::reader::{AnnotationReader, flag, header_text, number, size, token};
pub use self::responses::{CookieAffinity, CorsPolicy, HttpsRedirect, Redirects};
pub use self::snippet::{EditedMessage, HeaderEdit};
pub use self::template::{UrlTemplate, UrlVariable};

/// The most memory that a regular expression may take, compiled and while it matches.
const REGEX_BYTES_MAX: usize = 256 << 10;

/// The settings of one Ingress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IngressSettings {
    /// Who may use its paths.
    pub access: AccessRules,
    /// The certificates that all clients of its hosts need.
    pub client_certificates: Option<ClientCertificateAuth>,
    /// Whether the TLS connections for its hosts go to the backend of the path `/`, still encrypted.
    pub is_passthrough: bool,
    /// What `configuration-snippet` changes, for its paths.
    pub path_headers: Vec<HeaderEdit>,
    /// What `server-snippet` changes, for all paths of its hosts.
    pub host_headers: Vec<HeaderEdit>,
    /// If set, it is served only over HTTPS, or only over plain HTTP.
    pub only_https: Option<bool>,
    /// How many requests one client may send.
    pub rate_limit: Option<ClientRateLimit>,
    /// The requests that get a redirect.
    pub redirects: Redirects,
    /// Whether the paths that are not `Exact` are regular expressions.
    pub has_regex_paths: bool,
    /// Whether `use-regex` says so. A rewrite implies it too.
    pub uses_regex: bool,
    /// What replaces the path of a request.
    pub rewrite: Option<UrlTemplate>,
    /// The size of the largest request body.
    pub body_bytes_max: Option<u64>,
    /// How long an endpoint may take to accept a connection.
    pub connect_timeout: Option<Duration>,
    /// How long an endpoint may be silent.
    pub idle_timeout: Option<Duration>,
    /// The cookie that keeps a client with its endpoint.
    pub affinity: Option<CookieAffinity>,
    /// The other origins whose pages may send requests.
    pub cors: Option<CorsPolicy>,
    /// Set if the Ingress takes some of the requests for another one's paths.
    pub canary: Option<Canary>,
    /// The protocol of the backends. Without it, their `appProtocol` decides.
    pub protocol: Option<BackendProtocol>,
    /// The `Host` header for the backend.
    pub backend_host: Option<UrlTemplate>,
    /// The `X-Forwarded-Prefix` header.
    pub forwarded_prefix: Option<UrlTemplate>,
    /// The annotations that are not honoured.
    pub problems: Vec<AnnotationProblem>,
}

/// How the Ingress talks to a backend.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct BackendProtocol {
    /// Whether it uses TLS. The backend's certificate is not verified.
    pub is_tls: bool,
    /// Whether it uses HTTP/2 instead of HTTP/1.1.
    pub is_http2: bool,
}

/// The requests that a canary gets. The header decides first, then the cookie, then chance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Canary {
    /// A header that says `always` or `never`.
    pub header: Option<String>,
    /// The value of that header which stands in for `always`.
    pub header_value: Option<String>,
    /// A cookie that says `always` or `never`.
    pub cookie: Option<String>,
    /// Its share of `total`.
    pub weight: u32,
    /// At least 1.
    pub total: u32,
}

impl IngressSettings {
    /// Reads the annotations of an Ingress.
    #[must_use]
    pub fn new(ingress: &Ingress) -> Self {
        let mut from = AnnotationReader::new(&ingress.metadata);
        let is_passthrough = from.take("ssl-passthrough", flag).unwrap_or(false);
        from.is_passthrough = is_passthrough;
        if is_passthrough && !has_root_of_each_host(ingress) {
            from.reject("ssl-passthrough", "each rule needs a host and the prefix /");
        }
        let seconds = |text: &str| {
            let seconds = number(text.trim_end_matches('s'))
                .ok()
                .filter(|seconds| *seconds > 0);
            seconds
                .map(|it| Duration::from_secs(it.into()))
                .ok_or("must be a number of seconds")
        };
        let is_regex = from.take("use-regex", flag).unwrap_or(false);
        let rewrite = from.take("rewrite-target", UrlTemplate::parse);
        let timeouts =
            ["proxy-read-timeout", "proxy-send-timeout"].map(|name| from.take(name, seconds));
        let access = AccessRules::read(&mut from);
        let client_certificates = ClientCertificateAuth::read(&mut from);
        let prefers_https =
            access.has_authentication() || client_certificates.is_some() || is_passthrough;
        let path_headers = from.take("configuration-snippet", snippet::for_paths);
        let host_headers = from.take("server-snippet", snippet::for_hosts);
        let mut settings = Self {
            redirects: Redirects::read(&mut from, prefers_https),
            access,
            client_certificates,
            is_passthrough,
            path_headers: path_headers.unwrap_or_default(),
            host_headers: host_headers.unwrap_or_default(),
            only_https: read_only_https(&mut from),
            rate_limit: ClientRateLimit::read(&mut from),
            has_regex_paths: is_regex || rewrite.is_some(),
            uses_regex: is_regex,
            rewrite,
            body_bytes_max: from
                .take("proxy-body-size", size)
                .filter(|bytes| *bytes > 0),
            connect_timeout: from.take("proxy-connect-timeout", seconds),
            idle_timeout: timeouts.into_iter().flatten().max(),
            affinity: CookieAffinity::read(&mut from),
            cors: CorsPolicy::read(&mut from),
            canary: Canary::read(&mut from),
            protocol: from.take("backend-protocol", BackendProtocol::parse),
            backend_host: from.take("upstream-vhost", UrlTemplate::parse),
            forwarded_prefix: from.take("x-forwarded-prefix", UrlTemplate::parse),
            problems: from.finish(),
        };
        settings.check_paths(ingress);
        if settings.only_https == Some(true)
            && !is_passthrough
            && ingress.spec.as_ref().is_some_and(|spec| spec.tls.is_none())
        {
            settings.problems.push(AnnotationProblem {
                message: "its annotations allow only HTTPS, and it names no certificate; add spec.tls, unless another \
                          Ingress has one for its hosts".to_owned(),
                effect: ProblemEffect::Ignored,
            });
        }
        settings
    }

    /// Returns the gravest effect of a problem.
    #[must_use]
    pub fn effect(&self) -> Option<ProblemEffect> {
        self.problems.iter().map(|problem| problem.effect).max()
    }

    /// Whether it has an access rule that the connections of another Ingress's passthrough would escape.
    #[must_use]
    pub fn is_bypassed_by(&self, passthrough: &Self) -> bool {
        self.effect() > Some(ProblemEffect::Ignored)
            || self.client_certificates.is_some()
            || self.access != AccessRules::default() && self.access != passthrough.access
    }

    /// Whether a path of this type is a regular expression.
    #[must_use]
    pub fn is_regex(&self, path_type: &str) -> bool {
        self.has_regex_paths && path_type != "Exact"
    }

    fn check_paths(&mut self, ingress: &Ingress) {
        // The requests for a path that is left out would go to a rule without these access rules.
        let is_restricted =
            self.access != AccessRules::default() || self.effect() > Some(ProblemEffect::Ignored);
        let rules = ingress
            .spec
            .iter()
            .flat_map(|spec| spec.rules.iter().flatten());
        for one in rules.flat_map(|rule| rule.http.iter().flat_map(|http| &http.paths)) {
            let path = one.path.as_deref().unwrap_or_default();
            if self.is_regex(&one.path_type) && path_regex(path).is_none() {
                let effect = if is_restricted {
                    ProblemEffect::HostsClosed
                } else {
                    ProblemEffect::Ignored
                };
                let cause = format!(
                    "the path {path:?} matches nothing: it must be a regular expression of moderate size, \
                     without look-around or backreferences"
                );
                let name = if self.rewrite.is_some() {
                    "rewrite-target"
                } else {
                    "use-regex"
                };
                self.problems
                    .push(AnnotationProblem::of_nginx(name, &cause, effect));
            }
        }
    }
}

/// A server name chooses a whole host, so a narrower rule would expose more than it says.
fn has_root_of_each_host(ingress: &Ingress) -> bool {
    let has_root = |rule: &IngressRule| {
        let mut paths = rule.http.iter().flat_map(|http| &http.paths);
        paths.any(|it| {
            it.path_type != "Exact" && matches!(it.path.as_deref(), None | Some("" | "/"))
        })
    };
    let rules = ingress.spec.as_ref().and_then(|spec| spec.rules.as_ref());
    rules.is_some_and(|all| all.iter().all(|rule| rule.host.is_some() && has_root(rule)))
}

/// Compiles a path. It matches the start of a request's path, in either case.
#[must_use]
pub fn path_regex(path: &str) -> Option<Regex> {
    location_regex(&format!("(?:{path})"))
}

/// Compiles a path as ingress-nginx does, which anchors only its first alternative.
#[must_use]
pub fn location_regex(path: &str) -> Option<Regex> {
    bounded_regex(&format!("(?i)^{path}"))
}

fn bounded_regex(pattern: &str) -> Option<Regex> {
    // nginx matches bytes, and Unicode's classes would exceed the limit.
    RegexBuilder::new(pattern)
        .unicode(false)
        .size_limit(REGEX_BYTES_MAX)
        .dfa_size_limit(REGEX_BYTES_MAX)
        .build()
        .ok()
}

impl BackendProtocol {
    /// Returns the protocol of a Service port with this `appProtocol`.
    #[must_use]
    pub fn of_app_protocol(name: &str) -> Self {
        let name = name.strip_prefix("kubernetes.io/").unwrap_or(name);
        Self::parse(name).unwrap_or_default()
    }

    fn parse(text: &str) -> Result<Self, &'static str> {
        let (is_tls, is_http2) = match &*text.to_ascii_lowercase() {
            "http" | "ws" => (false, false),
            "https" | "wss" => (true, false),
            "grpc" | "h2c" => (false, true),
            "grpcs" => (true, true),
            _ => return Err("must be HTTP, HTTPS, GRPC or GRPCS"),
        };
        Ok(Self { is_tls, is_http2 })
    }
}

impl Canary {
    fn read(from: &mut AnnotationReader<'_>) -> Option<Self> {
        from.take("canary", flag).filter(|is_canary| *is_canary)?;
        Some(Self {
            header: from.take("canary-by-header", token),
            header_value: from.take("canary-by-header-value", header_text),
            cookie: from.take("canary-by-cookie", token),
            weight: from.take("canary-weight", number).unwrap_or(0),
            total: from
                .take("canary-weight-total", number)
                .unwrap_or(100)
                .max(1),
        })
    }
}

#[cfg(test)]
mod tests;

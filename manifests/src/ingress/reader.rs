//! Takes the annotations that Stoa honours, and classifies those that are left.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::names;

const NGINX: &str = "nginx.ingress.kubernetes.io/";

/// How the annotations of Ingress controllers start, after any subdomain.
const CONTROLLERS: &[&str] = &[
    "ingress.kubernetes.io/",
    "nginx.org/",
    "nginx.com/",
    "haproxy.org/",
    "haproxy.com/",
    "haproxy-ingress.github.io/",
    "traefik.",
    "konghq.com/",
    "projectcontour.io/",
    "apisix.apache.org/",
    "ingress.cilium.io/",
    "ingress.pomerium.io/",
    "router.openshift.io/",
    "higress.io/",
    "ingress.bluemix.net/",
    "ingress.citrix.com/",
    "zalando.org/skipper-",
    "k8s.ngrok.com/",
    "f5.com/",
    "kubernetes.io/ingress.allow-http",
];

/// An annotation with one of these words in its name, hyphens aside, may restrict access.
const ACCESS_WORDS: &[&str] = &[
    "auth",
    "whitelist",
    "allowlist",
    "blacklist",
    "denylist",
    "blocklist",
    "sourcerange",
    "cidr",
    "snippet",
    "middleware",
    "plugin",
    "polic",
    "jwt",
    "oidc",
    "clientca",
    "clientcert",
    "tls.options",
    "modsecurity",
    "waf",
    "appprotect",
    "securitygroup",
    "privateip",
    "sslprofile",
    "conditions.",
    "crbackend",
    "routeacl",
    "methods",
    "skipperfilter",
    "skipperpredicate",
    "passthrough",
    "entrypoints",
    "allowhttp",
    "configbackend",
    "configfrontend",
    "proxysslverify",
    "serverca",
    "allowed",
    "denied",
];

/// In ingress-nginx, these apply to every path of the Ingress's hosts.
const HOST_WIDE: [&str; 2] = ["auth-tls-", "server-snippet"];

/// These look like access rules, but requests that ignore them are no less restricted.
const HARMLESS: &[&str] = &[
    "cors-",
    "auth-cache-",
    "auth-keepalive",
    "auth-always-set-cookie",
    "auth-request-redirect",
    "enable-global-auth",
    "ssl-policy",
    "retry-policy",
];

/// The annotations of ingress-nginx that request what the Ingress always does, with the value that does.
/// It streams bodies without buffers, and accepts response heads of 400 KiB.
const ALWAYS_MET: [(&str, Option<&str>); 13] = [
    ("client-body-buffer-size", None),
    ("proxy-buffer-size", None),
    ("proxy-buffers-number", None),
    ("proxy-busy-buffers-size", None),
    ("proxy-max-temp-file-size", None),
    ("proxy-buffering", Some("off")),
    ("proxy-request-buffering", Some("off")),
    ("proxy-http-version", Some("1.1")),
    ("proxy-ssl-verify", Some("off")),
    ("service-upstream", Some("false")),
    ("enable-modsecurity", Some("false")),
    ("auth-tls-verify-client", Some("off")),
    ("load-balance", Some("round_robin")),
];

/// The annotations of ingress-nginx that can be honoured without reading a connection's requests.
const WITH_PASSTHROUGH: [&str; 9] = [
    "allowlist-source-range",
    "whitelist-source-range",
    "denylist-source-range",
    "backend-protocol",
    "force-ssl-redirect",
    "ssl-redirect",
    "proxy-connect-timeout",
    "proxy-read-timeout",
    "proxy-send-timeout",
];

/// An annotation that is not honoured.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnnotationProblem {
    /// Names the annotation, the cause and the effect.
    pub message: String,
    /// What it means for requests.
    pub effect: ProblemEffect,
}

/// What a problem means for requests, the gravest last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProblemEffect {
    /// They are served as without the annotation.
    Ignored,
    /// Those for the Ingress's paths get 503.
    PathsClosed,
    /// All those for the Ingress's hosts get 503.
    HostsClosed,
}

/// The annotations of one Ingress that have not been taken yet.
pub(super) struct AnnotationReader<'a> {
    namespace: &'a str,
    /// If set, the annotations that need to read requests cannot be taken.
    pub(super) is_passthrough: bool,
    left: BTreeMap<&'a str, &'a str>,
    problems: Vec<AnnotationProblem>,
}

impl ProblemEffect {
    /// Returns the reason of the event.
    #[must_use]
    pub const fn reason(self) -> &'static str {
        match self {
            Self::Ignored => "AnnotationIgnored",
            Self::PathsClosed | Self::HostsClosed => "AccessRuleNotEnforced",
        }
    }

    fn of(key: &str) -> Self {
        let name = key.split_once('/').map_or(key, |(_, name)| name);
        let joined = name.replace(['-', '_'], "").to_ascii_lowercase();
        if HARMLESS.iter().any(|start| name.starts_with(start))
            || !ACCESS_WORDS.iter().any(|word| joined.contains(word))
        {
            Self::Ignored
        } else if HOST_WIDE.iter().any(|start| name.starts_with(start)) {
            Self::HostsClosed
        } else {
            Self::PathsClosed
        }
    }
}

impl AnnotationProblem {
    pub(super) fn of_nginx(name: &str, cause: &str, effect: ProblemEffect) -> Self {
        Self::new(&format!("{NGINX}{name}"), cause, effect)
    }

    fn new(key: &str, cause: &str, effect: ProblemEffect) -> Self {
        let closed = match effect {
            ProblemEffect::Ignored => None,
            ProblemEffect::PathsClosed => Some("the Ingress's paths"),
            ProblemEffect::HostsClosed => Some("all paths of the Ingress's hosts"),
        };
        let message = match closed {
            None => format!("annotation {key} has no effect: {cause}"),
            Some(paths) => format!(
                "annotation {key}: {cause}. It may restrict access, so {paths} return 503; change it, or use \
                 another Ingress controller"
            ),
        };
        Self { message, effect }
    }
}

impl<'a> AnnotationReader<'a> {
    pub(super) fn new(metadata: &'a ObjectMeta) -> Self {
        let is_of_controller = |key: &str| {
            let domains = key.match_indices('.').map(|(at, _)| at + 1).chain([0]);
            domains
                .map(|at| &key[at..])
                .any(|rest| CONTROLLERS.iter().any(|start| rest.starts_with(start)))
        };
        let all = metadata
            .annotations
            .iter()
            .flatten()
            .map(|(key, value)| (key.as_str(), value.trim()));
        Self {
            namespace: metadata.namespace.as_deref().unwrap_or_default(),
            is_passthrough: false,
            // Charts write empty values for the settings that are off.
            left: all
                .filter(|(key, value)| !value.is_empty() && is_of_controller(key))
                .collect(),
            problems: Vec::new(),
        }
    }

    /// Takes an annotation of ingress-nginx. An invalid one is a problem, and counts as absent.
    pub(super) fn take<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, &'static str>,
    ) -> Option<T> {
        if self.left.is_empty() || self.is_passthrough && !WITH_PASSTHROUGH.contains(&name) {
            return None;
        }
        self.take_key(&format!("{NGINX}{name}"), parse)
    }

    /// Takes the name of a Secret. An Ingress must not use one of another namespace.
    pub(super) fn take_secret(&mut self, name: &str) -> Option<String> {
        let namespace = self.namespace;
        self.take(name, |text| {
            let secret = text
                .strip_prefix(namespace)
                .and_then(|rest| rest.strip_prefix('/'))
                .unwrap_or(text);
            let is_valid = names::dns_subdomain(secret).is_none();
            is_valid
                .then(|| secret.to_owned())
                .ok_or("must name a Secret of the Ingress's namespace")
        })
    }

    /// Takes an annotation by its whole key.
    pub(super) fn take_key<T>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, &'static str>,
    ) -> Option<T> {
        let problem = |cause| {
            AnnotationProblem::new(key, &format!("its value {cause}"), ProblemEffect::of(key))
        };
        parse(self.left.remove(key)?)
            .map_err(|cause| self.problems.push(problem(cause)))
            .ok()
    }

    pub(super) fn reject(&mut self, name: &str, cause: &str) {
        self.problems.push(AnnotationProblem::of_nginx(
            name,
            cause,
            ProblemEffect::of(name),
        ));
    }

    pub(super) fn finish(&mut self) -> Vec<AnnotationProblem> {
        for (key, value) in std::mem::take(&mut self.left) {
            let name = key.strip_prefix(NGINX);
            let is_met = |(known, wanted): &(&str, Option<&str>)| {
                name == Some(known) && wanted.is_none_or(|it| it == value)
            };
            let cause = match name {
                Some(_) if ALWAYS_MET.iter().any(is_met) => continue,
                Some(_) if self.is_passthrough => {
                    "with ssl-passthrough, the Ingress cannot read requests"
                }
                Some(_) => "Stoa's Ingress does not support it, or it needs another annotation",
                None => "it is for another Ingress controller",
            };
            let effect = match value {
                "internal" if key.ends_with("/scheme") => ProblemEffect::PathsClosed,
                "false" => ProblemEffect::Ignored,
                _ => ProblemEffect::of(key),
            };
            self.problems
                .push(AnnotationProblem::new(key, cause, effect));
        }
        std::mem::take(&mut self.problems)
    }
}

/// Accepts the spellings of Go's `ParseBool`.
pub(super) fn flag(text: &str) -> Result<bool, &'static str> {
    match &*text.to_ascii_lowercase() {
        "true" | "t" | "1" => Ok(true),
        "false" | "f" | "0" => Ok(false),
        _ => Err("must be true or false"),
    }
}

pub(super) fn number(text: &str) -> Result<u32, &'static str> {
    text.parse().ok().ok_or("must be a whole number")
}

/// Parses a size of nginx, such as `8m`.
pub(super) fn size(text: &str) -> Result<u64, &'static str> {
    let lower = text.to_ascii_lowercase();
    let mut units = [("k", 10), ("m", 20), ("g", 30), ("", 0)].into_iter();
    let bytes = units.find_map(|(unit, shift)| {
        lower
            .strip_suffix(unit)?
            .parse::<u64>()
            .ok()?
            .checked_mul(1 << shift)
    });
    bytes.ok_or("must be a size such as 512k, 8m or 1g, or 0 for no limit")
}

/// Accepts the name of a header or of a cookie.
pub(super) fn token(text: &str) -> Result<String, &'static str> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let is_token = !text.is_empty() && text.bytes().all(is_allowed);
    is_token
        .then(|| text.to_owned())
        .ok_or("must be a name without spaces or separators")
}

/// Accepts the value of a header. YAML's block styles leave line breaks in it.
pub(super) fn header_text(text: &str) -> Result<String, &'static str> {
    let text = text.replace('\n', " ");
    let is_printable = !text.chars().any(char::is_control);
    is_printable
        .then_some(text)
        .ok_or("must not have control characters")
}

/// Parses a list with commas.
pub(super) fn list<T>(
    text: &str,
    parse: impl Fn(&str) -> Result<T, &'static str>,
) -> Result<Vec<T>, &'static str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        .map(parse)
        .collect()
}

//! Registry authentication: credentials from image pull Secrets, and `WWW-Authenticate` challenges.
//!
//! Registries are matched by the kubelet's rules, so a Secret made by `kubectl create secret
//! docker-registry` works.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use stoa_manifests::codec;

use super::name::RegistryReference;

/// One of a task's `imagePullSecrets`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PullSecret {
    /// The name of the Secret or file.
    pub name: String,
    /// The uid of the Secret. Empty for a file.
    pub uid: String,
    /// Its credentials, or why it has none.
    pub content: PullSecretContent,
}

/// What a pull Secret holds. As with the kubelet, a pull goes ahead without an unusable Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PullSecretContent {
    /// A Docker configuration.
    Config(DockerConfig),
    /// The Secret does not exist.
    Missing,
    /// The Secret holds no valid Docker configuration.
    Invalid,
}

impl PullSecret {
    /// Creates an existing Secret from its `.dockerconfigjson` or `.dockercfg`.
    pub fn parse(name: &str, bytes: &[u8]) -> Self {
        let config = DockerConfig::parse(bytes);
        Self {
            name: name.to_owned(),
            uid: String::new(),
            content: config.map_or(PullSecretContent::Invalid, PullSecretContent::Config),
        }
    }

    /// Returns why the Secret is ignored, if it is.
    pub fn problem(&self) -> Option<String> {
        let reason = match self.content {
            PullSecretContent::Config(_) => return None,
            PullSecretContent::Missing => "does not exist",
            PullSecretContent::Invalid => {
                "is not a Docker configuration; create it with `kubectl create secret \
                 docker-registry`"
            }
        };
        Some(format!("the pull Secret \"{}\" {reason}", self.name))
    }

    /// Returns the registry keys that match an image, each with its `user:password`.
    pub(super) fn logins<'a>(
        &'a self,
        image: &RegistryReference,
    ) -> impl Iterator<Item = &'a (String, String)> {
        let all = match &self.content {
            PullSecretContent::Config(config) => config.0.as_slice(),
            PullSecretContent::Missing | PullSecretContent::Invalid => &[],
        };
        all.iter().filter(|(key, _)| matches_registry(key, image))
    }
}

/// The credentials of one Secret. `Debug` prints only the registries.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct DockerConfig(Vec<(String, String)>);

impl fmt::Debug for DockerConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.0.iter().map(|(registry, _)| registry))
            .finish()
    }
}

/// `.dockerconfigjson` nests the registries under `auths`. The older `.dockercfg` has them at the
/// top level.
#[derive(Deserialize)]
#[serde(untagged)]
enum DockerConfigFile {
    New {
        auths: BTreeMap<String, DockerAuthEntry>,
    },
    Old(BTreeMap<String, DockerAuthEntry>),
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DockerAuthEntry {
    username: Option<String>,
    password: Option<String>,
    /// `user:password` in base64.
    auth: Option<String>,
}

impl DockerAuthEntry {
    /// `user:password`.
    fn credentials(self) -> Option<String> {
        match (self.username, self.password) {
            (Some(user), Some(password)) if !user.is_empty() => Some(format!("{user}:{password}")),
            (_, _) => {
                let decoded = STANDARD.decode(self.auth?.trim()).ok()?;
                let text = String::from_utf8(decoded).ok()?;
                text.contains(':').then_some(text)
            }
        }
    }
}

impl DockerConfig {
    /// Parses a Docker configuration. There is no error message, because it could quote a password.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let text: DockerConfigFile = codec::from_slice(bytes).ok()?;
        let logins = match text {
            DockerConfigFile::New { auths } | DockerConfigFile::Old(auths) => auths,
        };
        Some(Self::new(logins))
    }

    /// Returns each `user:password` for an image, that of the longest registry key first.
    pub(crate) fn credentials_for(&self, image: &RegistryReference) -> Vec<String> {
        let mut logins = Vec::from_iter(
            self.0
                .iter()
                .filter(|(key, _)| matches_registry(key, image)),
        );
        logins.sort_by_key(|(key, _)| Reverse(key.len()));
        logins.into_iter().map(|(_, login)| login.clone()).collect()
    }

    pub(crate) fn new(logins: BTreeMap<String, DockerAuthEntry>) -> Self {
        let found = logins.into_iter().filter_map(|(registry, login)| {
            Some((normalize_registry(&registry), login.credentials()?))
        });
        Self(found.collect())
    }
}

/// Normalises a registry key. Docker's client writes `https://index.docker.io/v1/` for Docker Hub.
pub(crate) fn normalize_registry(registry: &str) -> String {
    let rest = registry
        .split_once("://")
        .map_or(registry, |(_, rest)| rest);
    let rest = rest.trim_end_matches('/');
    let rest = rest
        .strip_suffix("/v1")
        .or(rest.strip_suffix("/v2"))
        .unwrap_or(rest);
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    match host {
        "index.docker.io" | "registry-1.docker.io" => format!("docker.io{path}"),
        _ => rest.to_owned(),
    }
}

/// Returns every `user:password` for an image, in the order in which to try them: the longest
/// registry key first, then in the order of the Secrets.
pub(crate) fn credentials<'a>(
    secrets: &'a [PullSecret],
    image: &RegistryReference,
) -> Vec<&'a str> {
    let mut logins: Vec<_> = secrets.iter().flat_map(|one| one.logins(image)).collect();
    logins.sort_by_key(|(key, _)| Reverse(key.len()));
    let mut found = Vec::new();
    for (_, credentials) in logins {
        if !found.contains(&credentials.as_str()) {
            found.push(credentials.as_str());
        }
    }
    found
}

/// Whether the image matches a registry key: a host, which may contain `*` wildcards, and an
/// optional path prefix.
pub(crate) fn matches_registry(registry: &str, image: &RegistryReference) -> bool {
    let (host, path) = match registry.split_once('/') {
        Some((host, path)) => (host, Some(path)),
        None => (registry, None),
    };
    let (wanted, port) = split_port(host);
    let (found, own_port) = split_port(&image.host);
    let is_same = |(pattern, part): (&str, &str)| match pattern.split_once('*') {
        Some((start, end)) => {
            part.len() >= start.len() + end.len() && part.starts_with(start) && part.ends_with(end)
        }
        None => pattern.eq_ignore_ascii_case(part),
    };
    let is_below = |path: &str| {
        let rest = image.repository.strip_prefix(path);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    port == own_port
        && wanted.split('.').count() == found.split('.').count()
        && wanted.split('.').zip(found.split('.')).all(is_same)
        && path.is_none_or(is_below)
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => (name, Some(port)),
        Some(_) | None => (host, None),
    }
}

/// The authentication that a registry requires, from its `WWW-Authenticate` header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    /// User and password.
    Basic,
    /// A token.
    Bearer {
        /// The URL of the token endpoint.
        realm: String,
        /// The service to request a token for.
        service: Option<String>,
        /// The access to request a token for.
        scope: Option<String>,
    },
}

impl Challenge {
    /// Parses one header value. Returns `None` for an unsupported scheme.
    pub(crate) fn parse(header: &str) -> Option<Self> {
        let (scheme, rest) = header.trim().split_once(' ').unwrap_or((header.trim(), ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Self::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let mut parameters = parse_parameters(rest);
        Some(Self::Bearer {
            realm: parameters.remove("realm")?,
            service: parameters.remove("service"),
            scope: parameters.remove("scope"),
        })
    }

    /// Picks one of several challenges, preferring Bearer.
    pub(crate) fn preferred<'a>(headers: impl Iterator<Item = &'a str>) -> Option<Self> {
        let mut all: Vec<Self> = headers.filter_map(Self::parse).collect();
        all.sort_by_key(|one| matches!(one, Self::Basic));
        all.into_iter().next()
    }
}

/// Parses challenge parameters such as `a="b,c", d=e`.
fn parse_parameters(text: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut rest = text;
    while let Some((name, after)) = rest.split_once('=') {
        let name = name.trim_matches([',', ' ']).to_ascii_lowercase();
        let (value, next) = match after.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => after.split_once(',').unwrap_or((after, "")),
        };
        found.insert(name, value.trim().to_owned());
        rest = next;
    }
    found
}

/// Builds the URL that issues a token for these scopes.
pub(crate) fn token_url<'a>(
    realm: &str,
    service: Option<&str>,
    scopes: impl IntoIterator<Item = &'a str>,
) -> String {
    let sign = if realm.contains('?') { '&' } else { '?' };
    let scope = Vec::from_iter(scopes.into_iter().map(percent_encode)).join("&scope=");
    let service = service.map(|service| format!("service={}&", percent_encode(service)));
    format!("{realm}{sign}{}scope={scope}", service.unwrap_or_default())
}

/// Percent-encodes a query value.
fn percent_encode(text: &str) -> String {
    const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~')
        .remove(b'/')
        .remove(b':');
    utf8_percent_encode(text, ENCODED).to_string()
}

/// Extracts the token from a token response. Registries name the field either `token` or
/// `access_token`.
pub(crate) fn parse_token(response: &[u8]) -> Option<String> {
    #[derive(Deserialize)]
    struct RegistryTokenResponse {
        #[serde(default)]
        token: Option<String>,
        #[serde(default)]
        access_token: Option<String>,
    }
    let response: RegistryTokenResponse = codec::from_slice(response).ok()?;
    let is_there = |token: &String| !token.is_empty();
    response
        .token
        .filter(is_there)
        .or(response.access_token.filter(is_there))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::name::ImageName;

    fn image(name: &str) -> RegistryReference {
        match ImageName::parse(name).unwrap() {
            ImageName::Registry(found) => found,
            ImageName::Local(_) => panic!("{name}"),
        }
    }

    #[test]
    fn matching_credentials_are_ordered_by_the_length_of_their_key() {
        let auth = STANDARD.encode("u:hub");
        let new = json!({"auths": {
            "https://index.docker.io/v1/": {"auth": auth},
            "r.io": {"username": "u", "password": "all"},
            "r.io/team": {"username": "u", "password": "team"},
            "*.cloud.io": {"username": "u", "password": "star"},
            "h:5000": {"username": "u", "password": "port"},
            "empty.io": {},
        }});
        let login = |password: &str| json!({"username": "u", "password": password});
        let old = json!({"old.io": login("old"), "r.io": login("second"), "h:5000": login("port")});
        let configs = [new, old].map(|text| PullSecret::parse("s", text.to_string().as_bytes()));
        for (name, expected) in [
            ("busybox", "u:hub"),
            ("r.io/app", "u:all u:second"),
            ("r.io/team/app", "u:team u:all u:second"),
            ("r.io/teams/app", "u:all u:second"),
            ("eu.cloud.io/app", "u:star"),
            ("a.eu.cloud.io/app", ""),
            ("h:5000/app", "u:port"),
            ("h:5001/app", ""),
            ("old.io/app", "u:old"),
            ("empty.io/app", ""),
        ] {
            let found = credentials(&configs, &image(name));
            assert_eq!(found.join(" "), expected, "{name}");
        }
        assert!(!format!("{configs:?}").contains("u:all"));
        let reason = PullSecret::parse("s", b"{\"x\": 1}").problem().unwrap();
        assert!(reason.starts_with("the pull Secret \"s\" is not a Docker"));
    }

    #[test]
    fn challenges_and_tokens() {
        let bearer = |realm: &str, service: Option<&str>| Challenge::Bearer {
            realm: realm.to_owned(),
            service: service.map(str::to_owned),
            scope: service.map(|_| "repository:a:pull,push".to_owned()),
        };
        for (header, expected) in [
            ("Basic realm=\"x\"", Some(Challenge::Basic)),
            (
                "Bearer realm=\"https://a/t\",service=\"r\",scope=\"repository:a:pull,push\"",
                Some(bearer("https://a/t", Some("r"))),
            ),
            (
                "bearer Realm=https://a/t",
                Some(bearer("https://a/t", None)),
            ),
            ("Bearer", None),
            ("Negotiate", None),
        ] {
            assert_eq!(Challenge::parse(header), expected, "{header}");
        }
        let both = ["Basic realm=x", "Bearer realm=\"https://a/t\""];
        assert_eq!(
            Challenge::preferred(both.into_iter()),
            Some(bearer("https://a/t", None))
        );
        let address = token_url("https://a/t", Some("r s&t"), ["repository:library/a:pull"]);
        assert_eq!(
            address,
            "https://a/t?service=r%20s%26t&scope=repository:library/a:pull"
        );
        assert_eq!(
            parse_token(br#"{"token": "", "access_token": "x"}"#).as_deref(),
            Some("x")
        );
        assert_eq!(parse_token(b"<html>"), None);
    }
}

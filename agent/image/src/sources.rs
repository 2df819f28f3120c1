//! Where and with which credentials an image is pulled: the operator's mirrors first, then the
//! image's own registry.

use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use super::credential_provider::CredentialProvider;
use super::error::ImageErrorKind;
use super::login::{PullSecret, PullSecretContent, credentials};
use super::name::RegistryReference;

/// The operator's settings for image registries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryOptions {
    /// Registries that may be reached over plain HTTP, each as `host` or `host:port`. Plain HTTP is
    /// always allowed for registries on this host.
    pub plain_http: Vec<String>,
    /// Mirrors, in the order in which they are tried.
    pub mirrors: Vec<RegistryMirror>,
    /// The directory of private CA certificates, as `HOST[:PORT]/*.crt`.
    pub certs_dir: PathBuf,
    /// The programs that have credentials for all tasks of this agent.
    pub credential_providers: Vec<CredentialProvider>,
}

impl RegistryOptions {
    /// The default of `certs_dir`.
    pub const CERTS_DIR: &'static str = "/etc/stoa/certs.d";
}

impl Default for RegistryOptions {
    fn default() -> Self {
        Self {
            plain_http: Vec::new(),
            mirrors: Vec::new(),
            certs_dir: PathBuf::from(Self::CERTS_DIR),
            credential_providers: Vec::new(),
        }
    }
}

/// A registry that has the images of another one: `REGISTRY=HOST[:PORT][/PREFIX]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryMirror {
    registry: String,
    host: String,
    /// What precedes a repository's name on the mirror. It is empty or ends with a slash.
    prefix: String,
}

impl FromStr for RegistryMirror {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = || {
            "expected REGISTRY=HOST[:PORT][/PREFIX] without a scheme, e.g. \
             docker.io=mirror.lan:5000"
                .to_owned()
        };
        // Both sides follow the rules for the start of an image name.
        let split = |start: &str| {
            let start = start.trim_end_matches('/');
            let image = RegistryReference::parse(&format!("{start}/a/b")).ok()?;
            let prefix = image.repository.strip_suffix("a/b")?;
            let names_host = prefix.matches('/').count() == start.matches('/').count();
            names_host.then(|| (image.host.clone(), prefix.to_owned()))
        };
        let (registry, mirror) = text.split_once('=').ok_or_else(expected)?;
        let registry = split(registry).filter(|(_, prefix)| prefix.is_empty());
        let ((registry, _), (host, prefix)) = registry.zip(split(mirror)).ok_or_else(expected)?;
        Ok(Self {
            registry,
            host,
            prefix,
        })
    }
}

/// One way to pull an image. It has no `Debug`, because it contains a password.
#[derive(Clone)]
pub(crate) struct PullSource {
    /// The image's name on this source.
    pub(crate) image: RegistryReference,
    /// `user:password`.
    pub(crate) credentials: Option<String>,
    /// Who may use the image afterwards, as in `ImageLookup`.
    pub(crate) holders: Vec<String>,
    pub(crate) is_mirror: bool,
}

impl RegistryOptions {
    /// Returns the ways to pull an image, in the order in which to try them. A mirror only gets
    /// credentials that are for its own name.
    pub(crate) fn sources(
        &self,
        image: &RegistryReference,
        secrets: &[PullSecret],
    ) -> Vec<PullSource> {
        let mirrors = self.mirrors.iter().filter(|one| one.registry == image.host);
        let mirrored = mirrors.map(|mirror| RegistryReference {
            host: mirror.host.clone(),
            repository: format!("{}{}", mirror.prefix, image.repository),
            ..image.clone()
        });
        let places = mirrored.map(|image| (image, true));
        let mut sources = Vec::new();
        for (image, is_mirror) in places.chain([(image.clone(), false)]) {
            let logins = credentials(secrets, &image);
            let anonymous = logins.is_empty().then_some(None);
            let logins = logins.into_iter().map(Some).chain(anonymous);
            sources.extend(logins.map(|login| PullSource {
                image: image.clone(),
                credentials: login.map(str::to_owned),
                holders: holders(secrets, &image, login),
                is_mirror,
            }));
        }
        sources
    }

    /// Whether a registry may be accessed over plain HTTP.
    pub(crate) fn allows_http(&self, host: &str) -> bool {
        is_loopback(host) || self.plain_http.iter().any(|plain| plain == host)
    }
}

fn holders(secrets: &[PullSecret], image: &RegistryReference, login: Option<&str>) -> Vec<String> {
    let has_login = |it: &&PullSecret| it.logins(image).any(|(_, own)| Some(&**own) == login);
    let secret = secrets
        .iter()
        .find(has_login)
        .filter(|it| !it.uid.is_empty());
    let uid = secret.map(|it| it.uid.clone());
    uid.into_iter()
        .chain([login.unwrap_or_default().to_owned()])
        .collect()
}

/// Returns true for a registry on loopback, where traffic cannot be intercepted.
fn is_loopback(host: &str) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if !port.ends_with(']') => name,
        Some(_) | None => host,
    };
    let address = name.trim_matches(['[', ']']).parse::<IpAddr>();
    name == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

/// Adds to a registry's refusal what became of each of the task's Secrets, and why providers have failed.
pub(crate) fn explain_refusal(
    error: ImageErrorKind,
    image: &RegistryReference,
    secrets: &[PullSecret],
    provider_failures: &[String],
) -> ImageErrorKind {
    if secrets.is_empty() && provider_failures.is_empty() || !error.is_refusal() {
        return error;
    }
    let describe = |secret: &PullSecret| {
        let name = &secret.name;
        let host = &image.host;
        let usable = || match secret.logins(image).next() {
            Some(_) => format!("the pull Secret \"{name}\" was tried"),
            None => format!("the pull Secret \"{name}\" has no entry for this image on {host}"),
        };
        secret.problem().unwrap_or_else(usable)
    };
    let is_missing = |secret: &PullSecret| secret.content == PullSecretContent::Missing;
    ImageErrorKind::WithSecrets {
        refusal: Box::new(error),
        secrets: secrets
            .iter()
            .map(describe)
            .chain(provider_failures.iter().cloned())
            .collect::<Vec<_>>()
            .join("; "),
        is_missing: secrets.iter().any(is_missing) || !provider_failures.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_allowed_on_loopback() {
        for (host, expected) in [
            ("localhost:5000", true),
            ("127.0.0.7", true),
            ("[::1]:5000", true),
            ("[::1]", true),
            ("10.0.0.1:5000", false),
            ("localhost.example.com", false),
            ("docker.io", false),
        ] {
            assert_eq!(is_loopback(host), expected, "{host}");
        }
    }

    #[test]
    fn mirrors_come_first_and_get_only_their_own_credentials() {
        let mirrors = [
            "index.docker.io=m.lan:5000",
            "r.io=other.lan",
            "docker.io=harbor.lan/hub/",
        ];
        let options = RegistryOptions {
            mirrors: mirrors.map(|text| text.parse().unwrap()).into(),
            ..RegistryOptions::default()
        };
        let config = br#"{"docker.io": {"username": "u", "password": "hub"},
            "harbor.lan": {"username": "u", "password": "own"}}"#;
        let image = RegistryReference::parse("busybox:1").unwrap();
        let sources = options.sources(&image, &[PullSecret::parse("s", config)]);
        let describe = |one: &PullSource| format!("{} {:?}", one.image, one.credentials);
        assert_eq!(
            sources.iter().map(describe).collect::<Vec<_>>(),
            [
                "m.lan:5000/library/busybox:1 None",
                "harbor.lan/hub/library/busybox:1 Some(\"u:own\")",
                "docker.io/library/busybox:1 Some(\"u:hub\")",
            ]
        );
        for wrong in [
            "m.lan",
            "r.io=",
            "r.io=https://m.lan",
            "r.io/a=m.lan",
            "r.io=mirror",
        ] {
            assert!(wrong.parse::<RegistryMirror>().is_err(), "{wrong}");
        }
    }
}

//! Parses image references: a registry image by Docker's rules, or a directory or archive on this
//! host.

use std::fmt;
use std::path::PathBuf;

use super::digest::Digest;

/// Where an image comes from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ImageName {
    /// A registry.
    Registry(RegistryReference),
    /// A directory or archive on this host.
    Local(LocalImage),
}

/// A reference to an image in a registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RegistryReference {
    /// The registry as users write it, with an optional port: `docker.io`.
    pub(crate) host: String,
    /// The repository, such as `library/busybox`.
    pub(crate) repository: String,
    /// The tag. It is ignored if there is a digest.
    pub(crate) tag: String,
    /// The digest of the manifest.
    pub(crate) digest: Option<Digest>,
}

/// An image on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocalImage {
    /// Its storage format.
    pub(crate) format: LocalImageFormat,
    /// The directory or file.
    pub(crate) path: PathBuf,
    /// The tag that selects one image, if the directory or file contains several.
    pub(crate) tag: Option<String>,
}

/// The storage format of a local image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LocalImageFormat {
    /// An OCI layout directory.
    Layout,
    /// A tar archive of an OCI layout.
    OciArchive,
    /// The output of `docker save`.
    DockerArchive,
}

/// The formats, by their `skopeo` transport prefixes.
const FORMATS: [(&str, LocalImageFormat); 3] = [
    ("oci:", LocalImageFormat::Layout),
    ("oci-archive:", LocalImageFormat::OciArchive),
    ("docker-archive:", LocalImageFormat::DockerArchive),
];

/// Docker Hub, as users write it.
const DOCKER_HUB: &str = "docker.io";

/// The default tag.
const LATEST: &str = "latest";

/// When the agent contacts the registry for an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PullPolicy {
    /// Contact the registry for every run. Only changed layers are downloaded.
    Always,
    /// Contact the registry only if the image is not on this host.
    #[default]
    IfNotPresent,
    /// Never contact the registry. The run fails if the image is missing.
    Never,
}

impl PullPolicy {
    /// Returns the task's pull policy. If the task sets none, Kubernetes' default applies: `Always`
    /// for the mutable tag `latest`, otherwise `IfNotPresent`. Local images also default to
    /// `Always`, since checking them is cheap.
    pub fn for_image(policy: Option<&str>, image: &str) -> Self {
        match policy {
            Some("Always") => Self::Always,
            Some("IfNotPresent") => Self::IfNotPresent,
            Some("Never") => Self::Never,
            Some(_) | None => match ImageName::parse(image) {
                Ok(ImageName::Registry(found)) if found.digest.is_some() || found.tag != LATEST => {
                    Self::IfNotPresent
                }
                Ok(_) | Err(_) => Self::Always,
            },
        }
    }
}

impl ImageName {
    /// Parses a task's image name.
    ///
    /// # Errors
    /// A description of what is invalid.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let known =
            |(start, format): &(&str, LocalImageFormat)| Some((text.strip_prefix(start)?, *format));
        match FORMATS.iter().find_map(known) {
            Some((rest, format)) => LocalImage::parse(rest, format).map(Self::Local),
            None => RegistryReference::parse(text).map(Self::Registry),
        }
    }
}

impl LocalImage {
    fn parse(rest: &str, format: LocalImageFormat) -> Result<Self, String> {
        let (path, tag) = match rest.split_once(':') {
            Some((path, tag)) => (path, Some(tag)),
            None => (rest, None),
        };
        if !path.starts_with('/') {
            return Err(format!(
                "{path:?} is not an absolute path; a local image needs an absolute path on the \
                 agent's host"
            ));
        }
        if tag == Some("") {
            return Err("the name after the last colon is empty".to_owned());
        }
        Ok(Self {
            format,
            path: path.into(),
            tag: tag.map(str::to_owned),
        })
    }
}

impl fmt::Display for RegistryReference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            host, repository, ..
        } = self;
        match &self.digest {
            Some(digest) => write!(f, "{host}/{repository}@{digest}"),
            None => write!(f, "{host}/{repository}:{}", self.tag),
        }
    }
}

impl RegistryReference {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let (rest, digest) = match text.split_once('@') {
            Some((rest, digest)) => (rest, Some(Digest::parse(digest)?)),
            None => (text, None),
        };
        // A colon before the last slash belongs to a port.
        let (name, tag) = match rest.rsplit_once(':') {
            Some((name, tag)) if !tag.contains('/') => (name, tag),
            Some(_) | None => (rest, LATEST),
        };
        if !is_tag(tag) {
            return Err(format!(
                "{tag:?} is not a valid tag; use at most 128 letters, digits, dots, dashes and \
                 underscores"
            ));
        }
        let (host, path) = match name.split_once('/') {
            Some((host, path)) if is_host(host) => (host, path),
            Some(_) | None => (DOCKER_HUB, name),
        };
        let host = match host {
            "index.docker.io" | "registry-1.docker.io" => DOCKER_HUB,
            host => host,
        };
        validate_host(host)?;
        let repository = if host == DOCKER_HUB && !path.contains('/') {
            format!("library/{path}")
        } else {
            path.to_owned()
        };
        if repository.len() > 255 || !repository.split('/').all(is_path_component) {
            return Err(format!(
                "{path:?} is not a valid image name; use lower-case letters and digits, separated \
                 by single dots, dashes, underscores or slashes"
            ));
        }
        Ok(Self {
            host: host.to_owned(),
            repository,
            tag: tag.to_owned(),
            digest,
        })
    }

    /// Returns the server to connect to. For Docker Hub it differs from the name that users write.
    pub(crate) fn server(&self) -> &str {
        match self.host.as_str() {
            DOCKER_HUB => "registry-1.docker.io",
            host => host,
        }
    }

    /// Returns the digest or tag to request from the registry.
    pub(crate) fn digest_or_tag(&self) -> String {
        match &self.digest {
            Some(digest) => digest.to_string(),
            None => self.tag.clone(),
        }
    }
}

/// Whether the first component of an image name is a registry host, by Docker's rule: `busybox/x`
/// is on Docker Hub, while `busybox.org/x` names a registry.
fn is_host(text: &str) -> bool {
    text == "localhost" || text.contains(['.', ':']) || text.bytes().any(|b| b.is_ascii_uppercase())
}

fn validate_host(host: &str) -> Result<(), String> {
    // An IPv6 address has colons inside its brackets.
    let end = host.rfind(']').map_or(0, |at| at + 1);
    let (name, port) = match host[end..].split_once(':') {
        Some((rest, port)) => (&host[..end + rest.len()], Some(port)),
        None => (host, None),
    };
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-');
    let inner = name.strip_prefix('[').and_then(|n| n.strip_suffix(']'));
    let fits = match inner {
        Some(inner) => inner.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !name.is_empty() && name.bytes().all(plain),
    };
    match port {
        _ if !fits => Err(format!("{host:?} is not a valid registry")),
        Some(port) if port.parse::<u16>().is_err() => {
            Err(format!("the port of {host:?} is not a number up to 65535"))
        }
        Some(_) | None => Ok(()),
    }
}

/// Whether `part` consists of `[a-z0-9]+` groups separated by `.`, `_`, `__` or dashes, as in
/// `distribution/reference`.
fn is_path_component(part: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let fits = |between: &str| {
        matches!(between, "" | "." | "_" | "__") || between.bytes().all(|b| b == b'-')
    };
    part.starts_with(is_plain) && part.ends_with(is_plain) && part.split(is_plain).all(fits)
}

fn is_tag(tag: &str) -> bool {
    let is_word = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    tag.len() <= 128
        && tag.bytes().next().is_some_and(is_word)
        && tag.bytes().all(|b| is_word(b) || matches!(b, b'.' | b'-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_references_follow_dockers_rules() {
        let digest = format!("sha256:{}", "0".repeat(64));
        let pinned = format!("a.io/b:1@{digest}");
        let reported = format!("a.io/b@{digest}");
        for (text, expected, server) in [
            (
                "busybox",
                "docker.io/library/busybox:latest",
                "registry-1.docker.io",
            ),
            (
                "busybox:1.36",
                "docker.io/library/busybox:1.36",
                "registry-1.docker.io",
            ),
            (
                "team/app",
                "docker.io/team/app:latest",
                "registry-1.docker.io",
            ),
            (
                "index.docker.io/busybox",
                "docker.io/library/busybox:latest",
                "registry-1.docker.io",
            ),
            ("localhost/app", "localhost/app:latest", "localhost"),
            (
                "127.0.0.1:5055/t/bb:1",
                "127.0.0.1:5055/t/bb:1",
                "127.0.0.1:5055",
            ),
            ("[::1]:5055/bb", "[::1]:5055/bb:latest", "[::1]:5055"),
            (
                "quay.io/a/b-c/d__e.f:v1_2-3",
                "quay.io/a/b-c/d__e.f:v1_2-3",
                "quay.io",
            ),
            (&pinned, &reported, "a.io"),
        ] {
            let ImageName::Registry(found) = ImageName::parse(text).unwrap() else {
                panic!("{text}");
            };
            assert_eq!(
                (found.to_string().as_str(), found.server()),
                (expected, server),
                "{text}"
            );
        }
    }

    #[test]
    fn invalid_names_are_rejected_with_a_reason() {
        for (text, part) in [
            ("", "not a valid image name"),
            ("Busybox", "not a valid image name"),
            ("a//b", "not a valid image name"),
            ("a/../b", "not a valid image name"),
            ("a.b_-c", "not a valid image name"),
            ("a b", "not a valid image name"),
            ("a:b c", "not a valid tag"),
            ("a:", "not a valid tag"),
            ("a@sha256:12", "not a digest"),
            ("h:x/a", "port"),
            ("h?x.y/a", "not a valid registry"),
            ("oci:a", "not an absolute path"),
            ("oci:/a:", "is empty"),
        ] {
            let reason = ImageName::parse(text).unwrap_err();
            assert!(reason.contains(part), "{text}: {reason}");
        }
    }

    #[test]
    fn local_directories_and_archives() {
        for (text, format, path, tag) in [
            ("oci:/images/a", LocalImageFormat::Layout, "/images/a", None),
            (
                "oci:/images/a:bb",
                LocalImageFormat::Layout,
                "/images/a",
                Some("bb"),
            ),
            (
                "oci-archive:/a.tar:1",
                LocalImageFormat::OciArchive,
                "/a.tar",
                Some("1"),
            ),
            (
                "docker-archive:/a.tar:t/bb:1",
                LocalImageFormat::DockerArchive,
                "/a.tar",
                Some("t/bb:1"),
            ),
        ] {
            let expected = LocalImage {
                format,
                path: path.into(),
                tag: tag.map(str::to_owned),
            };
            assert_eq!(
                ImageName::parse(text),
                Ok(ImageName::Local(expected)),
                "{text}"
            );
        }
    }

    #[test]
    fn mutable_images_default_to_pull_always() {
        let digest = format!("busybox@sha256:{}", "0".repeat(64));
        for (reported, image, expected) in [
            (None, "busybox", PullPolicy::Always),
            (None, "busybox:latest", PullPolicy::Always),
            (None, "busybox:1", PullPolicy::IfNotPresent),
            (None, &digest, PullPolicy::IfNotPresent),
            (None, "oci:/a:1", PullPolicy::Always),
            (Some("Never"), "busybox", PullPolicy::Never),
            (Some("Always"), "busybox:1", PullPolicy::Always),
        ] {
            assert_eq!(
                PullPolicy::for_image(reported, image),
                expected,
                "{reported:?} {image}"
            );
        }
    }
}

//! The flags for image registries, which `agent` and `up` share.

use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;

use ::agent::{RegistryMirror, RegistryOptions};

/// How an agent reaches image registries.
#[derive(Debug, clap::Args)]
pub(crate) struct RegistryFlags {
    /// Image registry that may be accessed over plain HTTP; may be repeated
    #[arg(
        long,
        env = "STOA_PLAIN_REGISTRY",
        value_delimiter = ',',
        value_name = "HOST[:PORT]"
    )]
    plain_registry: Vec<String>,
    /// Mirror to try before an image registry, e.g. docker.io=mirror.lan:5000; may be repeated
    #[arg(
        long,
        env = "STOA_REGISTRY_MIRROR",
        value_delimiter = ',',
        value_name = "REGISTRY=HOST[:PORT][/PREFIX]"
    )]
    registry_mirror: Vec<MirrorFlag>,
    /// Directory with the private CAs of image registries, as HOST[:PORT]/*.crt
    #[arg(
        long,
        env = "STOA_REGISTRY_CERTS",
        default_value = RegistryOptions::CERTS_DIR,
        value_name = "DIR"
    )]
    registry_certs: PathBuf,
}

/// A mirror, and the text that it was parsed from.
#[derive(Clone, Debug)]
struct MirrorFlag(RegistryMirror, String);

impl FromStr for MirrorFlag {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Ok(Self(text.parse()?, text.to_owned()))
    }
}

impl RegistryFlags {
    pub(super) fn into_options(self) -> RegistryOptions {
        RegistryOptions {
            plain_http: self.plain_registry,
            mirrors: self.registry_mirror.into_iter().map(|it| it.0).collect(),
            certs_dir: self.registry_certs,
        }
    }

    /// Returns the flags for the command line of an agent.
    pub(crate) fn to_args(&self) -> Vec<OsString> {
        let plain = self
            .plain_registry
            .iter()
            .map(|host| format!("--plain-registry={host}"));
        let mirrors = self
            .registry_mirror
            .iter()
            .map(|it| format!("--registry-mirror={}", it.1));
        let mut certs = OsString::from("--registry-certs=");
        certs.push(&self.registry_certs);
        plain
            .chain(mirrors)
            .map(OsString::from)
            .chain([certs])
            .collect()
    }
}

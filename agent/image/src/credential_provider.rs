//! The configuration and the responses of the kubelet's credential provider plugins.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use jiff::SignedDuration;
use manifests::{codec, decode};
use serde::Deserialize;

use super::login::{DockerAuthEntry, matches_registry, normalize_registry};
use super::name::RegistryReference;

/// A program that returns credentials for registries.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct CredentialProvider {
    /// Its path.
    #[serde(rename = "name")]
    pub program: PathBuf,
    match_images: Vec<String>,
    pub(crate) default_cache_duration: SignedDuration,
    pub(crate) api_version: String,
    pub(crate) args: Option<Vec<String>>,
    pub(crate) env: Option<Vec<ProviderVariable>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct ProviderVariable {
    pub(crate) name: String,
    pub(crate) value: String,
}

#[derive(Deserialize)]
struct CredentialProviderConfig {
    providers: Vec<CredentialProvider>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CredentialProviderResponse {
    pub(crate) cache_key_type: CredentialScope,
    pub(crate) cache_duration: Option<SignedDuration>,
    pub(crate) auth: Option<BTreeMap<String, DockerAuthEntry>>,
}

/// The images for which a response is reused.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) enum CredentialScope {
    Image,
    Registry,
    Global,
}

impl CredentialProvider {
    /// Parses a `CredentialProviderConfig`, whose programs are in `bin_dir`.
    ///
    /// # Errors
    /// What is wrong with it.
    pub fn parse_config(text: &[u8], bin_dir: &Path) -> Result<Vec<Self>, String> {
        let value = decode::parse_value(text).map_err(|error| error.to_string())?;
        let mut config: CredentialProviderConfig =
            codec::from_value(&value).map_err(|error| error.to_string())?;
        for Self { program, .. } in &mut config.providers {
            if program.file_name() != Some(program.as_os_str()) {
                return Err(format!(
                    "the name \"{}\" is not a file name",
                    program.display()
                ));
            }
            *program = bin_dir.join(&program);
        }
        Ok(config.providers)
    }

    pub(crate) fn matches(&self, image: &RegistryReference) -> bool {
        let mut patterns = self.match_images.iter();
        patterns.any(|it| matches_registry(&normalize_registry(it), image))
    }
}

impl CredentialScope {
    pub(crate) fn covers(self, requested: &RegistryReference, other: &RegistryReference) -> bool {
        match self {
            Self::Image => requested.host == other.host && requested.repository == other.repository,
            Self::Registry => requested.host == other.host,
            Self::Global => true,
        }
    }
}

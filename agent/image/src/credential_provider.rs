//! The configuration and the responses of the kubelet's credential provider plugins.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::SignedDuration;
use serde::Deserialize;
use stoa_manifests::duration::parse_go_duration;
use stoa_manifests::{codec, decode};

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
    pub(crate) default_cache_duration: CacheDuration,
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
    pub(crate) cache_duration: Option<CacheDuration>,
    pub(crate) auth: Option<BTreeMap<String, DockerAuthEntry>>,
}

/// A duration as Go writes it. A negative one means no caching, like zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct CacheDuration(pub(crate) Duration);

impl TryFrom<String> for CacheDuration {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let duration = parse_go_duration(&text).map(SignedDuration::from_nanos);
        let duration = duration.ok_or_else(|| {
            format!("{text:?} is not a duration; write for example \"12h\", \"1m30s\" or \"0\"")
        })?;
        Ok(Self(duration.try_into().unwrap_or_default()))
    }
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
            codec::from_value_with_path(&value).map_err(|error| error.to_string())?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go_and_an_error_names_its_field() {
        let parse = |duration: &str| {
            let text = format!(
                "providers: [{{name: a, apiVersion: v, matchImages: [], defaultCacheDuration: '{duration}'}}]"
            );
            CredentialProvider::parse_config(text.as_bytes(), Path::new("/bin"))
        };
        for (text, seconds) in [("0", 0), (".5m", 30), ("1s1.5m", 91)] {
            assert_eq!(
                parse(text).unwrap()[0].default_cache_duration.0.as_secs(),
                seconds
            );
        }
        let error = parse("5").unwrap_err();
        assert!(
            error.starts_with("providers[0].defaultCacheDuration: "),
            "{error}"
        );
    }
}

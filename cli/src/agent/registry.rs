//! The flags for image registries, which `agent` and `up` share.

use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::{fs, io};

use stoa_agent::{CredentialProvider, RegistryMirror, RegistryOptions};

use crate::exit::{CliError, CliResult};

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
    /// A kubelet's CredentialProviderConfig, whose programs return credentials for registries, or a directory of them
    #[arg(
        long,
        env = "STOA_IMAGE_CREDENTIAL_PROVIDER_CONFIG",
        value_name = "FILE|DIR",
        requires = "image_credential_provider_bin_dir"
    )]
    image_credential_provider_config: Option<PathBuf>,
    /// Directory with those programs
    #[arg(
        long,
        env = "STOA_IMAGE_CREDENTIAL_PROVIDER_BIN_DIR",
        value_name = "DIR",
        requires = "image_credential_provider_config"
    )]
    image_credential_provider_bin_dir: Option<PathBuf>,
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
    pub(super) fn into_options(self) -> CliResult<RegistryOptions> {
        Ok(RegistryOptions {
            credential_providers: self.credential_providers()?,
            plain_http: self.plain_registry,
            mirrors: self.registry_mirror.into_iter().map(|it| it.0).collect(),
            certs_dir: self.registry_certs,
        })
    }

    fn credential_providers(&self) -> CliResult<Vec<CredentialProvider>> {
        let Some(path) = &self.image_credential_provider_config else {
            return Ok(Vec::new());
        };
        let Some(dir) = &self.image_credential_provider_bin_dir else {
            return Ok(Vec::new());
        };

        let unusable = |file: &Path| {
            CliError::usage(format!(
                "cannot use --image-credential-provider-config {}",
                file.display()
            ))
        };
        let mut all = Vec::new();
        for file in config_files(path).map_err(|error| unusable(path).with_cause(error))? {
            let text = fs::read(&file).map_err(|error| unusable(&file).with_cause(error))?;
            let providers = CredentialProvider::parse_config(&text, &std::path::absolute(dir)?);
            all.extend(providers.map_err(|error| unusable(&file).with_cause(error))?);
        }
        match all.iter().find(|it| !it.program.is_file()) {
            Some(missing) => Err(unusable(path)
                .with_cause(format!("there is no program {}", missing.program.display()))),
            None => Ok(all),
        }
    }

    /// Returns the flags that are set, for the command line of an agent in any working directory.
    pub(crate) fn to_args(&self) -> CliResult<Vec<String>> {
        let plain = self
            .plain_registry
            .iter()
            .map(|host| format!("--plain-registry={host}"));
        let mirrors = self
            .registry_mirror
            .iter()
            .map(|it| format!("--registry-mirror={}", it.1));
        let certs = Some(&self.registry_certs).filter(|it| *it != RegistryOptions::CERTS_DIR);
        let paths = [
            ("--registry-certs", certs),
            (
                "--image-credential-provider-config",
                self.image_credential_provider_config.as_ref(),
            ),
            (
                "--image-credential-provider-bin-dir",
                self.image_credential_provider_bin_dir.as_ref(),
            ),
        ];
        let mut args: Vec<String> = plain.chain(mirrors).collect();
        for (flag, path) in paths {
            let Some(path) = path else { continue };
            let path = std::path::absolute(path)?;
            let not_text = || CliError::usage(format!("the path of {flag} is not valid UTF-8"));
            args.push(format!("{flag}={}", path.to_str().ok_or_else(not_text)?));
        }
        Ok(args)
    }
}

/// Returns the file itself, or the configurations in a directory in a kubelet's order.
fn config_files(path: &Path) -> io::Result<Vec<PathBuf>> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        let extension = file.extension().and_then(|it| it.to_str());
        if matches!(extension, Some("json" | "yaml" | "yml")) && !file.is_dir() {
            files.push(file);
        }
    }
    if files.is_empty() {
        return Err(io::Error::other(
            "the directory has no .json, .yaml or .yml file",
        ));
    }
    files.sort();
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_stands_for_its_configurations_in_the_order_of_their_names() {
        let dir = tempfile::tempdir().unwrap();
        assert!(config_files(dir.path()).is_err());
        let files = ["a.yml", "b.json", "c.yaml", "c.yaml.old"].map(|name| dir.path().join(name));
        for file in &files {
            fs::write(file, "").unwrap();
        }
        assert_eq!(config_files(dir.path()).unwrap(), files[..3]);
        assert_eq!(config_files(&files[3]).unwrap(), files[3..]);
    }
}

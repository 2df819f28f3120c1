//! The manifests of `stoa create configmap` and `stoa create secret`. No error shows a value.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::builder::NonEmptyStringValueParser;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use serde_json::{Value, json};
use stoa_manifests::names;
use stoa_manifests::text::decode_credentials;
use stoa_manifests::value_budget::DATA_BYTES_MAX;

use super::env_file;
use crate::command::write::key_value;
use crate::exit::{CliError, CliResult};

/// A file of another format has a problem on every line.
const ENV_PROBLEMS_MAX: usize = 20;

/// A key and its value.
pub(super) type DataEntry = (String, Vec<u8>);

/// The name and the entries of a ConfigMap or Secret.
#[derive(Debug, clap::Args)]
pub(super) struct DataFlags {
    /// Name of the object
    name: String,
    /// An entry; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    from_literal: Vec<String>,
    /// A file as an entry, by default under its name, or each file of a directory; may be repeated
    #[arg(long, value_delimiter = ',', value_parser = NonEmptyStringValueParser::new(), value_name = "[KEY=]PATH")]
    from_file: Vec<String>,
    /// A file with a KEY=VALUE on each line, without quotes; may be repeated
    #[arg(long, value_delimiter = ',', value_name = "FILE")]
    from_env_file: Vec<PathBuf>,
}

/// The types of Secret.
#[derive(Debug, clap::Subcommand)]
pub(super) enum SecretCommand {
    /// Create a Secret from files or literal values
    Generic {
        #[command(flatten)]
        data: DataFlags,
        /// Type of the Secret [default: Opaque]
        #[arg(long = "type", value_name = "TYPE")]
        type_: Option<String>,
    },
    /// Create a Secret with a certificate and its key
    Tls {
        /// Name of the Secret
        name: String,
        /// PEM file with the certificate chain
        #[arg(long, value_name = "FILE")]
        cert: PathBuf,
        /// PEM file with the private key
        #[arg(long, value_name = "FILE")]
        key: PathBuf,
    },
    /// Create a Secret for imagePullSecrets
    DockerRegistry(RegistryLoginFlags),
}

/// Flags of `create secret docker-registry`.
#[derive(Debug, clap::Args)]
pub(super) struct RegistryLoginFlags {
    /// Name of the Secret
    name: String,
    /// Address of the registry
    #[arg(
        long,
        default_value = "https://index.docker.io/v1/",
        value_name = "HOST"
    )]
    docker_server: String,
    /// User name
    #[arg(long, value_parser = NonEmptyStringValueParser::new(), value_name = "USER")]
    docker_username: String,
    /// Password or token
    #[arg(long, allow_hyphen_values = true, value_parser = NonEmptyStringValueParser::new(), value_name = "PASSWORD")]
    docker_password: String,
    /// Email address
    #[arg(long, value_name = "EMAIL")]
    docker_email: Option<String>,
}

impl DataFlags {
    pub(super) fn config_map(self) -> CliResult<Value> {
        let mut map = ConfigMap::default();
        for (key, value) in self.entries()? {
            match String::from_utf8(value) {
                Ok(text) => _ = map.data.get_or_insert_default().insert(key, text),
                Err(binary) => {
                    let bytes = ByteString(binary.into_bytes());
                    map.binary_data.get_or_insert_default().insert(key, bytes);
                }
            }
        }
        map.metadata.name = Some(self.name);
        Ok(json!(map))
    }

    fn entries(&self) -> CliResult<BTreeMap<String, Vec<u8>>> {
        let mut all = Vec::new();
        for literal in &self.from_literal {
            let pair = key_value(literal);
            let (key, value) = pair.map_err(|e| CliError::usage(format!("--from-literal: {e}")))?;
            all.push((key, value.into_bytes()));
        }
        let mut files = DataFileReader::default();
        for source in &self.from_file {
            all.extend(file_entries(source, &mut files)?);
        }
        for file in &self.from_env_file {
            all.extend(env_file_entries(file)?);
        }
        let mut entries = BTreeMap::new();
        for (key, value) in all {
            if let Some(problem) = names::data_key(&key) {
                return Err(CliError::new(format!(
                    "{key:?} is not a valid key: {problem}"
                )));
            }
            if entries.insert(key.clone(), value).is_some() {
                return Err(CliError::new(format!("the key {key:?} is specified twice")));
            }
        }
        Ok(entries)
    }
}

fn file_entries(source: &str, reader: &mut DataFileReader) -> CliResult<Vec<DataEntry>> {
    if let Some((key, path)) = source.split_once('=') {
        return Ok(vec![(key.to_owned(), reader.read(Path::new(path))?)]);
    }
    let mut entry = |path: &Path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Ok((name.into_owned(), reader.read(path)?))
    };
    let path = Path::new(source);
    if !path.is_dir() {
        return Ok(vec![entry(path)?]);
    }
    let files = std::fs::read_dir(path).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let files = files
        .map_err(|e| unreadable(path).with_cause(e))?
        .into_iter();
    let files = files.filter(|file| file.file_type().is_ok_and(|it| it.is_file()));
    files.map(|file| entry(&file.path())).collect()
}

fn env_file_entries(file: &Path) -> CliResult<Vec<DataEntry>> {
    let variable = |key: &str| std::env::var_os(key).map(OsStringExt::into_vec);
    let bytes = DataFileReader::default().read(file)?;
    env_file::parse(&bytes, variable).map_err(|problems| {
        let file = file.display();
        let lines = problems.iter().take(ENV_PROBLEMS_MAX);
        let lines = lines.map(|(number, problem)| format!("{file}, line {number}: {problem}"));
        CliError::new(Vec::from_iter(lines).join("\nerror: "))
    })
}

/// Reads the files of one object, and stops as soon as they exceed what it can hold.
#[derive(Default)]
struct DataFileReader {
    total_bytes: usize,
}

impl DataFileReader {
    fn read(&mut self, path: &Path) -> CliResult<Vec<u8>> {
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(DATA_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| unreadable(path).with_cause(error))?;
        self.total_bytes += bytes.len();
        if self.total_bytes > DATA_BYTES_MAX {
            let limit = DATA_BYTES_MAX >> 20;
            let message = format!(
                "{} is too large: a ConfigMap or Secret holds at most {limit} MiB in all",
                path.display()
            );
            return Err(CliError::new(message).hint("put large files into a volume or an image"));
        }
        Ok(bytes)
    }
}

fn unreadable(path: &Path) -> CliError {
    CliError::new(format!("{} cannot be read", path.display()))
}

impl SecretCommand {
    pub(super) fn manifest(self) -> CliResult<Value> {
        let (entries, name, type_) = match self {
            Self::Generic { data, type_ } => (data.entries()?, data.name, type_),
            Self::Tls { name, cert, key } => {
                let mut files = DataFileReader::default();
                let cert = files.read(&cert)?;
                let key = files.read(&key)?;
                check_key_pair(&cert, &key).map_err(CliError::new)?;
                let entries = [("tls.crt".to_owned(), cert), ("tls.key".to_owned(), key)];
                (entries.into(), name, Some("kubernetes.io/tls".to_owned()))
            }
            Self::DockerRegistry(flags) => {
                let entries = [(".dockerconfigjson".to_owned(), flags.docker_config())];
                let type_ = "kubernetes.io/dockerconfigjson".to_owned();
                (entries.into(), flags.name, Some(type_))
            }
        };
        let data = entries.into_iter();
        let data: BTreeMap<_, _> = data.map(|(key, value)| (key, ByteString(value))).collect();
        Ok(json!(Secret {
            metadata: ObjectMeta {
                name: Some(name),
                ..ObjectMeta::default()
            },
            data: (!data.is_empty()).then_some(data),
            type_,
            ..Secret::default()
        }))
    }
}

fn check_key_pair(cert: &[u8], key: &[u8]) -> Result<(), &'static str> {
    let cert = CertificateDer::from_pem_slice(decode_credentials(cert).as_bytes())
        .or(Err("--cert contains no PEM certificate"))?;
    let key = PrivateKeyDer::from_pem_slice(decode_credentials(key).as_bytes())
        .or(Err("--key contains no PEM private key"))?;
    // A key of a type that aws-lc-rs lacks may still suit the program that reads the Secret.
    match CertifiedKey::from_der(
        vec![cert],
        key,
        &rustls::crypto::aws_lc_rs::default_provider(),
    ) {
        Err(rustls::Error::InconsistentKeys(_)) => Err("--key is not the key of --cert"),
        Ok(_) | Err(_) => Ok(()),
    }
}

impl RegistryLoginFlags {
    fn docker_config(&self) -> Vec<u8> {
        let user = &self.docker_username;
        let password = &self.docker_password;
        let auth = STANDARD.encode(format!("{user}:{password}"));
        let mut login = json!({"username": user, "password": password, "auth": auth});
        if let Some(email) = &self.docker_email {
            login["email"] = json!(email);
        }
        let config = json!({"auths": {&self.docker_server: login}});
        config.to_string().into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_read_only_up_to_the_limit_of_an_object() {
        let refusal = |source: &str| {
            let entries = file_entries(source, &mut DataFileReader::default());
            entries.err().map(|error| error.text())
        };
        assert!(refusal("/dev/zero").unwrap().contains("at most 1 MiB"));

        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().to_str().unwrap();
        std::fs::write(dir.path().join("a"), vec![0; DATA_BYTES_MAX]).unwrap();
        assert_eq!(refusal(source), None);
        std::fs::write(dir.path().join("b"), "1").unwrap();
        assert!(refusal(source).is_some());
    }
}

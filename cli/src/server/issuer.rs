//! The flags of service account tokens. They have the names of kube-apiserver's.

use std::path::PathBuf;
use std::sync::Arc;

use stoa_apiserver::authn::issuer::{DEFAULT_URL, IssuerOptions};
use stoa_apiserver::authn::jws::Signer;

use crate::exit::{CliError, CliResult};

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "Service account tokens (the same on all replicas)")]
pub(super) struct IssuerFlags {
    /// Issuer and default audience; if repeated, the first is for new tokens and all are accepted
    #[arg(long = "service-account-issuer", env = "STOA_SERVICE_ACCOUNT_ISSUER", default_value = DEFAULT_URL, value_delimiter = ',', value_name = "URL")]
    issuer_urls: Vec<String>,
    /// Public URL of the keys, for the discovery document [default: this replica's /openid/v1/jwks]
    #[arg(long, env = "STOA_SERVICE_ACCOUNT_JWKS_URI", value_name = "URL")]
    service_account_jwks_uri: Option<String>,
    /// Private RSA key in PEM, which signs tokens with RS256 [default: the CA's key, with ES256]
    #[arg(
        long,
        env = "STOA_SERVICE_ACCOUNT_SIGNING_KEY_FILE",
        value_name = "FILE"
    )]
    service_account_signing_key_file: Option<PathBuf>,
    /// Another such key, which is only accepted and published; may be repeated
    #[arg(
        long,
        env = "STOA_SERVICE_ACCOUNT_KEY_FILE",
        value_delimiter = ',',
        value_name = "FILE"
    )]
    service_account_key_file: Vec<PathBuf>,
}

impl IssuerFlags {
    pub(super) fn url(&self) -> String {
        self.issuer_urls.first().cloned().unwrap_or_default()
    }

    pub(super) fn options(&self) -> CliResult<IssuerOptions> {
        let jwks_uri = self.service_account_jwks_uri.clone();
        if let Some(url) = jwks_uri.as_ref().filter(|it| !it.starts_with("https://")) {
            return Err(CliError::usage(format!(
                "--service-account-jwks-uri {url:?} must start with https://"
            )));
        }
        Ok(IssuerOptions {
            other_urls: self.issuer_urls.iter().skip(1).cloned().collect(),
            jwks_uri,
            signing_key: self
                .service_account_signing_key_file
                .as_ref()
                .map(read_key)
                .transpose()?,
            other_keys: self
                .service_account_key_file
                .iter()
                .map(read_key)
                .collect::<CliResult<_>>()?,
        })
    }
}

fn read_key(path: &PathBuf) -> CliResult<Arc<Signer>> {
    let unusable = || {
        CliError::usage(format!(
            "cannot use the service account key {}",
            path.display()
        ))
    };
    let pem = std::fs::read(path).map_err(|error| unusable().with_cause(error))?;
    let pem = stoa_manifests::text::decode_credentials(&pem);
    Signer::from_rsa_pem(pem.as_bytes())
        .map(Arc::new)
        .ok_or_else(|| {
            unusable().hint(
                "it must be a private RSA key without a password, as from `openssl genrsa 2048`",
            )
        })
}

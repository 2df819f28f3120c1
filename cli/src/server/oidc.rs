//! The flags of sign-in by OpenID Connect. They have the names and the defaults of kube-apiserver's.

use std::path::{Path, PathBuf};

use stoa_apiserver::OidcOptions;
use stoa_manifests::text;

use crate::exit::{CliError, CliResult};

#[derive(clap::Args, Clone, Debug)]
#[command(next_help_heading = "OpenID Connect")]
pub(super) struct OidcFlags {
    /// Accept the ID tokens of this provider, e.g. https://login.example.com
    #[arg(
        long,
        env = "STOA_OIDC_ISSUER_URL",
        value_name = "URL",
        requires = "oidc_client_id"
    )]
    oidc_issuer_url: Option<String>,
    /// Audience that those tokens must have
    #[arg(
        long,
        env = "STOA_OIDC_CLIENT_ID",
        value_name = "ID",
        requires = "oidc_issuer_url"
    )]
    oidc_client_id: Option<String>,
    /// File with the client's secret, if the provider wants one for signing in to the console
    #[arg(
        long,
        env = "STOA_OIDC_CLIENT_SECRET_FILE",
        value_name = "FILE",
        requires = "oidc_issuer_url"
    )]
    oidc_client_secret_file: Option<PathBuf>,
    /// Scopes that the console asks for beside openid [default: those of email, profile, groups and
    /// offline_access that the provider lists]
    #[arg(
        long,
        env = "STOA_OIDC_SCOPE",
        value_name = "SCOPE",
        value_delimiter = ',',
        requires = "oidc_issuer_url"
    )]
    oidc_scope: Vec<String>,
    /// Parameter that the console sends to the provider's sign-in page, e.g. access_type=offline; may be
    /// repeated [default: prompt=consent with the scope offline_access]
    #[arg(
        long,
        env = "STOA_OIDC_AUTH_PARAM",
        value_name = "NAME=VALUE",
        value_delimiter = ',',
        value_parser = parse_pair,
        requires = "oidc_issuer_url"
    )]
    oidc_auth_param: Vec<(String, String)>,
    /// CAs of the provider's certificate, in place of the host's
    #[arg(
        long,
        env = "STOA_OIDC_CA_FILE",
        value_name = "FILE",
        requires = "oidc_issuer_url"
    )]
    oidc_ca_file: Option<PathBuf>,
    /// Claim with the user's name [default: sub]
    #[arg(
        long,
        env = "STOA_OIDC_USERNAME_CLAIM",
        value_name = "CLAIM",
        requires = "oidc_issuer_url"
    )]
    oidc_username_claim: Option<String>,
    /// Prefix of that name, or - for none [default: none for the claim email, and otherwise `URL#`]
    #[arg(
        long,
        env = "STOA_OIDC_USERNAME_PREFIX",
        value_name = "TEXT",
        requires = "oidc_issuer_url"
    )]
    oidc_username_prefix: Option<String>,
    /// Claim with the user's groups
    #[arg(
        long,
        env = "STOA_OIDC_GROUPS_CLAIM",
        value_name = "CLAIM",
        requires = "oidc_issuer_url"
    )]
    oidc_groups_claim: Option<String>,
    /// Prefix of each group
    #[arg(
        long,
        env = "STOA_OIDC_GROUPS_PREFIX",
        value_name = "TEXT",
        requires = "oidc_groups_claim"
    )]
    oidc_groups_prefix: Option<String>,
    /// Claim that those tokens must have, e.g. hd=example.com; may be repeated
    #[arg(long, env = "STOA_OIDC_REQUIRED_CLAIM", value_name = "CLAIM=VALUE", value_parser = parse_pair, requires = "oidc_issuer_url")]
    oidc_required_claim: Vec<(String, String)>,
}

fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.trim().to_owned()))
}

impl OidcFlags {
    pub(super) fn options(self) -> CliResult<Option<OidcOptions>> {
        let Some((issuer, client_id)) = self.oidc_issuer_url.zip(self.oidc_client_id) else {
            return Ok(None);
        };
        if !issuer.starts_with("https://") {
            return Err(CliError::usage(format!(
                "--oidc-issuer-url {issuer:?} must start with https://"
            )));
        }
        let secret = self
            .oidc_client_secret_file
            .as_deref()
            .map(read_secret)
            .transpose()?;
        if secret.as_ref().is_some_and(String::is_empty) {
            return Err(
                CliError::usage("the file of --oidc-client-secret-file is empty")
                    .hint("leave out the flag if the client has no secret"),
            );
        }
        let ca_bundle = match &self.oidc_ca_file {
            Some(path) => {
                let bytes = std::fs::read(path)
                    .map_err(|error| unreadable("--oidc-ca-file", path).with_cause(error))?;
                text::decode_credentials(&bytes).as_bytes().to_vec()
            }
            None => Vec::new(),
        };
        let username_claim = self.oidc_username_claim.unwrap_or_else(|| "sub".to_owned());
        Ok(Some(OidcOptions {
            ca_bundle,
            client_secret: secret,
            scopes: self.oidc_scope,
            auth_params: self.oidc_auth_param,
            username_prefix: match self.oidc_username_prefix {
                None if username_claim != "email" => format!("{issuer}#"),
                prefix => prefix.filter(|it| it != "-").unwrap_or_default(),
            },
            groups_claim: self.oidc_groups_claim,
            groups_prefix: self.oidc_groups_prefix.unwrap_or_default(),
            required_claims: self.oidc_required_claim,
            issuer,
            client_id,
            username_claim,
        }))
    }
}

fn read_secret(path: &Path) -> CliResult<String> {
    let unreadable = || unreadable("--oidc-client-secret-file", path);
    let bytes = std::fs::read(path).map_err(|error| unreadable().with_cause(error))?;
    let secret = text::decode(&bytes).map_err(|error| unreadable().with_cause(error))?;
    Ok(secret.trim().to_owned())
}

fn unreadable(flag: &str, path: &Path) -> CliError {
    CliError::usage(format!("cannot read {flag} {}", path.display()))
}

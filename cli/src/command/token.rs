//! `stoa token create`: creates a join token, through the API or locally with the CA key.

use std::path::{Path, PathBuf};

use clap::{Subcommand, ValueEnum};
use serde_json::json;
use stoa_apiserver::pki::ClusterCa;
use stoa_manifests::duration::Span;
use stoa_manifests::token::JoinRole;

use crate::cluster::CliRequest;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::{ambient, output};

const PATH: &str = "/apis/stoa.dev/v1/jointokens";

/// The CA directory of `stoa up`. Tokens are signed with it unless a flag selects a cluster.
const LOCAL_PKI_DIR: &str = "stoa-data/pki";

const HOUR_S: u64 = 60 * 60;

/// Flags of `token`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create a join token for agents or for one server
    Create(TokenCreateArgs),
}

#[derive(Debug, clap::Args)]
struct TokenCreateArgs {
    /// Role of the token: any number of agents, or one server, can join with it
    #[arg(long, default_value = "agent", value_name = "ROLE")]
    role: JoinRoleArg,
    /// Directory of the cluster CA (ca.crt, ca.key), to sign the token without a server [default:
    /// stoa-data/pki if it exists; otherwise the server signs it]
    #[arg(long, value_name = "DIR")]
    pki_dir: Option<PathBuf>,
    /// Lifetime of the token [default: 24h for agents, 1h for a server]
    #[arg(long, value_name = "TIME")]
    ttl: Option<Span>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum JoinRoleArg {
    Agent,
    Server,
}

impl JoinRoleArg {
    const fn join_role(self) -> JoinRole {
        match self {
            Self::Agent => JoinRole::Agent,
            Self::Server => JoinRole::Server,
        }
    }

    const fn default_ttl_s(self) -> u64 {
        match self {
            Self::Agent => 24 * HOUR_S,
            Self::Server => HOUR_S,
        }
    }
}

/// Runs `token`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let TokenCommand::Create(create) = args.action;
    let ttl_s = create
        .ttl
        .map_or(create.role.default_ttl_s(), |ttl| ttl.ms() / 1_000);
    let connect = create.connect.or(outer);
    let names_cluster = connect.names_cluster();
    if names_cluster && create.pki_dir.is_some() {
        output::warn(&[
            "the token is for the cluster of --pki-dir; the connection flags are ignored"
                .to_owned(),
        ]);
    }
    let local_pki = Path::new(LOCAL_PKI_DIR);
    let local_pki =
        (!names_cluster && local_pki.join("ca.key").is_file()).then(|| local_pki.to_path_buf());
    if let Some(dir) = create.pki_dir.or(local_pki) {
        return output::credential_line(&sign_locally(&dir, create.role, ttl_s)?);
    }
    let body = json!({"role": create.role.join_role().as_str(), "ttlSeconds": ttl_s});
    let response = connect
        .cluster()
        .await?
        .fetch(CliRequest::post(PATH, &body))
        .await?;
    match response["status"]["token"].as_str() {
        Some(token) => output::credential_line(token),
        None => Err(CliError::new("the server's response contains no token")),
    }
}

/// Signs a token with the CA key in this directory.
fn sign_locally(dir: &Path, role: JoinRoleArg, ttl_s: u64) -> CliResult<String> {
    let unusable = || CliError::new(format!("{} contains no usable CA", dir.display()));
    let ca = ClusterCa::load(dir)
        .map_err(|e| unusable().with_cause(e))?
        .ok_or_else(|| unusable().hint("pass the directory of ca.crt and ca.key with --pki-dir"))?;
    let now_s = ambient::now_s();
    let expires_s = now_s.saturating_add(ttl_s);
    // The random nonce makes each token unique.
    let nonce = u32::try_from(ambient::random() & u128::from(u32::MAX)).unwrap_or(0);
    Ok(ca.issue_token(role.join_role(), (now_s, expires_s), nonce))
}

//! `stoa auth`: permission checks, identity, users' kubeconfigs, service account tokens, revocation, throttling and CA rotation.

mod kubeconfig;
mod revoke;
mod rotate;
mod throttle;

use clap::Subcommand;
use k8s_openapi::api::authentication::v1::{SelfSubjectReviewStatus, UserInfo};
use k8s_openapi::api::authorization::v1::{SubjectAccessReviewStatus, SubjectRulesReviewStatus};
use serde_json::{Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::GROUP;

use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::Kinds;
use crate::name::TargetName;
use crate::output::{self, Grid};

/// Flags of `auth`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    what: AuthCommand,
}

#[derive(Debug, Subcommand)]
enum AuthCommand {
    /// Check whether an action is allowed: VERB KIND[/NAME], or VERB /path (exit code 1 if not)
    CanI(CanI),
    /// Show your user name and groups
    Whoami(Whoami),
    /// Issue a certificate for a user, and print a kubeconfig that lists all servers
    Kubeconfig(kubeconfig::Args),
    /// Create a service account token
    Token(AuthTokenArgs),
    /// Revoke a certificate, a token, a console session, or all credentials of a user
    Revoke(revoke::Args),
    /// Limit the request rate of a user on all servers
    Throttle(throttle::Args),
    /// Rotate the cluster's CA without downtime
    RotateCa(rotate::Args),
}

#[derive(Debug, clap::Args)]
struct CanI {
    /// get, list, watch, create, update, patch, delete, use, ... or *
    #[arg(required_unless_present = "list", value_name = "VERB")]
    verb: Option<String>,
    /// KIND, KIND/NAME or /path
    #[arg(required_unless_present = "list", value_name = "KIND[/NAME]")]
    what: Option<String>,
    /// Subresource, e.g. status
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Check in all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// List all allowed actions in the namespace
    #[arg(long, conflicts_with = "verb")]
    list: bool,
    /// Print nothing; only set the exit code
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Debug, clap::Args)]
struct Whoami {
    #[command(flatten)]
    connect: ConnectionFlags,
}

#[derive(Debug, clap::Args)]
struct AuthTokenArgs {
    /// Name of the service account
    #[arg(value_name = "ACCOUNT")]
    account: TargetName,
    /// Lifetime of the token
    #[arg(long, value_name = "TIME")]
    duration: Option<Span>,
    /// Audience of the token [default: the API server]
    #[arg(long, value_name = "NAME")]
    audience: Vec<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `auth`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.what {
        AuthCommand::CanI(args) => can_i(args, outer).await,
        AuthCommand::Whoami(args) => whoami(&args.connect.or(outer).cluster().await?).await,
        AuthCommand::Kubeconfig(args) => Box::pin(kubeconfig::run(args, outer)).await,
        AuthCommand::Token(args) => create_token(args, outer).await,
        AuthCommand::Revoke(args) => Box::pin(revoke::run(args, outer)).await,
        AuthCommand::Throttle(args) => Box::pin(throttle::run(args, outer)).await,
        AuthCommand::RotateCa(args) => Box::pin(rotate::run(args, outer)).await,
    }
}

const AUTHORIZATION_API: &str = "/apis/authorization.k8s.io/v1";

async fn can_i(args: CanI, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    if args.list {
        return list_rules(&cluster).await;
    }
    let spec = access_review_spec(&cluster, &args).await?;
    let path = format!("{AUTHORIZATION_API}/selfsubjectaccessreviews");
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec,
    });
    let response = cluster.fetch(CliRequest::post(path, &review)).await?;
    let SubjectAccessReviewStatus {
        allowed, reason, ..
    } = decode(&response["status"])?;
    if !args.quiet {
        let reason = reason.filter(|text| !text.is_empty());
        let word = if allowed { "yes" } else { "no" };
        let reason = reason.map_or(String::new(), |text| format!(" - {text}"));
        output::line(&format!("{word}{reason}"))?;
    }
    if allowed {
        Ok(())
    } else {
        Err(CliError::silent(CliExitCode::Failure))
    }
}

async fn access_review_spec(cluster: &ClusterConnection, args: &CanI) -> CliResult<Value> {
    let verb = args.verb.clone().unwrap_or_default();
    let what = args.what.clone().unwrap_or_default();
    if what.starts_with('/') {
        return Ok(json!({"nonResourceAttributes": {"verb": verb, "path": what}}));
    }
    let (word, name) = what.split_once('/').unwrap_or((&what, ""));
    let (group, resource) = if word == "*" {
        ("*".to_owned(), "*".to_owned())
    } else {
        let kinds = Kinds::discover(cluster).await?;
        match kinds.resolve(word) {
            Ok(kind) => (kind.group.clone(), kind.plural.clone()),
            // `use` permissions for host features name resources that are not API kinds.
            Err(_) if verb == "use" => {
                let (resource, group) = word.split_once('.').unwrap_or((word, GROUP));
                (group.to_owned(), resource.to_owned())
            }
            Err(unknown) => return Err(unknown),
        }
    };
    let namespace = if args.all_namespaces {
        ""
    } else {
        &cluster.namespace
    };
    Ok(json!({"resourceAttributes": {
        "verb": verb, "group": group, "resource": resource, "name": name, "namespace": namespace,
        "subresource": args.subresource.clone().unwrap_or_default(),
    }}))
}

async fn list_rules(cluster: &ClusterConnection) -> CliResult {
    let path = format!("{AUTHORIZATION_API}/selfsubjectrulesreviews");
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectRulesReview",
        "spec": {"namespace": cluster.namespace},
    });
    let response = cluster.fetch(CliRequest::post(path, &review)).await?;
    let headers = ["RESOURCES", "GROUPS", "URLS", "NAMES", "VERBS"];
    let mut grid = Grid::new(&headers);
    let words = |list: Option<Vec<String>>| list.unwrap_or_default().join(",");
    let status: SubjectRulesReviewStatus = decode(&response["status"])?;
    for rule in status.resource_rules {
        let cells = [
            rule.resources,
            rule.api_groups,
            None,
            rule.resource_names,
            Some(rule.verbs),
        ];
        grid.add_row(cells.map(words).to_vec());
    }
    for rule in status.non_resource_rules {
        let cells = [None, None, rule.non_resource_urls, None, Some(rule.verbs)];
        grid.add_row(cells.map(words).to_vec());
    }
    output::line(&grid.render())?;
    if status.incomplete {
        output::warn(&["the list may be incomplete".to_owned()]);
    }
    Ok(())
}

async fn own_user(cluster: &ClusterConnection) -> CliResult<UserInfo> {
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
    let response = cluster.fetch(CliRequest::post(path, &review)).await?;
    let status: SelfSubjectReviewStatus = decode(&response["status"])?;
    Ok(status.user_info.unwrap_or_default())
}

async fn whoami(cluster: &ClusterConnection) -> CliResult {
    let user = own_user(cluster).await?;
    let mut grid = Grid::new(&["ATTRIBUTE", "VALUE"]);
    grid.add_row(vec![
        "Username".to_owned(),
        user.username.unwrap_or_default(),
    ]);
    if let Some(uid) = user.uid.filter(|uid| !uid.is_empty()) {
        grid.add_row(vec!["UID".to_owned(), uid]);
    }
    let groups = user.groups.unwrap_or_default();
    grid.add_row(vec!["Groups".to_owned(), groups.join(", ")]);
    output::line(&grid.render())
}

async fn create_token(args: AuthTokenArgs, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let path = format!(
        "/api/v1/namespaces/{}/serviceaccounts/{}/token",
        path_segment(&cluster.namespace),
        args.account.segment()
    );
    let mut spec = json!({"audiences": args.audience});
    if let Some(span) = args.duration {
        spec["expirationSeconds"] = span.as_duration().as_secs().into();
    }
    let request = json!({
        "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec,
    });
    let response = cluster.fetch(CliRequest::post(path, &request)).await?;
    match response["status"]["token"].as_str() {
        Some(token) => output::credential_line(token),
        None => Err(CliError::new("the server's response contains no token")),
    }
}

//! `stoa create tenant`: a namespace with everything that isolates it, in one transaction.

mod bounds;

use std::time::Duration;

use clap::{ArgGroup, ValueEnum};
use serde_json::{Value, json};
use stoa_client::transaction::{PATH, UnresolvedTransaction};
use stoa_client::{ApiRequestError, Backoff, submit};
use stoa_manifests::bundle::{
    Transaction, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::kinds::namespace_uid::{UID_ANNOTATION, parse_uid};
use stoa_manifests::kinds::pool::POOLS_ANNOTATION;
use stoa_manifests::kinds::submitter::{RUN_AS_ANNOTATION, RUN_AS_SUBMITTER};
use stoa_manifests::kinds::tenant::{self, LEVEL_LABEL, TENANT_LABEL};
use stoa_manifests::kinds::{API_VERSION, Quota};
use stoa_manifests::names;
use stoa_manifests::resources::ResourceList;

use self::bounds::{TenantBounds, describe};
use crate::cluster::{ClusterConnection, with_query};
use crate::command::apply::DryRun;
use crate::command::write::WriteFlags;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::ObjectHeader;
use crate::output::{self, OutputFormat, format};

/// How long to retry a transaction whose response was lost. Long enough for a leader election.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client dry run looks for the namespace. It must also work without a cluster.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

const RBAC: &str = "rbac.authorization.k8s.io";

/// The framework that `stoa run` uses unless it is given another.
const DEFAULT_FRAMEWORK: &str = "default";

/// Flags of `create tenant`.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("admins").required(true).multiple(true))]
pub(super) struct Args {
    /// Name of the namespace and of its pool
    #[arg(value_name = "NAME")]
    name: String,
    /// User who administers the namespace; may be repeated
    #[arg(long = "user", value_name = "USER", group = "admins")]
    users: Vec<String>,
    /// Group that administers the namespace; may be repeated
    #[arg(long = "group", value_name = "GROUP", group = "admins")]
    groups: Vec<String>,
    /// Share of the pool relative to other pools
    #[arg(long, default_value_t = 1.0, value_name = "NUMBER")]
    weight: f64,
    /// Resources that the pool never exceeds, e.g. cpus=8,mem=16Gi
    #[arg(long, value_parser = parse_resources, value_name = "RESOURCES")]
    limits: Option<ResourceList>,
    /// Resources that are kept free for the pool, e.g. cpus=2
    #[arg(long, value_parser = parse_resources, value_name = "RESOURCES")]
    guarantees: Option<ResourceList>,
    /// Pod security level that tasks must meet
    #[arg(long, default_value = "baseline", value_name = "LEVEL")]
    security_level: SecurityLevel,
    /// Servers from which tasks may fetch uris, as HOST or HOST:PORT, or * for all
    #[arg(long, value_delimiter = ',', value_name = "HOSTS")]
    uri_hosts: Vec<String>,
    /// UID and GID of its commands on all hosts, for shared directories [default: one per agent]
    #[arg(long, value_parser = parse_uid, value_name = "NUMBER")]
    uid: Option<u32>,
    /// Run each job as its submitter's account on the hosts, with her home, on the host's network
    #[arg(long, conflicts_with = "security_level")]
    colleagues: bool,
    #[command(flatten)]
    bounds: TenantBounds,
}

/// The levels of Kubernetes' Pod Security Standards.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum SecurityLevel {
    Privileged,
    Baseline,
    Restricted,
}

impl SecurityLevel {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

fn parse_resources(text: &str) -> Result<ResourceList, String> {
    let list = text.replace(',', ";").parse::<ResourceList>();
    let list = list.map_err(|problem| problem.to_string())?;
    match list.exact().err().and_then(|all| all.into_iter().next()) {
        Some(problem) => Err(problem.to_string()),
        None => Ok(list),
    }
}

/// Runs `create tenant`.
pub(super) async fn run(args: Args, write: &WriteFlags, connect: &ConnectionFlags) -> CliResult {
    if let Some(problem) = names::dns_label(&args.name) {
        return Err(CliError::usage(format!(
            "{:?} is not a valid tenant name: {problem}",
            args.name
        )));
    }
    if !(args.weight.is_finite() && args.weight > 0.0) {
        return Err(CliError::usage("--weight must be a number greater than 0"));
    }
    let mut operations = operations(&args);
    // Applying the printed objects changes a tenant. A further policy would widen or narrow its own.
    let is_printed = write.dry_run == DryRun::Client && write.output.is_some();
    if is_printed && Box::pin(namespace_exists(connect, &args.name)).await {
        output::note("the namespace exists, so its NetworkPolicies stay as they are");
    } else {
        let policy = json!(tenant::network_policy(&args.name));
        operations.push(create_operation("networkpolicies", policy));
    }

    let objects = if write.dry_run == DryRun::Client {
        operations.into_iter().map(|it| it.body).collect()
    } else {
        let dry_run = (write.dry_run == DryRun::Server).then_some(("dryRun", "All"));
        let path = with_query(PATH, dry_run.as_slice());
        create(&connect.cluster().await?, &path, operations).await?
    };
    if let Some(form @ (OutputFormat::Yaml(_) | OutputFormat::Json(_))) = &write.output {
        return form.print(&format::list(&objects), "");
    }
    objects
        .iter()
        .try_for_each(|it| write.print(it, "created"))?;
    match write.output {
        Some(_) => Ok(()),
        None => print_settings(&args),
    }
}

async fn namespace_exists(connect: &ConnectionFlags, name: &str) -> bool {
    let lookup = async {
        let cluster = connect.cluster().await.ok()?;
        let path = format!("/api/v1/namespaces/{name}");
        cluster.find(&path).await.ok()?
    };
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await;
    found.is_ok_and(|namespace| namespace.is_some())
}

fn print_settings(args: &Args) -> CliResult {
    let limits = args.limits.clone().unwrap_or_default();
    let hosts = match args.security_level {
        SecurityLevel::Privileged => "*".to_owned(),
        _ if args.uri_hosts.is_empty() => "none".to_owned(),
        SecurityLevel::Baseline | SecurityLevel::Restricted => args.uri_hosts.join(","),
    };
    let is_on_host = args.colleagues || matches!(args.security_level, SecurityLevel::Privileged);
    let closed = if is_on_host {
        "other tenants, except for commands, which use the host's network"
    } else {
        "other tenants"
    };
    let own = [
        ("security level", args.security_level.as_str().to_owned()),
        ("network closed to", closed.to_owned()),
        ("hosts for uris", hosts),
        ("pool limits", describe(&limits)),
        (
            "pool guarantees",
            describe(&args.guarantees.clone().unwrap_or_default()),
        ),
    ];
    let uid = args.uid.map(|uid| ("uid", uid.to_string()));
    let mut settings = own
        .into_iter()
        .chain(uid)
        .chain(
            args.colleagues
                .then(|| ("jobs run as", "their submitters".to_owned())),
        )
        .chain(args.bounds.summary(&limits));
    settings.try_for_each(|(title, value)| output::line(&format!("  {title:<19}{value}")))
}

fn operations(args: &Args) -> Vec<TransactionOperation> {
    let name = &args.name;
    let mut namespace = json!({
        "apiVersion": "v1", "kind": "Namespace",
        "metadata": {
            "name": name,
            "labels": {
                LEVEL_LABEL: args.security_level.as_str(),
                TENANT_LABEL: "true",
            },
            "annotations": {POOLS_ANNOTATION: name},
        },
    });
    if !args.uri_hosts.is_empty() {
        let hosts = args.uri_hosts.join(",");
        namespace["metadata"]["annotations"]["stoa.dev/uri-hosts"] = hosts.into();
    }
    if let Some(uid) = args.uid {
        namespace["metadata"]["annotations"][UID_ANNOTATION] = uid.to_string().into();
    }
    if args.colleagues {
        namespace["metadata"]["annotations"][RUN_AS_ANNOTATION] = RUN_AS_SUBMITTER.into();
    }
    let mut pool = json!({
        "apiVersion": API_VERSION, "kind": "ResourcePool", "metadata": {"name": name},
        "spec": {"weight": args.weight, "namespaces": [name]},
    });
    let quota = Quota {
        limits: args.limits.clone().unwrap_or_default(),
        guarantees: args.guarantees.clone().unwrap_or_default(),
        ..Quota::default()
    };
    if quota != Quota::default() {
        pool["spec"]["quota"] = json!(quota);
    }
    let framework = json!({
        "apiVersion": API_VERSION, "kind": "Framework",
        "metadata": {"name": DEFAULT_FRAMEWORK, "namespace": name}, "spec": {"pool": name},
    });
    let users = args.users.iter().map(|user| ("User", user));
    let groups = args.groups.iter().map(|group| ("Group", group));
    let subjects = users
        .chain(groups)
        .map(|(kind, name)| json!({"apiGroup": RBAC, "kind": kind, "name": name}));
    let binding = json!({
        "apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding",
        "metadata": {"name": "admin", "namespace": name},
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "admin"},
        "subjects": subjects.collect::<Vec<_>>(),
    });
    let mut all = vec![
        create_operation("namespaces", namespace),
        create_operation("resourcepools", pool),
        create_operation("frameworks", framework),
        create_operation("rolebindings", binding),
    ];
    let range = args.bounds.limit_range(name);
    all.extend(range.map(|range| create_operation("limitranges", range)));
    let bounds = args.bounds.resource_quota(name, &quota.limits);
    all.push(create_operation("resourcequotas", bounds));
    all
}

fn create_operation(resource: &str, body: Value) -> TransactionOperation {
    let header = ObjectHeader::of(&body);
    TransactionOperation {
        target: TransactionTarget {
            api_version: header.api_version.to_owned(),
            resource: resource.to_owned(),
            namespace: header.metadata.namespace.map(str::to_owned),
            name: header.metadata.name.to_owned(),
        },
        subresource: None,
        verb: TransactionVerb::Create,
        body,
    }
}

/// Creates all objects or none. Returns them as stored.
async fn create(
    cluster: &ClusterConnection,
    path: &str,
    operations: Vec<TransactionOperation>,
) -> CliResult<Vec<Value>> {
    let transaction = Transaction::new(Vec::new(), operations);
    let path = with_query(path, &[("fieldValidation", "Strict")]);
    let retry = |unresolved: &UnresolvedTransaction| {
        unresolved.may_be_written && unresolved.elapsed < RETRY_TIMEOUT
    };
    let backoff = Backoff::exponential(100, 1_000);
    let (what, refused) = match submit(cluster.client(), &path, transaction, backoff, retry).await {
        stoa_client::TransactionOutcome::Applied(result) => return Ok(result.results),
        stoa_client::TransactionOutcome::Rejected(denial) => {
            ("nothing was created", ApiRequestError::from(denial))
        }
        stoa_client::TransactionOutcome::Unknown(unresolved) if unresolved.may_be_written => (
            "it is not known whether the tenant was created",
            unresolved.last_error,
        ),
        stoa_client::TransactionOutcome::Unknown(unresolved) => {
            ("nothing was created", unresolved.last_error)
        }
    };
    let failure = cluster.to_cli_error(refused);
    Err(CliError::new(format!("{what}: {}", failure.text())).with_code(failure.code()))
}

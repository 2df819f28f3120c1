//! `stoa create`.

mod data;

mod tenant;

mod workload;

use serde_json::json;

use super::apply::{DryRun, check_manifests};
use super::write::{WriteFlags, share_connection_flag};
use crate::cluster::{CliRequest, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::Kinds;
use crate::output;
use crate::source::{FieldValidationArg, ManifestFlags};

/// Flags of `create`.
#[derive(Debug, clap::Args)]
#[command(mut_args(share_connection_flag))]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<CreateCommand>,
    #[command(flatten)]
    manifests: ManifestFlags,
    /// How to handle unknown fields
    #[arg(long, default_value = "strict", value_name = "HOW")]
    validate: FieldValidationArg,
    #[command(flatten)]
    write: WriteFlags,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Objects that `create` can generate without a manifest.
#[derive(Debug, clap::Subcommand)]
enum CreateCommand {
    /// Create a namespace
    #[command(visible_alias = "ns")]
    Namespace {
        /// Name of the namespace
        name: String,
    },
    /// Create a Deployment
    #[command(visible_alias = "deploy")]
    Deployment(workload::DeploymentFlags),
    /// Create a Job, from an image or from a CronJob
    Job(workload::JobFlags),
    /// Create a ConfigMap from files or literal values
    #[command(visible_alias = "cm")]
    Configmap(data::DataFlags),
    /// Create a Secret
    #[command(subcommand)]
    Secret(data::SecretCommand),
    /// Create a namespace with its own pool, framework, administrators and security level
    Tenant(Box<tenant::Args>),
}

/// Runs `create`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let connect = args.connect.clone().or(outer);
    let Some(command) = args.command else {
        return create_from_manifests(&args, &connect).await;
    };
    if !args.manifests.files.is_empty() {
        return Err(CliError::usage("`create KIND` takes no manifests: omit -f"));
    }
    let object = match command {
        CreateCommand::Namespace { name } => {
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}})
        }
        CreateCommand::Deployment(flags) => flags.manifest()?,
        CreateCommand::Job(flags) => flags.manifest(&connect).await?,
        CreateCommand::Configmap(flags) => flags.config_map()?,
        CreateCommand::Secret(command) => command.manifest()?,
        CreateCommand::Tenant(tenant) => return tenant::run(*tenant, &args.write, &connect).await,
    };
    args.write.create(&connect, object, "created").await
}

async fn create_from_manifests(args: &Args, connect: &ConnectionFlags) -> CliResult {
    let loaded = args.manifests.load(args.validate)?;
    check_manifests(&loaded, false)?;
    if args.write.dry_run == DryRun::Client {
        let mut objects = loaded.objects.iter();
        return objects.try_for_each(|given| args.write.print(&given.object, "created"));
    }
    let cluster = connect.cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    for given in loaded.objects {
        let Some(kind) = kinds.for_object(&given.object) else {
            let word = ObjectHeader::of(&given.object).kind;
            return Err(CliError::new(format!(
                "{}: the server does not recognize kind {word:?}",
                given.location
            )));
        };
        let namespace = ObjectIdentity::of(&given.object).namespace;
        let path = kind.collection_path(Some(namespace.unwrap_or(&cluster.namespace)));
        let path = args.write.with_params(&path, "stoa-create");
        let path = with_query(&path, &[("fieldValidation", args.validate.as_str())]);
        let response = cluster
            .send(CliRequest::post(path, &given.object))
            .await
            .map_err(|e| {
                let failure = cluster.to_cli_error(e);
                let code = failure.code();
                CliError::new(format!("{}: {}", given.location, failure.text())).with_code(code)
            })?;
        output::warn(&response.warnings);
        args.write.print(&response.value, "created")?;
    }
    Ok(())
}

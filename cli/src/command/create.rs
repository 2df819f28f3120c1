//! `stoa create`.

mod data;

mod env_file;

mod manifests;

mod tenant;

mod workload;

use serde_json::json;

use self::manifests::ManifestCreator;
use super::apply::DryRun;
use super::write::{WriteFlags, share_connection_flag};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::header::{ObjectHeader, clear_resource_version};
use crate::kinds::Kinds;
use crate::source::{FieldValidationArg, ManifestFlags, ManifestObject, require_objects};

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
    let mut manifests = args.manifests.load_valid(args.validate)?;
    require_objects(&manifests)?;
    if args.write.dry_run == DryRun::Client {
        let mut objects = manifests.iter();
        return objects.try_for_each(|given| args.write.print(&given.object, "created"));
    }
    for given in &mut manifests {
        clear_resource_version(&mut given.object);
    }

    let cluster = connect.cluster().await?;
    let mut failure = PartialFailure::default();
    // The objects after a definition may be of its kind.
    let stages = manifests.chunk_by(|one, next| !is_definition(one) || is_definition(next));
    for stage in stages {
        let creator = ManifestCreator {
            cluster: &cluster,
            kinds: &Kinds::discover(&cluster).await?,
            write: &args.write,
            validation: args.validate,
        };
        creator.create_all(stage, &mut failure).await;
    }
    failure.result()
}

fn is_definition(given: &ManifestObject) -> bool {
    ObjectHeader::of(&given.object).kind == "CustomResourceDefinition"
}

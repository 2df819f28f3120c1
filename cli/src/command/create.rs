//! `stoa create`.

mod tenant;

use super::apply::check_manifests;
use crate::cluster::{CliRequest, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::Kinds;
use crate::output::{self, OutputFormat};
use crate::source::{FieldValidationArg, ManifestFlags};

/// Flags of `create`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<CreateCommand>,
    #[command(flatten)]
    manifests: ManifestFlags,
    /// How to handle unknown fields
    #[arg(long, default_value = "strict", value_name = "HOW")]
    validate: FieldValidationArg,
    /// Output format: yaml, json, name or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Objects that `create` can generate without a manifest.
#[derive(Debug, clap::Subcommand)]
enum CreateCommand {
    /// Create a namespace with its own pool, framework, administrators and security level
    Tenant(Box<tenant::Args>),
}

/// Runs `create`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if let Some(CreateCommand::Tenant(mut tenant)) = args.command {
        if !args.manifests.files.is_empty() {
            return Err(CliError::usage(
                "`create tenant` takes no manifests: omit -f",
            ));
        }
        tenant.output = tenant.output.or(args.output);
        return tenant::run(*tenant, &args.connect.or(outer)).await;
    }
    let loaded = args.manifests.load(args.validate)?;
    check_manifests(&loaded, false)?;
    let cluster = args.connect.or(outer).cluster().await?;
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
        let params = [
            ("fieldManager", "stoa-create"),
            ("fieldValidation", args.validate.as_str()),
        ];
        let path = with_query(&path, &params);
        let response = cluster
            .send(CliRequest::post(path, &given.object))
            .await
            .map_err(|e| {
                let failure = cluster.to_cli_error(e);
                let code = failure.code();
                CliError::new(format!("{}: {}", given.location, failure.text())).with_code(code)
            })?;
        output::warn(&response.warnings);
        match &args.output {
            Some(form) => form.print(&response.value, &kind.label())?,
            None => {
                let name = ObjectIdentity::of(&response.value).name;
                output::line(&format!("{}/{name} created", kind.label()))?;
            }
        }
    }
    Ok(())
}

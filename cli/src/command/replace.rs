//! `stoa replace`.

use serde_json::Value;

use super::apply::check_manifests;
use crate::cluster::{CliRequest, with_query};
use crate::connect::ConnectionFlags;
use crate::effect::{self, WriteMode};
use crate::exit::{CliError, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::Kinds;
use crate::output;
use crate::source::{FieldValidationArg, ManifestFlags};

/// Flags of `replace`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    manifests: ManifestFlags,
    /// How to handle unknown fields
    #[arg(long, default_value = "strict", value_name = "HOW")]
    validate: FieldValidationArg,
    /// Do a server-side dry run
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `replace`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let loaded = args.manifests.load(args.validate)?;
    check_manifests(&loaded, false)?;
    let cluster = args.connect.or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    for mut given in loaded.objects {
        let location = given.location;
        let Some(kind) = kinds.for_object(&given.object) else {
            let word = ObjectHeader::of(&given.object).kind;
            return Err(CliError::new(format!(
                "{location}: the server does not recognize kind {word:?}"
            )));
        };
        let metadata = ObjectIdentity::of(&given.object);
        let name = metadata.name.to_owned();
        let namespace = metadata.namespace.unwrap_or(&cluster.namespace);
        let path = kind.object_path(namespace, &name);
        let unconditional = given.object["metadata"]["resourceVersion"].is_null();
        let live = match cluster.send(CliRequest::get(&path)).await {
            Ok(response) => response.value,
            Err(e) if unconditional => return Err(cluster.to_cli_error(e)),
            Err(_) => Value::Null,
        };
        if unconditional {
            // The manifest has no resourceVersion, so replace the current version.
            given.object["metadata"]["resourceVersion"] =
                ObjectIdentity::of(&live).resource_version.into();
        }
        let validation = args.validate.as_str();
        let mut path = with_query(
            &path,
            &[
                ("fieldManager", "stoa-replace"),
                ("fieldValidation", validation),
            ],
        );
        if args.dry_run {
            path = with_query(&path, &[("dryRun", "All")]);
        }
        let response = cluster.send(CliRequest::put(path, &given.object)).await;
        let response = response.map_err(|e| {
            let failure = cluster.to_cli_error(e);
            let code = failure.code();
            CliError::new(format!("{location}: {}", failure.text())).with_code(code)
        })?;
        output::warn(&response.warnings);
        let (suffix, mode) = if args.dry_run {
            (" (server dry run)", WriteMode::DryRun)
        } else {
            ("", WriteMode::Persisted)
        };
        let effect = effect::suffix(&kind.kind, &live, &response.value, mode);
        output::line(&format!("{}/{name} replaced{suffix}{effect}", kind.label()))?;
    }
    Ok(())
}

//! `stoa replace`.

use serde_json::Value;

use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::effect::{self, WriteMode};
use crate::exit::{CliResult, PartialFailure};
use crate::header::ObjectIdentity;
use crate::kinds::Kinds;
use crate::output;
use crate::selection::{manifest_order, write_all};
use crate::source::{FieldValidationArg, ManifestFlags, ManifestObject, require_objects};
use crate::target::TargetObject;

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
    let manifests = args.manifests.load_valid(args.validate)?;
    require_objects(&manifests)?;
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let mut failure = PartialFailure::default();
    let writes = manifests.into_iter().map(|given| {
        let order = manifest_order(&cluster, &kinds, &given);
        (order, replace(&cluster, &kinds, &args, given))
    });
    write_all(writes, &mut failure).await;
    failure.result()
}

async fn replace(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    args: &Args,
    mut given: ManifestObject,
) -> CliResult {
    let target = TargetObject::from_manifest(cluster, kinds, &given)?;
    let path = target.path();
    let unconditional = given.object["metadata"]["resourceVersion"].is_null();
    let live = match cluster.send(CliRequest::get(&path)).await {
        Ok(response) => response.value,
        // An update creates the objects of some kinds, such as Services.
        Err(e) if unconditional && !e.is_not_found() => return Err(cluster.to_cli_error(e)),
        Err(_) => Value::Null,
    };
    if unconditional && !live.is_null() {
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
    let stored = cluster.write(CliRequest::put(path, &given.object)).await;
    let stored = stored.map_err(|e| e.at(&given.location))?;
    let (suffix, mode) = if args.dry_run {
        (" (server dry run)", WriteMode::DryRun)
    } else {
        ("", WriteMode::Persisted)
    };
    let effect = effect::suffix(&target.kind.kind, &live, &stored, mode);
    output::line(&format!("{} replaced{suffix}{effect}", target.label()))
}

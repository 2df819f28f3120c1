//! `stoa delete`.

use clap::ValueEnum;
use serde_json::{Value, json};

use super::apply::{DryRun, check_manifests};
use crate::cluster::{CliRequest, ClusterConnection};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::kinds::Kinds;
use crate::output;
use crate::source::{FieldValidationArg, ManifestFlags};
use crate::target::{self, TargetObject};
use crate::wait::{self, WaitGoal, WaitTimeout};

/// Flags of `delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND NAME... or KIND/NAME...; KIND alone with --all or -l
    #[arg(value_name = "KIND[/NAME]", required_unless_present = "files")]
    words: Vec<String>,
    #[command(flatten)]
    manifests: ManifestFlags,
    /// Delete all objects of the kind in the namespace
    #[arg(long)]
    all: bool,
    /// Delete objects that match this label selector
    #[arg(short = 'l', long, value_name = "LABELS")]
    selector: Option<String>,
    /// Wait until the objects are gone
    #[arg(long, default_value = "true", num_args = 0..=1, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    wait: bool,
    /// How long to wait; 0s means no limit
    #[arg(
        long,
        default_value = "5m",
        allow_hyphen_values = true,
        value_name = "TIME"
    )]
    timeout: WaitTimeout,
    /// Seconds that a task is given to terminate before it is killed
    #[arg(long, value_name = "SECONDS")]
    grace_period: Option<u32>,
    /// Delete immediately, with a grace period of 0. Pods may still run after they are gone
    #[arg(long)]
    force: bool,
    /// Only show what would be deleted; with server, the server also checks the request
    #[arg(long, default_value = "none", num_args = 0..=1, require_equals = true, default_missing_value = "client", value_name = "WHERE")]
    dry_run: DryRun,
    /// How to delete the object's dependents
    #[arg(long, default_value = "background", value_name = "HOW")]
    cascade: Cascade,
    /// Do not fail if an object does not exist
    #[arg(long)]
    ignore_not_found: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The deletion propagation policy for dependents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Cascade {
    /// Delete dependents after the owner.
    Background,
    /// Delete dependents before the owner.
    Foreground,
    /// Keep dependents.
    Orphan,
}

impl Cascade {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Background => "Background",
            Self::Foreground => "Foreground",
            Self::Orphan => "Orphan",
        }
    }
}

/// Runs `delete`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if args.force && args.grace_period.is_some_and(|seconds| seconds > 0) {
        return Err(CliError::usage(
            "--force needs a --grace-period of 0, or none",
        ));
    }
    let verb = if args.force {
        "force deleted"
    } else {
        "deleted"
    };
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let targets = objects_to_delete(&cluster, &kinds, &args).await?;
    let mut deleted = Vec::new();
    let mut missing = Vec::new();
    for one in targets {
        match delete(&cluster, &one, &args).await? {
            Some(uid) => {
                let (label, suffix) = (one.kind.label(), args.dry_run.suffix());
                output::line(&format!("{label} {:?} {verb}{suffix}", one.name))?;
                deleted.push((one, uid));
            }
            None if args.ignore_not_found => {}
            None => missing.push(format!("{} {:?} does not exist", one.kind.plural, one.name)),
        }
    }
    if args.wait && args.dry_run == DryRun::None {
        let deadline = args.timeout.zero_as_unlimited().deadline();
        for (one, uid) in deleted {
            wait::until(&cluster, &one, &WaitGoal::Deleted { uid }, deadline).await?;
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    Err(CliError::new(missing.join("\nerror: ")).with_code(crate::exit::CliExitCode::NotFound))
}

async fn objects_to_delete(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    args: &Args,
) -> CliResult<Vec<TargetObject>> {
    if !args.manifests.files.is_empty() {
        let loaded = args.manifests.load(FieldValidationArg::Ignore)?;
        check_manifests(&loaded, false)?;
        // Delete in reverse order, so that an object is deleted before its dependencies.
        let objects = loaded.objects.iter().rev();
        return objects
            .map(|given| TargetObject::from_manifest(cluster, kinds, &given.object))
            .collect();
    }
    if !args.all && args.selector.is_none() {
        return target::by_name(cluster, kinds, &args.words);
    }
    let found = target::by_selector(cluster, kinds, &args.words, args.selector.as_deref()).await?;
    if found.is_empty() {
        eprintln!("No resources found");
    }
    Ok(found)
}

/// Deletes one object. Returns its UID, or `None` if it did not exist.
async fn delete(
    cluster: &ClusterConnection,
    one: &TargetObject,
    args: &Args,
) -> CliResult<Option<Option<String>>> {
    let mut options = json!({
        "apiVersion": "v1", "kind": "DeleteOptions",
        "propagationPolicy": args.cascade.as_str(),
    });
    if let Some(seconds) = args.grace_period.or(args.force.then_some(0)) {
        options["gracePeriodSeconds"] = seconds.into();
    }
    match args.dry_run {
        DryRun::None => {}
        DryRun::Client => return Ok(cluster.find(&one.path()).await?.map(|_| None)),
        DryRun::Server => options["dryRun"] = json!(["All"]),
    }
    match cluster.send(CliRequest::delete(one.path(), &options)).await {
        Ok(response) => {
            output::warn(&response.warnings);
            // The response is the object if deletion is deferred, and otherwise a Status that
            // identifies it.
            let uid_of = |metadata: &Value| metadata["uid"].as_str().map(str::to_owned);
            Ok(Some(
                uid_of(&response.value["metadata"]).or_else(|| uid_of(&response.value["details"])),
            ))
        }
        Err(e) if e.is_not_found() => Ok(None),
        Err(e) => Err(cluster.to_cli_error(e)),
    }
}

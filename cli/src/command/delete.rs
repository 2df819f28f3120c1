//! `stoa delete`.

mod bare_names;

use clap::ValueEnum;
use serde_json::json;

use super::apply::DryRun;
use super::work;
use crate::cluster::{CliRequest, ClusterConnection};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::header::ObjectHeader;
use crate::output;
use crate::selection::{
    Selected, SelectionArgs, read_all, report_no_match, write_all, write_order,
};
use crate::source::ManifestFlags;
use crate::target::TargetObject;
use crate::wait::{self, WaitGoal, WaitTimeout};

/// Flags of `delete`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND NAME... or KIND/NAME...; KIND alone with --all or -l; the NAME alone of a task, group or Job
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
    /// Seconds that a task is given to terminate before it is killed; 0 means 1, unless you use --force, and -1 the default
    #[arg(long, allow_negative_numbers = true, value_name = "SECONDS")]
    grace_period: Option<i64>,
    /// Delete immediately, with a grace period of 0. Pods and tasks may still run after they are gone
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

/// The result of a deletion.
enum Deletion {
    Missing,
    Done,
    /// The object with this UID may still exist.
    Started(Option<String>),
}

/// Runs `delete`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    if args.force && args.grace_period.is_some_and(|seconds| seconds > 0) {
        return Err(CliError::usage(
            "--force needs a --grace-period of 0, or none",
        ));
    }
    let Some(mut selected) = Box::pin(select(&args, outer)).await? else {
        return Ok(());
    };
    // `delete namespaces --all -n blue` would delete far more than `blue`.
    if let Some(one) = selected.targets.iter().find(|one| !one.kind.namespaced)
        && selected.cluster.namespace_is_fixed
        && args.all
        && args.manifests.files.is_empty()
    {
        let text = format!(
            "-n does not limit --all to some {}: they have no namespace",
            one.kind.plural
        );
        return Err(CliError::usage(text).hint("use names, or leave out -n to delete them all"));
    }
    if !args.manifests.files.is_empty() {
        // Delete an object before those that it depends on.
        selected.targets.reverse();
    }

    let cluster = &selected.cluster;
    let writes = selected.targets.iter();
    let writes = writes.map(|one| (write_order(one), delete_and_report(cluster, one, &args)));
    let mut deleted = write_all(writes, &mut selected.failure).await;
    deleted.retain(|(_, deletion)| !matches!(deletion, Deletion::Missing));
    let outcome = selected.failure.result();
    if deleted.is_empty() && outcome.is_ok() {
        report_no_match();
    }

    if args.wait && args.dry_run == DryRun::None {
        let deadline = args.timeout.zero_as_unlimited().deadline();
        let waits = deleted.into_iter().map(async |(one, deletion)| {
            let Deletion::Started(uid) = deletion else {
                return Ok(());
            };
            wait::until(cluster, one, &WaitGoal::Deleted { uid }, deadline).await
        });
        read_all(waits).await?;
    }
    outcome
}

async fn delete_and_report<'a>(
    cluster: &ClusterConnection,
    one: &'a TargetObject,
    args: &Args,
) -> CliResult<(&'a TargetObject, Deletion)> {
    let name = &*one.name;
    // A listed object may have gone with its owner by the time of its turn.
    let may_be_missing = args.ignore_not_found || args.all || args.selector.is_some();
    let deletion = delete(cluster, one, args).await?;
    if !matches!(deletion, Deletion::Missing) {
        let force = if args.force { "force " } else { "" };
        let suffix = args.dry_run.suffix();
        output::line(&format!(
            "{} {name:?} {force}deleted{suffix}",
            one.kind.label()
        ))?;
    } else if !may_be_missing {
        let text = format!("{} {name:?} does not exist", one.kind.plural);
        let error = CliError::new(text).with_code(CliExitCode::NotFound);
        return Err(match work::split_indexes(name) {
            Ok((array, Some(_))) if one.kind.kind == "Job" => {
                error.hint(bare_names::index_hint(array, name))
            }
            Ok(_) | Err(_) => error,
        });
    }
    Ok((one, deletion))
}

/// Returns `None` if the arguments are names of which none exists, and may be missing.
async fn select(args: &Args, outer: &ConnectionFlags) -> CliResult<Option<Selected<TargetObject>>> {
    let connect = args.connect.clone().or(outer);
    let selection = SelectionArgs {
        manifests: Some(&args.manifests),
        labels: args.selector.as_deref(),
        all: args.all,
        ..SelectionArgs::of(&args.words)
    };
    let Some((cluster, kinds)) = work::connect_for_bare_names(selection, &connect).await? else {
        return selection.objects(&connect).await.map(Some);
    };
    let words = bare_names::qualify(&cluster, &kinds, &args.words, args.ignore_not_found).await?;
    if words.is_empty() {
        report_no_match();
        return Ok(None);
    }
    SelectionArgs::of(&words).objects(&connect).await.map(Some)
}

async fn delete(
    cluster: &ClusterConnection,
    one: &TargetObject,
    args: &Args,
) -> CliResult<Deletion> {
    let mut options = json!({
        "apiVersion": "v1", "kind": "DeleteOptions",
        "propagationPolicy": args.cascade.as_str(),
    });
    // With 0, the server removes a Pod or a task before its processes have stopped. That takes --force.
    let given = args.grace_period.filter(|seconds| *seconds >= 0);
    let graceful = given.map(|seconds| seconds.max(1));
    if let Some(seconds) = args.force.then_some(0).or(graceful) {
        options["gracePeriodSeconds"] = seconds.into();
    }
    match args.dry_run {
        DryRun::None => {}
        DryRun::Client => {
            let found = cluster.find(&one.path()).await?;
            return Ok(found.map_or(Deletion::Missing, |_| Deletion::Done));
        }
        DryRun::Server => options["dryRun"] = json!(["All"]),
    }
    match cluster.send(CliRequest::delete(one.path(), &options)).await {
        Ok(response) => {
            output::warn(&response.warnings);
            // If the deletion is deferred, the response is the object.
            let header = ObjectHeader::of(&response.value);
            if (header.api_version, header.kind) == ("v1", "Status") {
                return Ok(Deletion::Done);
            }
            Ok(Deletion::Started(header.metadata.uid.map(str::to_owned)))
        }
        Err(e) if e.is_not_found() => Ok(Deletion::Missing),
        Err(e) => Err(cluster.to_error_at(&one.path(), e)),
    }
}

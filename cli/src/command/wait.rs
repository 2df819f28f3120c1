//! `stoa wait`.

use futures::StreamExt;

use super::apply::check_manifests;
use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::Kinds;
use crate::output;
use crate::source::{FieldValidationArg, ManifestFlags};
use crate::target::{self, TargetObject};
use crate::wait::{WaitGoal, WaitTimeout, until};

/// Maximum number of objects that are watched concurrently.
const CONCURRENCY: usize = 32;

/// Flags of `wait`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND NAME... or KIND/NAME...; KIND alone with --all or -l
    #[arg(value_name = "KIND[/NAME]", required_unless_present = "files")]
    words: Vec<String>,
    #[command(flatten)]
    manifests: ManifestFlags,
    /// condition=NAME[=VALUE], delete, create, or jsonpath={.path}=VALUE
    #[arg(long = "for", value_name = "GOAL", required = true)]
    goal: WaitGoal,
    /// How long to wait; 0s checks once, a negative value waits a week
    #[arg(
        long,
        default_value = "30s",
        allow_hyphen_values = true,
        value_name = "TIME"
    )]
    timeout: WaitTimeout,
    /// Wait for all objects of the kind
    #[arg(long)]
    all: bool,
    /// Wait for objects that match this label selector
    #[arg(short = 'l', long, value_name = "LABELS")]
    selector: Option<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `wait`. Reports the result for each object as soon as it is known.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let deadline = args.timeout.deadline();
    let objects = objects(&cluster, &kinds, &args).await?;
    let is_deletion = args.goal.is_met(None);
    if objects.is_empty() && !is_deletion {
        return Err(CliError::new("no object matches").with_code(CliExitCode::NotFound));
    }
    let (cluster, goal) = (&cluster, &args.goal);
    let waits = futures::stream::iter(objects)
        .map(async |one: TargetObject| {
            let outcome = until(cluster, &one, goal, deadline).await;
            (one, outcome)
        })
        .buffer_unordered(CONCURRENCY);
    let mut waits = std::pin::pin!(waits);
    let mut worst = None;
    while let Some((one, outcome)) = waits.next().await {
        match outcome {
            Ok(()) => {
                let met = if is_deletion {
                    "deleted"
                } else {
                    "condition met"
                };
                output::line(&format!("{} {met}", one.label()))?;
            }
            Err(failure) => {
                failure.report();
                // Any other exit code is more informative than a timeout.
                worst = match worst {
                    None | Some(CliExitCode::Timeout) => Some(failure.code()),
                    earlier => earlier,
                };
            }
        }
    }
    worst.map_or(Ok(()), |code| Err(CliError::silent(code)))
}

async fn objects(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    args: &Args,
) -> CliResult<Vec<TargetObject>> {
    if !args.manifests.files.is_empty() {
        let loaded = args.manifests.load(FieldValidationArg::Ignore)?;
        check_manifests(&loaded, false)?;
        let objects = loaded.objects.iter();
        return objects
            .map(|given| TargetObject::from_manifest(cluster, kinds, &given.object))
            .collect();
    }
    if args.all || args.selector.is_some() {
        let selector = args.selector.as_deref();
        return target::by_selector(cluster, kinds, &args.words, selector).await;
    }
    target::by_name(cluster, kinds, &args.words)
}

//! `stoa wait`.

use futures::StreamExt;

use super::selection::SelectionFlags;
use crate::connect::ConnectionFlags;
use crate::exit::CliResult;
use crate::output;
use crate::selection::SelectionArgs;
use crate::target::TargetObject;
use crate::wait::{WaitGoal, WaitTimeout, until};

/// Maximum number of objects that are watched concurrently.
const CONCURRENCY: usize = 32;

/// Flags of `wait`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    objects: SelectionFlags,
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
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `wait`. Reports the result for each object as soon as it is known.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let deadline = args.timeout.deadline();
    let selection = SelectionArgs {
        all: args.all,
        is_read_only: true,
        ..args.objects.args()
    };
    let mut selected = selection.objects(&args.connect.or(outer)).await?;
    let met = if args.goal.is_met(None) {
        "deleted"
    } else {
        selected.require_any()?;
        "condition met"
    };
    let waits = futures::stream::iter(selected.targets)
        .map(async |one: TargetObject| {
            until(&selected.cluster, &one, &args.goal, deadline).await?;
            output::line(&format!("{} {met}", one.label()))
        })
        .buffer_unordered(CONCURRENCY);
    let mut waits = std::pin::pin!(waits);
    while let Some(outcome) = waits.next().await {
        selected.failure.check(outcome);
    }
    selected.failure.result()
}

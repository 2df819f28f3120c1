//! `stoa wait`.

use futures::StreamExt;

use super::selection::SelectionFlags;
use super::work;
use crate::cluster::{ClusterConnection, REQUESTS_MAX};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::name::TargetName;
use crate::output;
use crate::selection::{Selected, SelectionArgs, read_all};
use crate::target::TargetObject;
use crate::wait::{WaitGoal, WaitTimeout, until};

const WORDS_HELP: &str =
    "KIND NAME... or KIND/NAME...; the NAME alone of a task, group or Job; NAME_7 or NAME_1,5-9";

/// Flags of `wait`.
#[derive(Debug, clap::Args)]
#[command(mut_arg("words", |arg| arg.help(WORDS_HELP)))]
pub(crate) struct Args {
    #[command(flatten)]
    objects: SelectionFlags,
    /// condition=NAME[=VALUE], delete, create, or jsonpath={.path}=VALUE [default: success]
    #[arg(long = "for", value_name = "GOAL")]
    goal: Option<WaitGoal>,
    /// How long to wait; 0s checks once, a negative value waits a week [default: 30s with --for, and otherwise no limit]
    #[arg(long, allow_hyphen_values = true, value_name = "TIME")]
    timeout: Option<WaitTimeout>,
    /// Wait for all objects of the kind
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `wait`. Reports the result for each object as soon as it is known.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let (default_timeout, met) = match &args.goal {
        None => (WaitTimeout::YEAR, "succeeded"),
        Some(goal) if goal.is_met(None) => (WaitTimeout::KUBECTL_DEFAULT, "deleted"),
        Some(_) => (WaitTimeout::KUBECTL_DEFAULT, "condition met"),
    };
    let deadline = args.timeout.unwrap_or(default_timeout).deadline();
    let mut selected = Box::pin(select(&args, outer)).await?;
    if !args.goal.as_ref().is_some_and(|goal| goal.is_met(None)) {
        selected.require_any()?;
    }

    // A mistake must show now, and not after hours of waiting for the other objects.
    let goals = selected.targets.into_iter().map(async |target| {
        let label = target.label();
        let (target, goal) = Box::pin(goal_of(&selected.cluster, target, &args)).await?;
        Ok((label, target, goal))
    });
    let waits = futures::stream::iter(read_all(goals).await?)
        .map(
            async |(label, target, goal): (String, TargetObject, WaitGoal)| {
                until(&selected.cluster, &target, &goal, deadline).await?;
                output::line(&format!("{label} {met}"))
            },
        )
        .buffer_unordered(REQUESTS_MAX);
    let mut waits = std::pin::pin!(waits);
    while let Some(outcome) = waits.next().await {
        selected.failure.check(outcome);
    }
    selected.failure.result()
}

/// Returns the selected objects. The name of a Job still has its indexes.
async fn select(args: &Args, outer: &ConnectionFlags) -> CliResult<Selected<TargetObject>> {
    let connect = args.connect.clone().or(outer);
    let selection = SelectionArgs {
        all: args.all,
        is_read_only: true,
        ..args.objects.args()
    };
    let Some((cluster, _)) = work::connect_for_bare_names(selection, &connect).await? else {
        return selection.objects(&connect).await;
    };

    let searches = selection.words.iter().map(async |word| {
        if word.contains('/') {
            return Ok(word.clone());
        }
        let named = work::resolve(&cluster, word).await?;
        Ok(named.work.with_indexes(named.indexes.as_ref()))
    });
    let words = read_all(searches).await?;
    let qualified = SelectionArgs {
        words: &words,
        ..selection
    };
    qualified.objects(&connect).await
}

/// Returns the object to watch, and what to wait for.
async fn goal_of(
    cluster: &ClusterConnection,
    mut target: TargetObject,
    args: &Args,
) -> CliResult<(TargetObject, WaitGoal)> {
    let name = format!("{}/{}", target.kind.singular, target.name);
    let has_indexes = target.kind.kind == "Job" && name.contains('_');
    if let Some(goal) = &args.goal {
        if has_indexes {
            let error = CliError::usage(format!("--for does not apply to the indexes of {name}"));
            return Err(error.hint("leave it out to wait for their success"));
        }
        return Ok((target, goal.clone()));
    }
    if !["Task", "TaskGroup", "Job", "Pod"].contains(&target.kind.kind.as_str()) {
        let error = CliError::usage(format!("{name} never ends, so it needs --for"));
        return Err(error.hint("use e.g. --for=condition=Available, or `stoa rollout status`"));
    }
    if !has_indexes {
        return Ok((target, WaitGoal::Succeeded(None)));
    }
    let named = work::resolve(cluster, &name).await?;
    target.name = TargetName::new(&named.work.name)?;
    Ok((target, WaitGoal::Succeeded(named.indexes)))
}

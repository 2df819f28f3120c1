//! Selects the runs of an array whose logs the arguments ask for.

use std::time::Duration;

use tokio::time::Instant;

use super::index_printer::IndexPrinter;
use super::job_runs::{JobRuns, means_one_run};
use super::{Args, follow_array};
use crate::cluster::ClusterConnection;
use crate::command::history::displaced::DisplacedWork;
use crate::command::history::{RunSet, StoredRun};
use crate::command::pod_choice::TaskArg;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::output;

/// How often to look for an array's first run.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints the logs of an array that exists.
pub(super) async fn print(
    cluster: &ClusterConnection,
    args: &Args,
    task: &TaskArg,
    array: &JobRuns,
) -> CliResult {
    if let Some(name) = args.container_name()
        && array.container.as_ref() != Some(name)
    {
        let job = &array.job;
        return Err(CliError::new(format!("{job} has no container {name:?}")));
    }
    let is_one_run = array.means_one_pod && !args.all_pods;
    // The run before the latest has ended.
    if args.follow && !args.previous && !is_one_run && !array.had_ended {
        return Box::pin(follow_array::follow(cluster, args, array)).await;
    }

    // The newest run is in the last chunk at the earliest.
    let is_newest = is_one_run && !args.previous && args.attempt.is_none();
    let first_chunk = |chunks: usize| {
        if is_newest {
            chunks.saturating_sub(1)
        } else {
            0
        }
    };
    let deadline = task.deadline();
    let mut has_ended = array.had_ended;
    let mut read_chunks = 0;
    loop {
        let first_unread = move |chunks| first_chunk(chunks).max(read_chunks);
        let (set, chunks) = Box::pin(array.started_in_pilots(cluster, first_unread)).await?;
        read_chunks = chunks;
        if !set.runs().is_empty() {
            return Box::pin(print_set(cluster, args, &array.job.name, &set, is_one_run)).await;
        }
        if has_ended {
            return Err(array.none_started(cluster));
        }
        if Instant::now() >= deadline {
            return Err(array.none_started(cluster).with_code(CliExitCode::Timeout));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        has_ended = Box::pin(array.has_ended(cluster)).await?;
    }
}

/// Prints the logs of an array of which only the rows are left.
pub(super) async fn print_displaced(
    cluster: &ClusterConnection,
    args: &Args,
    task: &TaskArg,
    mut found: DisplacedWork,
) -> CliResult {
    found.runs.retain_started();
    let is_one_run = means_one_run(&task.task) && !args.all_pods;
    print_set(cluster, args, &found.work.name, &found.runs, is_one_run).await
}

async fn print_set(
    cluster: &ClusterConnection,
    args: &Args,
    job: &str,
    set: &RunSet,
    is_one_run: bool,
) -> CliResult {
    let selected = select_attempts(set, args.attempt, args.previous);
    let mut runs = selected.as_deref().unwrap_or(set.runs());
    let newest = runs
        .iter()
        .max_by_key(|run| (set.is_running(run), run.finished_ms));
    let Some(newest) = newest else {
        let namespace = cluster.namespace_flag(&cluster.namespace);
        let error = CliError::new(format!("job/{job} has no such run that has started"));
        return Err(error.hint(format!("see `stoa runs job/{job}{namespace}`")));
    };
    if is_one_run && runs.len() > 1 {
        let index = newest.index.unwrap_or(0);
        output::note(&format!("Found several runs, using {job}_{index}"));
        runs = std::slice::from_ref(newest);
    }

    let printer = IndexPrinter::new(cluster, args, job, runs.len() > 1, false);
    if args.follow && is_one_run && set.is_running(newest) {
        return Box::pin(printer.follow(set.origin(newest).clone(), *newest)).await;
    }
    Box::pin(printer.print(set, runs)).await
}

/// Returns the run of each index that `--attempt` or `--previous` selects, or `None` for all runs.
fn select_attempts(set: &RunSet, attempt: Option<u32>, previous: bool) -> Option<Vec<StoredRun>> {
    if previous {
        let runs = set.by_index().filter_map(|runs| runs.iter().nth_back(1));
        return Some(runs.copied().collect());
    }
    let attempt = attempt?;
    let runs = set.runs().iter().filter(|run| run.run == attempt);
    Some(runs.copied().collect())
}

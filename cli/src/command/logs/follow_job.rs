//! Follows the logs of an ordinary Job, including those of runs that start later.

use std::collections::{BTreeSet, VecDeque};

use futures::StreamExt;
use futures::stream::{self, FuturesUnordered};
use stoa_client::ListWatchUpdate;
use stoa_manifests::kinds::Task;

use super::job_runs::JobRuns;
use super::sources::{self, ContainerLog};
use super::{Args, count_unfinished, print, print_lines};
use crate::cluster::{ClusterConnection, decode};
use crate::exit::{CliError, CliResult, PartialFailure};
use crate::output;

/// The logs that are still to be printed. It admits each run once.
#[derive(Debug, Default)]
struct LogQueue {
    waiting: VecDeque<ContainerLog>,
    seen_runs: BTreeSet<String>,
    needs_prefix: bool,
}

impl LogQueue {
    /// Adds the logs of the runs that it has not seen.
    fn add(&mut self, mut logs: Vec<ContainerLog>, is_new: bool) {
        logs.retain(|log| !self.seen_runs.contains(&log.task));
        for log in logs {
            self.seen_runs.insert(log.task.clone());
            self.waiting.push_back(ContainerLog { is_new, ..log });
        }
    }
}

/// Prints each run until the Job has ended. A run beyond `--max-log-requests` waits for its turn.
pub(super) async fn follow(cluster: &ClusterConnection, args: &Args, runs: &JobRuns) -> CliResult {
    let mut queue = initial_queue(cluster, args, runs).await?;
    // A stream keeps its request when another branch of the `select!` wins.
    let mut changes = Box::pin(stream::unfold(
        runs.watch_tasks(cluster),
        |mut feed| async move {
            let change = feed.next().await;
            Some((change, feed))
        },
    ));
    let mut end = Box::pin(runs.until_ended(cluster));
    let mut has_ended = false;
    let mut printing = FuturesUnordered::new();
    let mut failure = PartialFailure::default();

    loop {
        while printing.len() < args.max_log_requests.max(1)
            && let Some(log) = queue.waiting.pop_front()
        {
            printing.push(Box::pin(print_run(cluster, args, log)));
        }
        tokio::select! {
            Some(result) = printing.next() => {
                // After `| head`, nobody reads the later runs.
                if result.as_ref().is_err_and(CliError::is_quiet) {
                    return result;
                }
                failure.check(result);
            }
            Some(change) = changes.next(), if !has_ended => {
                if let ListWatchUpdate::Item(object) = change? {
                    let task: Task = decode(&object)?;
                    if runs.is_started_run(&task) {
                        queue.add(sources::of_run(args, &task, queue.needs_prefix), true);
                    }
                }
            }
            result = &mut end, if !has_ended => {
                result?;
                has_ended = true;
                // The watch of the tasks may lag behind that of the Job.
                let started = Box::pin(runs.started(cluster)).await?;
                queue.add(sources::of_started(args, &started, queue.needs_prefix), true);
            }
            else => break,
        }
    }

    if queue.seen_runs.is_empty() {
        return Err(runs.none_started(cluster));
    }
    failure.result()
}

async fn initial_queue(
    cluster: &ClusterConnection,
    args: &Args,
    runs: &JobRuns,
) -> CliResult<LogQueue> {
    let started = runs.started(cluster).await?;
    if started.count() == 0 {
        runs.note_waiting(cluster);
    }
    let mut queue = LogQueue {
        needs_prefix: runs.has_several || started.count() > 1,
        ..LogQueue::default()
    };
    queue.add(
        sources::of_started(args, &started, queue.needs_prefix),
        false,
    );

    let logs = queue.waiting.make_contiguous();
    count_unfinished(args, logs)?;
    // Otherwise a complete log could wait for hours behind those that are followed.
    logs.sort_by_key(|log| !log.has_ended);
    Ok(queue)
}

async fn print_run(cluster: &ClusterConnection, args: &Args, log: ContainerLog) -> CliResult {
    if log.prefix.is_empty() && !args.all_containers {
        print(cluster, args, &log, output::raw).await
    } else {
        print_lines(cluster, args, &log).await
    }
}

//! Follows the logs of an array. A run that has ended is printed at once, and one that runs is followed
//! if a request is free.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use stoa_manifests::workload::IndexSet;
use tokio::time::sleep;

use super::Args;
use super::index_printer::{IndexPrinter, key};
use super::job_runs::JobRuns;
use crate::cluster::ClusterConnection;
use crate::command::history::{RunSet, StoredRun};
use crate::exit::{CliError, CliExitCode, CliResult, PartialFailure};

/// Agents report this often. Watches of the pilots would carry each row several times.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Consecutive failures before giving up: half a minute, which is ample for an election.
const FAILURES_MAX: u32 = 60;

/// The indexes that have been printed or are being followed, for each number of a run.
#[derive(Debug, Default)]
struct SeenRuns(BTreeMap<u32, IndexSet>);

impl SeenRuns {
    fn contains(&self, run: &StoredRun) -> bool {
        let (index, number) = key(run);
        self.0.get(&number).is_some_and(|seen| seen.contains(index))
    }

    fn add(&mut self, runs: &[StoredRun]) {
        let mut added: BTreeMap<u32, Vec<i32>> = BTreeMap::new();
        for (index, number) in runs.iter().map(key) {
            added.entry(number).or_default().push(index);
        }
        for (number, indexes) in added {
            let seen = self.0.entry(number).or_default();
            *seen = seen.with(indexes.into_iter());
        }
    }
}

/// The runs that are being followed.
#[derive(Default)]
struct LiveLogs<'a> {
    logs: FuturesUnordered<LocalBoxFuture<'a, CliResult>>,
    failure: PartialFailure,
}

impl LiveLogs<'_> {
    /// Keeps printing them until `work` is done.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> CliResult<T> {
        let mut work = pin!(work);
        loop {
            tokio::select! {
                value = &mut work => return Ok(value),
                Some(result) = self.logs.next() => self.check(result)?,
            }
        }
    }

    /// Reports an error. After `| head`, nobody reads the later runs, so that one is returned.
    fn check(&mut self, result: CliResult) -> CliResult {
        if result.as_ref().is_err_and(CliError::is_quiet) {
            return result;
        }
        self.failure.check(result);
        Ok(())
    }

    async fn finish(mut self) -> CliResult {
        while let Some(result) = self.logs.next().await {
            self.check(result)?;
        }
        self.failure.result()
    }
}

/// Prints each run once, until the array or the selected indexes have ended.
pub(super) async fn follow(cluster: &ClusterConnection, args: &Args, array: &JobRuns) -> CliResult {
    let mut live = LiveLogs::default();
    let mut seen = SeenRuns::default();
    let (mut set, mut chunks) = Box::pin(array.started_in_pilots(cluster, |_| 0)).await?;
    if set.runs().is_empty() {
        array.note_waiting(cluster);
    }
    let has_several = array.has_several || set.runs().len() > 1;
    let mut has_ended = false;
    let mut is_new = false;

    loop {
        let printer = || IndexPrinter::new(cluster, args, &array.job.name, has_several, is_new);
        let (mut running, ended): (Vec<StoredRun>, Vec<StoredRun>) = set
            .runs()
            .iter()
            .filter(|run| !seen.contains(run) && args.attempt.is_none_or(|only| only == run.run))
            .partition(|run| set.is_running(run) && !has_ended);
        seen.add(&ended);
        let printed = live.during(Box::pin(printer().print(&set, &ended))).await?;
        live.check(printed)?;

        // The others get their turn when a request is free, or when they have ended.
        running.truncate(args.max_log_requests.max(1).saturating_sub(live.logs.len()));
        seen.add(&running);
        for run in running {
            let log = printer().follow(set.origin(&run).clone(), run);
            live.logs.push(Box::pin(log));
        }
        if has_ended {
            break;
        }

        is_new = true;
        (has_ended, set, chunks) = live
            .during(Box::pin(poll(cluster, array, chunks)))
            .await??;
    }

    if seen.0.is_empty() {
        return Err(array.none_started(cluster));
    }
    live.finish().await
}

/// Returns whether the array has ended, its runs from this chunk on, and the number of its chunks.
async fn poll(
    cluster: &ClusterConnection,
    array: &JobRuns,
    first_chunk: usize,
) -> CliResult<(bool, RunSet, usize)> {
    let mut failures = 0;
    loop {
        sleep(POLL_INTERVAL).await;
        let read = async {
            // In this order, an array that has ended has all its runs in the set.
            let has_ended = array.has_ended(cluster).await?;
            let (set, chunks) = array.started_in_pilots(cluster, |_| first_chunk).await?;
            Ok::<_, CliError>((has_ended, set, chunks))
        };
        match Box::pin(read).await {
            Err(error) if error.code() != CliExitCode::NotFound && failures < FAILURES_MAX => {
                failures += 1;
            }
            result => return result,
        }
    }
}

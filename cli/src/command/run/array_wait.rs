//! Waits for the Job of `stoa run --array` or `--nodes`, shows its progress, and prints its result.

use std::time::Duration;

use futures::{StreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use serde_json::json;
use stoa_client::ListWatchUpdate;
use stoa_manifests::dependency::{WorkKind, WorkRef, job_conditions};
use stoa_manifests::workload::IndexSet;
use tokio::time::{Instant, timeout};

use super::array_progress::{IndexCounts, ProgressMeter};
use crate::cluster::{ClusterConnection, JSON, decode, with_query};
use crate::command::{runs, work};
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::final_state::{FinalResult, StatusFinality, finality};
use crate::follow::ChangeFeed;
use crate::wait::blocked::is_confirmed;
use crate::{output, stdio};

/// The time left changes even if the Job does not.
const REDRAW_INTERVAL: Duration = Duration::from_secs(1);

/// A full quota often clears within a moment. `apply --wait` reports a delay after the same time.
const OBSTACLE_DELAY: Duration = Duration::from_secs(5);

/// The table of failures fits on a screen.
const FAILURES_SHOWN_MAX: usize = 20;

/// Waits until the Job has ended. Prints all runs of a gang, and the failures of an array.
pub(super) async fn follow(cluster: &ClusterConnection, job: &WorkRef, is_gang: bool) -> CliResult {
    output::note(&format!(
        "waiting for {job}; it continues if you press Ctrl-C"
    ));
    let mut display = WaitDisplay::new(!is_gang);
    let ended = Box::pin(wait_for_result(cluster, job, &mut display)).await;
    stdio::redraw_status("");
    let (result, last) = ended?;

    let namespace = cluster.namespace_flag(&cluster.namespace);
    if is_gang {
        runs::print_table(cluster, job).await?;
    } else {
        let summary = IndexCounts::of(&last).summary(display.elapsed_ms());
        output::line(&format!("{job}: {summary}"))?;
        print_failures(cluster, job, &work::failed_indexes(&last)).await?;
    }
    match result {
        FinalResult::Succeeded => Ok(()),
        FinalResult::Failed(state) => Err(CliError::new(format!("{job} is {state}")).hint(
            format!("`stoa rerun {job}{namespace}` runs again what has failed"),
        )),
        FinalResult::Blocked(unmet) => Err(CliError::new(format!("{job} {unmet}"))),
    }
}

async fn print_failures(
    cluster: &ClusterConnection,
    job: &WorkRef,
    failed: &IndexSet,
) -> CliResult {
    if failed.is_empty() {
        return Ok(());
    }
    let shown = IndexSet::default().with(failed.iter().take(FAILURES_SHOWN_MAX));
    runs::print_last_runs(cluster, job, &shown).await?;

    let more = failed.count() - shown.count();
    if more > 0 {
        let namespace = cluster.namespace_flag(&cluster.namespace);
        let name = &job.name;
        output::line(&format!(
            "and {more} more; see `stoa runs {name}{namespace}`"
        ))?;
    }
    Ok(())
}

async fn wait_for_result(
    cluster: &ClusterConnection,
    job: &WorkRef,
    display: &mut WaitDisplay,
) -> CliResult<(FinalResult, Box<Job>)> {
    let field = format!("metadata.name={}", job.name);
    let jobs = work::collection_path(cluster, WorkKind::Job);
    let path = with_query(&jobs, &[("fieldSelector", &field)]);
    let feed = ChangeFeed::new(cluster, path, JSON).retry_forever();
    // A stream keeps its request when the timeout expires.
    let mut changes = Box::pin(stream::unfold(feed, |mut feed| async move {
        let change = feed.next().await;
        Some((change, feed))
    }));
    // A lagging server may not have the Job at first.
    let mut was_seen = false;
    let mut is_missing = false;
    loop {
        if was_seen {
            display.draw(job);
        }
        let Ok(Some(change)) = timeout(REDRAW_INTERVAL, changes.next()).await else {
            continue;
        };
        match change? {
            ListWatchUpdate::Item(mut object) => {
                // The items of a list have no kind.
                object["kind"] = json!("Job");
                object["apiVersion"] = json!("batch/v1");
                if let StatusFinality::Final(result, _) = finality("Job", &object)
                    && is_confirmed(cluster, job, &result).await
                {
                    return Ok((result, decode(&object)?));
                }
                display.observe(&decode(&object)?);
                was_seen = true;
                is_missing = false;
            }
            ListWatchUpdate::Reset => is_missing = was_seen,
            ListWatchUpdate::Synced(_) if !is_missing => {}
            ListWatchUpdate::Synced(_) | ListWatchUpdate::Deleted(_) => {
                let error = CliError::new(format!("{job} was deleted"));
                return Err(error.with_code(CliExitCode::NotFound));
            }
        }
    }
}

/// What standard error shows during the wait.
struct WaitDisplay {
    began: Instant,
    meter: Option<ProgressMeter>,
    /// Since when the Job has had the condition `ReplicaFailure`, and its text.
    obstacle: Option<(Instant, String)>,
    /// The message can name each refused task, so one obstacle is reported once.
    is_obstacle_reported: bool,
}

impl WaitDisplay {
    fn new(has_progress: bool) -> Self {
        Self {
            began: Instant::now(),
            meter: has_progress.then(ProgressMeter::default),
            obstacle: None,
            is_obstacle_reported: false,
        }
    }

    fn elapsed_ms(&self) -> u64 {
        self.began.elapsed().as_millis() as u64
    }

    fn observe(&mut self, job: &Job) {
        let now_ms = self.elapsed_ms();
        if let Some(meter) = &mut self.meter {
            meter.observe(IndexCounts::of(job), now_ms);
        }

        let mut conditions = job_conditions(job.status.as_ref()).into_iter();
        let Some(failure) =
            conditions.find(|it| it.kind == "ReplicaFailure" && it.status == "True")
        else {
            self.obstacle = None;
            self.is_obstacle_reported = false;
            return;
        };
        let since = self.obstacle.take().map(|(since, _)| since);
        let text = failure.message.or(failure.reason).unwrap_or(failure.kind);
        self.obstacle = Some((since.unwrap_or_else(Instant::now), text));
    }

    fn draw(&mut self, job: &WorkRef) {
        if let Some((since, text)) = &self.obstacle
            && since.elapsed() >= OBSTACLE_DELAY
            && !self.is_obstacle_reported
        {
            stdio::redraw_status("");
            output::note(&format!("{job} is delayed: {text}"));
            self.is_obstacle_reported = true;
        }
        if let Some(meter) = &self.meter
            && let Some(width) = stdio::status_width()
        {
            stdio::redraw_status(&meter.line(self.elapsed_ms(), width));
        }
    }
}

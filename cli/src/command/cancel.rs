//! `stoa cancel`: stops work without deleting it, so that its runs and logs stay, its dependants see
//! its end, and `stoa rerun` can resume it.

mod plan;

use std::time::Duration;

use kube::ResourceExt;
use serde_json::Value;
use stoa_manifests::dependency::{WorkKind, WorkRef};
use stoa_manifests::kinds::Task;
use stoa_manifests::workload::{IndexSet, JOB_NAME_LABEL};
use tokio::time::Instant;

use self::plan::CancelTarget;
use super::work::{self, NamedWork};
#[cfg(feature = "server")]
use super::write_plan::WritePlan;
use crate::cluster::{CliRequest, ClusterConnection, decode, with_query};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult, PartialFailure};
use crate::final_state::task_result;
use crate::output;
use crate::selection::{WriteOrder, run_all, write_all};
use crate::wait::WaitTimeout;

const FIELD_MANAGER: (&str, &str) = ("fieldManager", "stoa-cancel");

/// Most work stops within a few of these. The interval then doubles, up to the next constant.
const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(20);

const POLL_INTERVAL_MAX: Duration = Duration::from_millis(200);

/// Each conflict is another's write, such as one of many `stoa cancel NAME_7` that run at once.
const CONFLICTS_MAX: usize = 100;

/// Flags of `cancel`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Tasks, groups, arrays or other Jobs: NAME or KIND/NAME; for indexes of an array, NAME_7 or NAME_1,5-9
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    /// Wait until the work has stopped
    #[arg(long, default_value = "true", num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set, value_name = "BOOL")]
    wait: bool,
    /// How long to wait; 0s means no limit
    #[arg(long, default_value = "2min", value_name = "TIME")]
    timeout: WaitTimeout,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `cancel`. All requests come before the first wait, so that the grace periods overlap.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let mut failure = PartialFailure::default();
    let requests = args.names.iter().map(|name| {
        // The indexes of an array are fields of one object.
        let (work, _) = name.split_once('_').unwrap_or((name, ""));
        (
            WriteOrder::independent(work.to_owned()),
            request(&cluster, name),
        )
    });
    let stopping = write_all(requests, &mut failure).await;

    let deadline = args.timeout.zero_as_unlimited().deadline();
    let waits = stopping.iter().flatten().map(async |target| {
        if args.wait {
            wait_for_end(&cluster, target, deadline).await
        } else {
            output::line(&format!("{target} is being cancelled"))
        }
    });
    run_all(waits, &mut failure).await;
    failure.result()
}

/// Requests the stop. Returns `None` if nothing is left to stop.
async fn request(cluster: &ClusterConnection, name: &str) -> CliResult<Option<CancelTarget>> {
    let (target, mut object) = resolve(cluster, name).await?;
    let path = work::object_path(cluster, &target.work);
    let write_path = with_query(&path, &[FIELD_MANAGER]);
    let mut conflicts = 0;
    loop {
        if target.has_succeeded(&object)?.is_some() {
            output::note(&format!("{target} has already ended"));
            return Ok(None);
        }
        let (media, patch) = target.patch(&object)?;
        let error = match cluster
            .send(CliRequest::patch(&write_path, media, &patch))
            .await
        {
            Ok(response) => {
                output::warn(&response.warnings);
                return Ok(Some(target));
            }
            Err(error) if matches!(error.code(), Some(409 | 422)) => error,
            Err(error) => return Err(cluster.to_cli_error(error)),
        };

        // A failed test of a JSON Patch has the same code as an invalid object.
        let latest = cluster.fetch(CliRequest::get(&path)).await?;
        let has_changed = latest["metadata"]["annotations"] != object["metadata"]["annotations"];
        if !(error.code() == Some(409) || has_changed) || conflicts == CONFLICTS_MAX {
            return Err(cluster.to_cli_error(error));
        }
        conflicts += 1;
        object = latest;
    }
}

/// Returns the write with which `stoa cancel NAME` would start.
#[cfg(feature = "server")]
pub(super) async fn write_plan(cluster: &ClusterConnection, name: &str) -> CliResult<WritePlan> {
    let (target, object) = resolve(cluster, name).await?;
    if target.has_succeeded(&object)?.is_some() {
        return Err(CliError::new(format!("{target} has already ended")));
    }
    let (content_type, patch) = target.patch(&object)?;
    Ok(WritePlan {
        effects: vec![format!("{target} is cancelled")],
        method: "PATCH",
        path: with_query(&work::object_path(cluster, &target.work), &[FIELD_MANAGER]),
        content_type,
        body: patch.to_string(),
    })
}

async fn resolve(cluster: &ClusterConnection, text: &str) -> CliResult<(CancelTarget, Value)> {
    let NamedWork {
        work,
        indexes,
        object,
    } = work::resolve(cluster, text).await?;
    if work.kind == WorkKind::Task {
        let task: Task = decode(&object)?;
        if task.spec.pod.is_some() && task_result(&task).is_none() {
            return resolve_pod(cluster, &task).await;
        }
        if let Some(pilot) = &task.spec.pilot
            && task_result(&task).is_none()
        {
            return resolve_pilot(cluster, &task, &pilot.job).await;
        }
    }
    Ok((CancelTarget { work, indexes }, object))
}

/// The name that `stoa runs` shows for the run of an index stands for that index.
async fn resolve_pod(cluster: &ClusterConnection, task: &Task) -> CliResult<(CancelTarget, Value)> {
    let name = task.name_any();
    let refusal = || {
        CliError::new(format!(
            "task/{name} runs a Pod that is no index of an array"
        ))
    };
    let Some(job) = task.labels().get(JOB_NAME_LABEL) else {
        return Err(refusal().hint(format!("stop it with `stoa delete pod/{name}`")));
    };
    let Some(index) = work::index_of(task) else {
        return Err(refusal().hint(format!("`stoa cancel job/{job}` stops its whole Job")));
    };
    resolve_index(cluster, job, index).await
}

/// A pilot stands for the index that it runs. Killing it would only move that index to another.
async fn resolve_pilot(
    cluster: &ClusterConnection,
    task: &Task,
    job: &str,
) -> CliResult<(CancelTarget, Value)> {
    let status = task.status.as_ref();
    let Some(running) = status.and_then(|status| status.pilot.as_ref()?.running.as_ref()) else {
        let name = task.name_any();
        let error = CliError::new(format!("task/{name} is a pilot that runs no index now"));
        return Err(error.hint(format!("`stoa cancel job/{job}` stops its whole array")));
    };
    resolve_index(cluster, job, running.index).await
}

async fn resolve_index(
    cluster: &ClusterConnection,
    job: &str,
    index: i32,
) -> CliResult<(CancelTarget, Value)> {
    let work = WorkRef {
        kind: WorkKind::Job,
        name: job.to_owned(),
    };
    let (work, object) = work::find(cluster, &work.to_string()).await?;
    let indexes = Some(IndexSet::default().with([index].into_iter()));
    Ok((CancelTarget { work, indexes }, object))
}

async fn wait_for_end(
    cluster: &ClusterConnection,
    target: &CancelTarget,
    deadline: Instant,
) -> CliResult {
    let path = work::object_path(cluster, &target.work);
    let mut interval = FIRST_POLL_INTERVAL;
    // `stoa run --rm` deletes a task at its end.
    while let Some(object) = cluster.find(&path).await? {
        match target.has_succeeded(&object)? {
            Some(true) => {
                return output::line(&format!("{target} succeeded before it was stopped"));
            }
            Some(false) => break,
            None if Instant::now() < deadline => {
                tokio::time::sleep(interval).await;
                interval = POLL_INTERVAL_MAX.min(interval * 2);
            }
            None => {
                let namespace = cluster.namespace_flag(&cluster.namespace);
                let hint = format!(
                    "the request stays in effect; see `stoa why {}{namespace}`",
                    target.work
                );
                let error = CliError::new(format!("{target} has not stopped yet"));
                return Err(error.with_code(CliExitCode::Timeout).hint(hint));
            }
        }
    }
    output::line(&format!("{target} cancelled"))
}

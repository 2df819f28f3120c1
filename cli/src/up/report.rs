//! The final report of `up --exit-when-done`: task results and failure details.

use std::time::Duration;

use futures::StreamExt;
use serde_json::json;
use tokio::time::Instant;

use super::layout::UpDataDir;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::exit::{CliError, CliResult};
use crate::final_state::{self, StatusFinality};
use crate::header::ObjectIdentity;
use crate::kinds::Kinds;
use crate::output;
use crate::progress::{ProgressDisplay, TrackedKey};
use crate::quote::quoted;
use crate::source::ManifestObject;
use crate::target::TargetObject;
use crate::wait::{self, WaitGoal};

/// Lines of a failed task's standard error to show.
const TAIL_LINES: &str = "5";

/// Timeout for fetching a failed task's log.
const LOG_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for deleting finished tasks before they are run again.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);

/// Prints the task results. Returns an error if any task failed.
pub(super) async fn print(
    clusters: &[ClusterConnection],
    progress: &ProgressDisplay,
    layout: &UpDataDir,
) -> CliResult {
    let failures = progress.failures();
    for ended in &failures {
        output::line(&format!("\n{}: {}", ended.subject, ended.reason))?;
        if let Some(task) = &ended.log
            && let Some(log) = stderr_tail(&clusters[0], task).await
        {
            output::line("  its standard error ends with:")?;
            log.lines()
                .try_for_each(|line| output::line(&format!("    {line}")))?;
        }
    }
    output::line(&format!("logs are in {}", layout.logs().display()))?;
    output::line(&format!("kubeconfig is {}", layout.kubeconfig().display()))?;
    let down = layout.command("down");
    output::line(&format!("to delete the data: {down} --delete-data"))?;
    if failures.is_empty() {
        return Ok(());
    }
    let names: Vec<_> = failures.iter().map(|ended| &*ended.subject).collect();
    Err(
        CliError::new(format!("{} failed", names.join(", "))).hint(format!(
            "to inspect them, restart the cluster with `stoa up --data-dir {}`",
            quoted(layout.root())
        )),
    )
}

async fn stderr_tail(cluster: &ClusterConnection, task: &TrackedKey) -> Option<String> {
    let path = format!(
        "/apis/stoa.dev/v1/namespaces/{}/tasks/{}/log",
        task.namespace, task.name
    );
    let path = with_query(&path, &[("stream", "Stderr"), ("tailLines", TAIL_LINES)]);
    let read = async {
        let mut chunks = cluster.stream(&path).await.ok()?;
        let mut text = Vec::new();
        while let Some(Ok(chunk)) = chunks.next().await {
            text.extend_from_slice(&chunk);
        }
        Some(String::from_utf8_lossy(&text).trim_end().to_owned())
    };
    let text = tokio::time::timeout(LOG_TIMEOUT, read)
        .await
        .ok()
        .flatten()?;
    (!text.is_empty()).then_some(text)
}

/// Deletes applied tasks that reached a final state in an earlier run on the same data, so that
/// they run again. Tasks that were stopped with the cluster and have a restart policy resume on
/// their own.
pub(super) async fn delete_finished(
    cluster: &ClusterConnection,
    objects: &[ManifestObject],
) -> CliResult {
    let kinds = Kinds::built_in();
    let deadline = Instant::now() + DELETE_TIMEOUT;
    for given in objects {
        let ours = kinds.for_object(&given.object);
        if !ours.is_some_and(|kind| ["Task", "TaskGroup", "Pod", "Job"].contains(&&*kind.kind)) {
            continue;
        }
        let one = TargetObject::from_manifest(cluster, &kinds, given)?;
        let Some(live) = cluster.find(&one.path()).await? else {
            continue;
        };
        match final_state::finality(&one.kind.kind, &live) {
            StatusFinality::Final(..) => {}
            StatusFinality::Open | StatusFinality::Stale => continue,
        }
        output::line(&format!(
            "{} finished in an earlier run; running it again",
            one.label()
        ))?;
        // Delete a group's tasks first, because their names will be reused.
        let policy = if one.kind.kind == "TaskGroup" {
            "Foreground"
        } else {
            "Background"
        };
        let options =
            json!({"apiVersion": "v1", "kind": "DeleteOptions", "propagationPolicy": policy});
        cluster
            .fetch(CliRequest::delete(one.path(), &options))
            .await?;
        let goal = WaitGoal::Deleted {
            uid: ObjectIdentity::of(&live).uid.map(str::to_owned),
        };
        wait::until(cluster, &one, &goal, deadline).await?;
    }
    Ok(())
}

//! The API writes that a framework's session requests.

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kube::Api;
use kube::api::{Patch, PatchParams};
use manifests::kinds::{Framework, Task};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::edge::subresources::{SubresourceClient, status_code};

/// Maximum concurrent writes per framework.
const WRITE_CONCURRENCY: usize = 32;

/// An API write that a session requests.
#[derive(Debug)]
pub(in crate::edge) enum SessionWrite {
    Dequeue {
        task: String,
        list: &'static str,
        field: &'static str,
        value: String,
    },
    Kill(String),
    /// Marks the framework as connected, if its resourceVersion is unchanged.
    MarkConnected {
        framework: String,
        version: String,
    },
}

/// Executes the session's writes concurrently.
pub(super) async fn run_writes(
    subresources: SubresourceClient,
    tasks: Api<Task>,
    frameworks: Api<Framework>,
    mut writes: mpsc::Receiver<SessionWrite>,
) {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            write = writes.recv(), if running.len() < WRITE_CONCURRENCY => match write {
                Some(write) => running.push(execute_write(&subresources, &tasks, &frameworks, write)),
                None => break,
            },
            Some(()) = running.next() => {}
        }
    }
    while running.next().await.is_some() {}
}

async fn execute_write(
    subresources: &SubresourceClient,
    tasks: &Api<Task>,
    frameworks: &Api<Framework>,
    write: SessionWrite,
) {
    let done = match &write {
        SessionWrite::Dequeue {
            task,
            list,
            field,
            value,
        } => subresources.dequeue(task, list, field, value).await,
        SessionWrite::Kill(task) => kill(tasks, task, &json!({"spec": {"killed": true}})).await,
        SessionWrite::MarkConnected { framework, version } => {
            let patch = Patch::Merge(json!({
                "metadata": {"resourceVersion": version}, "status": {"connection": {"connected": true}},
            }));
            let params = PatchParams::default();
            let written = frameworks.patch_status(framework, &params, &patch);
            written.await.map(drop)
        }
    };
    match done {
        Ok(()) => {}
        // The object is gone, or the update was already acknowledged.
        Err(error) if matches!(status_code(&error), 404 | 422) => {}
        Err(error) => {
            tracing::debug!(%error, ?write, "a task write failed; it will be retried")
        }
    }
}

/// Requests that a task be killed.
pub(in crate::edge) async fn kill(
    tasks: &Api<Task>,
    name: &str,
    patch: &Value,
) -> kube::Result<()> {
    let params = PatchParams::default();
    tasks
        .patch(name, &params, &Patch::Merge(patch))
        .await
        .map(drop)
}

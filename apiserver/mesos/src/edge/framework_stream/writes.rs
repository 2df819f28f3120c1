//! The API writes that a framework's session requests.

use std::time::Duration;

use futures::StreamExt;
use kube::api::{Patch, PatchParams};
use serde_json::{Value, json};
use stoa_client::Api;
use stoa_manifests::kinds::{Framework, Task};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::edge::subresources::{Dequeue, SubresourceClient, status_code};

/// Maximum concurrent writes per framework.
const WRITE_CONCURRENCY: usize = 32;

/// Maximum removals per transaction. A larger one would more often conflict with an agent's report.
const BATCH_MAX: usize = 128;

/// How long a batch waits to fill while acknowledgements keep arriving. Each batch costs all
/// replicas a log entry and an fsync.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// An API write that a session requests.
#[derive(Debug)]
pub(in crate::edge) enum SessionWrite {
    Dequeue(Dequeue),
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
    let (sender, removals) = mpsc::channel(BATCH_MAX);
    let execute_all = async move {
        let execute = |write| execute_write(&sender, &tasks, &frameworks, write);
        let writes = futures::stream::poll_fn(|cx| writes.poll_recv(cx));
        writes.for_each_concurrent(WRITE_CONCURRENCY, execute).await;
    };
    tokio::join!(execute_all, dequeue_in_batches(&subresources, removals));
}

async fn execute_write(
    removals: &mpsc::Sender<Dequeue>,
    tasks: &Api<Task>,
    frameworks: &Api<Framework>,
    write: SessionWrite,
) {
    match write {
        // The receiver outlives the sender.
        SessionWrite::Dequeue(removal) => _ = removals.send(removal).await,
        SessionWrite::Kill(task) => {
            let done = kill(tasks, &task, &json!({"spec": {"killed": true}})).await;
            log_failure(&task, done);
        }
        SessionWrite::MarkConnected { framework, version } => {
            let patch = Patch::Merge(json!({
                "metadata": {"resourceVersion": version},
                "status": {"connection": {"connected": true}},
            }));
            let params = PatchParams::default();
            let written = frameworks.patch_status(&framework, &params, &patch);
            log_failure(&framework, written.await.map(drop));
        }
    }
}

/// Applies the removals that arrive during one transaction in the next one.
async fn dequeue_in_batches(
    subresources: &SubresourceClient,
    mut removals: mpsc::Receiver<Dequeue>,
) {
    let mut delay = Duration::ZERO;
    while let Some(batch) = next_batch(&mut removals, delay).await {
        delay = if batch.len() > 1 {
            BATCH_DELAY
        } else {
            Duration::ZERO
        };
        if batch.len() > 1 && subresources.dequeue_all(&batch).await {
            continue;
        }
        // A task that was trimmed or deleted meanwhile fails a transaction, so send each on its own.
        let dequeue = |removal: Dequeue| async move {
            log_failure(&removal.task, subresources.dequeue(&removal).await);
        };
        futures::stream::iter(batch)
            .for_each_concurrent(WRITE_CONCURRENCY, dequeue)
            .await;
    }
}

/// Waits for a removal. Adds those that are queued, or that arrive within `delay` of the call.
async fn next_batch(
    removals: &mut mpsc::Receiver<Dequeue>,
    delay: Duration,
) -> Option<Vec<Dequeue>> {
    let deadline = Instant::now() + delay;
    let mut batch = Vec::new();
    removals.recv_many(&mut batch, BATCH_MAX).await;
    while Instant::now() < deadline {
        let limit = BATCH_MAX - batch.len();
        if let Ok(0) | Err(_) = timeout_at(deadline, removals.recv_many(&mut batch, limit)).await {
            break;
        }
    }
    (!batch.is_empty()).then_some(batch)
}

fn log_failure(name: &str, done: kube::Result<()>) {
    match done {
        Ok(()) => {}
        // The object is gone, or the update was already acknowledged.
        Err(error) if matches!(status_code(&error), 404 | 422) => {}
        Err(error) => tracing::debug!(%error, name, "a session's write failed; it will be retried"),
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

#[cfg(test)]
mod tests;

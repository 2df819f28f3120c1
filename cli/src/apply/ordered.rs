//! Applies a batch of objects so that new tasks and groups enter their queues in the order of the
//! manifests. They are created in one transaction, which is ordered and needs one round trip. All
//! other writes are concurrent, because admission reads none of them for another.
//!
//! Each write follows a linearizable read, so its replica has the earlier batches even if another
//! replica took them.

use futures::StreamExt;

use super::{Applied, CONCURRENCY, Options, PreparedObject, atomic, single};
use crate::cluster::ClusterConnection;
use crate::exit::CliResult;

/// Applies the objects, and returns the result of each in their order.
pub(super) async fn apply(
    cluster: &ClusterConnection,
    batch: Vec<CliResult<PreparedObject>>,
    options: Options,
) -> Vec<CliResult<Applied>> {
    if let Some(created) = try_create_all(cluster, &batch, options).await {
        return created.into_iter().map(Ok).collect();
    }

    let steps = futures::stream::iter(batch)
        .map(|ready| apply_or_defer(cluster, ready, options))
        .buffered(CONCURRENCY);
    let mut results = Vec::new();
    let mut deferred = Vec::new();
    for step in steps.collect::<Vec<_>>().await {
        match step {
            BatchStep::Done(result) => results.push(Some(result)),
            BatchStep::Deferred(ready) => {
                results.push(None);
                deferred.push(ready);
            }
        }
    }
    let mut created = create(cluster, &deferred, options).await.into_iter();
    let results = results.into_iter();
    results
        .filter_map(|result| result.or_else(|| created.next()))
        .collect()
}

/// Creates a batch of tasks and groups whose first one is new, without a read of each. Returns `None`
/// for any other batch, or if the transaction fails, as it does if another of them exists.
async fn try_create_all(
    cluster: &ClusterConnection,
    batch: &[CliResult<PreparedObject>],
    options: Options,
) -> Option<Vec<Applied>> {
    if batch.len() < 2 || options.server_side || options.dry_run {
        return None;
    }
    let queued = batch
        .iter()
        .map(|ready| ready.as_ref().ok().filter(|ready| ready.is_queued()));
    let queued: Vec<&PreparedObject> = queued.collect::<Option<_>>()?;
    if single::read_live(cluster, queued[0]).await.ok()?.is_some() {
        return None;
    }
    atomic::try_create(cluster, queued, options).await
}

/// The state of an object after the concurrent requests.
enum BatchStep {
    Done(CliResult<Applied>),
    /// A task or group that does not exist yet.
    Deferred(PreparedObject),
}

async fn apply_or_defer(
    cluster: &ClusterConnection,
    ready: CliResult<PreparedObject>,
    options: Options,
) -> BatchStep {
    let ready = match ready {
        Ok(ready) => ready,
        Err(failure) => return BatchStep::Done(Err(failure)),
    };
    match single::read_live(cluster, &ready).await {
        Ok(None) if ready.is_queued() && !options.dry_run => BatchStep::Deferred(ready),
        live => BatchStep::Done(single::apply(cluster, &ready, live, options).await),
    }
}

/// Creates the objects in order. If the transaction fails, they are created one at a time, so that
/// each gets its own result. A transaction has no verb for server-side apply.
async fn create(
    cluster: &ClusterConnection,
    new: &[PreparedObject],
    options: Options,
) -> Vec<CliResult<Applied>> {
    if new.len() > 1
        && !options.server_side
        && let Some(created) = atomic::try_create(cluster, new, options).await
    {
        return created.into_iter().map(Ok).collect();
    }
    let mut results = Vec::new();
    for ready in new {
        results.push(single::apply(cluster, ready, Ok(None), options).await);
    }
    results
}

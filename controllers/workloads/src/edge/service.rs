//! The loop that runs `WorkloadCore` against an API server.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use kube::Client;
use stoa_client::list_decoder::utf8;
use stoa_client::transaction::{WrittenObject, WrittenObjects, controller_path};
use stoa_client::{
    Backoff, FailureStatus, ListWatchUpdate, ListWatcher, ObjectSource, TransactionOutcome,
};
use stoa_manifests::bundle::Transaction;
use stoa_manifests::kinds::run_history::RunHistory;
use tokio::sync::mpsc;
use tokio::task::{JoinSet, unconstrained, yield_now};
use tokio_util::sync::CancellationToken;

use crate::cache::listed::ListedObjectDecoder;
use crate::cache::{CachedObject, WATCHED_KINDS, WatchedKind};
use crate::cached_pod::SharedPodParts;
use crate::core::WorkloadCore;

/// Capacity of the loop's channel. When it is full, the watches wait.
const INBOX_CAPACITY: usize = 4_096;

/// As in the allocator's watches. With Tokio's budget of 128, the list of Pods would wait for theirs.
const UPDATES_PER_YIELD: usize = 2_048;

/// The longest time between two steps. It shows that idle controllers still run, and a step of the
/// clock delays a timer little.
const STEP_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// If the clock is set back further, the controllers start again.
const STEP_BACK_MAX: jiff::SignedDuration = jiff::SignedDuration::from_secs(5);

/// Why the workload controllers stopped on their own.
#[derive(Debug, thiserror::Error)]
pub enum WorkloadsError {
    /// Another replica is the leader.
    #[error("the workload controllers were superseded: another replica is the leader")]
    Deposed,
    /// A watch or a write panicked. Without it, the cache would go stale.
    #[error("a background task of the workload controllers panicked")]
    Panicked(#[from] tokio::task::JoinError),
}

enum LoopInput {
    Watch(&'static str, ListWatchUpdate<CachedObject>),
    Response(u64, Result<Vec<WrittenObject>, FailureStatus>),
}

/// Runs the workload controllers until `shutdown` is cancelled. `epoch` fences every write.
/// `on_step` is called after each step with a complete cache. For `is_resumed`, see [`WorkloadCore::resume`].
///
/// # Errors
/// The epoch has ended, or a background task has panicked.
pub fn run(
    client: Client,
    epoch: u64,
    is_resumed: bool,
    on_step: impl Fn() + Send + 'static,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), WorkloadsError>> {
    Box::pin(async move {
        let mut core = WorkloadCore::new(epoch, stoa_client::random_u64());
        if is_resumed {
            core.resume();
        }
        let (inbox, mut inputs) = mpsc::channel(INBOX_CAPACITY);
        let mut tasks = JoinSet::new();
        let mut watched = BTreeSet::new();
        let mut batch = Vec::new();
        tasks.spawn(super::autoscaler::run(client.clone(), epoch));
        let mut last_step = now();
        // All timers are wall-clock times, and after a step back they would not fire for its length.
        while !core.needs_restart() && last_step.duration_since(now()) < STEP_BACK_MAX {
            last_step = now();
            for kind in WATCHED_KINDS {
                if core.needs(kind.plural) && watched.insert(kind.plural) {
                    tasks.spawn(watch(client.clone(), kind, inbox.clone()));
                }
            }
            let step = core.step(now());
            if core.is_synced() {
                on_step();
            }
            for (id, transaction) in step.transactions {
                let path = controller_path(core.avoids_slow_webhooks(id));
                tasks.spawn(submit(client.clone(), path, id, transaction, inbox.clone()));
            }
            while let Some(joined) = tasks.try_join_next() {
                joined?;
            }
            tokio::select! {
                () = shutdown.cancelled() => return Ok(()),
                Some(joined) = tasks.join_next() => joined?,
                _ = inputs.recv_many(&mut batch, INBOX_CAPACITY) => {}
                () = sleep_until(step.wake_at) => {}
            }
            for input in batch.drain(..) {
                match input {
                    LoopInput::Watch(plural, update) => core.on_watch(plural, update),
                    LoopInput::Response(_, Err(status)) if is_deposed(&status) => {
                        return Err(WorkloadsError::Deposed);
                    }
                    LoopInput::Response(id, outcome) => core.on_response(id, outcome, now()),
                }
            }
        }
        drop((core, tasks, inputs));
        run(client, epoch, false, on_step, shutdown).await
    })
}

/// Whether the first guard of a transaction, its epoch, has failed.
fn is_deposed(status: &FailureStatus) -> bool {
    let mut fields = status.fields.iter();
    fields.any(|field| field.starts_with("guards[0]"))
}

async fn watch(client: Client, kind: &'static WatchedKind, inbox: mpsc::Sender<LoopInput>) {
    let mut source = ObjectSource::new(&client, (kind.path)());
    // Some Tasks are also decoded whole, which their managedFields would slow down.
    if kind.plural == "pods" {
        source = source.for_list_decoder();
    } else if kind.plural == "runhistories" {
        // The chunks of a history would make the cache grow with the indexes.
        source = source.with_labels(RunHistory::HEAD_LABEL);
    }
    let mut watcher = ListWatcher::new(source, Backoff::exponential(100, 5_000));
    let mut parts = SharedPodParts::default();
    let mut list = None;
    let mut forwarded = 0;
    loop {
        // The watcher has logged a failure, and the next call retries.
        let Ok(update) = watcher.next().await else {
            continue;
        };
        match &update {
            ListWatchUpdate::Reset => list = ListedObjectDecoder::of(kind.plural),
            ListWatchUpdate::Synced(_) => list = None,
            ListWatchUpdate::Item(_) | ListWatchUpdate::Deleted(_) => {}
        }
        // An object that fails is skipped, so that it does not stop the others.
        let Ok(update) = update.try_map(|json| decode(kind, &json, list.as_mut(), &mut parts))
        else {
            continue;
        };
        let input = LoopInput::Watch(kind.plural, update);
        if unconstrained(inbox.send(input)).await.is_err() {
            return;
        }
        forwarded = (forwarded + 1) % UPDATES_PER_YIELD;
        if forwarded == 0 {
            yield_now().await;
        }
    }
}

fn decode(
    kind: &WatchedKind,
    json: &[u8],
    list: Option<&mut ListedObjectDecoder>,
    parts: &mut SharedPodParts,
) -> serde_json::Result<CachedObject> {
    let log = |error: &_| tracing::error!(kind.plural, %error, "cannot decode an object");
    utf8(json)
        .and_then(|json| match list {
            Some(list) => list.decode(json, parts),
            None => (kind.decode)(json, parts),
        })
        .inspect_err(log)
}

async fn submit(
    client: Client,
    path: Cow<'static, str>,
    id: u64,
    transaction: Transaction,
    inbox: mpsc::Sender<LoopInput>,
) {
    let backoff = Backoff::exponential(20, 1_000);
    let outcome =
        match stoa_client::submit_as::<WrittenObjects>(&client, &path, transaction, backoff, |_| {
            true
        })
        .await
        {
            TransactionOutcome::Applied(result) => Ok(result.into_vec()),
            TransactionOutcome::Rejected(status) => Err(status),
            TransactionOutcome::Unknown(_) => {
                unreachable!("the transaction is retried without a limit")
            }
        };
    // If the channel is closed, the loop has ended.
    inbox.send(LoopInput::Response(id, outcome)).await.ok();
}

async fn sleep_until(at: Option<Timestamp>) {
    let delay = at.map(|at| Duration::try_from(at.duration_since(now())));
    match delay.unwrap_or(Ok(STEP_INTERVAL_MAX)) {
        Ok(delay) => tokio::time::sleep(delay.min(STEP_INTERVAL_MAX)).await,
        Err(_overdue) => yield_now().await,
    }
}

#[expect(clippy::disallowed_methods, reason = "the edge is where time is read")]
pub(crate) fn now() -> Timestamp {
    Timestamp::now()
}

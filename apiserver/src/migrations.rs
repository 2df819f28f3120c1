//! Raises the cluster's data version, and runs the steps of `stoa_registry::migrations`.
//!
//! Every server announces its version. A new leader migrates as far as the servers allow before its
//! controllers start, and does the rest once the last server has been upgraded.

pub(crate) mod directory;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use stoa_log_throttle::LogThrottle;
use stoa_manifests::data_version::DataVersion;
use stoa_objects::status::StatusError;
use stoa_registry::data_version::{self, VersionRecord, stored_version};
use stoa_registry::migrations::{Step, steps_up_to};
use stoa_registry::read::ReadRevision;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteContext;
use tokio::time::Instant;

use crate::ambient;
use crate::bootstrap::network::write_if_changed;
use crate::engine::ApiEngine;
use crate::engine::write::WriteRequest;

/// Objects in one transaction. Few, because a client's write to any of them makes it conflict.
const BATCH_MAX: usize = 16;

/// How often a server tries again while the cluster is below its version.
const INTERVAL: Duration = Duration::from_millis(200);

/// Announces this server's version, unless the cluster has it already.
pub(crate) async fn announce(engine: ApiEngine) {
    while announce_once(&engine).await.is_err() {
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn announce_once(engine: &ApiEngine) -> Result<(), StatusError> {
    // A server that has just joined has not received the cluster's version yet.
    let view = engine.view(ReadRevision::Latest).await?;
    if view.revision() == 0 {
        // The first leader gives a new cluster the current version.
        return Ok(());
    }
    drop(view);

    let id = engine.store().status().id;
    write(engine, |staged| data_version::announce(staged, id)).await
}

/// Migrates as far as all servers allow, and returns the cluster's version. It calls `on_progress`
/// after each transaction.
///
/// # Errors
/// The store cannot commit.
pub(crate) async fn migrate(
    engine: &ApiEngine,
    on_progress: &(dyn Fn() + Sync),
) -> Result<DataVersion, StatusError> {
    let before = stored_version(&engine.view(ReadRevision::Latest).await?);
    let own_id = engine.store().status().id;
    let mut others = engine.store().member_ids();
    others.retain(|id| *id != own_id);
    write(engine, |staged| data_version::raise(staged, &others)).await?;

    let record = VersionRecord::stored(&engine.view(ReadRevision::Latest).await?);
    if record.version > before {
        tracing::info!(version = %record.version, "the cluster's data version has risen");
    }
    for (number, step) in steps_up_to(record.version).skip(record.finished_step) {
        tracing::info!(step = number, name = step.name, "migration started");
        let keys = (step.keys)(&engine.view(ReadRevision::Latest).await?);
        for batch in keys.chunks(BATCH_MAX) {
            migrate_batch(engine, step, batch).await?;
            on_progress();
            // Most batches change nothing, and thousands of them must not keep the thread.
            tokio::task::yield_now().await;
        }
        write(engine, |staged| data_version::finish_step(staged, number)).await?;
    }
    Ok(record.version)
}

/// Returns once the cluster has this server's version, and all steps have finished. Only the leader
/// needs to run it, but two instances at once do no harm.
pub(crate) async fn finish(engine: &ApiEngine) {
    let mut log = LogThrottle::new();
    loop {
        let outcome = migrate(engine, &|| {}).await;
        if outcome.as_ref().is_ok_and(|at| *at >= DataVersion::CURRENT) {
            return;
        }
        if log
            .observe(outcome.is_ok(), Instant::now().into_std())
            .is_some()
        {
            match outcome {
                Ok(version) => tracing::info!(
                    %version,
                    "the cluster keeps its data version until every server is upgraded or removed"
                ),
                Err(failure) => tracing::warn!(%failure, "a migration was interrupted"),
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// One object that cannot be migrated must not keep a leader from starting. It stays as it is, and
/// its owner can still correct or delete it.
async fn migrate_batch(
    engine: &ApiEngine,
    step: &Step,
    batch: &[Bytes],
) -> Result<(), StatusError> {
    if let Migrated::All = commit(engine, step, batch).await? {
        return Ok(());
    }
    for key in batch {
        if let Migrated::Refused(failure) = commit(engine, step, std::slice::from_ref(key)).await? {
            tracing::warn!(name = step.name, ?key, %failure, "an object cannot be migrated");
        }
    }
    Ok(())
}

/// The outcome of one transaction of a step.
enum Migrated {
    All,
    /// A retry would fail in the same way.
    Refused(StatusError),
}

/// Migrates the objects in one transaction.
async fn commit(engine: &ApiEngine, step: &Step, keys: &[Bytes]) -> Result<Migrated, StatusError> {
    let is_refused = AtomicBool::new(false);
    let plan = |staged: &mut StagedTxn, context: &mut WriteContext<'_>| {
        let planned = keys
            .iter()
            .try_for_each(|key| (step.migrate)(staged, context, key));
        is_refused.store(planned.is_err(), Ordering::Relaxed);
        // Without guards, a plan that changes nothing needs no entry in the log.
        if staged.writes().next().is_none() {
            *staged = StagedTxn::new(staged.view().clone());
        }
        planned.map(|()| Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    match engine.write(&request, &plan).await {
        Ok(_) => Ok(Migrated::All),
        // The server is busy or has no leader, or the outcome is unknown.
        Err(failure) if matches!(failure.code(), 429 | 503 | 504) => Err(failure),
        Err(failure) if failure.code() < 500 || is_refused.load(Ordering::Relaxed) => {
            Ok(Migrated::Refused(failure))
        }
        Err(failure) => Err(failure),
    }
}

async fn write(
    engine: &ApiEngine,
    change: impl Fn(&mut StagedTxn) + Send + Sync,
) -> Result<(), StatusError> {
    let plan = |staged: &mut StagedTxn| {
        change(staged);
        Ok(())
    };
    write_if_changed(engine, (ambient::now(), ambient::seed()), &plan).await
}

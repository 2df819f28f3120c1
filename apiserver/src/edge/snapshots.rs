//! Scheduled snapshots. Every server saves its own, so they depend on no particular leader. The
//! schedule follows from the files' names, so it survives restarts.

mod copy;
mod directory;
pub(crate) mod keys;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::ambient;
use crate::backup::SnapshotError;
use crate::backup::retention::SnapshotFile;
use crate::edge::context::ApiContext;
use directory::SnapshotDir;

/// A cluster's first snapshot is due after at most this time. It has little to save at its start.
const FIRST_DELAY: Duration = Duration::from_secs(300);

/// A failed snapshot or copy is repeated after at most this time.
const RETRY_BACKOFF: Duration = Duration::from_secs(60);

/// Lets a CA rotation pass through its automatic stages before the snapshot that follows it.
const CA_CHANGE_DELAY: Duration = Duration::from_secs(10);

/// A tenth of another thread's CPU share. With less, a busy server would never finish a snapshot.
const NICENESS: i32 = 10;

/// Keeps the backup key's file current, and follows the schedule. Runs until it is dropped.
pub(crate) async fn run(context: Arc<ApiContext>) {
    let state = &context.snapshots;
    let Some(schedule) = &state.schedule else {
        return keys::follow(&context).await;
    };
    let dir = SnapshotDir {
        schedule: schedule.clone(),
        server: state.server.clone(),
        cluster: context.store().cluster_id() as u32,
    };
    // The first snapshot reports an unusable directory.
    let found = dir.in_background(|dir, _| dir.newest()).await;
    let (saved, copied) = found.unwrap_or_default();
    state.saved.record_found(saved);
    state.copied.record_found(copied);
    let (newest, to_copy) = watch::channel(saved);
    tokio::join!(
        Box::pin(keys::follow(&context)),
        Box::pin(save_periodically(&context, &dir, newest)),
        Box::pin(copy::run(
            &dir,
            &state.saved,
            &state.copied,
            copied,
            to_copy
        )),
    );
}

async fn save_periodically(
    context: &ApiContext,
    dir: &SnapshotDir,
    newest: watch::Sender<Option<SnapshotFile>>,
) {
    let interval = dir.schedule.interval;
    let progress = &context.snapshots.saved;
    // Servers that start together should not all write at the same time.
    let jitter = f64::from(ambient::random_u32()) / f64::from(u32::MAX);
    let mut delay = match *newest.borrow() {
        Some(_) => interval.saturating_sub(progress.age()),
        None => interval.min(FIRST_DELAY).mul_f64(0.5 + jitter / 2.0),
    };
    let mut changes = context.cas.changes();
    let mut ca_version = context.cas.version();
    loop {
        // Agents that have moved to a new CA would not get into a cluster from an older snapshot.
        let ca_changed = async {
            while context.cas.version() == ca_version && changes.changed().await.is_ok() {}
            sleep(CA_CHANGE_DELAY).await;
        };
        tokio::time::timeout(delay, ca_changed).await.ok();
        ca_version = context.cas.version();
        let began = Instant::now();
        delay = match save(context, dir).await {
            Ok(file) => {
                let took = began.elapsed();
                tracing::info!(file = %dir.path(&file).display(), bytes = file.bytes, ?took, "saved a snapshot");
                progress.record_success(took);
                newest.send_replace(Some(file));
                interval.saturating_sub(took)
            }
            Err(error) => {
                tracing::warn!(
                    error = stoa_client::error_chain(&error),
                    "cannot save a snapshot"
                );
                progress.record_failure(stoa_client::error_chain(&error));
                interval.min(RETRY_BACKOFF)
            }
        };
    }
}

async fn save(context: &ApiContext, dir: &SnapshotDir) -> Result<SnapshotFile, SnapshotError> {
    // This is also a read barrier: a server that is cut off must not pass old state for new.
    let key = keys::ensure(context).await?;
    let taken = ambient::now();
    let backup = context.store().backup();
    let attachment = keys::attachment(context, &key)?;
    let is_clock_trusted = context.authenticator.is_clock_trusted();
    dir.in_background(move |dir, cancel| {
        dir.save(backup, attachment, (taken, is_clock_trusted), cancel)
    })
    .await
}

//! This server's copies of loaded images and of Uploads, as files `ARCHIVE/CHUNK`.
//!
//! They are too large for the store, which only lists them. Any server takes any chunk, and each copies
//! the chunks that it lacks from the others. `images.rs` and `uploads.rs` say which are wanted.

pub(crate) mod images;
pub(crate) mod uploads;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::task::spawn_blocking;

use super::chunk_files::{ArchiveFiles, WantedArchive};
use super::context::ApiContext;

const SYNC_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the chunks that this replica knows of.
type WantedFn = fn(&ApiContext) -> Vec<WantedArchive>;

/// Returns the chunk at this API path from the first other server that has it.
pub(crate) async fn from_peers(context: &ApiContext, path: &str) -> Option<Bytes> {
    let relay = &context.agents.relay;
    let path = format!("{path}&local=true");
    let peers = relay.peers();
    let mut pending: FuturesUnordered<_> = peers
        .iter()
        .map(|peer| relay.download(peer, &path))
        .collect();
    loop {
        if let Some(chunk) = pending.next().await? {
            return Some(chunk);
        }
    }
}

/// Keeps the files in line with the store until the server stops.
pub(crate) fn spawn_sync(context: &Arc<ApiContext>) {
    let directories: [(_, WantedFn); 2] = [
        (&context.image_files, images::wanted),
        (&context.upload_files, uploads::wanted),
    ];
    for (files, wanted) in directories {
        let files = Arc::clone(files);
        let context = Arc::clone(context);
        let shutdown = context.shutdown.clone();
        tokio::spawn(shutdown.run_until_cancelled_owned(async move {
            let mut has_failed = false;
            loop {
                tokio::time::sleep(SYNC_INTERVAL).await;
                let outcome = sync(&context, &files, wanted).await;
                if let Err(error) = &outcome
                    && !has_failed
                {
                    tracing::warn!(%error, "cannot copy {}", files.policy.what);
                }
                has_failed = outcome.is_err();
            }
        }));
    }
}

async fn sync(
    context: &Arc<ApiContext>,
    files: &Arc<ArchiveFiles>,
    wanted: WantedFn,
) -> io::Result<()> {
    let is_unused = !files.dir.exists() && wanted(context).is_empty();
    // A replica that lags would remove chunks that it does not know yet.
    if is_unused || context.store().barrier().await.is_err() {
        return Ok(());
    }
    let survey = {
        let context = Arc::clone(context);
        let files = Arc::clone(files);
        move || {
            let wanted = || wanted(&context);
            let present = files.list();
            files.sweep(&present, wanted);
            let mut archives = wanted();
            for archive in &mut archives {
                archive.chunks.retain(|chunk| !present.contains(chunk));
            }
            archives
        }
    };

    for WantedArchive { chunks, source } in spawn_blocking(survey).await? {
        let Some(source) = source else { continue };
        // Several archives may share a chunk.
        for chunk in chunks.iter().filter(|chunk| !files.path(chunk).exists()) {
            let path = format!("{source}{}", chunk.name);
            let Some(bytes) = from_peers(context, &path).await else {
                break;
            };
            files.write(chunk, bytes).await?;
        }
    }
    Ok(())
}

//! Fills the routing table from the servers, and keeps a copy of it on disk.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::{Backoff, ListWatchUpdate, ObjectWatcher, error_chain};
use futures::future::BoxFuture;
use kube::Resource;
use log_throttle::LogThrottle;
use manifests::codec;
use manifests::kinds::Agent;
use serde::de::DeserializeOwned;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, warn};

use super::ambient::now;
use super::handle::ServicesHandle;
use crate::table::RoutingSnapshot;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The backoff of a watch. Routes are stale while it lasts, so its maximum is short.
const BACKOFF: Backoff = Backoff::exponential(50, 2_000);

/// Failures in a row before a watch logs a warning. A change of leader causes fewer.
const FAILURES_QUIET: u32 = 10;

/// How long the copy on disk waits after a change, for the changes that follow it.
const SAVE_DELAY: Duration = Duration::from_secs(1);

/// The pause after writing the copy, whose cost grows with the cluster.
const SAVE_PAUSE: Duration = Duration::from_secs(15);

/// Keeps the table up to date until the future is dropped.
///
/// With a `state_file`, DNS and the proxy of a restarted agent use the last saved table until they
/// reach a server.
pub fn watch_services(
    handle: ServicesHandle,
    client: kube::Client,
    state_file: Option<PathBuf>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Some(path) = &state_file {
            restore(&handle, path).await;
        }
        let services = follow(&client, |update| {
            handle.update(|table| table.apply_service(update));
        });
        let own = format!("metadata.name={}", handle.table().node());
        let own = ObjectWatcher::<Agent>::selected(&client, None, &own, BACKOFF);
        let zone = follow_watcher(own, |update| {
            if let ListWatchUpdate::Item(agent) = update {
                let zone = agent.placement_attributes().remove(ZONE_LABEL);
                handle.update(|table| table.set_zone(zone));
            }
        });
        let slices = follow(&client, |update| {
            handle.update(|table| table.apply_slice(update));
        });
        let saving = async {
            if let Some(path) = &state_file {
                keep_saved(&handle, path).await;
            }
        };
        tokio::join!(Box::pin(services), Box::pin(slices), Box::pin(zone), saving);
    })
}

/// Lists and watches all objects of a kind, and never returns.
pub(super) async fn follow<K>(client: &kube::Client, apply: impl FnMut(&ListWatchUpdate<K>))
where
    K: Resource<DynamicType = ()> + DeserializeOwned,
{
    follow_watcher(ObjectWatcher::all(client, BACKOFF), apply).await;
}

async fn follow_watcher<K>(
    mut watcher: ObjectWatcher<K>,
    mut apply: impl FnMut(&ListWatchUpdate<K>),
) where
    K: Resource<DynamicType = ()> + DeserializeOwned,
{
    let mut throttle = LogThrottle::new();
    loop {
        match watcher.next().await {
            Ok(update) => {
                throttle.clear(now());
                apply(&update);
            }
            Err(error) => {
                if watcher.failures() >= FAILURES_QUIET && throttle.observe((), now()).is_some() {
                    let (kind, error) = (K::kind(&()), error_chain(&error));
                    warn!(%kind, error, "cannot watch; traffic follows the last known routes");
                }
            }
        }
    }
}

pub(super) async fn restore(handle: &ServicesHandle, path: &Path) {
    let path = path.to_owned();
    let read =
        move || -> io::Result<RoutingSnapshot> { Ok(codec::from_slice(&std::fs::read(path)?)?) };
    match spawn_blocking(read)
        .await
        .map_err(io::Error::other)
        .flatten()
    {
        Ok(snapshot) => handle.update(|table| table.restore(snapshot)),
        Err(error) => debug!(%error, "starting without saved Services"),
    }
}

async fn keep_saved(handle: &ServicesHandle, path: &Path) {
    let (mut updates, mut throttle) = (handle.updates(), LogThrottle::new());
    handle.synced().await;
    loop {
        sleep(SAVE_DELAY).await;
        updates.mark_unchanged();
        if let Err(error) = save(handle, path).await
            && throttle.observe((), now()).is_some()
        {
            warn!(%error, path = %path.display(), "cannot save the Services");
        }
        sleep(SAVE_PAUSE).await;
        let _sender_lives = updates.changed().await;
    }
}

/// The file is not synced: one that a crash has damaged fails to parse and is ignored.
pub(super) async fn save(handle: &ServicesHandle, path: &Path) -> io::Result<()> {
    let (snapshot, path) = (handle.table().snapshot(), path.to_owned());
    let write = move || {
        let temporary = path.with_extension("new");
        std::fs::write(&temporary, serde_json::to_vec(&snapshot)?)?;
        std::fs::rename(temporary, path)
    };
    spawn_blocking(write).await?
}

#[cfg(test)]
mod tests;

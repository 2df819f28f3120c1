//! Fills the routing table from the servers, and keeps a copy of it on disk.

use std::path::PathBuf;

use futures::future::BoxFuture;
use kube::Resource;
use serde::de::DeserializeOwned;
use stoa_client::{Backoff, ListWatchUpdate, ObjectWatcher, error_chain};
use stoa_log_throttle::LogThrottle;
use stoa_manifests::kinds::Agent;
use tracing::warn;

use super::ambient::now;
use super::handle::ServicesHandle;
use super::saved_file::SavedFile;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// The backoff of a watch. Routes are stale while it lasts, so its maximum is short.
const BACKOFF: Backoff = Backoff::exponential(50, 2_000);

/// Failures in a row before a watch logs a warning. A change of leader causes fewer.
const FAILURES_QUIET: u32 = 10;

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
        let file = state_file.map(|path| SavedFile {
            path,
            is_sensitive: false,
        });
        if let Some(file) = &file {
            restore(&handle, file).await;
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
            if let Some(file) = &file {
                let content = || handle.table().snapshot();
                file.keep_saved(&handle, handle.updates(), content).await;
            }
        };
        tokio::join!(
            Box::pin(services),
            Box::pin(slices),
            Box::pin(zone),
            Box::pin(saving)
        );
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
                    let kind = K::kind(&());
                    let error = error_chain(&error);
                    warn!(%kind, error, "cannot watch; traffic follows the last known routes");
                }
            }
        }
    }
}

async fn restore(handle: &ServicesHandle, file: &SavedFile) {
    if let Some(snapshot) = file.load().await {
        handle.update(|table| table.restore(snapshot));
    }
}

#[cfg(test)]
mod tests;

//! In-memory copies of watched objects, for the cluster network and for policies.

use client::{Backoff, ListWatchUpdate, ObjectWatcher, Reflector};
use kube::Resource;
use serde::de::DeserializeOwned;
use tokio::sync::watch;

/// Maximum backoff between attempts to list or watch. A new leader is elected within two seconds.
const BACKOFF_MAX_MS: u64 = 2_000;

/// The mirror of a kind, by namespace and name.
pub(super) type KindMirror<T> = watch::Sender<Reflector<T>>;

/// Keeps the mirror of a kind up to date, forever.
pub(super) async fn follow<T>(client: &kube::Client, mirror: &KindMirror<T>)
where
    T: Resource<DynamicType = ()> + Clone + PartialEq + DeserializeOwned,
{
    let mut watcher = ObjectWatcher::<T>::all(client, Backoff::exponential(100, BACKOFF_MAX_MS));
    loop {
        let update = match watcher.next().await {
            Ok(update) => update,
            Err(error) if is_unknown_kind(error.code()) && !mirror.borrow().is_synced() => {
                ListWatchUpdate::Synced(String::new())
            }
            // The heartbeat loop logs unreachable servers.
            Err(_) => continue,
        };
        mirror.send_if_modified(|mirror| {
            let changes = mirror.apply(&update, |object| Some(object.clone()));
            !changes.is_empty() || matches!(update, ListWatchUpdate::Synced(_))
        });
    }
}

/// Returns true for the status with which servers of an earlier release refuse a newer kind.
pub(super) const fn is_unknown_kind(code: Option<u16>) -> bool {
    matches!(code, Some(403 | 404))
}

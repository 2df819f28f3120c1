//! The watches of the further kinds that a scheduler has asked for.

use futures::stream::{self, BoxStream, StreamExt};
use kube::Client;
use kube::core::DynamicObject;
use stoa_client::{ApiRequestError, ListWatchUpdate, ObjectSource, ObjectWatcher};

use super::BACKOFF;
use crate::watched::WatchedKind;

type WatchResult = Result<ListWatchUpdate<DynamicObject>, ApiRequestError>;

/// Returns the updates of all these kinds. The objects are not typed yet, so that an invalid one does not
/// fail its list.
pub(super) fn watch_all(
    client: &Client,
    namespace: &str,
    kinds: &[WatchedKind],
) -> BoxStream<'static, (WatchedKind, WatchResult)> {
    let mut all = stream::SelectAll::new();
    for &kind in kinds {
        let source = ObjectSource::new(client, (kind.url_path)(namespace));
        let watcher = ObjectWatcher::<DynamicObject>::new(source, BACKOFF);
        let updates = stream::unfold(watcher, move |mut watcher| async move {
            let update = watcher.next().await;
            Some(((kind, update), watcher))
        });
        all.push(updates.boxed());
    }
    all.boxed()
}

//! How a session follows the further kinds that its scheduler watches.

use kube::core::DynamicObject;
use stoa_client::ListWatchUpdate;

use super::DriverSession;
use crate::watched::WatchedKind;
use crate::{FrameworkScheduler, WatchableObject};

impl DriverSession {
    /// Starts no round before the kind has been listed.
    pub(crate) fn await_list(&mut self, kind: WatchedKind) {
        self.cache.watched.add_kind(kind);
    }

    pub(crate) fn on_watched(
        &mut self,
        kind: WatchedKind,
        update: &ListWatchUpdate<DynamicObject>,
        scheduler: &mut dyn FrameworkScheduler,
    ) {
        if let Some(warning) = self.cache.watched.apply(kind, update) {
            scheduler.on_warning(&warning);
        }
    }

    pub(crate) fn insert_watched<K: WatchableObject>(&mut self, object: K) {
        self.cache.watched.insert(object);
    }
}

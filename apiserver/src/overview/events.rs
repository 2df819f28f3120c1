//! The events that were written last. They are found by their keys' revisions, so only those that
//! are shown are decoded.

use std::collections::BTreeMap;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Event;
use serde::Serialize;
use stoa_objects::object;
use stoa_store::{Revision, StoreView};

use crate::object_index::ChangedKeys;

const EVENTS_MAX: usize = 30;

const MESSAGE_CHARS_MAX: usize = 1_024;

/// The keys of the latest events below a prefix.
#[derive(Clone, Debug)]
pub(crate) struct LatestEvents {
    prefix: Bytes,
    keys: BTreeMap<Revision, Bytes>,
}

/// An event, as the overview shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct RecentEvent {
    time: String,
    r#type: String,
    reason: String,
    message: String,
    count: i32,
    object: RecentEventObject,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
struct RecentEventObject {
    api_version: String,
    kind: String,
    namespace: String,
    name: String,
}

impl LatestEvents {
    pub(crate) fn new(prefix: Bytes) -> Self {
        let keys = BTreeMap::new();
        Self { prefix, keys }
    }

    /// Applies the changes, and returns the events, the latest first.
    pub(crate) fn update(&mut self, changed: ChangedKeys, view: &StoreView) -> Vec<RecentEvent> {
        let shown = std::mem::take(&mut self.keys);
        let is_whole = shown.values().all(|key| view.revision_of(key).is_some());
        match changed {
            ChangedKeys::Listed(changed) if is_whole => {
                let all = changed
                    .into_iter()
                    .map(|(key, _)| key)
                    .chain(shown.into_values());
                self.keep_latest(all.filter_map(|key| view.revision_of(&key).map(|at| (key, at))));
            }
            ChangedKeys::Listed(_) | ChangedKeys::Unknown => {
                self.keep_latest(view.keys(&self.prefix.clone()));
            }
        }
        // As in `scope.rs`: a fault of the hub must not disclose another namespace.
        self.keys.retain(|_, key| key.starts_with(&self.prefix));
        let items = self.keys.values().rev().filter_map(|key| view.get(key));
        let events = items.filter_map(|item| object::decode_as(&item.value));
        events.map(RecentEvent::new).collect()
    }

    fn keep_latest(&mut self, all: impl Iterator<Item = (Bytes, Revision)>) {
        let mut dropped = 0;
        for (key, revision) in all {
            if revision < dropped {
                continue;
            }
            self.keys.insert(revision, key);
            if self.keys.len() > EVENTS_MAX {
                dropped = self.keys.pop_first().map_or(0, |(revision, _)| revision);
            }
        }
    }
}

impl RecentEvent {
    fn new(event: Event) -> Self {
        let series = event.series.unwrap_or_default();
        let object = event.involved_object;
        let times = [
            series.last_observed_time.map(|time| time.0),
            event.last_timestamp.map(|time| time.0),
            event.event_time.map(|time| time.0),
            event.metadata.creation_timestamp.map(|time| time.0),
        ];
        Self {
            time: times
                .into_iter()
                .flatten()
                .next()
                .unwrap_or_default()
                .to_string(),
            r#type: event.type_.unwrap_or_default(),
            reason: event.reason.unwrap_or_default(),
            message: event
                .message
                .unwrap_or_default()
                .chars()
                .take(MESSAGE_CHARS_MAX)
                .collect(),
            count: series.count.or(event.count).unwrap_or(1),
            object: RecentEventObject {
                api_version: object.api_version.unwrap_or_default(),
                kind: object.kind.unwrap_or_default(),
                namespace: object.namespace.unwrap_or_default(),
                name: object.name.unwrap_or_default(),
            },
        }
    }
}

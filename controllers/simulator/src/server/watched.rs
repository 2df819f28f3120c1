//! `WatchedObjects`: the latest objects of a server, and one watch stream for each kind that the
//! controllers watch.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;
use stoa_client::ListWatchUpdate;
use stoa_controllers::effect::WriteRejection;
use stoa_controllers::event::Event;
use stoa_controllers::model::ObjectKey;
use stoa_controllers::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};

use super::invalid;

/// Objects by resource name and key, and their undelivered watch events.
#[derive(Debug)]
pub struct WatchedObjects {
    /// The resourceVersion of a list.
    pub revision: u64,
    objects: BTreeMap<String, BTreeMap<ObjectKey, Value>>,
    streams: BTreeMap<String, VecDeque<Event>>,
    /// Every change with its resource, if external schedulers watch too.
    changes: Option<Vec<(String, ListWatchUpdate<Value>)>>,
}

/// What undoes one change.
#[derive(Debug)]
pub struct ObjectUndo {
    resource: String,
    key: ObjectKey,
    before: Option<Value>,
}

/// Returns the resource names of the kinds that the controllers watch.
pub fn resources() -> impl Iterator<Item = &'static str> {
    RESOURCE_TYPES.iter().map(|it| it.plural.as_str())
}

/// Has an empty initial list queued for each kind.
impl Default for WatchedObjects {
    fn default() -> Self {
        let mut empty = Self {
            revision: 0,
            objects: BTreeMap::new(),
            streams: BTreeMap::new(),
            changes: None,
        };
        resources().for_each(|resource| empty.relist(resource));
        empty
    }
}

impl WatchedObjects {
    /// Returns an object by resource name and key.
    #[must_use]
    pub fn get(&self, resource: &str, key: &ObjectKey) -> Option<&Value> {
        self.objects.get(resource)?.get(key)
    }

    /// Returns all objects of a resource, ordered by key.
    pub fn all(&self, resource: &str) -> impl Iterator<Item = &Value> {
        let objects = self.objects.get(resource);
        objects.into_iter().flat_map(BTreeMap::values)
    }

    /// Keeps all further changes for [`Self::take_changes`].
    pub fn record_changes(&mut self) {
        self.changes.get_or_insert_default();
    }

    /// Returns the changes since the last call, each with its resource.
    pub fn take_changes(&mut self) -> Vec<(String, ListWatchUpdate<Value>)> {
        let changes = self.changes.as_mut();
        changes.map(std::mem::take).unwrap_or_default()
    }

    /// Pops the next watch event for a resource.
    pub fn deliver(&mut self, resource: &str) -> Option<Event> {
        self.streams.get_mut(resource)?.pop_front()
    }

    /// Simulates a lost watch: replaces the undelivered events with a fresh list.
    pub fn relist(&mut self, resource: &str) {
        let items = self.all(resource).map(Box::new).map(ListWatchEvent::Item);
        let list = std::iter::once(ListWatchEvent::Reset).chain(items);
        let list = list.chain([ListWatchEvent::Synced(self.revision)]);
        // Stored objects were validated on write, so none is dropped here.
        let events = list.filter_map(|seen| WatchedEvent::read(resource, seen)?.ok());
        let stream = events.map(Event::Watched).collect();
        self.streams.insert(resource.to_owned(), stream);
    }

    /// Stores or removes an object, and queues its watch event.
    ///
    /// # Errors
    /// Fails without a change if the object is not valid for its kind.
    pub fn record(
        &mut self,
        resource: &str,
        key: &ObjectKey,
        object: Value,
        is_removal: bool,
    ) -> Result<ObjectUndo, WriteRejection> {
        let seen = if is_removal {
            ListWatchEvent::Deleted(Box::new(&object))
        } else {
            ListWatchEvent::Item(Box::new(&object))
        };
        if let Some((event, stream)) =
            WatchedEvent::read(resource, seen).zip(self.streams.get_mut(resource))
        {
            stream.push_back(Event::Watched(event.map_err(invalid)?));
        }
        if let Some(changes) = &mut self.changes {
            let update = if is_removal {
                ListWatchUpdate::Deleted
            } else {
                ListWatchUpdate::Item
            };
            changes.push((resource.to_owned(), update(object.clone())));
        }
        Ok(ObjectUndo {
            resource: resource.to_owned(),
            key: key.clone(),
            before: self.set(resource, key, (!is_removal).then_some(object)),
        })
    }

    /// Takes back the latest change and its watch event.
    pub(super) fn undo(&mut self, change: ObjectUndo) {
        if let Some(stream) = self.streams.get_mut(&change.resource) {
            stream.pop_back();
        }
        self.changes.as_mut().and_then(Vec::pop);
        self.set(&change.resource, &change.key, change.before);
    }

    fn set(&mut self, resource: &str, key: &ObjectKey, object: Option<Value>) -> Option<Value> {
        let objects = self.objects.entry(resource.to_owned()).or_default();
        match object {
            Some(object) => objects.insert(key.clone(), object),
            None => objects.remove(key),
        }
    }
}

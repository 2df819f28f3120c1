//! Tracks the kinds that are not in the object cache, and the metadata of their objects.

use std::sync::Arc;

use kube::core::PartialObjectMeta;

use super::GarbageCollector;
use crate::model::{ObjectRef, PartialObject, ResourceType};
use crate::object_cache::{ListWatchEvent, RESOURCE_TYPES};

impl GarbageCollector {
    /// Applies a discovery result. Objects of a removed kind count as deleted.
    pub(super) fn set_resource_types(&mut self, resource_types: Vec<Arc<ResourceType>>) {
        let known: Vec<Arc<ResourceType>> = self.partial_objects.keys().cloned().collect();
        for resource_type in known
            .into_iter()
            .filter(|resource_type| !resource_types.contains(resource_type))
        {
            let partials = self
                .partial_objects
                .remove(&resource_type)
                .unwrap_or_default();
            for partial in partials.iter() {
                self.update_graph(
                    || object_ref(&resource_type, partial),
                    Some(&partial.meta),
                    None,
                );
            }
            self.live_owners.retain(|_, of| *of != resource_type);
        }
        self.resource_types = resource_types;
        self.mark_all();
    }

    /// Applies a metadata watch event for an uncached kind.
    pub(super) fn apply_metadata_event(
        &mut self,
        resource_type: &Arc<ResourceType>,
        seen: &ListWatchEvent<PartialObjectMeta>,
    ) {
        let objects = self
            .partial_objects
            .entry(Arc::clone(resource_type))
            .or_default();
        match seen {
            ListWatchEvent::Reset => objects.start_list(),
            ListWatchEvent::Item(item) => {
                let partial = PartialObject::from_metadata(&item.metadata);
                let known = if partial.is_gc_relevant() {
                    let Some(delta) = objects.upsert(partial.clone()) else {
                        return;
                    };
                    delta.old
                } else if let Some(delta) = objects.remove(&partial.key) {
                    delta.old
                } else {
                    return;
                };
                let old = known.as_deref().map(|old| &old.meta);
                self.update_graph(
                    || object_ref(resource_type, &partial),
                    old,
                    Some(&partial.meta),
                );
            }
            ListWatchEvent::Deleted(item) => {
                let partial = PartialObject::from_metadata(&item.metadata);
                let known = objects.remove(&partial.key).and_then(|delta| delta.old);
                self.on_deleted(&partial.meta.uid);
                if let Some(old) = known {
                    self.update_graph(
                        || object_ref(resource_type, &partial),
                        Some(&old.meta),
                        None,
                    );
                }
            }
            ListWatchEvent::Synced(version) => {
                let gone = objects.finish_list(*version);
                for old in gone.into_iter().filter_map(|delta| delta.old) {
                    self.update_graph(|| object_ref(resource_type, &old), Some(&old.meta), None);
                }
                // Deletions may have been missed between two watches.
                let confirmed = self.live_owners.len();
                self.live_owners.retain(|_, of| of != resource_type);
                // A new leader lists dozens of kinds, and only the last one completes the graph.
                if self.live_owners.len() < confirmed || self.is_synced() {
                    self.mark_all();
                }
            }
        }
    }

    /// Whether all kinds have been listed, so that every possible dependent is known.
    pub(super) fn is_synced(&self) -> bool {
        !self.resource_types.is_empty() && self.unlisted_type().is_none()
    }

    /// Returns a kind that has not been listed yet.
    pub(super) fn unlisted_type(&self) -> Option<&Arc<ResourceType>> {
        let known = |resource_type: &Arc<ResourceType>| {
            self.partial_objects
                .get(resource_type)
                .is_some_and(|partials| partials.is_synced())
        };
        let mut resource_types = self.resource_types.iter();
        resource_types
            .find(|resource_type| !RESOURCE_TYPES.contains(resource_type) && !known(resource_type))
    }

    fn mark_all(&mut self) {
        let dependents = self.dependents.values().flatten().cloned();
        for object in std::mem::take(&mut self.deferred)
            .into_iter()
            .chain(dependents)
        {
            self.work_queue.mark(object);
        }
    }
}

fn object_ref(resource_type: &Arc<ResourceType>, partial: &PartialObject) -> ObjectRef {
    ObjectRef {
        resource_type: Arc::clone(resource_type),
        key: partial.key.clone(),
    }
}

//! Tracks the kinds that are not in the object cache, and the metadata of their objects.

use std::sync::Arc;

use kube::core::PartialObjectMeta;

use super::GarbageCollector;
use crate::model::{ObjectRef, PartialObject, ResourceType};
use crate::object_cache::{ListWatchEvent, RESOURCE_TYPES};

impl GarbageCollector {
    /// Applies a discovery result. Objects of a removed kind count as deleted.
    pub(super) fn set_resource_types(&mut self, resource_types: Vec<Arc<ResourceType>>) {
        let went: Vec<Arc<ResourceType>> = self.partial_objects.keys().cloned().collect();
        for resource_type in went
            .into_iter()
            .filter(|resource_type| !resource_types.contains(resource_type))
        {
            let heads = self
                .partial_objects
                .remove(&resource_type)
                .unwrap_or_default();
            for head in heads.iter() {
                self.note(|| object_ref(&resource_type, head), Some(&head.meta), None);
            }
            self.alive.retain(|_, of| *of != resource_type);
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
            ListWatchEvent::Reset => objects.reset(),
            ListWatchEvent::Item(item) => {
                let head = PartialObject::of(&item.metadata);
                let known = if head.matters() {
                    let Some(delta) = objects.put(head.clone()) else {
                        return;
                    };
                    delta.old
                } else if let Some(delta) = objects.remove(&head.key) {
                    delta.old
                } else {
                    return;
                };
                let old = known.as_deref().map(|old| &old.meta);
                self.note(|| object_ref(resource_type, &head), old, Some(&head.meta));
            }
            ListWatchEvent::Gone(item) => {
                let head = PartialObject::of(&item.metadata);
                let known = objects.remove(&head.key).and_then(|delta| delta.old);
                self.departed(&head.meta.uid);
                if let Some(old) = known {
                    self.note(|| object_ref(resource_type, &head), Some(&old.meta), None);
                }
            }
            ListWatchEvent::Synced(version) => {
                let gone = objects.sync(*version);
                for old in gone.into_iter().filter_map(|delta| delta.old) {
                    self.note(|| object_ref(resource_type, &old), Some(&old.meta), None);
                }
                // Deletions may have been missed between two watches.
                self.alive.retain(|_, of| of != resource_type);
                self.mark_all();
            }
        }
    }

    /// Whether all kinds have been listed, so that every possible dependent is known.
    pub(super) fn is_synced(&self) -> bool {
        !self.resource_types.is_empty() && self.unlisted().is_none()
    }

    /// Returns a kind that has not been listed yet.
    pub(super) fn unlisted(&self) -> Option<&Arc<ResourceType>> {
        let known = |resource_type: &Arc<ResourceType>| {
            self.partial_objects
                .get(resource_type)
                .is_some_and(|heads| heads.synced())
        };
        let mut resource_types = self.resource_types.iter();
        resource_types
            .find(|resource_type| !RESOURCE_TYPES.contains(resource_type) && !known(resource_type))
    }

    fn mark_all(&mut self) {
        let dependents = self.dependents.values().flatten().cloned();
        for object in std::mem::take(&mut self.held).into_iter().chain(dependents) {
            self.agenda.mark(object);
        }
    }
}

fn object_ref(resource_type: &Arc<ResourceType>, head: &PartialObject) -> ObjectRef {
    ObjectRef {
        resource_type: Arc::clone(resource_type),
        key: head.key.clone(),
    }
}

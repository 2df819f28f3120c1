//! Records in a task's shape whether a Service selects it, which keeps it off borrowed agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Service;
use stoa_manifests::selector::selector_of;

use super::{CacheChange, ObjectCache};
use crate::model::{CachedTask, ObjectKey, RawObject, TaskShape};

impl ObjectCache {
    /// Completes the tasks among these changes, and adds a change for each task that they affect.
    pub(super) fn mark_service_backends(&mut self, changes: &mut Vec<CacheChange>) {
        for change in changes.iter() {
            if let CacheChange::Service(delta) = change {
                let key = &delta.latest().key;
                let labels = delta.new.as_deref().and_then(selector);
                let wanted = labels.map(|labels| selector_of(Some(labels)));
                let index = &mut self.index.service_selectors;
                index.set(key, &key.namespace, wanted);
            }
        }
        if !self.borrows_agents() {
            return;
        }
        let mut affected = BTreeSet::new();
        for change in changes.iter_mut() {
            if let CacheChange::Task(delta) = change
                && let Some(marked) = delta.new.as_ref().and_then(|task| self.marked(task))
            {
                delta.new = self
                    .tasks
                    .replace_derived(marked)
                    .and_then(|delta| delta.new);
            }
            if let CacheChange::Service(delta) = change {
                for service in delta.versions() {
                    affected.extend(self.candidates_of(service));
                }
            }
            if let CacheChange::AgentGroup(delta) = change
                && delta
                    .old
                    .as_ref()
                    .is_none_or(|old| !old.object.spec.borrowed)
                && delta.latest().object.spec.borrowed
            {
                affected.extend(self.tasks.iter().map(|task| task.key.clone()));
            }
        }
        for key in affected {
            let task = self.tasks.get(&key).map(Arc::clone);
            let marked = task.and_then(|task| self.marked(&task));
            let delta = marked.and_then(|task| self.tasks.replace_derived(task));
            changes.extend(delta.map(CacheChange::Task));
        }
    }

    pub(super) fn borrows_agents(&self) -> bool {
        self.agent_groups
            .iter()
            .any(|group| group.object.spec.borrowed)
    }

    /// Returns the tasks that have the first label of the Service's selector.
    fn candidates_of(&self, service: &RawObject<Service>) -> Vec<ObjectKey> {
        let Some((key, value)) = selector(service).and_then(BTreeMap::first_key_value) else {
            return Vec::new();
        };
        let tasks = self.tasks.with_label(&service.key.namespace, key, value);
        tasks.map(|task| task.key.clone()).collect()
    }

    /// Returns the task with a corrected shape, or `None` if its shape is correct.
    pub(super) fn marked(&mut self, task: &CachedTask) -> Option<CachedTask> {
        let index = &self.index.service_selectors;
        let services = index.selecting(&task.key.namespace, &task.labels);
        let is_selected = !services.is_empty();
        let rules = task.shape.rules.as_ref();
        if is_selected == rules.is_some_and(|rules| rules.is_behind_service) {
            return None;
        }
        let mut shape = TaskShape::clone(&task.shape);
        shape.rules.get_or_insert_default().is_behind_service = is_selected;
        Some(CachedTask {
            shape: self.shapes.intern(&shape),
            ..task.clone()
        })
    }
}

fn selector(service: &RawObject<Service>) -> Option<&BTreeMap<String, String>> {
    let spec = service.object.spec.as_ref()?;
    let is_alias = spec.type_.as_deref() == Some("ExternalName");
    spec.selector
        .as_ref()
        .filter(|labels| !is_alias && !labels.is_empty())
}

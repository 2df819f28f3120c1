//! Lets a new anti-affinity selector apply to the tasks that were pending before it.

use super::{CacheChange, ObjectCache};
use crate::model::{CachedTask, TaskShape};

impl ObjectCache {
    /// Adds a change for each pending task whose shape lacks a label that some selector now uses.
    pub(super) fn update_shape_labels(&mut self, changes: &mut Vec<CacheChange>) {
        if !self.is_complete() || !self.shapes.take_new_selectors() {
            return;
        }
        for task in Vec::from_iter(self.tasks.iter().filter(|task| task.is_pending()).cloned()) {
            let mut shape = TaskShape::clone(&task.shape);
            self.shapes
                .attach_labels(&mut shape, &task.key.namespace, &task.labels);
            if shape.rules != task.shape.rules {
                let mut updated = CachedTask::clone(&task);
                updated.shape = self.shapes.intern(&shape);
                changes.extend(self.tasks.replace_derived(updated).map(CacheChange::Task));
            }
        }
    }
}

//! Placeholders: tasks that are not objects, and stand for what an external framework or a
//! reservation waits for (`demand.rs`). A reservation also has a placeholder framework.

use std::sync::Arc;

use foldhash::HashMap;

use super::ObjectCache;
use crate::model::{CachedFramework, CachedTask, ObjectKey};

/// The placeholders, by key.
#[derive(Debug, Default)]
pub(crate) struct Placeholders {
    pub tasks: HashMap<ObjectKey, Arc<CachedTask>>,
    pub frameworks: HashMap<ObjectKey, Arc<CachedFramework>>,
}

impl ObjectCache {
    /// Returns the task or placeholder with a key from the scheduling queue.
    #[must_use]
    pub(crate) fn queued_task(&self, key: &ObjectKey) -> Option<&Arc<CachedTask>> {
        let placeholder = || self.placeholders.tasks.get(key);
        self.tasks.get(key).or_else(placeholder)
    }

    /// Returns the framework or placeholder with a key from the scheduling queue.
    #[must_use]
    pub(crate) fn queued_framework(&self, key: &ObjectKey) -> Option<&Arc<CachedFramework>> {
        let placeholder = || self.placeholders.frameworks.get(key);
        self.frameworks.get(key).or_else(placeholder)
    }

    /// Adds a placeholder task, and gives its shape an id.
    pub(crate) fn add_placeholder(&mut self, mut task: CachedTask) -> Arc<CachedTask> {
        task.shape = self.shapes.intern(&task.shape);
        let tasks = &mut self.placeholders.tasks;
        let task = Arc::new(task);
        tasks.insert(task.key.clone(), Arc::clone(&task));
        task
    }
}

//! Parses the tasks of an accept that is not committed yet, as the cache would.

use std::sync::Arc;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use stoa_manifests::kinds::Task;

use super::ObjectCache;
use crate::model::{Cacheable, CachedTask};
use crate::time::UnixMillis;

impl ObjectCache {
    /// Returns the task with its complete shape. `new_volumes` are created with it, on its agent.
    pub(crate) fn parse_reviewed(
        &mut self,
        task: Task,
        claims: &[PersistentVolumeClaim],
        new_volumes: &[String],
        now: UnixMillis,
    ) -> Arc<CachedTask> {
        let mut task = CachedTask::parse(task, now);
        let has_address = task.has_address();
        let shape = Arc::make_mut(&mut task.shape);
        shape.is_bridged = has_address;
        if let Some(rules) = &mut shape.rules {
            rules
                .volumes
                .retain(|key| !new_volumes.iter().any(|new| *new == key.name));
        }
        task.intern(None, &mut self.shapes);
        let task = self.resolved(&task, claims).unwrap_or(task);
        let task = self.marked_as_owner(&task).unwrap_or(task);
        let marked = self.borrows_agents().then(|| self.marked(&task));
        Arc::new(marked.flatten().unwrap_or(task))
    }
}

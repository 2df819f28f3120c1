//! The CSI volumes that the tasks of an agent use. A plugin can attach only so many to a host.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::model::{CachedTask, CsiClaim, TaskShape};

/// The shapes of the tasks with such volumes, by uid. Copies of an account share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct CsiVolumeUsers(Option<Arc<BTreeMap<String, Arc<TaskShape>>>>);

impl CsiVolumeUsers {
    /// Returns a claim once for each task that uses it.
    pub(crate) fn claims(&self) -> impl Iterator<Item = &CsiClaim> {
        let shapes = self.0.iter().flat_map(|users| users.values());
        shapes.flat_map(|shape| shape.csi_claims())
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(super) fn contains(&self, uid: &str) -> bool {
        self.0.as_ref().is_some_and(|users| users.contains_key(uid))
    }

    pub(super) fn add(&mut self, task: &CachedTask) {
        if task.shape.csi_claims().next().is_some() {
            let users = Arc::make_mut(self.0.get_or_insert_default());
            users.insert(task.meta.uid.clone(), Arc::clone(&task.shape));
        }
    }

    pub(super) fn remove(&mut self, uid: &str) {
        if let Some(users) = self.0.as_mut().filter(|users| users.contains_key(uid)) {
            Arc::make_mut(users).remove(uid);
        }
        self.0.take_if(|users| users.is_empty());
    }
}

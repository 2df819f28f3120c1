//! Keeps the pending tasks of a TaskGroup out of the queue while the group waits for a parent.

use stoa_manifests::lifecycle::TaskState;

use super::{CacheChange, ObjectCache};
use crate::model::{CachedTask, Dependant};

impl ObjectCache {
    /// Completes the tasks among these changes, and adds a change for each task that a group affects.
    pub(super) fn block_dependant_members(&mut self, changes: &mut Vec<CacheChange>) {
        let mut affected = Vec::new();
        for change in changes.iter_mut() {
            if let CacheChange::Task(delta) = change
                && let Some(task) = delta
                    .new
                    .as_ref()
                    .and_then(|task| self.following_group(task))
            {
                delta.new = self
                    .tasks
                    .replace_derived(task)
                    .and_then(|replaced| replaced.new);
            }
            if let CacheChange::Group(delta) = change
                && delta.versions().any(|group| group.awaits_parents())
            {
                let members = self.members_of(&delta.latest().key);
                affected.extend(members.filter_map(|member| self.following_group(member)));
            }
        }
        for task in affected {
            changes.extend(self.tasks.replace_derived(task).map(CacheChange::Task));
        }
    }

    /// Returns the task blocked or released as its group is, or `None` if it is so already.
    fn following_group(&self, task: &CachedTask) -> Option<CachedTask> {
        let group = self.group_of(task)?;
        let has_own_parents =
            (task.dependant.as_ref()).is_some_and(|dependant| dependant.next_run.is_some());
        // See `dependency::applies_to_next_run`.
        let is_restart = task.is_service && task.has_process_status && !task.outdated;
        let is_blocked = group.awaits_parents() && task.state == TaskState::Pending && !is_restart;
        if has_own_parents || is_blocked == task.awaits_parents() {
            return None;
        }
        let dependant = Dependant {
            is_blocked,
            ..Dependant::default()
        };
        Some(CachedTask {
            dependant: is_blocked.then(|| Box::new(dependant)),
            ..task.clone()
        })
    }
}

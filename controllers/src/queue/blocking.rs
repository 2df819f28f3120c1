//! Blocks and unblocks task classes, and finds each framework's next scheduling unit among the
//! classes that are not blocked.

use foldhash::HashMap;

use super::{QueueEntryState, QueuedTask, SchedulingQueue, SchedulingUnit, TaskClass, is_claimed};
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;

impl SchedulingQueue {
    /// Returns the frameworks that have at least one class that is not blocked.
    pub(crate) fn active_frameworks(&self) -> impl Iterator<Item = &ObjectKey> {
        self.active.iter()
    }

    /// Deactivates the framework until one of its tasks is added or removed, or classes are
    /// unblocked.
    pub(crate) fn deactivate(&mut self, framework: &ObjectKey) {
        self.active.remove(framework);
    }

    /// Returns the framework's next unit, skipping blocked classes.
    pub fn next_unit(
        &mut self,
        cache: &ObjectCache,
        framework: &ObjectKey,
    ) -> Option<SchedulingUnit> {
        let queue = self.frameworks.get_mut(framework)?;
        while let Some(class_key) = queue.first_active() {
            let unit = queue.next_unit(cache, &class_key.class);
            if let Some(unit) =
                unit.filter(|unit| !awaits_member_binding(cache, &self.entries, unit))
            {
                if self.forming.is_any_before(framework, &unit) {
                    break;
                }
                return Some(unit);
            }
            queue.block(&class_key.class, None);
        }
        self.active.remove(framework);
        None
    }

    /// Returns the shortest of the framework's next units that have the priority and the bid of the first.
    pub(crate) fn shortest_unit(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
    ) -> Option<SchedulingUnit> {
        let queue = self.frameworks.get(framework)?;
        let unit = queue.next_unit(cache, queue.shortest_active(cache)?)?;
        let waits = awaits_member_binding(cache, &self.entries, &unit)
            || self.forming.is_any_before(framework, &unit);
        (!waits).then_some(unit)
    }

    /// Marks the class as blocked at this ledger stamp. If `lacked_capacity`, it is retried as soon
    /// as an agent frees capacity. Otherwise it was blocked by a limit, a guarantee or similar.
    pub fn block(
        &mut self,
        framework: &ObjectKey,
        class: &TaskClass,
        stamp: u64,
        lacked_capacity: bool,
    ) {
        if let Some(queue) = self.frameworks.get_mut(framework) {
            queue.block(class, lacked_capacity.then_some(stamp));
            self.refresh_framework(framework);
        }
    }

    /// Returns the ledger stamp at which the class last failed for lack of capacity. Only agents
    /// that freed capacity since then need checking.
    #[must_use]
    pub fn failed_at_stamp(&self, framework: &ObjectKey, class: &TaskClass) -> Option<u64> {
        self.frameworks.get(framework)?.failed_at_stamp(class)
    }

    /// Unblocks all classes. If `capacity_only` is set, unblocks only the classes that lacked free
    /// capacity.
    pub(crate) fn unblock(&mut self, capacity_only: bool) {
        for (framework, queue) in &mut self.frameworks {
            queue.unblock(capacity_only);
            if queue.has_active_class() {
                self.active.insert(framework.clone());
            }
        }
    }

    /// Unblocks the class of a queued task.
    pub(crate) fn unblock_class_of(&mut self, task: &ObjectKey) {
        if let Some(QueueEntryState::Queued(key, _)) =
            self.entries.get(task).map(|entry| &entry.state)
            && let Some(queue) = self.frameworks.get_mut(&key.framework)
        {
            let framework = key.framework.clone();
            queue.unblock_class(&key.class);
            self.refresh_framework(&framework);
        }
    }

    /// Unblocks the members of the task's group that must share its agent. Called after the task's
    /// pending binding was confirmed or failed.
    pub(super) fn unblock_colocated(&mut self, task: &CachedTask) {
        let Some(group) = &task.group else { return };
        if let Some(queue) = self.frameworks.get_mut(&task.framework) {
            queue.unblock_colocated(group);
            self.refresh_framework(&task.framework);
        }
    }
}

/// Whether a group member that must share an agent with the others has to wait, because another
/// member's binding is still pending.
fn awaits_member_binding(
    cache: &ObjectCache,
    entries: &HashMap<ObjectKey, QueuedTask>,
    unit: &SchedulingUnit,
) -> bool {
    let TaskClass::Pinned(group, _) = &unit.class else {
        return false;
    };
    let mut colocated = cache.members_of(group);
    unit.pinned_agent.is_none() && colocated.any(|member| is_claimed(entries, &member.key))
}

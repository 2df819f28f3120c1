//! Blocks and unblocks classes, and finds each framework's next unit among those not blocked.

use std::collections::BTreeMap;

use super::{QueuedTask, SchedulingQueue, SchedulingUnit, TaskClass, is_claimed};
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::ObjectCache;

impl SchedulingQueue {
    /// Returns the frameworks that have a class worth trying.
    pub(crate) fn active_frameworks(&self) -> impl Iterator<Item = &ObjectKey> {
        self.active.iter()
    }

    /// Deactivates the framework until one of its tasks is added or removed, or classes are
    /// unblocked.
    pub(crate) fn deactivate(&mut self, framework: &ObjectKey) {
        self.active.remove(framework);
    }

    /// Returns the framework's next unit, skipping blocked classes.
    pub fn head(&mut self, cache: &ObjectCache, framework: &ObjectKey) -> Option<SchedulingUnit> {
        let line = self.frameworks.get_mut(framework)?;
        while let Some(spot) = line.first_active() {
            let unit = line.unit(cache, &spot.class);
            if let Some(unit) = unit.filter(|unit| !is_early(cache, &self.entries, unit)) {
                return Some(unit);
            }
            line.block(&spot.class, None);
        }
        self.active.remove(framework);
        None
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
        if let Some(line) = self.frameworks.get_mut(framework) {
            line.block(class, lacked_capacity.then_some(stamp));
            self.refresh_framework(framework);
        }
    }

    /// Returns the ledger stamp at which the class last failed for lack of capacity. Only agents
    /// that freed capacity since then need checking.
    #[must_use]
    pub fn tried(&self, framework: &ObjectKey, class: &TaskClass) -> Option<u64> {
        self.frameworks.get(framework)?.tried(class)
    }

    /// Unblocks all classes, or with `capacity_only` just those that were blocked by capacity.
    pub(crate) fn unblock(&mut self, capacity_only: bool) {
        for (framework, line) in &mut self.frameworks {
            line.unblock(capacity_only);
            if line.has_active_class() {
                self.active.insert(framework.clone());
            }
        }
    }

    /// Unblocks the task's colocated group members, after its pending binding was confirmed or
    /// failed.
    pub(super) fn wake_colocated(&mut self, task: &CachedTask) {
        let Some(group) = &task.group else { return };
        if let Some(line) = self.frameworks.get_mut(&task.framework) {
            line.wake_colocated(group);
            self.refresh_framework(&task.framework);
        }
    }
}

/// Whether a colocated member must wait because another member's binding is pending.
fn is_early(
    cache: &ObjectCache,
    entries: &BTreeMap<ObjectKey, QueuedTask>,
    unit: &SchedulingUnit,
) -> bool {
    let TaskClass::Pinned(group, _) = &unit.class else {
        return false;
    };
    let mut colocated = cache.members_of(group);
    unit.pin.is_none() && colocated.any(|mate| is_claimed(entries, &mate.key))
}

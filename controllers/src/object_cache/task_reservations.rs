//! Reservations that belong to one task (`spec.task`): whom they are kept for, and the shape of that task.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{CacheChange, ObjectCache};
use crate::model::{
    CachedFramework, CachedReservation, CachedTask, ObjectKey, ReservationHold, TaskShape,
};

impl ObjectCache {
    /// Returns the reservations that belong to the task.
    pub(crate) fn reservations_of(
        &self,
        task: &ObjectKey,
    ) -> impl Iterator<Item = &Arc<CachedReservation>> {
        let keys = self.index.task_reservations.get(task).into_iter().flatten();
        keys.filter_map(|key| self.reservations.get(key))
    }

    /// Returns the only task that may use the reservation now, if there is one.
    pub(crate) fn kept_for<'a>(&self, reservation: &'a CachedReservation) -> Option<&'a ObjectKey> {
        let key = reservation.task.as_ref()?;
        let owner = self.tasks.get(key);
        let is_lent = reservation.lends && !owner.is_some_and(|task| task.awaits_run());
        (!is_lent).then_some(key)
    }

    /// Whether the hold may be offered to the framework for this pool. One that is kept for a task is offered
    /// only if the framework could launch that task in it.
    pub(crate) fn may_offer_hold(
        &self,
        (key, held): (&ObjectKey, &ReservationHold),
        framework: &CachedFramework,
        pool: &str,
    ) -> bool {
        if !held.serves(pool, Some(&framework.key)) {
            return false;
        }
        let Some(owner) = &held.task else {
            return true;
        };
        // A Mesos offer cannot say whom a part is for.
        if framework.is_mesos || framework.key.namespace != owner.namespace {
            return false;
        }

        // The accept may create the task, or replace one that has ended.
        let known = self.tasks.get(owner);
        let known = known.filter(|task| task.final_state().is_none());
        known.is_none_or(|task| {
            task.framework == framework.key
                && task.awaits_run()
                && task.shape.may_use_reservation(key, Some(owner))
        })
    }

    /// Completes the tasks among these changes, and adds a change for each task that gains its first
    /// reservation or loses its last.
    pub(super) fn mark_reservation_owners(&mut self, changes: &mut Vec<CacheChange>) {
        let mut affected = BTreeSet::new();
        for change in changes.iter_mut() {
            if let CacheChange::Reservation(delta) = change {
                self.index.observe_reservation(delta);
                affected.extend(delta.versions().filter_map(|version| version.task.clone()));
            }
            if let CacheChange::Task(delta) = change
                && let Some(marked) = delta
                    .new
                    .as_ref()
                    .and_then(|task| self.marked_as_owner(task))
            {
                let replaced = self.tasks.replace_derived(marked);
                delta.new = replaced.and_then(|delta| delta.new);
            }
        }

        for key in affected {
            let task = self.tasks.get(&key).map(Arc::clone);
            let marked = task.and_then(|task| self.marked_as_owner(&task));
            let delta = marked.and_then(|task| self.tasks.replace_derived(task));
            changes.extend(delta.map(CacheChange::Task));
        }
    }

    /// Returns the task with a corrected shape, or `None` if its shape is correct.
    pub(super) fn marked_as_owner(&mut self, task: &CachedTask) -> Option<CachedTask> {
        let is_owner = self.index.task_reservations.contains_key(&task.key);
        if is_owner == task.shape.reservation_owner().is_some() {
            return None;
        }
        let mut shape = TaskShape::clone(&task.shape);
        shape.rules.get_or_insert_default().reservation_owner = is_owner.then(|| task.key.clone());
        Some(CachedTask {
            shape: self.shapes.intern(&shape),
            ..task.clone()
        })
    }
}

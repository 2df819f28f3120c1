//! What only the queue of an external framework needs: changing demands, and its order as a list.

use stoa_manifests::resources::Resources;

use super::{ClassDemand, FrameworkQueue};
use crate::queue::TaskClass;
use crate::queue::rank::{ClassRank, TaskRank};

/// No more tasks of a class count towards [`FrameworkQueue::startable_total`], which bounds its cost.
const COUNTED_MAX: usize = 4_096;

/// Likewise, the classes for [`FrameworkQueue::blocked_requests`].
const CLASSES_MAX: usize = 16;

impl FrameworkQueue {
    /// Changes the demand of a class. One that had none is tried on all agents.
    pub(in crate::queue) fn set_demand(&mut self, class: &TaskClass, demand: ClassDemand) {
        self.update_class(class, |class_queue| {
            if std::mem::replace(&mut class_queue.demand, demand).count() == 0 {
                class_queue.unblock();
            }
        });
    }

    /// Returns all classes, in order.
    pub(in crate::queue) fn ordered_classes(&self) -> Vec<&TaskClass> {
        let mut all: Vec<_> = self.active.iter().chain(&self.blocked).collect();
        all.sort_by_key(|(rank, _)| **rank);
        all.into_iter().map(|(_, key)| &key.class).collect()
    }

    /// Returns the place of a task among those of all classes.
    pub(in crate::queue) fn place_of(
        &self,
        class: &TaskClass,
        rank: TaskRank,
    ) -> Option<ClassRank> {
        let share = self.class_queues.get(class)?.share;
        Some(self.order.class_rank(rank, share))
    }

    /// Whether some independent task has a chosen agent. Those classes sort last.
    pub(in crate::queue) fn has_chosen(&self) -> bool {
        let last = self.class_queues.keys().next_back();
        matches!(last, Some(TaskClass::Chosen(..)))
    }

    /// Returns what one task requests, for some of the blocked classes that wait for capacity.
    pub(in crate::queue) fn blocked_requests(
        &self,
        with_placeholders: bool,
    ) -> impl Iterator<Item = Resources> {
        let classes = self.class_queues.values().take(CLASSES_MAX);
        let waiting = classes.filter(move |queue| {
            queue.is_blocked
                && queue.demand.count() > 0
                && (with_placeholders || queue.demand != ClassDemand::Placeholders)
        });
        waiting.map(|queue| queue.shape.resources.without_ports())
    }

    /// Returns about what the tasks request that may start now: those that are not blocked, or are left to
    /// their scheduler's choice.
    pub(in crate::queue) fn startable_total(&self) -> Resources {
        let mut total = Resources::default();
        for queue in self.class_queues.values() {
            if queue.is_blocked && !matches!(queue.demand, ClassDemand::Choosable(_)) {
                continue;
            }
            let count = self.class_tasks(queue.number).take(COUNTED_MAX).count();
            let each = queue.shape.resources.without_ports();
            let all = each.scale(u32::try_from(count).unwrap_or(u32::MAX));
            total = total.saturating_add(&all.unwrap_or(each));
        }
        total
    }
}

//! Reads the front of a framework's queue, at a cost that does not depend on its length.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::PodGang;

use super::{ClassDemand, FrameworkQueue};
use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;
use crate::queue::TaskClass;

/// The number of classes among which the shortest is chosen.
const COMPARED_MAX: usize = 32;

impl FrameworkQueue {
    /// Of the next classes that have the priority and the bid of the first, returns that with the shortest task.
    pub(in crate::queue) fn shortest_active(&self, cache: &ObjectCache) -> Option<&TaskClass> {
        let classes = self
            .active
            .values()
            .take(COMPARED_MAX)
            .map(|key| &key.class);
        let heads = classes
            .filter_map(|class| Some((class, cache.queued_task(self.tasks(class).next()?)?)));
        let mut heads = heads.peekable();
        let (_, first) = *heads.peek()?;
        let equal = heads.take_while(|(_, task)| {
            task.priority == first.priority && task.bid.to_bits() == first.bid.to_bits()
        });
        let (class, _) = equal.min_by_key(|(_, task)| task.run_duration().unwrap_or(Span::MAX))?;
        Some(class)
    }

    /// Returns the tasks of each of the first `count` units that wait for capacity, in order.
    pub(in crate::queue) fn first_units(&self, count: usize) -> Vec<Vec<&ObjectKey>> {
        let mut first = BTreeMap::new();
        for (class, _) in self.first_classes(count) {
            let Some(queue) = self.class_queues.get(class) else {
                continue;
            };
            let is_gang = matches!(class, TaskClass::Gang(_));
            let units = if is_gang { 1 } else { queue.demand.count() };
            for (rank, key) in self.class_tasks(queue.number).take(units) {
                let rank = self.order.class_rank(rank, queue.share);
                let tasks = if is_gang {
                    self.tasks(class).take(PodGang::SIZE_MAX as usize).collect()
                } else {
                    vec![key]
                };
                first.insert(rank, tasks);
                if first.len() > count && first.pop_last().is_some_and(|(last, _)| last == rank) {
                    break;
                }
            }
        }
        first.into_values().collect()
    }

    /// In a copy of `original`: lets all units wait for capacity, and for as long as they have there.
    pub(in crate::queue) fn inherit_waits(&mut self, original: &Self) {
        for class in self.class_queues.keys().cloned().collect::<Vec<_>>() {
            let known = original.class_queues.get(&class);
            self.update_class(&class, |queue| {
                queue.since = known.map_or(queue.since, |known| known.since);
                queue.demand = ClassDemand::All;
                queue.unblock();
            });
        }
    }
}

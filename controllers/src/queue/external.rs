//! The pending tasks of external frameworks. They stay queued until their scheduler launches them or
//! chooses their agents, and `demand.rs` decides how many of each class wait for capacity meanwhile.

use stoa_manifests::resources::Resources;

use super::{ClassDemand, QueueEntryState, SchedulingQueue, SchedulingUnit, TaskClass};
use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;

impl SchedulingQueue {
    /// Returns which units of the class wait for capacity.
    pub(crate) fn demand(&self, framework: &ObjectKey, class: &TaskClass) -> ClassDemand {
        let known = self
            .frameworks
            .get(framework)
            .and_then(|queue| queue.demand(class));
        known.unwrap_or(ClassDemand::Units(0))
    }

    /// Returns the classes of an external framework's pending tasks whose demand `demand.rs` decides, in order.
    pub(crate) fn pending_classes(&self, framework: &ObjectKey) -> Vec<&TaskClass> {
        let mut all = self.task_classes(framework);
        all.retain(|class| !class.is_chosen());
        all
    }

    /// Like [`Self::pending_classes`], with the classes of tasks whose agent is chosen.
    fn task_classes(&self, framework: &ObjectKey) -> Vec<&TaskClass> {
        let queue = self.frameworks.get(framework);
        let mut all = queue
            .map(|queue| queue.ordered_classes())
            .unwrap_or_default();
        all.retain(|class| self.demand(framework, class) != ClassDemand::Placeholders);
        all
    }

    /// Returns an external framework's units in the order of the queue, up to about `tasks_max` tasks. Of a longer
    /// queue it has the first of each class, so that many tasks that cannot start hide no others.
    pub(crate) fn ordered_units(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
        tasks_max: usize,
    ) -> Vec<SchedulingUnit> {
        let Some(queue) = self.frameworks.get(framework) else {
            return Vec::new();
        };
        let classes = self.task_classes(framework).into_iter().take(tasks_max);
        let mut classes =
            Vec::from_iter(classes.map(|class| self.all_units(cache, framework, class)));
        let mut units = Vec::new();
        let mut count = 0;
        while !classes.is_empty() {
            classes.retain_mut(|class| {
                if count >= tasks_max {
                    return false;
                }
                let Some(unit) = class.next() else {
                    return false;
                };
                count += unit.tasks.len();
                units.push(unit);
                true
            });
        }

        let place_of = |task: &ObjectKey| match &self.entries.get(task)?.state {
            QueueEntryState::Queued(key, rank) => queue.place_of(&key.class, *rank),
            QueueEntryState::Detached | QueueEntryState::Parked(_) | QueueEntryState::Claimed => {
                None
            }
        };
        units.sort_by_cached_key(|unit| {
            let places = unit.tasks.iter().filter_map(|task| place_of(&task.key));
            places.min()
        });
        units
    }

    /// Returns about what each framework's tasks request that may start now.
    pub(crate) fn startable_totals(&self) -> impl Iterator<Item = (&ObjectKey, Resources)> {
        let all = self.frameworks.iter();
        all.map(|(framework, queue)| (framework, queue.startable_total()))
    }

    /// Whether `selects` accepts the request of one of the framework's blocked classes.
    pub(crate) fn has_blocked_request(
        &self,
        framework: &ObjectKey,
        with_placeholders: bool,
        selects: &dyn Fn(&Resources) -> bool,
    ) -> bool {
        let queue = self.frameworks.get(framework).into_iter();
        let mut requests = queue.flat_map(|queue| queue.blocked_requests(with_placeholders));
        requests.any(|request| selects(&request))
    }

    /// Whether a framework other than this one has anything in the queue.
    pub(crate) fn has_others(&self, framework: &ObjectKey) -> bool {
        self.frameworks.keys().any(|other| other != framework)
    }

    /// Returns whether that is a change.
    pub(crate) fn set_demand(
        &mut self,
        framework: &ObjectKey,
        class: &TaskClass,
        demand: ClassDemand,
    ) -> bool {
        let queue = self.frameworks.get_mut(framework);
        let Some(queue) = queue.filter(|queue| queue.demand(class) != Some(demand)) else {
            return false;
        };
        queue.set_demand(class, demand);
        self.refresh_framework(framework);
        true
    }

    /// Records that one unit of the class has got an offer.
    pub(crate) fn record_offer(&mut self, framework: &ObjectKey, class: &TaskClass) {
        let demand = match self.demand(framework, class).count() {
            0 | 1 => ClassDemand::Offered,
            count => ClassDemand::Units(count - 1),
        };
        self.set_demand(framework, class, demand);
    }

    /// Sets whether the framework's tasks may not preempt. Returns whether that is a change.
    pub(crate) fn set_backoff(&mut self, framework: &ObjectKey, is_in_backoff: bool) -> bool {
        let queue = self.frameworks.get_mut(framework);
        queue.is_some_and(|queue| {
            std::mem::replace(&mut queue.is_in_backoff, is_in_backoff) != is_in_backoff
        })
    }
}

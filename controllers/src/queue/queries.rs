//! Read-only queries on the queue: a task's position, which classes are blocked, and how many tasks
//! are ahead.

use std::sync::Arc;

use stoa_manifests::kinds::Scheduler;
use stoa_manifests::resources::Resources;

use super::{
    ClassDemand, FrameworkQueue, QueueEntryState, SchedulingQueue, SchedulingUnit, TaskClass,
};
use crate::fairness::{Contender, NextRequest, Shares};
use crate::model::{ObjectKey, ObjectName};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;

/// Maximum number of waiting frameworks that are examined for one offer.
const RIVALS_MAX: usize = 32;

/// The position of a pending task in the queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueuePosition<'a> {
    /// Queued in a class.
    Queued {
        /// The framework whose queue holds the task.
        framework: &'a ObjectKey,
        /// The class.
        class: &'a TaskClass,
    },
    /// Delayed until this time.
    Parked(UnixMillis),
}

impl SchedulingQueue {
    /// Returns the task's position, or `None` if the task is not pending or is being bound to an
    /// agent.
    #[must_use]
    pub fn position(&self, task: &ObjectKey) -> Option<QueuePosition<'_>> {
        match &self.entries.get(task)?.state {
            QueueEntryState::Queued(class_key, _) => Some(QueuePosition::Queued {
                framework: &class_key.framework,
                class: &class_key.class,
            }),
            QueueEntryState::Parked(at) => Some(QueuePosition::Parked(*at)),

            QueueEntryState::Claimed | QueueEntryState::Detached => None,
        }
    }

    /// Returns the number of the framework's queued tasks.
    pub(crate) fn task_count(&self, framework: &ObjectKey) -> usize {
        self.frameworks
            .get(framework)
            .map_or(0, FrameworkQueue::len)
    }

    /// Returns the first unit of the framework, blocked or not.
    #[must_use]
    pub(crate) fn first_unit(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
    ) -> Option<SchedulingUnit> {
        self.peek_unit(
            cache,
            framework,
            self.first_classes(framework, 1).first()?.0,
        )
    }

    /// Whether the class is blocked because its last attempt failed.
    #[must_use]
    pub fn is_blocked(&self, framework: &ObjectKey, class: &TaskClass) -> bool {
        let queue = self.frameworks.get(framework);
        queue.is_some_and(|queue| queue.is_blocked(class))
    }

    /// Whether the class has queued tasks.
    #[must_use]
    pub(crate) fn has_class(&self, framework: &ObjectKey, class: &TaskClass) -> bool {
        let queue = self.frameworks.get(framework);
        queue.is_some_and(|queue| queue.tasks(class).next().is_some())
    }

    /// Returns the frameworks that wait for capacity.
    pub(crate) fn frameworks(&self) -> impl Iterator<Item = &ObjectKey> {
        let waiting = self
            .frameworks
            .iter()
            .filter(|(_, queue)| queue.has_demand());
        waiting.map(|(framework, _)| framework)
    }

    /// Returns the framework's blocked classes, in order.
    pub(crate) fn blocked_classes(
        &self,
        framework: &ObjectKey,
    ) -> impl Iterator<Item = &TaskClass> {
        let queue = self.frameworks.get(framework).into_iter();
        queue.flat_map(FrameworkQueue::blocked)
    }

    /// Returns the blocked classes whose tasks the allocator binds itself, ordered by framework and class.
    pub(crate) fn blocked_binding_classes(&self) -> impl Iterator<Item = (&ObjectKey, &TaskClass)> {
        let binding = self
            .frameworks
            .iter()
            .filter(|(_, queue)| !queue.order().is_external() || queue.has_chosen());
        binding.flat_map(|(framework, queue)| {
            let blocked = queue.classes().filter(|(class, is_blocked, _)| {
                *is_blocked && queue.demand(class) == Some(ClassDemand::All)
            });
            blocked.map(move |(class, ..)| (framework, class))
        })
    }

    /// Returns the framework's first `count` classes, each with the time at which a task last left
    /// it.
    #[must_use]
    pub(crate) fn first_classes(
        &self,
        framework: &ObjectKey,
        count: usize,
    ) -> Vec<(&TaskClass, UnixMillis)> {
        let queue = self.frameworks.get(framework);
        queue
            .map(|queue| queue.first_classes(count))
            .unwrap_or_default()
    }

    /// Whether the first task of `class` is ahead of the first task of `other`.
    #[must_use]
    pub(crate) fn is_ahead(
        &self,
        framework: &ObjectKey,
        class: &TaskClass,
        other: &TaskClass,
    ) -> bool {
        let queue = self.frameworks.get(framework);
        queue.is_some_and(|queue| queue.is_ahead(class, other))
    }

    /// Returns the units of a class that wait for capacity, in order, without dequeuing them.
    pub(crate) fn peek_units<'a>(
        &'a self,
        cache: &'a ObjectCache,
        framework: &ObjectKey,
        class: &'a TaskClass,
    ) -> impl Iterator<Item = SchedulingUnit> + 'a {
        let count = self.demand(framework, class).count();
        self.all_units(cache, framework, class).take(count)
    }

    /// Like [`Self::peek_units`], and also those that wait for an external scheduler.
    pub(crate) fn all_units<'a>(
        &'a self,
        cache: &'a ObjectCache,
        framework: &ObjectKey,
        class: &'a TaskClass,
    ) -> impl Iterator<Item = SchedulingUnit> + use<'a> {
        self.frameworks
            .get(framework)
            .into_iter()
            .flat_map(move |queue| {
                let later = queue.tasks(class).skip(1).take_while(move |_| {
                    matches!(class, TaskClass::Shape(_) | TaskClass::Chosen(..))
                });
                let later = later.filter_map(|key| cache.queued_task(key));
                let later = later.filter_map(|task| SchedulingUnit::of_task(cache, class, task));
                let later = later.map(|unit| queue.as_offered(cache, unit));
                queue.next_unit(cache, class).into_iter().chain(later)
            })
    }

    /// Describes a queued unit for the DRF order.
    #[must_use]
    pub(crate) fn next_request(&self, shares: &Shares, unit: &SchedulingUnit) -> Arc<NextRequest> {
        let queued = unit
            .tasks
            .first()
            .and_then(|task| Some((task.queued_us, self.entries.get(&task.key)?.arrival)));
        let queue = (unit.tasks.first()).and_then(|task| self.frameworks.get(&task.framework));
        let bid = queue.and_then(|queue| queue.order().total_bid(&unit.tasks));
        shares.task_request(&unit.total(), queued.unwrap_or_default(), bid)
    }

    /// Describes a queued unit for a comparison with another in DRF order.
    #[must_use]
    pub(crate) fn contender(
        &self,
        shares: &Shares,
        framework: &ObjectKey,
        pool: &ObjectName,
        unit: &SchedulingUnit,
    ) -> Contender {
        Contender {
            framework: framework.clone(),
            pool: pool.clone(),
            next: self.next_request(shares, unit),
        }
    }

    /// Whether an external framework that is served before `own` waits for an offer of these resources.
    /// It cannot take another's fresh offer as a built-in task can, and would never get its turn.
    pub(crate) fn is_awaited_by_earlier(
        &self,
        cache: &ObjectCache,
        shares: &Shares,
        own: &Contender,
        resources: &Resources,
    ) -> bool {
        let awaits = |key: &ObjectKey| {
            let framework = cache.frameworks.get(key)?;
            if framework.scheduler != Scheduler::External {
                return None;
            }
            let unit = self.first_unit(cache, key)?;
            // The size of a placeholder may be a guess, and a chosen task displaces offers itself.
            if unit.is_placeholder() || unit.is_chosen() || !resources.contains(&unit.total()) {
                return None;
            }
            let theirs = self.contender(shares, key, &framework.pool, &unit);
            shares.precedence(&theirs, own)
        };
        let others = self.frameworks().filter(|key| **key != own.framework);
        others.take(RIVALS_MAX).any(|key| awaits(key).is_some())
    }

    /// Returns every class with its framework, whether it is blocked, and its tasks in order.
    pub fn classes(
        &self,
    ) -> impl Iterator<
        Item = (
            &ObjectKey,
            &TaskClass,
            bool,
            impl Iterator<Item = &ObjectKey>,
        ),
    > {
        self.frameworks.iter().flat_map(|(framework, queue)| {
            let classes = queue.classes();
            classes.map(move |(class, is_blocked, tasks)| (framework, class, is_blocked, tasks))
        })
    }

    /// Returns two counts of the framework's tasks: those ahead of the class (capped at `max`), and
    /// all that are queued.
    #[must_use]
    pub fn tasks_ahead(
        &self,
        framework: &ObjectKey,
        class: &TaskClass,
        max: usize,
    ) -> (usize, usize) {
        let queue = self.frameworks.get(framework);
        queue.map_or((0, 0), |queue| (queue.tasks_ahead(class, max), queue.len()))
    }

    /// Returns the first of [`Self::peek_units`].
    #[must_use]
    pub fn peek_unit(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
        class: &TaskClass,
    ) -> Option<SchedulingUnit> {
        self.peek_units(cache, framework, class).next()
    }
}

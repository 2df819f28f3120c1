//! Read-only queries on the queue: a task's position, which classes are blocked, and how many tasks
//! are ahead.

use super::{QueueEntryState, SchedulingQueue, SchedulingUnit, TaskClass};
use crate::model::ObjectKey;
use crate::object_cache::ObjectCache;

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
    /// Delayed until this time, in Unix milliseconds.
    Parked(u64),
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
            QueueEntryState::Parked(at_ms) => Some(QueuePosition::Parked(*at_ms)),
            QueueEntryState::Claimed | QueueEntryState::Detached => None,
        }
    }

    /// Whether the class is blocked because its last attempt failed.
    #[must_use]
    pub fn is_blocked(&self, framework: &ObjectKey, class: &TaskClass) -> bool {
        let queue = self.frameworks.get(framework);
        queue.is_some_and(|queue| queue.is_blocked(class))
    }

    /// Returns the framework's classes that are blocked by capacity, in order, each with its task
    /// count capped at `max`.
    pub(crate) fn blocked_by_capacity(
        &self,
        framework: &ObjectKey,
        max: usize,
    ) -> impl Iterator<Item = (&TaskClass, usize)> {
        let queue = self.frameworks.get(framework).into_iter();
        queue.flat_map(move |queue| {
            let classes = queue.blocked_by_capacity();
            classes.map(move |(class, _)| (class, queue.tasks(class).take(max).count()))
        })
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

    /// Returns the next unit of a class without dequeuing it.
    #[must_use]
    pub fn peek_unit(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
        class: &TaskClass,
    ) -> Option<SchedulingUnit> {
        self.frameworks.get(framework)?.next_unit(cache, class)
    }
}

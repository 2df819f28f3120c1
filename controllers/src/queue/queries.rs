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
        /// The framework whose queue it is in.
        framework: &'a ObjectKey,
        /// The class.
        class: &'a TaskClass,
    },
    /// Delayed until this time, in Unix milliseconds.
    Parked(u64),
}

impl SchedulingQueue {
    /// Returns the task's position, or `None` if it is not pending or is being bound.
    #[must_use]
    pub fn position(&self, task: &ObjectKey) -> Option<QueuePosition<'_>> {
        match &self.entries.get(task)?.state {
            QueueEntryState::Queued(spot, _) => Some(QueuePosition::Queued {
                framework: &spot.framework,
                class: &spot.class,
            }),
            QueueEntryState::Parked(at_ms) => Some(QueuePosition::Parked(*at_ms)),
            QueueEntryState::Claimed | QueueEntryState::Detached => None,
        }
    }

    /// Whether the class is blocked because its last attempt failed.
    #[must_use]
    pub fn is_blocked(&self, framework: &ObjectKey, class: &TaskClass) -> bool {
        let line = self.frameworks.get(framework);
        line.is_some_and(|line| line.is_blocked(class))
    }

    /// Returns the framework's classes that are blocked by capacity, in order, each with its task
    /// count capped at `most`.
    pub(crate) fn blocked_by_capacity(
        &self,
        framework: &ObjectKey,
        most: usize,
    ) -> impl Iterator<Item = (&TaskClass, usize)> {
        let line = self.frameworks.get(framework).into_iter();
        line.flat_map(move |line| {
            let classes = line.starving();
            classes.map(move |(class, _)| (class, line.tasks(class).take(most).count()))
        })
    }

    /// Returns every class with its framework, whether it is blocked, and its tasks in order.
    pub fn waiting(
        &self,
    ) -> impl Iterator<
        Item = (
            &ObjectKey,
            &TaskClass,
            bool,
            impl Iterator<Item = &ObjectKey>,
        ),
    > {
        self.frameworks.iter().flat_map(|(framework, line)| {
            let classes = line.classes();
            classes.map(move |(class, rests, tasks)| (framework, class, rests, tasks))
        })
    }

    /// Returns the number of the framework's tasks ahead of the class, capped at `most`, and its
    /// total number of queued tasks.
    #[must_use]
    pub fn ahead(&self, framework: &ObjectKey, class: &TaskClass, most: usize) -> (usize, usize) {
        let line = self.frameworks.get(framework);
        line.map_or((0, 0), |line| (line.ahead(class, most), line.len()))
    }

    /// Returns the next unit of a class without dequeuing it.
    #[must_use]
    pub fn sample(
        &self,
        cache: &ObjectCache,
        framework: &ObjectKey,
        class: &TaskClass,
    ) -> Option<SchedulingUnit> {
        self.frameworks.get(framework)?.unit(cache, class)
    }
}

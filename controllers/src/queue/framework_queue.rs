//! `FrameworkQueue`: the pending tasks of one framework, by class.

mod external;
mod front;
mod units;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use stoa_manifests::resources::{Ratio, Resources};

use super::TaskClass;
use super::rank::{ClassRank, QueueOrder, TaskRank};
use crate::model::{CachedTask, ObjectKey, TaskShape};
use crate::time::UnixMillis;

/// The pending tasks of one framework.
#[derive(Debug)]
pub(super) struct FrameworkQueue {
    order: QueueOrder,
    class_queues: BTreeMap<TaskClass, ClassQueue>,
    /// The tasks of all classes, keyed by class number and rank. All classes share this map,
    /// because a separate map per class would use more memory than the tasks in it.
    tasks: BTreeMap<(u64, TaskRank), ObjectKey>,
    /// Classes that may be tried, ordered by their first task.
    active: BTreeMap<ClassRank, Arc<FrameworkClass>>,
    /// Blocked classes, also ordered by their first task.
    blocked: BTreeMap<ClassRank, Arc<FrameworkClass>>,
    /// The most recently assigned class number.
    last_number: u64,
    /// Whether its tasks preempt nothing, because its scheduler has left freed capacity unused.
    pub(super) is_in_backoff: bool,
}

/// Which units of a class wait for capacity. Only those are placed, and hold or preempt anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClassDemand {
    /// All, for the built-in scheduler, and for tasks whose agent is chosen.
    All,
    /// All, but they are an external framework's placeholders, and are tried only when it is next for an offer.
    Placeholders,
    /// This many tasks or gangs of an external framework. Offers fit the others, or it wants none for them.
    Units(usize),
    /// None, because their scheduler can choose free capacity for them. Otherwise this many would.
    Choosable(usize),
    /// None, because their scheduler has offers that fit them.
    Offered,
    /// None, because their scheduler has left such an offer unused.
    Declined {
        /// Whether the class is still offered other agents that are free at its turn.
        takes_turns: bool,
    },
}

impl ClassDemand {
    /// Returns the number of units that wait for capacity.
    pub(crate) const fn count(self) -> usize {
        match self {
            Self::All | Self::Placeholders => usize::MAX,
            Self::Units(count) => count,
            Self::Choosable(_) | Self::Offered | Self::Declined { .. } => 0,
        }
    }

    const fn stays_blocked(self) -> bool {
        match self {
            Self::Placeholders | Self::Choosable(_) | Self::Offered => true,
            Self::All => false,
            Self::Units(count) => count == 0,
            Self::Declined { takes_turns } => !takes_turns,
        }
    }
}

/// Identifies one class of a framework. Shared by the tasks of the class.
#[derive(Debug)]
pub(super) struct FrameworkClass {
    pub(super) framework: ObjectKey,
    pub(super) class: TaskClass,
}

/// The queue state of one class.
#[derive(Debug)]
struct ClassQueue {
    number: u64,
    key: Arc<FrameworkClass>,
    /// The shape of the class's tasks. For a gang, the shape of its largest task.
    shape: Arc<TaskShape>,
    share: Ratio,
    /// The class's key in `active` or `blocked`. `None` while it is being modified.
    rank_key: Option<ClassRank>,
    is_blocked: bool,
    demand: ClassDemand,
    /// The ledger stamp at which no agent had enough capacity for the class. It is kept when the
    /// class is unblocked, so that the next attempt checks only the agents that have freed capacity
    /// since then.
    failed_at_stamp: Option<u64>,
    /// When the class was created, or a task last left it.
    since: UnixMillis,
}

impl ClassQueue {
    fn unblock(&mut self) {
        (self.is_blocked, self.failed_at_stamp) = (false, None);
    }
}

impl FrameworkQueue {
    pub(super) fn new(order: QueueOrder) -> Self {
        Self {
            order,
            class_queues: BTreeMap::new(),
            tasks: BTreeMap::new(),
            active: BTreeMap::new(),
            blocked: BTreeMap::new(),
            last_number: 0,
            is_in_backoff: false,
        }
    }

    pub(super) fn order(&self) -> QueueOrder {
        self.order
    }

    pub(super) fn len(&self) -> usize {
        self.tasks.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    pub(super) fn has_active_class(&self) -> bool {
        !self.active.is_empty()
    }

    /// Returns all queued tasks.
    pub(super) fn into_tasks(self) -> impl Iterator<Item = ObjectKey> {
        self.tasks.into_values()
    }

    /// Adds a task to its class.
    pub(super) fn insert(
        &mut self,
        class: &TaskClass,
        task: &CachedTask,
        arrival: u64,
        total: &Resources,
        now: UnixMillis,
    ) -> (Arc<FrameworkClass>, TaskRank) {
        let rank = self.order.rank(task, arrival);
        let share = self.order.share(&task.shape, total);
        let demand = if !self.order.is_external() || class.is_chosen() {
            ClassDemand::All
        } else if task.is_placeholder() {
            ClassDemand::Placeholders
        } else {
            ClassDemand::Units(0)
        };
        let last = &mut self.last_number;
        let class_queue = self.class_queues.entry(class.clone()).or_insert_with(|| {
            *last += 1;
            ClassQueue {
                number: *last,
                key: Arc::new(FrameworkClass {
                    framework: task.framework.clone(),
                    class: class.clone(),
                }),
                shape: Arc::clone(&task.shape),
                share,
                rank_key: None,
                is_blocked: false,
                demand,
                failed_at_stamp: None,
                since: now,
            }
        });
        let number = class_queue.number;
        let class_key = Arc::clone(&class_queue.key);
        let first = first_rank(&self.tasks, number);
        let should_unblock = match class {
            // The gang may now be complete.
            TaskClass::Gang(_) => true,
            // Its scheduler may have chosen another agent.
            TaskClass::Pinned(..) if self.order.is_external() => true,
            // A higher bid may meet the reserve price of more pools.
            TaskClass::Shape(_) | TaskClass::Pinned(..) | TaskClass::Chosen(..) => {
                self.order.is_priced() && first.is_some_and(|first| rank < first)
            }
        };
        self.tasks.insert((number, rank), task.key.clone());
        self.update_class(class, |class_queue| {
            if share > class_queue.share {
                (class_queue.share, class_queue.shape) = (share, Arc::clone(&task.shape));
            }
            // If `should_unblock` is false, a blocked class stays blocked: the new task would not
            // fit either.
            if should_unblock {
                class_queue.unblock();
            }
        });
        (class_key, rank)
    }

    /// Removes a task from its class.
    pub(super) fn remove(&mut self, class: &TaskClass, rank: TaskRank, now: UnixMillis) {
        if let Some(class_queue) = self.class_queues.get(class) {
            self.tasks.remove(&(class_queue.number, rank));
        }
        self.update_class(class, |class_queue| class_queue.since = now);
    }

    /// Modifies a class and reindexes it. Drops the class if it has no tasks.
    fn update_class(&mut self, class: &TaskClass, change: impl FnOnce(&mut ClassQueue)) {
        let Some(class_queue) = self.class_queues.get_mut(class) else {
            return;
        };
        if let Some(head) = class_queue.rank_key.take() {
            self.active.remove(&head);
            self.blocked.remove(&head);
        }
        change(class_queue);
        class_queue.is_blocked |= class_queue.demand.stays_blocked();
        let Some(rank) = first_rank(&self.tasks, class_queue.number) else {
            self.class_queues.remove(class);
            return;
        };
        let head = self.order.class_rank(rank, class_queue.share);
        class_queue.rank_key = Some(head);
        let side = if class_queue.is_blocked {
            &mut self.blocked
        } else {
            &mut self.active
        };
        side.insert(head, Arc::clone(&class_queue.key));
    }

    /// Returns the first class that is not blocked.
    pub(super) fn first_active(&self) -> Option<Arc<FrameworkClass>> {
        let (_, class_key) = self.active.first_key_value()?;
        Some(Arc::clone(class_key))
    }

    /// Blocks the class. `failed_at_stamp` is the current ledger stamp if the class only lacked
    /// free capacity, and `None` otherwise.
    pub(super) fn block(&mut self, class: &TaskClass, failed_at_stamp: Option<u64>) {
        self.update_class(class, |class_queue| {
            (class_queue.is_blocked, class_queue.failed_at_stamp) = (true, failed_at_stamp)
        });
    }

    /// Unblocks the class, so that its next attempt checks all agents.
    pub(super) fn unblock_class(&mut self, class: &TaskClass) {
        self.update_class(class, ClassQueue::unblock);
    }

    /// Unblocks the group's colocated members.
    pub(super) fn unblock_colocated(&mut self, group: &ObjectKey) {
        let classes: Vec<TaskClass> = self
            .class_queues
            .range(pinned_classes(group))
            .map(|(class, _)| class.clone())
            .collect();
        for class in &classes {
            self.unblock_class(class);
        }
    }

    /// Unblocks all classes, or only those that were blocked by capacity.
    pub(super) fn unblock(&mut self, capacity_only: bool) {
        if self
            .class_queues
            .values()
            .all(|queue| queue.demand.stays_blocked())
        {
            return;
        }
        if !capacity_only {
            for class_queue in self.class_queues.values_mut() {
                class_queue.failed_at_stamp = None;
            }
        }
        for (head, class_key) in std::mem::take(&mut self.blocked) {
            let Some(class_queue) = self.class_queues.get_mut(&class_key.class) else {
                continue;
            };
            class_queue.is_blocked = capacity_only && class_queue.failed_at_stamp.is_none()
                || class_queue.demand.stays_blocked();
            let side = if class_queue.is_blocked {
                &mut self.blocked
            } else {
                &mut self.active
            };
            side.insert(head, class_key);
        }
    }

    pub(super) fn is_blocked(&self, class: &TaskClass) -> bool {
        self.class_queues
            .get(class)
            .is_some_and(|class_queue| class_queue.is_blocked)
    }

    /// Returns the ledger stamp at which the class last failed for lack of capacity.
    pub(super) fn failed_at_stamp(&self, class: &TaskClass) -> Option<u64> {
        self.class_queues.get(class)?.failed_at_stamp
    }

    /// Recomputes the shares after the cluster total changed.
    pub(super) fn set_total(&mut self, total: &Resources) {
        if !self.order.is_priced() {
            return;
        }
        let order = self.order;
        let classes = self.class_queues.keys();
        for class in classes.cloned().collect::<Vec<_>>() {
            self.update_class(&class, |class_queue| {
                class_queue.share = order.share(&class_queue.shape, total)
            });
        }
    }

    /// Returns the blocked classes, in order.
    pub(super) fn blocked(&self) -> impl Iterator<Item = &TaskClass> {
        self.blocked.values().map(|class_key| &class_key.class)
    }

    /// Returns the first `count` classes that wait for capacity, blocked or not, each with the time of its
    /// last progress.
    pub(super) fn first_classes(&self, count: usize) -> Vec<(&TaskClass, UnixMillis)> {
        let sides = [&self.active, &self.blocked].into_iter();
        let waits = |(_, key): &(_, &Arc<FrameworkClass>)| {
            self.demand(&key.class)
                .is_some_and(|demand| demand.count() > 0)
        };
        let mut first: Vec<_> = sides
            .flat_map(|side| side.iter().filter(waits).take(count))
            .collect();
        first.sort_unstable_by_key(|(rank, _)| **rank);
        let first = first
            .into_iter()
            .take(count)
            .map(|(_, class_key)| &class_key.class);
        first
            .filter_map(|class| Some((class, self.class_queues.get(class)?.since)))
            .collect()
    }

    /// Whether the first task of `class` is ahead of the first task of `other`.
    pub(super) fn is_ahead(&self, class: &TaskClass, other: &TaskClass) -> bool {
        let rank = |class| self.class_queues.get(class)?.rank_key;
        rank(class)
            .zip(rank(other))
            .is_some_and(|(rank, theirs)| rank < theirs)
    }

    /// Returns the number of tasks ahead of the class's first task, capped at `max`.
    pub(super) fn tasks_ahead(&self, class: &TaskClass, max: usize) -> usize {
        let Some(own) = self
            .class_queues
            .get(class)
            .and_then(|class_queue| class_queue.rank_key)
        else {
            return 0;
        };
        let sides = [&self.active, &self.blocked];
        let before = sides.into_iter().flat_map(|side| side.range(..own));
        let class_queues =
            before.filter_map(|(_, class_key)| self.class_queues.get(&class_key.class));
        let tasks = class_queues.flat_map(|class_queue| {
            let ranks = self.class_tasks(class_queue.number).map(|(rank, _)| rank);
            ranks.take_while(move |rank| self.order.class_rank(*rank, class_queue.share) < own)
        });
        tasks.take(max).count()
    }

    fn class_tasks(&self, number: u64) -> impl Iterator<Item = (TaskRank, &ObjectKey)> {
        let tasks = self
            .tasks
            .range((number, TaskRank::MIN)..(number + 1, TaskRank::MIN));
        tasks.map(|((_, rank), key)| (*rank, key))
    }

    /// Returns the tasks of a class, in order.
    pub(super) fn tasks(&self, class: &TaskClass) -> impl Iterator<Item = &ObjectKey> {
        let number = self
            .class_queues
            .get(class)
            .map(|class_queue| class_queue.number);
        let tasks = number
            .into_iter()
            .flat_map(move |number| self.class_tasks(number));
        tasks.map(|(_, key)| key)
    }

    /// Returns every class, whether it is blocked, and its tasks in order.
    pub(super) fn classes(
        &self,
    ) -> impl Iterator<Item = (&TaskClass, bool, impl Iterator<Item = &ObjectKey>)> {
        self.class_queues.iter().map(move |(class, class_queue)| {
            let tasks = self.class_tasks(class_queue.number).map(|(_, key)| key);
            (class, class_queue.is_blocked, tasks)
        })
    }

    /// Returns the queued tasks that are classified as members of the group.
    pub(super) fn members(&self, group: &ObjectKey) -> Vec<ObjectKey> {
        let gang = TaskClass::Gang(group.clone());
        let mut members: Vec<ObjectKey> = self.tasks(&gang).cloned().collect();
        members.extend(self.colocated(group).cloned());
        members
    }

    /// Returns the group's queued members that must share an agent.
    fn colocated(&self, group: &ObjectKey) -> impl Iterator<Item = &ObjectKey> {
        let class_queues = self.class_queues.range(pinned_classes(group));
        let tasks =
            class_queues.flat_map(move |(_, class_queue)| self.class_tasks(class_queue.number));
        tasks.map(|(_, key)| key)
    }

    /// Returns which units of the class wait for capacity.
    pub(super) fn demand(&self, class: &TaskClass) -> Option<ClassDemand> {
        Some(self.class_queues.get(class)?.demand)
    }

    /// Whether any unit waits for capacity.
    pub(super) fn has_demand(&self) -> bool {
        self.class_queues
            .values()
            .any(|queue| queue.demand.count() > 0)
    }
}

fn first_rank(tasks: &BTreeMap<(u64, TaskRank), ObjectKey>, number: u64) -> Option<TaskRank> {
    let ((found, rank), _) = tasks.range((number, TaskRank::MIN)..).next()?;
    (*found == number).then_some(*rank)
}

fn pinned_classes(group: &ObjectKey) -> RangeInclusive<TaskClass> {
    TaskClass::Pinned(group.clone(), (0, i32::MIN))
        ..=TaskClass::Pinned(group.clone(), (u64::MAX, i32::MAX))
}

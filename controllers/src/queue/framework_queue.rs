//! `FrameworkQueue`: the pending tasks of one framework, by class.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use manifests::kinds::GroupPlacement;
use manifests::resources::{Ratio, Resources};

use super::rank::{ClassRank, QueueOrder, TaskRank};
use super::{SchedulingUnit, TaskClass};
use crate::model::{CachedTask, ObjectKey, TaskShape};
use crate::object_cache::ObjectCache;

/// The pending tasks of one framework.
#[derive(Debug)]
pub(super) struct FrameworkQueue {
    order: QueueOrder,
    rows: BTreeMap<TaskClass, ClassQueue>,
    /// The tasks of all classes, keyed by class number and rank. One tree per class would use more
    /// memory than its tasks.
    tasks: BTreeMap<(u64, TaskRank), ObjectKey>,
    /// Classes that may be tried, ordered by their first task.
    active: BTreeMap<ClassRank, Arc<FrameworkClass>>,
    /// Blocked classes, in the same order.
    blocked: BTreeMap<ClassRank, Arc<FrameworkClass>>,
    /// The most recently assigned class number.
    last: u64,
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
    spot: Arc<FrameworkClass>,
    /// The shape of its tasks. For a gang, that of the largest task.
    shape: Arc<TaskShape>,
    share: Ratio,
    /// The class's key in `active` or `blocked`. `None` while it is being modified.
    head: Option<ClassRank>,
    is_blocked: bool,
    /// The ledger stamp at which no agent had enough capacity. Kept after unblocking, so that only
    /// agents that freed capacity since are checked.
    tried: Option<u64>,
    /// When the class was created, or a task last left it.
    since_ms: u64,
}

impl ClassQueue {
    fn wake(&mut self) {
        (self.is_blocked, self.tried) = (false, None);
    }
}

impl FrameworkQueue {
    pub(super) fn new(order: QueueOrder) -> Self {
        Self {
            order,
            rows: BTreeMap::new(),
            tasks: BTreeMap::new(),
            active: BTreeMap::new(),
            blocked: BTreeMap::new(),
            last: 0,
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
        now_ms: u64,
    ) -> (Arc<FrameworkClass>, TaskRank) {
        let rank = self.order.rank(task, arrival);
        let share = self.order.share(&task.shape, total);
        let last = &mut self.last;
        let row = self.rows.entry(class.clone()).or_insert_with(|| {
            *last += 1;
            ClassQueue {
                number: *last,
                spot: Arc::new(FrameworkClass {
                    framework: task.framework.clone(),
                    class: class.clone(),
                }),
                shape: Arc::clone(&task.shape),
                share,
                head: None,
                is_blocked: false,
                tried: None,
                since_ms: now_ms,
            }
        });
        let (number, spot) = (row.number, Arc::clone(&row.spot));
        let first = first(&self.tasks, number);
        let should_unblock = match class {
            // The gang may now be complete.
            TaskClass::Gang(_) => true,
            // A higher bid may meet the reserve price of more pools.
            TaskClass::Shape(_) | TaskClass::Pinned(..) => {
                self.order.is_priced() && first.is_some_and(|first| rank < first)
            }
        };
        self.tasks.insert((number, rank), task.key.clone());
        self.alter(class, |row| {
            if share > row.share {
                (row.share, row.shape) = (share, Arc::clone(&task.shape));
            }
            // Otherwise a blocked class stays blocked: the new task would not fit either.
            if should_unblock {
                row.wake();
            }
        });
        (spot, rank)
    }

    /// Removes a task from its class.
    pub(super) fn remove(&mut self, class: &TaskClass, rank: TaskRank, now_ms: u64) {
        if let Some(row) = self.rows.get(class) {
            self.tasks.remove(&(row.number, rank));
        }
        self.alter(class, |row| row.since_ms = now_ms);
    }

    /// Modifies a class and reindexes it. Drops the class if it has no tasks.
    fn alter(&mut self, class: &TaskClass, change: impl FnOnce(&mut ClassQueue)) {
        let Some(row) = self.rows.get_mut(class) else {
            return;
        };
        if let Some(head) = row.head.take() {
            self.active.remove(&head);
            self.blocked.remove(&head);
        }
        change(row);
        let Some(rank) = first(&self.tasks, row.number) else {
            self.rows.remove(class);
            return;
        };
        let head = self.order.head(rank, row.share);
        row.head = Some(head);
        let side = if row.is_blocked {
            &mut self.blocked
        } else {
            &mut self.active
        };
        side.insert(head, Arc::clone(&row.spot));
    }

    /// Returns the first class that is not blocked.
    pub(super) fn first_active(&self) -> Option<Arc<FrameworkClass>> {
        let (_, spot) = self.active.first_key_value()?;
        Some(Arc::clone(spot))
    }

    /// Blocks the class. `tried` is the ledger stamp if it lacked only capacity.
    pub(super) fn block(&mut self, class: &TaskClass, tried: Option<u64>) {
        self.alter(class, |row| (row.is_blocked, row.tried) = (true, tried));
    }

    /// Unblocks the class for all agents.
    pub(super) fn wake(&mut self, class: &TaskClass) {
        self.alter(class, ClassQueue::wake);
    }

    /// Unblocks the group's colocated members.
    pub(super) fn wake_colocated(&mut self, group: &ObjectKey) {
        let classes: Vec<TaskClass> = self
            .rows
            .range(pinned(group))
            .map(|(class, _)| class.clone())
            .collect();
        for class in &classes {
            self.wake(class);
        }
    }

    /// Unblocks all classes, or only those that were blocked by capacity.
    pub(super) fn unblock(&mut self, capacity_only: bool) {
        if !capacity_only {
            for row in self.rows.values_mut() {
                row.tried = None;
            }
        }
        for (head, spot) in std::mem::take(&mut self.blocked) {
            let Some(row) = self.rows.get_mut(&spot.class) else {
                continue;
            };
            row.is_blocked = capacity_only && row.tried.is_none();
            let side = if row.is_blocked {
                &mut self.blocked
            } else {
                &mut self.active
            };
            side.insert(head, spot);
        }
    }

    pub(super) fn is_blocked(&self, class: &TaskClass) -> bool {
        self.rows.get(class).is_some_and(|row| row.is_blocked)
    }

    /// Returns the ledger stamp at which the class last failed for lack of capacity.
    pub(super) fn tried(&self, class: &TaskClass) -> Option<u64> {
        self.rows.get(class)?.tried
    }

    /// Recomputes the shares after the cluster total changed.
    pub(super) fn set_total(&mut self, total: &Resources) {
        if !self.order.is_priced() {
            return;
        }
        let (order, classes) = (self.order, self.rows.keys());
        for class in classes.cloned().collect::<Vec<_>>() {
            self.alter(&class, |row| row.share = order.share(&row.shape, total));
        }
    }

    /// Returns the classes that are blocked by capacity, in order, each with the time of its last
    /// progress.
    pub(super) fn starving(&self) -> impl Iterator<Item = (&TaskClass, u64)> {
        self.blocked.values().filter_map(|spot| {
            let row = self.rows.get(&spot.class)?;
            row.tried.map(|_| (&spot.class, row.since_ms))
        })
    }

    /// Returns the number of tasks ahead of the class's first task, capped at `most`.
    pub(super) fn ahead(&self, class: &TaskClass, most: usize) -> usize {
        let Some(own) = self.rows.get(class).and_then(|row| row.head) else {
            return 0;
        };
        let sides = [&self.active, &self.blocked];
        let before = sides.into_iter().flat_map(|side| side.range(..own));
        let rows = before.filter_map(|(_, spot)| self.rows.get(&spot.class));
        let tasks = rows.flat_map(|row| {
            let ranks = self.row(row.number).map(|(rank, _)| rank);
            ranks.take_while(move |rank| self.order.head(*rank, row.share) < own)
        });
        tasks.take(most).count()
    }

    fn row(&self, number: u64) -> impl Iterator<Item = (TaskRank, &ObjectKey)> {
        let tasks = self
            .tasks
            .range((number, TaskRank::LEAST)..(number + 1, TaskRank::LEAST));
        tasks.map(|((_, rank), key)| (*rank, key))
    }

    /// Returns the tasks of a class, in order.
    pub(super) fn tasks(&self, class: &TaskClass) -> impl Iterator<Item = &ObjectKey> {
        let number = self.rows.get(class).map(|row| row.number);
        let tasks = number.into_iter().flat_map(move |number| self.row(number));
        tasks.map(|(_, key)| key)
    }

    /// Returns every class, whether it is blocked, and its tasks in order.
    pub(super) fn classes(
        &self,
    ) -> impl Iterator<Item = (&TaskClass, bool, impl Iterator<Item = &ObjectKey>)> {
        self.rows.iter().map(move |(class, row)| {
            let tasks = self.row(row.number).map(|(_, key)| key);
            (class, row.is_blocked, tasks)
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
        let rows = self.rows.range(pinned(group));
        let tasks = rows.flat_map(move |(_, row)| self.row(row.number));
        tasks.map(|(_, key)| key)
    }

    /// Returns the next unit of a class, or `None` for an incomplete gang.
    pub(super) fn unit(&self, cache: &ObjectCache, class: &TaskClass) -> Option<SchedulingUnit> {
        let found = |key: &ObjectKey| cache.tasks.get(key).cloned();
        let unit = |tasks: Vec<Arc<CachedTask>>, together, pin| {
            (!tasks.is_empty()).then(|| SchedulingUnit {
                class: class.clone(),
                tasks,
                together,
                pin,
            })
        };
        let one = || self.tasks(class).take(1).filter_map(found).collect();
        match class {
            TaskClass::Shape(_) => unit(one(), false, None),
            TaskClass::Pinned(group, _) => {
                let mut colocated = cache.members_of(group).filter(|mate| mate.is_active());
                match colocated.find_map(|mate| mate.agent.clone()) {
                    Some(agent) => unit(one(), false, Some(agent)),
                    // No member is running, so place them together.
                    None => unit(
                        self.colocated(group).filter_map(found).collect(),
                        true,
                        None,
                    ),
                }
            }
            TaskClass::Gang(group) => {
                let group = cache.groups.get(group)?;
                let complete = self.tasks(class).count() >= group.gang_size();
                let together = group.placement == GroupPlacement::SameAgent;
                let members = || self.tasks(class).filter_map(found).collect();
                complete.then(|| unit(members(), together, None)).flatten()
            }
        }
    }
}

fn first(tasks: &BTreeMap<(u64, TaskRank), ObjectKey>, row: u64) -> Option<TaskRank> {
    let ((found, rank), _) = tasks.range((row, TaskRank::LEAST)..).next()?;
    (*found == row).then_some(*rank)
}

fn pinned(group: &ObjectKey) -> RangeInclusive<TaskClass> {
    TaskClass::Pinned(group.clone(), 0)..=TaskClass::Pinned(group.clone(), u64::MAX)
}

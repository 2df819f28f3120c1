//! `SchedulingQueue`: the pending tasks, by framework and class. Reservations, and external frameworks
//! whose tasks are not known, wait in it as placeholder tasks (`demand.rs`).
//!
//! All tasks of a class have the same request, so if one cannot be placed, the whole class is
//! marked blocked. A class that lacks capacity is retried when agents free capacity, and only on
//! those agents. A class that is blocked for another reason is retried after a broader change, such
//! as a changed limit. A round therefore costs one attempt per class, not per task, and an
//! oversized task causes no head-of-line blocking. `queue/rank.rs` defines the order.
//!
//! A gang is dequeued all-or-nothing, so two gangs cannot deadlock by each holding half of what
//! they need. A gang that does not fit is blocked like any other class.
//! `soft_holds` holds capacity for a class that would otherwise starve.

mod blocking;
mod external;
mod forming;
mod framework_queue;
mod front;
mod pool_choice;
mod queries;
mod rank;
mod regroup;
#[cfg(test)]
mod tests;
mod unit;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use foldhash::HashMap;
use forming::FormingGroups;
pub(crate) use framework_queue::ClassDemand;
use framework_queue::{FrameworkClass, FrameworkQueue};
pub(crate) use front::QueueFront;
pub use queries::QueuePosition;
use rank::{QueueOrder, TaskRank};
use stoa_client::shrink_if_sparse;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::GroupPlacement;
use stoa_manifests::resources::Resources;
pub use unit::SchedulingUnit;

use crate::model::{CachedChoice, CachedTask, ObjectKey};
use crate::object_cache::{ObjectCache, ObjectDelta};
use crate::time::{TimerQueue, UnixMillis};

const MINUTE: Span = Span::from_mins(1);

/// Maximum number of times that the backoff doubles after failed bindings. The backoff thus grows
/// from 50 ms to about 13 s.
const BACKOFF_DOUBLINGS_MAX: u32 = 8;

/// An equivalence class of tasks for placement.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskClass {
    /// Independent tasks with the same request.
    Shape(TaskClassId),
    /// All tasks of a group that has not started yet, or that was evicted. Also the waiting Pods of
    /// a gang.
    Gang(ObjectKey),
    /// Members of a running group that must stay on one agent.
    Pinned(ObjectKey, TaskClassId),
    /// Independent tasks with the same request, for which their external scheduler has made the same choice.
    Chosen(TaskClassId, Arc<CachedChoice>),
}

impl TaskClass {
    /// Whether the allocator binds the class's tasks to an agent that their scheduler has chosen.
    fn is_chosen(&self) -> bool {
        matches!(self, Self::Chosen(_, choice) if !choice.as_offer)
    }
}

/// What tasks of one class have in common: a number for their request, and their priority if it
/// determines what they may preempt.
pub(crate) type TaskClassId = (u64, i32);

/// The pending tasks of all frameworks.
#[derive(Debug, Default)]
pub struct SchedulingQueue {
    frameworks: BTreeMap<ObjectKey, FrameworkQueue>,
    entries: HashMap<ObjectKey, QueuedTask>,
    /// Frameworks with at least one class that is not blocked.
    active: BTreeSet<ObjectKey>,
    parked: TimerQueue<ObjectKey>,
    /// The external frameworks that have got a pending task since `demand.rs` last took them.
    pub(crate) grown_externals: BTreeSet<ObjectKey>,
    /// The external frameworks whose [`ClassDemand::Choosable`] classes the next round must check.
    pub(crate) unchecked_choosers: BTreeSet<ObjectKey>,
    /// Those that had such a class at the last check.
    pub(crate) choosers: BTreeSet<ObjectKey>,
    forming: FormingGroups,
    claimed: usize,
    /// Total resources of all agents, used to compare the requests of bidding tasks.
    total: Resources,
    sequence: u64,
    /// The most recent time passed to the queue.
    now: UnixMillis,
}

/// The queue's state for one pending task.
#[derive(Debug)]
struct QueuedTask {
    /// Sequence number in the order in which the queue first saw the tasks.
    arrival: u64,
    /// Time at which the backoff after a failed binding ends. The task also waits for its own
    /// `notBefore`.
    backoff_until: UnixMillis,
    /// Number of failed bindings.
    failed_bindings: u32,
    state: QueueEntryState,
}

/// The state of a task within the queue.
#[derive(Debug)]
enum QueueEntryState {
    /// The task is being moved between states, and is temporarily neither queued nor parked.
    Detached,
    Queued(Arc<FrameworkClass>, TaskRank),
    /// Delayed until this time.
    Parked(UnixMillis),
    /// Dequeued, with a pending binding.
    Claimed,
}

impl SchedulingQueue {
    /// Handles a task change by adding, requeueing or removing the task.
    pub fn observe(
        &mut self,
        cache: &ObjectCache,
        delta: &ObjectDelta<CachedTask>,
        now: UnixMillis,
    ) {
        let old = delta.old.as_deref();
        let new = delta.new.as_deref();
        let Some(task) = new.filter(|task| task.is_pending()) else {
            if let Some(gone) = old.or(new) {
                self.remove(gone);
            }
            return;
        };
        if let Some(old) = old {
            if same_class_and_rank(old, task) && self.entries.contains_key(&task.key) {
                return;
            }
            if old.meta.uid != task.meta.uid {
                self.remove(old);
            }
        }
        if !self.is_claimed(&task.key) {
            self.detach(&task.key);
            self.enqueue(cache, task, now);
        }
    }

    fn remove(&mut self, task: &CachedTask) {
        let claimed = self.is_claimed(&task.key);
        self.detach(&task.key);
        self.entries.remove(&task.key);
        shrink_if_sparse(&mut self.entries);
        if claimed {
            self.unblock_colocated(task);
        }
    }

    /// Returns the task's entry, creating it if needed.
    fn entry(&mut self, key: &ObjectKey) -> &mut QueuedTask {
        let sequence = &mut self.sequence;
        self.entries.entry(key.clone()).or_insert_with(|| {
            *sequence += 1;
            QueuedTask {
                arrival: *sequence,
                backoff_until: UnixMillis::EPOCH,
                failed_bindings: 0,
                state: QueueEntryState::Detached,
            }
        })
    }

    /// Enqueues a pending task, or parks it until its earliest start time.
    fn enqueue(&mut self, cache: &ObjectCache, task: &CachedTask, now: UnixMillis) {
        self.now = now;
        let entry = self.entry(&task.key);
        let not_before = task.not_before.max(entry.backoff_until);
        if not_before > now {
            entry.state = QueueEntryState::Parked(not_before);
            self.parked.insert(not_before, task.key.clone());
            return;
        }
        entry.backoff_until = UnixMillis::EPOCH;
        let arrival = entry.arrival;
        let known = self
            .frameworks
            .get(&task.framework)
            .map(FrameworkQueue::order);
        let order = known.unwrap_or_else(|| QueueOrder::for_framework(cache, &task.framework));
        if order.is_external() && !task.is_placeholder() {
            self.grown_externals.insert(task.framework.clone());
        }
        let queue = self
            .frameworks
            .entry(task.framework.clone())
            .or_insert_with(|| FrameworkQueue::new(order));
        let class = classify(cache, task, queue.order());
        let (class_key, rank) = queue.insert(&class, task, arrival, &self.total, now);
        self.entry(&task.key).state = QueueEntryState::Queued(class_key, rank);
        self.refresh_framework(&task.framework);
    }

    /// Detaches a task from its current position but keeps its entry.
    fn detach(&mut self, key: &ObjectKey) {
        let Some(entry) = self.entries.get_mut(key) else {
            return;
        };
        let state = std::mem::replace(&mut entry.state, QueueEntryState::Detached);
        match state {
            QueueEntryState::Detached => {}
            QueueEntryState::Claimed => self.claimed = self.claimed.saturating_sub(1),
            QueueEntryState::Parked(at) => {
                self.parked.remove(at, key.clone());
            }
            QueueEntryState::Queued(class_key, rank) => {
                if let Some(queue) = self.frameworks.get_mut(&class_key.framework) {
                    queue.remove(&class_key.class, rank, self.now);
                }
                self.refresh_framework(&class_key.framework);
            }
        }
    }

    /// Updates the `active` set for a framework, and drops its queue if empty.
    fn refresh_framework(&mut self, framework: &ObjectKey) {
        let queue = self.frameworks.get(framework);
        if queue.is_some_and(FrameworkQueue::has_active_class) {
            self.active.insert(framework.clone());
        } else {
            self.active.remove(framework);
        }
        if queue.is_some_and(FrameworkQueue::is_empty) {
            self.frameworks.remove(framework);
        }
    }

    /// Sets the total resources of the cluster. Tasks with bids are compared by the share of this
    /// total that they request.
    pub(crate) fn set_total(&mut self, total: &Resources) {
        if self.total != *total {
            self.total = total.clone();
            for queue in self.frameworks.values_mut() {
                queue.set_total(total);
            }
        }
    }

    /// Dequeues a task that is being bound to an agent.
    pub fn claim(&mut self, task: &CachedTask) {
        self.detach(&task.key);
        self.entry(&task.key).state = QueueEntryState::Claimed;
        self.claimed += 1;
    }

    fn is_claimed(&self, key: &ObjectKey) -> bool {
        is_claimed(&self.entries, key)
    }

    /// Whether no task is queued or parked.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.frameworks.is_empty() && self.parked.is_empty()
    }

    /// Returns the number of dequeued tasks that the watch has not yet shown as bound to an agent.
    #[must_use]
    pub fn claimed(&self) -> usize {
        self.claimed
    }

    /// Requeues a task whose binding failed, not before `until`. The backoff doubles with each
    /// failure, since a webhook may reject the binding forever.
    pub fn requeue(
        &mut self,
        cache: &ObjectCache,
        key: &ObjectKey,
        now: UnixMillis,
        until: UnixMillis,
    ) {
        if !self.is_claimed(key) {
            return;
        }
        self.detach(key);
        let Some(task) = cache.queued_task(key).filter(|task| task.is_pending()) else {
            self.entries.remove(key);
            return;
        };
        self.unblock_colocated(task);
        let entry = self.entry(key);
        let backoff =
            until.saturating_since(now) * (1 << entry.failed_bindings.min(BACKOFF_DOUBLINGS_MAX));
        entry.backoff_until = now.saturating_add(backoff);
        entry.failed_bindings = entry.failed_bindings.saturating_add(1);
        self.enqueue(cache, task, now);
    }

    /// Enqueues the parked tasks that are due.
    pub fn unpark_due(&mut self, cache: &ObjectCache, now: UnixMillis) {
        self.now = now;
        for framework in self.forming.expire(now) {
            self.refresh_framework(&framework);
        }
        while let Some(key) = self.parked.pop_due(now) {
            self.detach(&key);
            self.enqueue_if_pending(cache, &key, now);
        }
    }

    /// Returns the time at which the next parked task is due, or a group stops holding its place.
    #[must_use]
    pub fn next_wake(&self) -> Option<UnixMillis> {
        let parked = self.parked.next_wake();
        parked.into_iter().chain(self.forming.next_wake()).min()
    }

    /// Re-sorts the framework's tasks if a pool or framework change altered their ordering.
    pub(crate) fn reorder(&mut self, cache: &ObjectCache, framework: &ObjectKey, now: UnixMillis) {
        let order = QueueOrder::for_framework(cache, framework);
        let mut tasks = Vec::new();
        if self
            .frameworks
            .get(framework)
            .is_some_and(|queue| queue.order() != order)
        {
            self.active.remove(framework);
            let queue = self.frameworks.remove(framework);
            tasks.extend(queue.into_iter().flat_map(FrameworkQueue::into_tasks));
        }
        for key in tasks {
            self.entry(&key).state = QueueEntryState::Detached;
            self.enqueue_if_pending(cache, &key, now);
        }
    }

    /// Enqueues a detached task if it is still pending.
    fn enqueue_if_pending(&mut self, cache: &ObjectCache, key: &ObjectKey, now: UnixMillis) {
        match cache.queued_task(key).filter(|task| task.is_pending()) {
            Some(task) => self.enqueue(cache, task, now),
            None => _ = self.entries.remove(key),
        }
    }
}

/// Returns the task's class. A group starts as a gang, and returns as one after an eviction. A
/// member that fails or is added later is scheduled alone.
fn classify(cache: &ObjectCache, task: &CachedTask, order: QueueOrder) -> TaskClass {
    let id = (
        request_id(task),
        if order.preempts() { task.priority } else { 0 },
    );
    let independent = match &task.choice {
        Some(choice) if order.is_external() => TaskClass::Chosen(id, Arc::clone(choice)),
        Some(_) | None => TaskClass::Shape(id),
    };
    if let Some((gang, _)) = task.group.as_ref().zip(task.gang_size()) {
        return match cache.missing_in_gang(task) {
            Some(0) => independent,
            Some(_) | None => TaskClass::Gang(gang.clone()),
        };
    }
    // The garbage collector is about to delete the members of a deleted group, and those of a new one may
    // be seen before it. Alone, one might fit where the gang does not, and evict others for nothing. So
    // they wait in a class that has no group, and therefore no unit.
    if let Some(uid) = task.group_uid()
        && cache.group_of(task).is_none_or(|group| group.meta.deleting)
    {
        return TaskClass::Gang(task.key.sibling(&format!("gang/missing/{uid}")));
    }
    match cache.group_of(task) {
        Some(group) if !group.has_started() || is_evicted_group(cache, &group.key) => {
            TaskClass::Gang(group.key.clone())
        }
        Some(group) if group.placement == GroupPlacement::SameAgent => {
            TaskClass::Pinned(group.key.clone(), id)
        }
        Some(_) | None => independent,
    }
}

/// Whether the group was evicted as a whole, and has not been placed since.
fn is_evicted_group(cache: &ObjectCache, group: &ObjectKey) -> bool {
    let mut members = cache.members_of(group);
    members.all(|member| !member.is_active() || member.is_stopping())
        && cache
            .members_of(group)
            .any(|member| member.requeued_by.is_some() || member.is_evicting())
}

/// Computes a number from the task's shape, its run time (rounded to a power of two of minutes), whether
/// it is a placeholder, a movable service or a job that runs again, and whether its request is invalid. Only short
/// tasks may use an agent with upcoming maintenance, and only they and those that survive an eviction use held or
/// booked capacity. A task with an
/// invalid request would otherwise share a class with tasks that request nothing, and block them.
pub(crate) fn request_id(task: &CachedTask) -> u64 {
    // Fits in six bits, since a `u64` of milliseconds is less than 2^49 minutes.
    let length = |span: Option<Span>| {
        span.map_or(63, |span| {
            u64::from(u64::BITS - (span.ms() / MINUTE.ms()).leading_zeros())
        })
    };
    let is_invalid = u64::from(task.request_error.is_some());
    (task.shape.id << 16)
        | (u64::from(task.is_requeued_job()) << 15)
        | (u64::from(task.is_placeholder()) << 14)
        | (u64::from(task.is_movable_service()) << 13)
        | (is_invalid << 12)
        | (length(task.expected_duration) << 6)
        | length(task.run_duration())
}

fn is_claimed(entries: &HashMap<ObjectKey, QueuedTask>, key: &ObjectKey) -> bool {
    let entry = entries.get(key);
    entry.is_some_and(|entry| matches!(entry.state, QueueEntryState::Claimed))
}

/// Whether all fields that determine the task's class and rank are unchanged.
fn same_class_and_rank(old: &CachedTask, new: &CachedTask) -> bool {
    old.meta.uid == new.meta.uid
        && old.is_pending()
        && old.framework == new.framework
        && old.shape.id == new.shape.id
        && old.request_error.is_some() == new.request_error.is_some()
        && old.priority == new.priority
        && old.bid.to_bits() == new.bid.to_bits()
        && old.expected_duration == new.expected_duration
        && old.run_duration() == new.run_duration()
        && old.is_service == new.is_service
        && old.is_requeued_job() == new.is_requeued_job()
        && old.group == new.group
        && old.group_uid() == new.group_uid()
        && old.gang_size() == new.gang_size()
        && old.attempt == new.attempt
        && old.not_before == new.not_before
        && old.choice == new.choice
}

//! `Explainer`: tracks pending tasks and schedules their explanations. A task is examined when it
//! becomes pending, when its timer fires, and when its explanation changes. An idle cluster costs
//! nothing, however many tasks are pending.

mod status_writes;

use std::collections::BTreeSet;
use std::sync::Arc;

use foldhash::HashMap;
use stoa_client::shrink_if_sparse;
use stoa_manifests::duration::Span;
use stoa_manifests::explain::Explanation;

use super::agent_scan::AgentScan;
use super::class_explanations::{ClassExplanations, ClassKey, matches_class};
use super::context::ExplainContext;
use super::expected_starts::ExpectedStarts;
use super::reasons::{self, Precheck};
use crate::agent_groups::ScalingNotes;
use crate::allocator::Allocator;
use crate::effect::{EventRecord, QueuedWrite};
use crate::model::{CachedTask, ObjectKey};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta};
use crate::preempt::Preemptor;
use crate::queue::{QueuePosition, SchedulingQueue};
use crate::task_events;
use crate::time::{TimerQueue, UnixMillis};

/// Delay before the first explanation. Most tasks are placed sooner.
const INITIAL_DELAY: Span = Span::from_ms(300);

/// Minimum interval between passes.
const PASS_INTERVAL: Span = Span::from_ms(250);

/// Maximum number of tasks and classes examined per pass (a few milliseconds of work). The rest
/// wait for the next pass.
const STEPS_MAX: usize = 2_000;

/// Maximum number of agents checked per pass. At this rate, a scan of 50,000 agents is spread over
/// 3 s and uses 0.1 s of CPU time.
const AGENTS_MAX: usize = 4_000;

/// The same for placeholders.
const PLACEHOLDER_AGENTS_MAX: usize = 500;

/// A task that is pending for this long gets an Event. Most waits for free capacity are shorter.
const EVENT_DELAY: Span = Span::from_secs(3);

/// Minimum interval between recomputations for one class. It grows with the number of agents.
const RECOMPUTE_INTERVAL: Span = Span::from_secs(1);

/// The recomputation interval grows by 1 ms per this many agents, so 50,000 agents add 10 s.
const AGENTS_PER_MS: u64 = 5;

/// The explainer's state for one pending task.
#[derive(Debug)]
struct PendingTaskState {
    since: UnixMillis,
    /// The task's class, once it has been examined.
    class_key: Option<ClassKey>,
    /// When to examine the task next.
    at: Option<UnixMillis>,
    /// Whether an Event about the wait was recorded.
    event_recorded: bool,
}

/// Tracks pending tasks and writes why each is pending.
#[derive(Debug, Default)]
pub(crate) struct Explainer {
    tasks: HashMap<ObjectKey, PendingTaskState>,
    classes: ClassExplanations,
    /// Tasks to examine, by due time.
    schedule: TimerQueue<ObjectKey>,
    /// Tasks in retry backoff whose explanation has yet to be written.
    in_backoff: BTreeSet<ObjectKey>,
    /// The agent scan in progress, and its class.
    scan: Option<(ClassKey, AgentScan)>,
    /// Tasks with an explanation write in flight.
    in_flight: BTreeSet<ObjectKey>,
    /// The frameworks of which a pending Pod has just been bound, and when.
    last_bindings: HashMap<ObjectKey, UnixMillis>,
    for_placeholders: bool,
    /// The new explanations of the first class of each external framework or reservation.
    of_owners: Vec<(ObjectKey, Arc<Explanation>)>,
    /// Why all placement is currently suspended, if it is.
    suspended: Option<Explanation>,
    /// Number of changes so far that may have affected an explanation.
    changes: u64,
    /// Earliest time of the next pass.
    next_at: UnixMillis,
    /// Minimum interval between recomputations for one class. It never shrinks, so that classes
    /// become due in the order in which they were explained.
    interval: Span,
    /// Number of tasks, classes and agents examined.
    steps: u64,
}

impl Explainer {
    /// Returns an explainer for placeholders. They have their own, so that thousands of waiting
    /// frameworks do not delay the explanation of a task.
    #[must_use]
    pub(crate) fn for_placeholders() -> Self {
        Self {
            for_placeholders: true,
            ..Self::default()
        }
    }

    /// Returns the time of the next pass, or `None` if no task is pending or all explanations are
    /// current.
    #[must_use]
    pub(crate) fn next_wake(&self, queue: &SchedulingQueue) -> Option<UnixMillis> {
        if queue.is_empty() {
            return None;
        }
        let has_work =
            self.classes.outdated_count() > 0 || !self.in_backoff.is_empty() || self.scan.is_some();
        let times = [
            has_work.then_some(self.next_at),
            self.schedule.next_wake(),
            self.classes.next_wake(self.changes),
        ];
        let next = times.into_iter().flatten().min();
        next.map(|at| at.max(self.next_at))
    }

    /// Returns the number of tasks, classes and agents examined so far, as a measure of cost.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn steps(&self) -> u64 {
        self.steps
    }

    /// Sets or clears the reason why all placement is suspended.
    pub(crate) fn set_suspended(&mut self, explanation: Option<Explanation>) {
        if self.suspended != explanation {
            self.suspended = explanation;
            self.changes += 1;
        }
    }

    /// Returns the new explanations of what frameworks and reservations wait for. Their reconcilers write them.
    pub(crate) fn take_owner_explanations(&mut self) -> Vec<(ObjectKey, Arc<Explanation>)> {
        std::mem::take(&mut self.of_owners)
    }

    /// Invalidates all explanations, after a change that the cache does not show.
    pub(crate) fn invalidate(&mut self) {
        self.changes += 1;
    }

    /// Handles a cache change, which may add or remove a pending task, or invalidate explanations.
    pub(crate) fn observe(&mut self, change: &CacheChange, now: UnixMillis) {
        let CacheChange::Task(delta) = change else {
            // These are written constantly and do not affect placement.
            let is_idle = matches!(
                change,
                CacheChange::Lease(_)
                    | CacheChange::Namespace(_)
                    | CacheChange::AgentGroup(_)
                    | CacheChange::DaemonSet(_)
                    | CacheChange::Job(_)
                    | CacheChange::Quota(_)
            );
            self.changes +=
                u64::from(!is_idle || change.alters_pool_access() || change.alters_topology());
            return;
        };
        let task = delta.latest();
        let waits = delta.new.is_some() && task.is_pending();
        if !waits {
            self.changes += 1;
            if task.pod.is_some() && task.agent.is_some() && self.tasks.contains_key(&task.key) {
                self.last_bindings.insert(task.framework.clone(), now);
            }
            self.forget(&task.key);
            if self.tasks.is_empty() {
                self.last_bindings.clear();
            }
            return;
        }
        // A new or changed pending task affects only the other members of its group.
        let is_new = !self.tasks.contains_key(&task.key) || is_new_attempt(delta);
        let is_changed = request_changed(delta);
        let has_group = delta.versions().any(|task| task.group.is_some());
        self.changes += u64::from((is_new || is_changed) && has_group);
        if is_new {
            self.forget(&task.key);
            let wait = PendingTaskState {
                since: now,
                class_key: None,
                at: None,
                // If the task already has an explanation, a previous leader has recorded the Event.
                event_recorded: task.explanation_hash.is_some() || self.for_placeholders,
            };
            self.tasks.insert(task.key.clone(), wait);
            self.schedule_visit(&task.key, now + INITIAL_DELAY);
        } else if is_changed {
            self.schedule_visit(&task.key, now);
        }
    }

    fn forget(&mut self, task: &ObjectKey) {
        self.leave_class(task);
        let at = self.tasks.remove(task).and_then(|wait| wait.at);
        shrink_if_sparse(&mut self.tasks);
        if let Some(at) = at {
            self.schedule.remove(at, task.clone());
        }
    }

    /// Schedules the task to be examined at `at`, unless it is already due earlier.
    fn schedule_visit(&mut self, task: &ObjectKey, at: UnixMillis) {
        let Some(wait) = self.tasks.get_mut(task) else {
            return;
        };
        if wait.at.is_some_and(|known| known <= at) {
            return;
        }
        if let Some(known) = wait.at.replace(at) {
            self.schedule.remove(known, task.clone());
        }
        self.schedule.insert(at, task.clone());
    }

    /// Removes the task from its class.
    fn leave_class(&mut self, task: &ObjectKey) {
        let wait = self.tasks.get_mut(task);
        if let Some(class_key) = wait.and_then(|wait| wait.class_key.take()) {
            self.classes.remove_task(&class_key, task);
        }
        self.in_backoff.remove(task);
    }

    /// Runs one pass. Returns the explanation writes, and Events for tasks that have been pending
    /// for a long time.
    pub(crate) fn run_pass(
        &mut self,
        cache: &ObjectCache,
        allocator: &Allocator,
        (preemptor, scaling, starts): (&Preemptor, &ScalingNotes, &ExpectedStarts),
        queue: &SchedulingQueue,
        now: UnixMillis,
    ) -> (Vec<QueuedWrite>, Vec<EventRecord>) {
        if self.next_wake(queue).is_none_or(|at| now < at) {
            return Default::default();
        }
        self.next_at = now + PASS_INTERVAL;
        let view = ExplainContext {
            cache,
            allocator,
            preemptor,
            scaling,
            starts,
            queue,
            now,
        };
        self.last_bindings.retain(|_, at| now < *at + INITIAL_DELAY);
        let records = self.visit(view);
        self.recompute(view);
        let mut writes = Vec::new();
        self.write_backoffs(view, &mut writes);
        self.write_outdated(view, &mut writes);
        (writes, records)
    }

    /// Examines the tasks that are due.
    fn visit(&mut self, view: ExplainContext<'_>) -> Vec<EventRecord> {
        let mut records = Vec::new();
        for _ in 0..STEPS_MAX {
            let Some(key) = self.schedule.pop_due(view.now) else {
                break;
            };
            self.steps += 1;
            records.extend(self.visit_one(view, &key));
        }
        records
    }

    /// Assigns the task to its class. Returns an Event once the task has been pending for
    /// `EVENT_DELAY`.
    fn visit_one(&mut self, view: ExplainContext<'_>, key: &ObjectKey) -> Option<EventRecord> {
        let task = view.cache.queued_task(key)?;
        let now = view.now;
        let wait = self.tasks.get_mut(key)?;
        wait.at = None;
        // A Job of short Pods always has some that wait for a moment. To explain them would add
        // three writes to each, and make bindings conflict. So we wait while their queue advances.
        let bound_at = self.last_bindings.get(&task.framework);
        let is_advancing = bound_at.is_some_and(|at| *at > wait.since);
        if is_advancing && wait.class_key.is_none() && now < wait.since + EVENT_DELAY {
            self.schedule_visit(key, now + INITIAL_DELAY);
            return None;
        }
        let (framework, class) = match view.queue.position(key) {
            Some(QueuePosition::Queued { framework, class }) => (framework, class),
            Some(QueuePosition::Parked(until)) => {
                self.leave_class(key);
                self.in_backoff.insert(key.clone());
                self.schedule_visit(key, until.max(now) + INITIAL_DELAY);
                return None;
            }
            // The task is being bound.
            None => {
                self.leave_class(key);
                self.schedule_visit(key, now + RECOMPUTE_INTERVAL);
                return None;
            }
        };
        let same = wait
            .class_key
            .take_if(|known| matches_class(known, framework, class));
        let class_key = same.unwrap_or_else(|| Arc::new((framework.clone(), class.clone())));
        self.leave_class(key);
        // A task with an expected start needs more than its class's explanation, so its stored
        // explanation does not count as current.
        let stored_hash = match task.explanation_hash {
            Some(_) if view.starts.contains(key) => None,
            hash => hash,
        };
        self.classes.add_task(&class_key, key, stored_hash, now);
        let wait = self.tasks.get_mut(key)?;
        wait.class_key = Some(Arc::clone(&class_key));
        if wait.event_recorded {
            return None;
        }
        let report_at = wait.since + EVENT_DELAY;
        if now < report_at {
            self.schedule_visit(key, report_at);
            return None;
        }
        let Some(explanation) = self.classes.explanation(&class_key) else {
            self.schedule_visit(key, now + EVENT_DELAY);
            return None;
        };
        wait.event_recorded = true;
        task_events::waiting_event(task, &explanation.text)
    }

    /// Recomputes the explanations that are due, within the budget of one pass.
    fn recompute(&mut self, view: ExplainContext<'_>) {
        let mut budget = if self.for_placeholders {
            PLACEHOLDER_AGENTS_MAX
        } else {
            AGENTS_MAX
        };
        for _ in 0..STEPS_MAX {
            let next = self.scan.take().or_else(|| self.start_scan(view));
            let Some((class_key, mut scan)) = next else {
                if self.classes.next_due(self.changes, view.now).is_none() {
                    return;
                }
                continue;
            };
            let before = budget;
            let done = scan.resume(view.cache, view.allocator, &mut budget, view.now);
            self.steps += u64::try_from(before - budget).unwrap_or(u64::MAX);
            if !done {
                self.scan = Some((class_key, scan));
                return;
            }
            let mut work = 0;
            let explanation = reasons::explain_scan(view, &class_key, scan, &mut work);
            budget = budget.saturating_sub(work);
            self.store_explanation(view, &class_key, explanation);
        }
    }

    /// Starts explaining the next class that is due. Returns `None` if no class is due, or if the
    /// class needs no agent scan.
    fn start_scan(&mut self, view: ExplainContext<'_>) -> Option<(ClassKey, AgentScan)> {
        let class_key = self.classes.next_due(self.changes, view.now)?;
        self.steps += 1;
        if let Some(member) = self.classes.departed_task(&class_key, view.queue) {
            self.leave_class(&member);
            self.schedule_visit(&member, view.now);
            return None;
        }
        if let Some(held) = &self.suspended {
            let explanation = held.clone();
            self.store_explanation(view, &class_key, explanation);
            return None;
        }
        if reasons::is_about_to_be_tried(view.cache, view.queue, &class_key) {
            self.classes.postpone(&class_key, view.now + INITIAL_DELAY);
            return None;
        }
        if let Some(explanation) = reasons::explain_preemption(view, &class_key) {
            self.store_explanation(view, &class_key, explanation);
            return None;
        }
        match reasons::precheck(view, &class_key) {
            Precheck::NeedsScan(scan) => Some((class_key, *scan)),
            Precheck::Explained(explanation) => {
                self.store_explanation(view, &class_key, *explanation);
                None
            }
        }
    }

    fn store_explanation(
        &mut self,
        view: ExplainContext<'_>,
        class_key: &ClassKey,
        explanation: Explanation,
    ) {
        let agents = u64::try_from(view.cache.agents.len()).unwrap_or(0);
        self.interval = self
            .interval
            .max(RECOMPUTE_INTERVAL + Span::from_ms(agents / AGENTS_PER_MS));
        let next_at = view.now + self.interval;
        self.classes.task_count = self.tasks.len() as u64;
        self.classes
            .update(class_key, explanation, self.changes, view.now, next_at);
        let (framework, class) = &**class_key;
        if (self.for_placeholders || view.allocator.externals().contains(framework))
            && let Some(unit) = view.queue.first_unit(view.cache, framework)
            && unit.class == *class
            && let Some(task) = unit.tasks.first()
            && let Some(shared) = self.classes.explanation(class_key)
        {
            let own = self.with_start(view, class_key, &task.key, &shared.text);
            let text = own.map_or_else(|| Arc::clone(&shared.text), Arc::new);
            self.of_owners.push((framework.clone(), text));
        }
    }
}

/// Whether the task was recreated under the same name, or moved on to another attempt.
fn is_new_attempt(delta: &ObjectDelta<CachedTask>) -> bool {
    let both = delta.old.as_ref().zip(delta.new.as_ref());
    both.is_some_and(|(old, new)| old.meta.uid != new.meta.uid || old.attempt != new.attempt)
}

/// Whether the task's request, gang, expected duration or earliest start time changed.
fn request_changed(delta: &ObjectDelta<CachedTask>) -> bool {
    let both = delta.old.as_ref().zip(delta.new.as_ref());
    both.is_some_and(|(old, new)| {
        old.shape.id != new.shape.id
            || (&old.group, old.gang_size()) != (&new.group, new.gang_size())
            || old.expected_duration != new.expected_duration
            || old.run_duration() != new.run_duration()
            || old.priority != new.priority
            || old.not_before != new.not_before
    })
}

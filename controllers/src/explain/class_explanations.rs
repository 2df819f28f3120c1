//! `ClassExplanations`: one shared explanation for each class of pending tasks.
//!
//! An explanation is computed when the class gets its first task, and recomputed after a minimum
//! interval if the cluster has changed. Each class tracks which of its tasks are up to date, so
//! that a new explanation is written to each task once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use stoa_manifests::duration::Span;
use stoa_manifests::explain::{Cause, Explanation};

use crate::model::ObjectKey;
use crate::queue::{QueuePosition, SchedulingQueue, TaskClass};
use crate::time::{TimerQueue, UnixMillis};

/// A framework and one class of its tasks.
pub(super) type ClassKey = Arc<(ObjectKey, TaskClass)>;

pub(super) fn matches_class(
    class_key: &ClassKey,
    framework: &ObjectKey,
    class: &TaskClass,
) -> bool {
    let (key_framework, known) = &**class_key;
    key_framework == framework && known == class
}

/// Minimum interval between rewrites of an explanation whose causes are unchanged and only the
/// details differ. It is shorter if few tasks are pending, since a rewrite costs a write for each.
const REWRITE_INTERVAL: Span = Span::from_secs(10);

/// How much each pending task adds to that interval.
const REWRITE_TIME_PER_TASK: Span = Span::from_ms(50);

/// The explanation state of one class.
#[derive(Debug, Default)]
struct ClassState {
    explanation: Option<SharedExplanation>,
    /// Value of the cache change counter when the explanation was computed.
    computed_at_change: u64,
    /// The earliest time to recompute the explanation.
    due_at: UnixMillis,
    /// Whether the explanation is recomputed even if the cluster has not changed. Set if it was
    /// never computed, or if the last result was discarded.
    is_forced: bool,
    up_to_date: BTreeSet<ObjectKey>,
    outdated: BTreeSet<ObjectKey>,
    /// The task that was updated last, for round-robin order.
    last: Option<ObjectKey>,
}

/// An explanation shared by the tasks of a class.
#[derive(Clone, Debug)]
pub(super) struct SharedExplanation {
    pub(super) text: Arc<Explanation>,
    /// Hash of the explanation.
    pub(super) fingerprint: u64,
    since: UnixMillis,
}

/// The explanations of all classes.
#[derive(Debug, Default)]
pub(super) struct ClassExplanations {
    classes: BTreeMap<ClassKey, ClassState>,
    /// Classes to recompute even if the cluster has not changed, ordered by due time.
    forced: TimerQueue<ClassKey>,
    /// Classes to recompute only if the cluster has changed, ordered by due time. This is also the
    /// order in which they were last computed.
    computed: TimerQueue<ClassKey>,
    /// Classes with tasks that do not have the current explanation yet.
    outdated: BTreeSet<ClassKey>,
    last: Option<ClassKey>,
    /// Number of pending tasks in the cluster.
    pub(super) task_count: u64,
}

impl ClassExplanations {
    /// Adds a task to a class. `has` is the hash of the explanation in the task's status.
    pub(super) fn add_task(
        &mut self,
        class_key: &ClassKey,
        task: &ObjectKey,
        has: Option<u64>,
        now: UnixMillis,
    ) {
        if !self.classes.contains_key(class_key) {
            let class_state = ClassState {
                due_at: now,
                is_forced: true,
                ..ClassState::default()
            };
            self.forced.insert(now, Arc::clone(class_key));
            self.classes.insert(Arc::clone(class_key), class_state);
        }
        let Some(class_state) = self.classes.get_mut(class_key) else {
            return;
        };
        let fingerprint = class_state
            .explanation
            .as_ref()
            .map(|explanation| explanation.fingerprint);
        if fingerprint.is_some() && fingerprint == has {
            class_state.outdated.remove(task);
            class_state.up_to_date.insert(task.clone());
            return;
        }
        class_state.up_to_date.remove(task);
        class_state.outdated.insert(task.clone());
        if fingerprint.is_some() {
            self.outdated.insert(Arc::clone(class_key));
        }
    }

    /// Removes a task from a class, and drops the class if it is then empty.
    pub(super) fn remove_task(&mut self, class_key: &ClassKey, task: &ObjectKey) {
        let Some(class_state) = self.classes.get_mut(class_key) else {
            return;
        };
        class_state.up_to_date.remove(task);
        class_state.outdated.remove(task);
        if class_state.outdated.is_empty() {
            self.outdated.remove(class_key);
        }
        if class_state.outdated.is_empty() && class_state.up_to_date.is_empty() {
            self.forced
                .remove(class_state.due_at, Arc::clone(class_key));
            self.computed
                .remove(class_state.due_at, Arc::clone(class_key));
            self.classes.remove(class_key);
        }
    }

    /// Returns the current explanation of the class.
    pub(super) fn explanation(&self, class_key: &ClassKey) -> Option<&SharedExplanation> {
        self.classes.get(class_key)?.explanation.as_ref()
    }

    /// Checks one task of the class and returns it if it no longer belongs to the class. For
    /// example, the tasks of a group leave their class once the group has started, because they are
    /// then queued individually.
    pub(super) fn departed_task(
        &self,
        class_key: &ClassKey,
        queue: &SchedulingQueue,
    ) -> Option<ObjectKey> {
        let class_state = self.classes.get(class_key)?;
        let task = class_state
            .outdated
            .first()
            .or_else(|| class_state.up_to_date.first())?;
        let stays = match queue.position(task) {
            Some(QueuePosition::Queued { framework, class }) => {
                matches_class(class_key, framework, class)
            }
            Some(QueuePosition::Parked(_)) | None => false,
        };
        (!stays).then(|| task.clone())
    }

    /// Returns a class whose explanation is due, given the current change counter.
    pub(super) fn next_due(&self, changes: u64, now: UnixMillis) -> Option<ClassKey> {
        let known = self.first_stale(changes);
        let all = [self.forced.first(), known].into_iter().flatten();
        let due = all.filter(|(at, _)| *at <= now).min();
        due.map(|(_, class_key)| Arc::clone(class_key))
    }

    /// Returns the first entry of `computed` if the cluster has changed since that class was
    /// explained. Otherwise all classes in `computed` are current, because the others were
    /// explained later.
    fn first_stale(&self, changes: u64) -> Option<&(UnixMillis, ClassKey)> {
        let first = self.computed.first()?;
        let stamp = self
            .classes
            .get(&first.1)
            .map(|class_state| class_state.computed_at_change);
        (stamp != Some(changes)).then_some(first)
    }

    /// Postpones a class to `until`, because it cannot be explained yet.
    pub(super) fn postpone(&mut self, class_key: &ClassKey, until: UnixMillis) {
        self.schedule(class_key, until, None);
    }

    /// Stores an explanation that was computed at change count `changes`. It is not recomputed
    /// before `next_at`.
    pub(super) fn update(
        &mut self,
        class_key: &ClassKey,
        explanation: Explanation,
        changes: u64,
        now: UnixMillis,
        next_at: UnixMillis,
    ) {
        let Some(class_state) = self.classes.get_mut(class_key) else {
            return;
        };
        let interval = REWRITE_INTERVAL.min(REWRITE_TIME_PER_TASK * self.task_count);
        let fingerprint = explanation.fingerprint();
        let before = class_state
            .explanation
            .as_ref()
            .filter(|before| before.fingerprint != fingerprint);
        if class_state.explanation.is_some() && before.is_none() {
            self.schedule(class_key, next_at, Some(changes));
            return;
        }
        if let Some(before) = before
            && now < before.since.saturating_add(interval)
            && causes(&before.text).eq(causes(&explanation))
        {
            let until = before.since.saturating_add(interval);
            self.schedule(class_key, until, None);
            return;
        }
        class_state.explanation = Some(SharedExplanation {
            text: Arc::new(explanation),
            fingerprint,
            since: now,
        });
        class_state.outdated.append(&mut class_state.up_to_date);
        self.outdated.insert(Arc::clone(class_key));
        self.schedule(class_key, next_at, Some(changes));
    }

    /// Schedules a recomputation at `at`. If `stamp` is given, the recomputation happens only
    /// once the change counter differs from `stamp`.
    fn schedule(&mut self, class_key: &ClassKey, at: UnixMillis, stamp: Option<u64>) {
        let Some(class_state) = self.classes.get_mut(class_key) else {
            return;
        };
        let due_set = if class_state.is_forced {
            &mut self.forced
        } else {
            &mut self.computed
        };
        due_set.remove(class_state.due_at, Arc::clone(class_key));
        class_state.due_at = at;
        class_state.is_forced = stamp.is_none();
        class_state.computed_at_change = stamp.unwrap_or(class_state.computed_at_change);
        let due_set = if class_state.is_forced {
            &mut self.forced
        } else {
            &mut self.computed
        };
        due_set.insert(at, Arc::clone(class_key));
    }

    /// Returns the number of classes that have tasks with an outdated explanation.
    pub(super) fn outdated_count(&self) -> usize {
        self.outdated.len()
    }

    /// Returns the next class with outdated tasks, in round-robin order.
    pub(super) fn next_outdated(&mut self) -> Option<ClassKey> {
        self.last = next_cyclic(&self.outdated, self.last.as_ref());
        self.last.clone()
    }

    /// Returns the next outdated task of the class, in round-robin order, with the explanation to
    /// write. Marks the task as up to date.
    pub(super) fn pop_outdated(
        &mut self,
        class_key: &ClassKey,
    ) -> Option<(ObjectKey, SharedExplanation)> {
        let class_state = self.classes.get_mut(class_key)?;
        let explanation = class_state.explanation.clone()?;
        let task = next_cyclic(&class_state.outdated, class_state.last.as_ref())?;
        class_state.outdated.remove(&task);
        class_state.up_to_date.insert(task.clone());
        class_state.last = Some(task.clone());
        if class_state.outdated.is_empty() {
            self.outdated.remove(class_key);
        }
        Some((task, explanation))
    }

    /// Returns the time of the next recomputation, given the current change counter. Ignores
    /// explanations that have yet to be written to tasks.
    pub(super) fn next_wake(&self, changes: u64) -> Option<UnixMillis> {
        let all = [self.forced.first(), self.first_stale(changes)];
        all.into_iter().flatten().map(|(at, _)| *at).min()
    }
}

/// Returns the element after `last`, wrapping around, so that no element starves while new ones are
/// added.
fn next_cyclic<T: Ord + Clone>(set: &BTreeSet<T>, last: Option<&T>) -> Option<T> {
    let next = last.and_then(|last| {
        let rest = (Bound::Excluded(last), Bound::Unbounded);
        set.range::<T, _>(rest).next()
    });
    next.or_else(|| set.first()).cloned()
}

/// Returns the categories of the explanation's causes. Each is paired with whether it
/// applies to at least one agent.
fn causes(explanation: &Explanation) -> impl Iterator<Item = (Cause, bool)> {
    let rejections = explanation.refusals.iter();
    rejections.map(|refused| (refused.cause.category(), refused.agents > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(name: &str) -> ObjectKey {
        ObjectKey::new("default", name)
    }

    fn class_key(shape: u64) -> ClassKey {
        Arc::new((task("f"), TaskClass::Shape((shape, 0))))
    }

    fn explanation(summary: &str) -> Explanation {
        Explanation {
            summary: summary.to_owned(),
            ..Explanation::default()
        }
    }

    /// Returns the tasks that get an update now, in order.
    fn updated_tasks(class_states: &mut ClassExplanations) -> String {
        let mut names = Vec::new();
        while let Some(class_key) = class_states.next_outdated() {
            let reported = class_states.pop_outdated(&class_key);
            names.extend(
                reported.map(|(task, explanation)| {
                    format!("{}:{}", task.name, explanation.text.summary)
                }),
            );
        }
        names.join(" ")
    }

    #[test]
    fn changed_explanation_updates_all_tasks_and_unchanged_only_new_tasks() {
        let mut class_states = ClassExplanations::default();
        let one = class_key(1);
        class_states.task_count = 1_000;
        class_states.add_task(&one, &task("a"), None, UnixMillis::EPOCH);
        class_states.add_task(&one, &task("b"), None, UnixMillis::EPOCH);
        assert_eq!(updated_tasks(&mut class_states), "", "nothing was reckoned");
        assert_eq!(
            class_states.next_due(1, UnixMillis::EPOCH),
            Some(Arc::clone(&one))
        );
        class_states.update(
            &one,
            explanation("x"),
            1,
            UnixMillis::EPOCH,
            UnixMillis::from_ms(1_000),
        );
        assert_eq!(updated_tasks(&mut class_states), "a:x b:x");
        let fingerprint = explanation("x").fingerprint();
        class_states.add_task(&one, &task("b"), Some(fingerprint), UnixMillis::from_ms(5));
        class_states.add_task(&one, &task("c"), None, UnixMillis::from_ms(5));
        assert_eq!(updated_tasks(&mut class_states), "c:x");
        // With unchanged causes, the text is not replaced until it is ten seconds old.
        class_states.update(
            &one,
            explanation("y"),
            2,
            UnixMillis::from_ms(1_000),
            UnixMillis::from_ms(2_000),
        );
        assert_eq!(updated_tasks(&mut class_states), "");
        assert_eq!(
            class_states.next_wake(2),
            Some(UnixMillis::EPOCH + REWRITE_INTERVAL)
        );
        class_states.update(
            &one,
            explanation("y"),
            2,
            UnixMillis::EPOCH + REWRITE_INTERVAL,
            UnixMillis::EPOCH + REWRITE_INTERVAL + Span::from_secs(1),
        );
        assert_eq!(updated_tasks(&mut class_states), "a:y b:y c:y");
    }

    #[test]
    fn nothing_is_due_unless_something_changes() {
        let mut class_states = ClassExplanations::default();
        let one = class_key(1);
        let two = class_key(2);
        for class_key in [&one, &two] {
            class_states.add_task(class_key, &task("a"), None, UnixMillis::EPOCH);
            class_states.update(
                class_key,
                explanation("x"),
                7,
                UnixMillis::EPOCH,
                UnixMillis::from_ms(1_000),
            );
        }
        assert_eq!(class_states.next_wake(7), None);
        assert_eq!(class_states.next_due(7, UnixMillis::NEVER), None);
        assert_eq!(class_states.next_wake(8), Some(UnixMillis::from_ms(1_000)));
        class_states.update(
            &one,
            explanation("x"),
            8,
            UnixMillis::from_ms(1_000),
            UnixMillis::from_ms(2_000),
        );
        assert_eq!(
            class_states.next_due(8, UnixMillis::from_ms(1_000)),
            Some(Arc::clone(&two))
        );
        class_states.remove_task(&two, &task("a"));
        assert_eq!(class_states.next_due(8, UnixMillis::NEVER), None);
        class_states.postpone(&one, UnixMillis::from_ms(3_000));
        assert_eq!(class_states.next_wake(8), Some(UnixMillis::from_ms(3_000)));
        class_states.remove_task(&one, &task("a"));
        assert!(
            class_states.classes.is_empty()
                && class_states.forced.is_empty()
                && class_states.computed.is_empty()
        );
        assert_eq!(class_states.outdated_count(), 0);
    }
}

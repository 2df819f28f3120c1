//! `ClassExplanations`: one shared explanation for each class of pending tasks.
//!
//! An explanation is computed when the class gets its first task, and recomputed after a minimum
//! interval if the cluster has changed. Each class tracks which of its tasks are up to date, so
//! that a new explanation is written to each task once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use manifests::explain::{Cause, Explanation};

use crate::model::ObjectKey;
use crate::queue::{QueuePosition, SchedulingQueue, TaskClass};

/// A framework and one class of its tasks.
pub(super) type ClassKey = Arc<(ObjectKey, TaskClass)>;

pub(super) fn is_about(subject: &ClassKey, framework: &ObjectKey, class: &TaskClass) -> bool {
    let (of, known) = &**subject;
    of == framework && known == class
}

/// Minimum interval between rewrites of an explanation whose causes are unchanged and only the
/// details differ.
const REWRITE_MS: u64 = 10_000;

/// The explanation state of one class.
#[derive(Debug, Default)]
struct ClassState {
    why: Option<SharedExplanation>,
    /// Value of the cache change counter when the explanation was computed.
    stamp: u64,
    /// The earliest time to recompute it.
    due_ms: u64,
    /// The explanation was never computed, or the last result was discarded, so it is due even
    /// without a change.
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
    pub(super) mark: u64,
    since_ms: u64,
}

/// The explanations of all classes.
#[derive(Debug, Default)]
pub(super) struct ClassExplanations {
    all: BTreeMap<ClassKey, ClassState>,
    /// Classes that are due unconditionally, by due time.
    forced: BTreeSet<(u64, ClassKey)>,
    /// Classes that are due only if the cluster has changed, by due time. The first was computed
    /// earliest.
    computed: BTreeSet<(u64, ClassKey)>,
    /// Classes with tasks that do not have the current explanation yet.
    outdated: BTreeSet<ClassKey>,
    last: Option<ClassKey>,
}

impl ClassExplanations {
    /// Adds a task to a class. `has` is the hash of the explanation in the task's status.
    pub(super) fn join(
        &mut self,
        subject: &ClassKey,
        task: &ObjectKey,
        has: Option<u64>,
        now_ms: u64,
    ) {
        if !self.all.contains_key(subject) {
            let topic = ClassState {
                due_ms: now_ms,
                is_forced: true,
                ..ClassState::default()
            };
            self.forced.insert((now_ms, Arc::clone(subject)));
            self.all.insert(Arc::clone(subject), topic);
        }
        let Some(topic) = self.all.get_mut(subject) else {
            return;
        };
        let mark = topic.why.as_ref().map(|why| why.mark);
        if mark.is_some() && mark == has {
            topic.outdated.remove(task);
            topic.up_to_date.insert(task.clone());
            return;
        }
        topic.up_to_date.remove(task);
        topic.outdated.insert(task.clone());
        if mark.is_some() {
            self.outdated.insert(Arc::clone(subject));
        }
    }

    /// Removes a task from a class, and drops the class if it is then empty.
    pub(super) fn leave(&mut self, subject: &ClassKey, task: &ObjectKey) {
        let Some(topic) = self.all.get_mut(subject) else {
            return;
        };
        topic.up_to_date.remove(task);
        topic.outdated.remove(task);
        if topic.outdated.is_empty() {
            self.outdated.remove(subject);
        }
        if topic.outdated.is_empty() && topic.up_to_date.is_empty() {
            let line = (topic.due_ms, Arc::clone(subject));
            self.forced.remove(&line);
            self.computed.remove(&line);
            self.all.remove(subject);
        }
    }

    /// Returns the current explanation of the class.
    pub(super) fn explanation(&self, subject: &ClassKey) -> Option<&SharedExplanation> {
        self.all.get(subject)?.why.as_ref()
    }

    /// Samples one task and returns it if it has left the class. For example, once a group has
    /// started, its tasks are queued individually.
    pub(super) fn departed_task(
        &self,
        subject: &ClassKey,
        queue: &SchedulingQueue,
    ) -> Option<ObjectKey> {
        let topic = self.all.get(subject)?;
        let task = topic
            .outdated
            .first()
            .or_else(|| topic.up_to_date.first())?;
        let stays = match queue.position(task) {
            Some(QueuePosition::Queued { framework, class }) => is_about(subject, framework, class),
            Some(QueuePosition::Parked(_)) | None => false,
        };
        (!stays).then(|| task.clone())
    }

    /// Returns a class whose explanation is due, given the current change counter.
    pub(super) fn due(&self, changes: u64, now_ms: u64) -> Option<ClassKey> {
        let known = self.stale(changes);
        let all = [self.forced.first(), known].into_iter().flatten();
        let due = all.filter(|(at, _)| *at <= now_ms).min();
        due.map(|(_, subject)| Arc::clone(subject))
    }

    /// Returns the first computed class if it has missed a change. If it has not, neither have the
    /// others, which were computed later.
    fn stale(&self, changes: u64) -> Option<&(u64, ClassKey)> {
        let first = self.computed.first()?;
        let stamp = self.all.get(&first.1).map(|topic| topic.stamp);
        (stamp != Some(changes)).then_some(first)
    }

    /// Defers a class that cannot be explained yet until `until_ms`.
    pub(super) fn postpone(&mut self, subject: &ClassKey, until_ms: u64) {
        self.schedule(subject, until_ms, None);
    }

    /// Stores an explanation that was computed at change count `changes`. It is not recomputed
    /// before `next_ms`.
    pub(super) fn update(
        &mut self,
        subject: &ClassKey,
        why: Explanation,
        changes: u64,
        now_ms: u64,
        next_ms: u64,
    ) {
        let Some(topic) = self.all.get_mut(subject) else {
            return;
        };
        let mark = why.fingerprint();
        let before = topic.why.as_ref().filter(|before| before.mark != mark);
        if topic.why.is_some() && before.is_none() {
            self.schedule(subject, next_ms, Some(changes));
            return;
        }
        if let Some(before) = before
            && now_ms < before.since_ms.saturating_add(REWRITE_MS)
            && causes(&before.text).eq(causes(&why))
        {
            let until_ms = before.since_ms.saturating_add(REWRITE_MS);
            self.schedule(subject, until_ms, None);
            return;
        }
        topic.why = Some(SharedExplanation {
            text: Arc::new(why),
            mark,
            since_ms: now_ms,
        });
        topic.outdated.append(&mut topic.up_to_date);
        self.outdated.insert(Arc::clone(subject));
        self.schedule(subject, next_ms, Some(changes));
    }

    /// Schedules a recomputation at `at_ms`: only after a change if `stamp` is given, otherwise
    /// unconditionally.
    fn schedule(&mut self, subject: &ClassKey, at_ms: u64, stamp: Option<u64>) {
        let Some(topic) = self.all.get_mut(subject) else {
            return;
        };
        let line = if topic.is_forced {
            &mut self.forced
        } else {
            &mut self.computed
        };
        line.remove(&(topic.due_ms, Arc::clone(subject)));
        topic.due_ms = at_ms;
        topic.is_forced = stamp.is_none();
        topic.stamp = stamp.unwrap_or(topic.stamp);
        let line = if topic.is_forced {
            &mut self.forced
        } else {
            &mut self.computed
        };
        line.insert((at_ms, Arc::clone(subject)));
    }

    /// Returns the number of classes that have tasks with an outdated explanation.
    pub(super) fn outdated_count(&self) -> usize {
        self.outdated.len()
    }

    /// Returns the next class with outdated tasks, in round-robin order.
    pub(super) fn next_outdated(&mut self) -> Option<ClassKey> {
        self.last = after(&self.outdated, self.last.as_ref());
        self.last.clone()
    }

    /// Returns the next outdated task of the class, in round-robin order, with the explanation to
    /// write. Marks the task as up to date.
    pub(super) fn pop_outdated(
        &mut self,
        subject: &ClassKey,
    ) -> Option<(ObjectKey, SharedExplanation)> {
        let topic = self.all.get_mut(subject)?;
        let said = topic.why.clone()?;
        let task = after(&topic.outdated, topic.last.as_ref())?;
        topic.outdated.remove(&task);
        topic.up_to_date.insert(task.clone());
        topic.last = Some(task.clone());
        if topic.outdated.is_empty() {
            self.outdated.remove(subject);
        }
        Some((task, said))
    }

    /// Returns when the next recomputation is due, given the current change counter. Ignores
    /// outstanding writes to tasks.
    pub(super) fn next_ms(&self, changes: u64) -> Option<u64> {
        let all = [self.forced.first(), self.stale(changes)];
        all.into_iter().flatten().map(|(at, _)| *at).min()
    }
}

/// Returns the element after `last`, wrapping around, so that no element starves while new ones are
/// added.
fn after<T: Ord + Clone>(set: &BTreeSet<T>, last: Option<&T>) -> Option<T> {
    let next = last.and_then(|last| {
        let rest = (Bound::Excluded(last), Bound::Unbounded);
        set.range::<T, _>(rest).next()
    });
    next.or_else(|| set.first()).cloned()
}

/// Returns the causes without their details: each cause, and whether it applies to any agents.
fn causes(why: &Explanation) -> impl Iterator<Item = (Cause, bool)> {
    let refusals = why.refusals.iter();
    refusals.map(|refused| (refused.cause, refused.agents > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(name: &str) -> ObjectKey {
        ObjectKey::new("default", name)
    }

    fn subject(shape: u64) -> ClassKey {
        Arc::new((task("f"), TaskClass::Shape(shape)))
    }

    fn why(summary: &str) -> Explanation {
        Explanation {
            summary: summary.to_owned(),
            ..Explanation::default()
        }
    }

    /// Returns the tasks that get an update now, in order.
    fn updated_tasks(topics: &mut ClassExplanations) -> String {
        let mut names = Vec::new();
        while let Some(subject) = topics.next_outdated() {
            let reported = topics.pop_outdated(&subject);
            names.extend(
                reported.map(|(task, said)| format!("{}:{}", task.name, said.text.summary)),
            );
        }
        names.join(" ")
    }

    #[test]
    fn a_new_text_is_written_to_all_tasks_and_an_old_one_only_to_new_tasks() {
        let (mut topics, one) = (ClassExplanations::default(), subject(1));
        topics.join(&one, &task("a"), None, 0);
        topics.join(&one, &task("b"), None, 0);
        assert_eq!(updated_tasks(&mut topics), "", "nothing was reckoned");
        assert_eq!(topics.due(1, 0), Some(Arc::clone(&one)));
        topics.update(&one, why("x"), 1, 0, 1_000);
        assert_eq!(updated_tasks(&mut topics), "a:x b:x");
        let mark = why("x").fingerprint();
        topics.join(&one, &task("b"), Some(mark), 5);
        topics.join(&one, &task("c"), None, 5);
        assert_eq!(updated_tasks(&mut topics), "c:x");
        // With unchanged causes, the text is not replaced until it is ten seconds old.
        topics.update(&one, why("y"), 2, 1_000, 2_000);
        assert_eq!(updated_tasks(&mut topics), "");
        assert_eq!(topics.next_ms(2), Some(REWRITE_MS));
        topics.update(&one, why("y"), 2, REWRITE_MS, REWRITE_MS + 1_000);
        assert_eq!(updated_tasks(&mut topics), "a:y b:y c:y");
    }

    #[test]
    fn nothing_is_due_unless_something_changes() {
        let (mut topics, one, two) = (ClassExplanations::default(), subject(1), subject(2));
        for subject in [&one, &two] {
            topics.join(subject, &task("a"), None, 0);
            topics.update(subject, why("x"), 7, 0, 1_000);
        }
        assert_eq!(topics.next_ms(7), None);
        assert_eq!(topics.due(7, u64::MAX), None);
        assert_eq!(topics.next_ms(8), Some(1_000));
        topics.update(&one, why("x"), 8, 1_000, 2_000);
        assert_eq!(topics.due(8, 1_000), Some(Arc::clone(&two)));
        topics.leave(&two, &task("a"));
        assert_eq!(topics.due(8, u64::MAX), None);
        topics.postpone(&one, 3_000);
        assert_eq!(topics.next_ms(8), Some(3_000));
        topics.leave(&one, &task("a"));
        assert!(topics.all.is_empty() && topics.forced.is_empty() && topics.computed.is_empty());
        assert_eq!(topics.outdated_count(), 0);
    }
}

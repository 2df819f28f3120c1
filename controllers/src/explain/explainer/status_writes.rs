//! Writes explanations to the status of pending tasks, within the write budget of one pass.

use serde_json::json;
use stoa_manifests::duration::Span;
use stoa_manifests::explain::{Cause, Explanation};

use super::{ExplainContext, Explainer, INITIAL_DELAY, STEPS_MAX};
use crate::effect::{QueuedWrite, WriteTag};
use crate::explain::class_explanations::ClassKey;
use crate::explain::reasons;
use crate::explain::summary::single_cause;
use crate::model::{CachedTask, ObjectKey};
use crate::queue::QueuePosition;
use crate::time::UnixMillis;
use crate::txn;

/// Maximum number of explanations written per pass. This amounts to 200 writes per second.
const WRITES_MAX: usize = 50;

/// Maximum number of explanation writes in flight. If the server cannot keep up, further writes
/// wait.
const IN_FLIGHT_MAX: usize = 500;

/// Delay before a written explanation is verified, since the write may have been rejected.
const VERIFY_DELAY: Span = Span::from_secs(10);

impl Explainer {
    /// Examines the tasks whose expected start has changed.
    pub(crate) fn on_new_starts(&mut self, tasks: &[ObjectKey], now: UnixMillis) {
        for task in tasks {
            self.invalidate();
            self.schedule_visit(task, now);
        }
    }

    /// Adds the task's expected start to the explanation of its class. The forecast knows nothing of
    /// new hosts and of preemptions, so a task that waits for those gets none.
    pub(super) fn with_start(
        &self,
        view: ExplainContext<'_>,
        class_key: &ClassKey,
        task: &ObjectKey,
        shared: &Explanation,
    ) -> Option<Explanation> {
        let own = view.starts.add_to(task, shared)?;
        let (framework, class) = &**class_key;
        let preempts = view
            .preemptor
            .nominations_of(framework, class)
            .next()
            .is_some();
        (self.suspended.is_none() && !preempts && !view.scaling.awaits_hosts(class_key))
            .then_some(own)
    }

    /// For each task in retry backoff, writes to its status when the backoff ends.
    pub(super) fn write_backoffs(
        &mut self,
        view: ExplainContext<'_>,
        writes: &mut Vec<QueuedWrite>,
    ) {
        // Leave half of the write budget for tasks that wait for capacity.
        while writes.len() < WRITES_MAX / 2 && self.in_flight.len() < IN_FLIGHT_MAX {
            let Some(key) = self.in_backoff.pop_first() else {
                return;
            };
            self.steps += 1;
            let Some(QueuePosition::Parked(at)) = view.queue.position(&key) else {
                continue;
            };
            let text = format!(
                "in backoff: its next run starts no earlier than {}",
                txn::format_time(at)
            );
            let explanation = single_cause(Cause::Backoff, text, None);
            let task = view.cache.tasks.get(&key);
            if let Some(task) =
                task.filter(|task| task.explanation_hash != Some(explanation.fingerprint()))
            {
                self.send(task, &explanation, writes);
                self.schedule_visit(&key, view.now + VERIFY_DELAY);
            }
        }
    }

    /// Writes each class's explanation to its outdated tasks, round-robin across classes.
    pub(super) fn write_outdated(
        &mut self,
        view: ExplainContext<'_>,
        writes: &mut Vec<QueuedWrite>,
    ) {
        let mut idle = 0;
        for _ in 0..STEPS_MAX {
            let full = writes.len() >= WRITES_MAX || self.in_flight.len() >= IN_FLIGHT_MAX;
            if full || idle >= self.classes.outdated_count() {
                return;
            }
            let Some(class_key) = self.classes.next_outdated() else {
                return;
            };
            self.steps += 1;
            // The class is about to be scheduled. Writing an explanation now would change the
            // task's resourceVersion, so its binding would fail with a conflict.
            if self.suspended.is_none()
                && reasons::is_about_to_be_tried(view.cache, view.queue, &class_key)
            {
                idle += 1;
                continue;
            }
            idle = 0;
            let Some((key, explanation)) = self.classes.pop_outdated(&class_key) else {
                continue;
            };
            let own = self.with_start(view, &class_key, &key, &explanation.text);
            let fingerprint = own
                .as_ref()
                .map_or(explanation.fingerprint, Explanation::fingerprint);
            let task = view.cache.tasks.get(&key);
            let Some(task) = task.filter(|task| task.explanation_hash != Some(fingerprint)) else {
                continue;
            };
            let stays = matches!(
                view.queue.position(&key),
                Some(QueuePosition::Queued { .. })
            );
            if stays && !self.in_flight.contains(&key) {
                self.send(task, own.as_ref().unwrap_or(&*explanation.text), writes);
                self.schedule_visit(&key, view.now + VERIFY_DELAY);
            } else {
                self.schedule_visit(&key, view.now + INITIAL_DELAY);
            }
        }
    }

    fn send(
        &mut self,
        task: &CachedTask,
        explanation: &Explanation,
        writes: &mut Vec<QueuedWrite>,
    ) {
        self.in_flight.insert(task.key.clone());
        writes.push(explanation_write(task, explanation));
    }

    /// Handles the completion of an explanation write.
    pub(crate) fn on_write_result(&mut self, task: &ObjectKey) {
        self.in_flight.remove(task);
    }
}

fn explanation_write(task: &CachedTask, explanation: &Explanation) -> QueuedWrite {
    let waiting = txn::explanation_patch(explanation);
    let body =
        json!({ "metadata": txn::task_preconditions(task), "status": { "waiting": waiting } });
    QueuedWrite::background(
        WriteTag::Explain(task.key.clone()),
        vec![txn::patch_status("tasks", &task.key, body)],
    )
}

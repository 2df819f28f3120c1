//! The Pods of a PodGroup: its minimum starts and is evicted together, and the surplus one by one.

use std::cmp::Reverse;
use std::sync::Arc;

use manifests::lifecycle::TaskState;

use super::ObjectCache;
use crate::model::CachedTask;

/// The labels of the Pod without which the others do nothing. Operators may create it last.
const LEADER_LABELS: [(&str, &str); 4] = [
    ("training.kubeflow.org/job-role", "launcher"),
    ("training.kubeflow.org/job-role", "master"),
    ("ray.io/node-type", "head"),
    ("spark-role", "driver"),
];

/// Sorts the Pods of a PodGroup so that those of its minimum come first.
pub(crate) fn sort_pod_group(pods: &mut [&Arc<CachedTask>]) {
    pods.sort_by_cached_key(|pod| {
        let has = |(key, value): &(&str, &str)| pod.labels.get(*key).is_some_and(|it| it == value);
        (
            !LEADER_LABELS.iter().any(has),
            Reverse(pod.priority),
            pod.queued_us,
        )
    });
}

impl ObjectCache {
    /// Returns how many more Pods of the task's gang must start together, or `None` if no number will do.
    pub(crate) fn missing_in_gang(&self, task: &CachedTask) -> Option<usize> {
        let size = task.gang_size().filter(|size| *size > 0)?;
        if task.pod_group().is_none() {
            return Some(size);
        }
        let started = self.members_of(task.group.as_ref()?).filter(|pod| {
            !pod.is_stopping() && (pod.is_active() || pod.state == TaskState::Finished)
        });
        Some(size - started.take(size).count())
    }
}

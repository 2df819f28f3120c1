//! The Pods of a PodGroup: its minimum starts and is evicted together, and the surplus one by one.

use std::cmp::Reverse;
use std::sync::Arc;

use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::pod_group::{GangPod, started_count};
use stoa_manifests::workload::JOB_UID_LABEL;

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
        let has =
            |(key, value): &(&str, &str)| pod.labels.get(*key).is_some_and(|label| label == value);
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
        let gang = task.group.as_ref()?;
        let members = || self.members_of(gang).filter(|pod| !pod.is_stopping());
        let mut started = members().filter(|pod| pod.is_active()).take(size).count();
        // This runs for each pending Pod, and most gangs need no look at their workloads.
        if started < size && members().any(|pod| pod.state == TaskState::Finished) {
            started = started_count(&Vec::from_iter(members().map(|pod| gang_pod(pod))));
        }
        Some(size.saturating_sub(started))
    }
}

fn gang_pod(task: &CachedTask) -> GangPod<'_> {
    let pod = task.pod.as_deref();
    let job = task.labels.get(JOB_UID_LABEL).map(String::as_str);
    GangPod {
        state: task.state,
        controller: job.or_else(|| pod?.replaced_by.as_deref()),
        queued_us: task.queued_us,
        finished_us: pod.and_then(|pod| pod.finished_us),
    }
}

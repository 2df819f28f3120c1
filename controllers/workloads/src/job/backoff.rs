//! The delay before a failed Pod is replaced. It is computed from the Pods that exist, so it
//! survives a change of leader.

use std::collections::BTreeSet;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;

use super::after_seconds;
use super::indexes::annotated_number;
use super::progress::JobProgress;
use crate::cache::WorkloadCache;
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::pods;

/// The annotations that hold the counted and the ignored failures of a Pod's index before the Pod.
pub(super) const FAILURES_KEY: &str = stoa_manifests::workload::INDEX_FAILURES_KEY;
pub(super) const IGNORED_KEY: &str = stoa_manifests::workload::INDEX_IGNORED_FAILURES_KEY;

/// The delay after the first failure, and the longest delay, as in Kubernetes.
const FIRST_S: i64 = 10;
const MAX_S: i64 = 600;

/// Returns when the Job may create Pods again. A Pod that was deleted causes no delay, and
/// neither does one that failed before the Job was rerun.
pub(super) fn job_backoff_end(
    job: &Job,
    cache: &WorkloadCache,
    progress: &JobProgress<'_>,
    rerun_at: Option<Timestamp>,
) -> Option<Timestamp> {
    let is_kept = |pod: &CachedPod, phase| pods::phase(pod) == phase && !pod.is_terminating();
    let all_failed = || progress.all.iter().filter(|pod| is_kept(pod, "Failed"));
    let last_failure = all_failed().map(|pod| finished_at(pod)).max()?;
    let own = cache.pods.controlled_by(job.namespace(), job.uid());
    let succeeded = own.filter(|pod| is_kept(pod, "Succeeded"));
    let since = succeeded.map(finished_at).max().max(rerun_at);
    if Some(last_failure) <= since {
        return None;
    }

    let failed = || all_failed().filter(|pod| Some(finished_at(pod)) > since);
    let failures = if progress.fails_as_gang() {
        // One transaction creates a gang, so its Pods have one creation time.
        BTreeSet::from_iter(failed().map(|pod| pod.created())).len()
    } else {
        failed().count()
    };
    Some(backoff_end(last_failure, failures as i64))
}

/// Returns when the index of a failed Pod may run again.
pub(super) fn index_backoff_end(failed: &CachedPod) -> Timestamp {
    backoff_end(finished_at(failed), earlier_failures(failed) + 1)
}

/// Returns how often the Pod's index had failed before, including ignored failures.
pub(super) fn earlier_failures(pod: &CachedPod) -> i64 {
    let counts = [FAILURES_KEY, IGNORED_KEY].map(|key| annotated_number(pod, key));
    counts.into_iter().flatten().map(i64::from).sum()
}

/// Returns when the next run may start after so many failures.
pub(crate) fn backoff_end(failed_at: Timestamp, failures: i64) -> Timestamp {
    after_seconds(failed_at, MAX_S.min(FIRST_S << (failures - 1).clamp(0, 8)))
}

/// Returns when the last container ended, or else when the Pod stopped being ready.
fn finished_at(pod: &CachedPod) -> Timestamp {
    let statuses = pod.status.iter().flat_map(|status| {
        let all = [&status.container_statuses, &status.init_container_statuses];
        all.into_iter().flatten().flatten()
    });
    let ended = statuses.filter_map(|one| one.state.as_ref()?.terminated.as_ref());
    let last = ended.filter_map(|end| end.finished_at.as_ref()).max();
    let unready = pods::condition(pod, "Ready").filter(|ready| ready.status == "False");
    let time = last.or_else(|| unready?.last_transition_time.as_ref());
    time.map_or(pod.created(), |time| time.0)
}

//! `JobProgress`: a Job's Pods by state, and its totals including the Pods that are not counted yet.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::batch::v1::{Job, JobSpec, JobStatus};
use stoa_manifests::kinds::PodGang;
use stoa_manifests::workload::{IndexSet, JobCancellation, job_has_peers, required_completions};

use super::backoff::{FAILURES_KEY, earlier_failures};
use super::failure_policy::{FailureAction, is_ignored_disruption, matching_action};
use super::indexes::{INDEX_KEY, annotated_number};
use super::tracking::is_tracked;
use crate::cache::WorkloadCache;
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::pods;

#[derive(Debug)]
pub(super) struct JobProgress<'a> {
    pub spec: &'a JobSpec,
    pub is_gang: bool,
    pub has_peers: bool,
    /// It may lack the Pods that have finished and are counted.
    pub all: &'a [&'a CachedPod],
    pub active: Vec<&'a CachedPod>,
    /// The Pods that are being deleted and may still run.
    pub terminating: Vec<&'a CachedPod>,
    /// The uncounted Pods that have failed, each with what its failure means.
    pub failures: Vec<(&'a CachedPod, FailureAction)>,
    pub succeeded: i32,
    pub failed: i32,
    pub succeeded_indexes: IndexSet,
    pub failed_indexes: IndexSet,
    skipped_indexes: IndexSet,
    cancelled_indexes: IndexSet,
    /// How many Pods must succeed.
    pub required: Option<i32>,
    /// With `backoffLimitPerIndex`, the last failed Pod of each index that waits for another Pod.
    /// It keeps its finalizer, because its annotations are the only record of the index's failures.
    pub retried: BTreeMap<i32, &'a CachedPod>,
    /// The uids of the uncounted Pods whose disruption their pool ignores.
    disrupted: BTreeSet<&'a str>,
}

/// Whether the Pod has been given to an agent. `spec.nodeName` alone may be only a request.
pub(super) fn is_placed(pod: &CachedPod) -> bool {
    let status = pod.status.as_ref();
    status.is_some_and(|status| status.start_time.is_some())
}

/// Whether the Pod runs no more. One that is deleted before it is placed stays `Pending`.
fn has_stopped(pod: &CachedPod) -> bool {
    pods::is_finished(pod) || (pod.is_terminating() && !is_placed(pod))
}

impl<'a> JobProgress<'a> {
    pub(super) fn new(
        job: &Job,
        spec: &'a JobSpec,
        status: &JobStatus,
        all: &'a [&'a CachedPod],
        cache: &WorkloadCache,
    ) -> Self {
        let select = |wanted: fn(&CachedPod) -> bool| -> Vec<&'a CachedPod> {
            all.iter().copied().filter(|pod| wanted(pod)).collect()
        };
        let completions = spec.completions.unwrap_or(0);
        let tracked = select(is_tracked);
        let disrupted = tracked
            .iter()
            .filter(|pod| is_ignored_disruption(cache, pod));
        let mut progress = Self {
            disrupted: disrupted.map(|pod| pod.uid()).collect(),
            spec,
            is_gang: job.annotation(PodGang::JOB_ANNOTATION) == Some("true"),
            has_peers: job_has_peers(job),
            all,
            active: select(pods::is_active),
            terminating: select(|pod| pod.is_terminating() && !has_stopped(pod)),
            failures: Vec::new(),
            succeeded: status.succeeded.unwrap_or(0),
            failed: status.failed.unwrap_or(0),
            succeeded_indexes: IndexSet::parse(status.completed_indexes.as_deref(), completions),
            failed_indexes: IndexSet::parse(status.failed_indexes.as_deref(), completions),
            skipped_indexes: IndexSet::skipped_by(&job.metadata, completions),
            cancelled_indexes: JobCancellation::indexes(&job.metadata, completions),
            required: required_completions(&job.metadata, spec.completions),
            retried: BTreeMap::new(),
        };
        progress.add_uncounted(&tracked);
        progress.failed = progress.limit_failed(status, progress.failed);
        if let Some(limit) = spec.backoff_limit_per_index {
            progress.fail_cancelled_indexes();
            progress.add_failed_indexes(limit);
        }
        progress
    }

    fn add_uncounted(&mut self, tracked: &[&'a CachedPod]) {
        let mut indexes = Vec::new();
        for &pod in tracked {
            if pods::phase(pod) == "Succeeded" {
                self.succeeded = self.succeeded.saturating_add(1);
                indexes.extend(self.index(pod));
            } else if self.has_failed(pod) && self.is_in_range(pod) {
                let action = self.failure_action(pod);
                let counts = action != FailureAction::Ignore;
                self.failed = self.failed.saturating_add(counts.into());
                self.failures.push((pod, action));
            }
        }
        if self.is_indexed() {
            let new = indexes.into_iter();
            let new = new.filter(|index| !self.failed_indexes.contains(*index));
            self.succeeded_indexes = self.succeeded_indexes.with(new);
            self.succeeded = self.succeeded_indexes.count();
        }
    }

    /// Returns what the Pod's failure means. The disruption of a gang's Pod makes the others fail too.
    pub(super) fn failure_action(&self, pod: &CachedPod) -> FailureAction {
        let is_disrupted = self.disrupted.contains(pod.uid())
            || self.fails_as_gang() && !self.disrupted.is_empty();
        matching_action(self.spec, pod).unwrap_or(if is_disrupted {
            FailureAction::Ignore
        } else {
            FailureAction::Count
        })
    }

    /// Limits a new count of failures. The Pods of a gang that fail together count once.
    pub(super) fn limit_failed(&self, before: &JobStatus, failed: i32) -> i32 {
        if self.fails_as_gang() {
            failed.min(before.failed.unwrap_or(0).saturating_add(1))
        } else {
            failed
        }
    }

    /// A cancelled index fails once its Pod has stopped. Until then, the agent may still report that
    /// it had succeeded before the signal.
    fn fail_cancelled_indexes(&mut self) {
        let live = self.active.iter().chain(&self.terminating);
        let spared = self
            .succeeded_indexes
            .with(live.filter_map(|pod| self.index(pod)));
        self.failed_indexes = self
            .failed_indexes
            .union(&self.cancelled_indexes.without(&spared));
    }

    /// Whether each index has a result of its own, and so can be cancelled.
    pub(super) const fn has_index_results(&self) -> bool {
        self.spec.backoff_limit_per_index.is_some()
    }

    /// Whether the Pod still counts after the controller has deleted it. `Succeeded` then means that
    /// the signal came too late.
    pub(super) fn counts_when_deleted(&self, pod: &CachedPod) -> bool {
        self.has_index_results()
            && self
                .index(pod)
                .is_some_and(|index| self.cancelled_indexes.contains(index))
    }

    fn add_failed_indexes(&mut self, limit: i32) {
        let exhausted = self.failures.iter().filter(|(pod, action)| match action {
            FailureAction::FailIndex => true,
            FailureAction::Ignore => false,
            FailureAction::Count | FailureAction::FailJob(_) => {
                annotated_number(pod, FAILURES_KEY).unwrap_or(0) >= limit
            }
        });
        let exhausted = exhausted.filter_map(|(pod, _)| self.index(pod));
        let exhausted = exhausted.filter(|index| !self.succeeded_indexes.contains(*index));
        self.failed_indexes = self.failed_indexes.with(exhausted);
        let taken = self.ended_or_used_by(&self.active);
        for &(pod, _) in &self.failures {
            if let Some(index) = self.index(pod).filter(|index| !taken.contains(*index)) {
                let last = self.retried.entry(index).or_insert(pod);
                if earlier_failures(pod) > earlier_failures(last) {
                    *last = pod;
                }
            }
        }
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.spec.completion_mode.as_deref() == Some("Indexed")
    }

    /// Returns the Pod's index, if the Job has that index.
    pub(super) fn index(&self, pod: &CachedPod) -> Option<i32> {
        let index =
            annotated_number(pod, INDEX_KEY).filter(|it| !self.skipped_indexes.contains(*it))?;
        (self.is_indexed() && index < self.spec.completions?).then_some(index)
    }

    /// False for a Pod of an Indexed Job without a valid index. Such a Pod is never counted.
    pub(super) fn is_in_range(&self, pod: &CachedPod) -> bool {
        !self.is_indexed() || self.index(pod).is_some()
    }

    /// Returns the indexes that have ended, are skipped or cancelled, or that one of these Pods has.
    pub(super) fn ended_or_used_by(&self, pods: &[&CachedPod]) -> IndexSet {
        let ended = self.succeeded_indexes.union(&self.failed_indexes);
        let ended = ended
            .union(&self.skipped_indexes)
            .union(&self.cancelled_indexes);
        ended.with(pods.iter().filter_map(|pod| self.index(pod)))
    }

    /// Whether a Pod that is being deleted is replaced only once it has stopped.
    pub(super) fn awaits_termination(&self) -> bool {
        self.spec.pod_failure_policy.is_some()
            || self.spec.pod_replacement_policy.as_deref() == Some("Failed")
    }

    pub(super) fn has_failed(&self, pod: &CachedPod) -> bool {
        let is_given_up = pod.is_terminating() && !self.awaits_termination();
        pods::phase(pod) != "Succeeded" && (has_stopped(pod) || is_given_up)
    }

    /// Returns how many Pods should be active.
    pub(super) fn wanted(&self) -> usize {
        let parallelism = self.spec.parallelism.unwrap_or(1);
        let wanted = match self.required {
            _ if self.spec.suspend == Some(true) => 0,
            Some(all) => parallelism.min(all - self.succeeded - self.failed_indexes.count()),
            // In a work queue, the first success means that no work is left for new Pods.
            None if self.succeeded > 0 => return self.active.len(),
            None => parallelism,
        };
        usize::try_from(wanted).unwrap_or(0)
    }
}

//! `RunningJob`: what the controller remembers of an unfinished Job, so that the cost of a Pod depends
//! neither on how many have finished nor on how quickly they do. The cache alone can rebuild it.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use stoa_manifests::bundle::TransactionVerb;

use super::progress::is_placed;
use super::tracking::is_tracked;
use crate::cache::WorkloadCache;
use crate::cached_pod::CachedPod;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;
use crate::pods;

/// The interval between the plans of a Job whose Pods wait for capacity. Each plan writes the whole Job.
/// Kubernetes collects a Job's changes for a second.
const BATCH_INTERVAL: SignedDuration = SignedDuration::from_millis(200);

#[derive(Debug)]
pub(super) struct RunningJob {
    /// The Pods that a plan may depend on, and those that have changed since the last plan.
    relevant: BTreeSet<ObjectKey>,
    /// When the last plan with writes was made, unless that deleted Pods.
    written_at: Option<Timestamp>,
}

impl RunningJob {
    pub(super) fn new(job: &Job, cache: &WorkloadCache) -> Self {
        let pods = cache.pods.controlled_by(job.namespace(), job.uid());
        Self {
            relevant: pods.map(ApiObject::key).collect(),
            written_at: None,
        }
    }

    pub(super) fn on_pod_change(&mut self, pod: ObjectKey) {
        self.relevant.insert(pod);
    }

    pub(super) fn on_plan(&mut self, plan: &WritePlan, now: Timestamp) {
        let mut verbs = plan.operations.iter().map(|write| write.verb);
        if verbs.any(|verb| verb == TransactionVerb::Delete) {
            // If it conflicts, its Pods would go on starting until the end of a batch.
            self.written_at = None;
        } else if !plan.is_empty() {
            self.written_at = Some(now);
        }
    }

    /// Returns the relevant Pods in the order of their names.
    pub(super) fn pods<'a>(&mut self, job: &Job, cache: &'a WorkloadCache) -> Vec<&'a CachedPod> {
        let is_own = |pod: &&CachedPod| pod.controller().is_some_and(|it| it.uid == job.uid());
        let mut pods = Vec::with_capacity(self.relevant.len());
        self.relevant.retain(|key| {
            let pod = cache.pods.object(key).filter(is_own);
            pods.extend(pod);
            pod.is_some()
        });
        pods
    }

    /// Forgets those of the Job's Pods that have finished and are counted.
    pub(super) fn forget_counted(&mut self, spec: &JobSpec, pods: &[&CachedPod]) {
        for &pod in pods {
            let delays_others =
                pods::phase(pod) == "Failed" && spec.backoff_limit_per_index.is_none();
            if pods::is_finished(pod) && !is_tracked(pod) && !delays_others {
                self.relevant.remove(&pod.key());
            }
        }
    }

    /// Returns until when the next plan can wait for further Pods to succeed. It can if it would only
    /// count and replace some, and more than those wait for capacity, so that no agent runs out of work.
    pub(super) fn batch_end(
        &self,
        job: &Job,
        pods: &[&CachedPod],
        now: Timestamp,
    ) -> Option<Timestamp> {
        let since = self.written_at?;
        let end = since + BATCH_INTERVAL;
        // Under a success policy, any success may end the Job, and the waiting Pods must then not start.
        let spec = job.spec.as_ref().filter(|it| it.success_policy.is_none())?;
        let parallelism = spec.parallelism?;
        if !(since..end).contains(&now) || job.status.as_ref()?.active != Some(parallelism) {
            return None;
        }

        let mut waiting = 0;
        let mut placed = 0;
        let mut succeeded = 0;
        for &pod in pods.iter().filter(|pod| is_tracked(**pod)) {
            if pods::phase(pod) == "Succeeded" {
                succeeded += 1;
            } else if !pods::is_active(pod) {
                return None;
            } else if is_placed(pod) {
                placed += 1;
            } else {
                waiting += 1;
            }
        }
        let is_routine = waiting + placed + succeeded == parallelism && placed + succeeded > 0;
        (is_routine && waiting > succeeded).then_some(end)
    }
}

//! The Job controller: runs Pods until enough have succeeded, or too many have failed.
//!
//! Each Pod has the tracking finalizer until it is counted. One transaction counts a Pod and
//! removes its finalizer, so each Pod counts once and `uncountedTerminatedPods` stays empty.

mod backoff;
mod completion;
mod failure_policy;
mod gang;
mod indexes;
mod new_pods;
mod progress;
mod sync;
#[cfg(test)]
mod tests;
mod time_limits;
mod tracking;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use manifests::dependency;
use manifests::workload::JobCancellation;
use serde_json::json;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::object::{ApiObject, NamespacedName};
use crate::ownership::{OwnerSelectors, claim};
use crate::plan::WritePlan;
pub(crate) use tracking::UntrackedPodController;

/// The value of `spec.managedBy` that names this controller.
const MANAGER: &str = "kubernetes.io/job-controller";

#[derive(Debug, Default)]
pub(crate) struct JobController {
    selectors: OwnerSelectors<Job>,
}

impl WorkloadController for JobController {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<NamespacedName>,
    ) {
        if let ObjectChange::Job(job) = change {
            self.selectors.update(job, selector);
            queue.push(job.latest().key());
        } else if let ObjectChange::Pod(pod) = change {
            self.selectors.queue_owners(pod, queue);
        }
    }

    fn reconcile(&mut self, key: &NamespacedName, context: &SyncContext<'_>) -> WritePlan {
        let job = context.cache.jobs.get(key);
        let Some((job, spec)) = job.and_then(|job| Some((job, job.spec.as_ref()?))) else {
            return WritePlan::default();
        };
        if is_finished(job) {
            return expire(job, context).unwrap_or_default();
        }
        // A cancelled Job must end now, and creates no Pods.
        let is_cancelled = JobCancellation::of(&job.metadata) == JobCancellation::All;
        if !is_managed(job) || (dependency::job_awaits_parents(job) && !is_cancelled) {
            return WritePlan::default();
        }
        match claim(job, &selector(job), &context.cache.pods) {
            Ok(pods) => sync::reconcile(job, spec, &pods, context),
            Err(plan) => plan,
        }
    }
}

fn selector(job: &Job) -> LabelSelector {
    let selector = job.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.cloned().unwrap_or_default()
}

fn is_managed(job: &Job) -> bool {
    let manager = job.spec.as_ref().and_then(|spec| spec.managed_by.as_ref());
    manager.is_none_or(|manager| manager == MANAGER)
}

/// Returns the Job's condition of this type, if it is true.
fn true_condition<'a>(job: &'a Job, type_: &str) -> Option<&'a JobCondition> {
    let mut conditions = job.status.as_ref()?.conditions.iter().flatten();
    conditions.find(|condition| condition.type_ == type_ && condition.status == "True")
}

/// Returns the condition `Complete` or `Failed` of a Job that has finished.
pub(crate) fn final_condition(job: &Job) -> Option<&JobCondition> {
    true_condition(job, "Complete").or_else(|| true_condition(job, "Failed"))
}

pub(crate) fn is_finished(job: &Job) -> bool {
    final_condition(job).is_some()
}

/// Returns a later time, or the latest that exists.
fn after_seconds(time: Timestamp, seconds: i64) -> Timestamp {
    Timestamp::from_second(time.as_second().saturating_add(seconds)).unwrap_or(Timestamp::MAX)
}

/// Deletes a finished Job once `ttlSecondsAfterFinished` has passed.
fn expire(job: &Job, context: &SyncContext<'_>) -> Option<WritePlan> {
    let ttl_s = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let finished = final_condition(job)?.last_transition_time.as_ref()?;
    let expires = after_seconds(finished.0, ttl_s.into());
    let mut plan = WritePlan::default();
    if let Some(failure) = context.failure {
        let message = format!("Error deleting the expired job: {}", failure.message);
        plan.warn(job, "FailedDelete", message);
    } else if context.now < expires {
        plan.requeue(expires);
    } else if !job.is_terminating() {
        // The time to live may have been extended since.
        let version = json!({ "resourceVersion": job.metadata.resource_version });
        let options = json!({ "propagationPolicy": "Foreground", "preconditions": version });
        plan.delete_with(job, options);
    }
    Some(plan)
}

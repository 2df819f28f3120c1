//! The Job controller: runs Pods until enough have succeeded, or too many have failed.
//!
//! Each Pod has the tracking finalizer until it is counted. One transaction counts a Pod and
//! removes its finalizer, so each Pod counts once and `uncountedTerminatedPods` stays empty.

pub(crate) mod backoff;
pub(crate) mod completion;
pub(crate) mod failure_policy;
mod gang;
mod indexes;
mod new_pods;
mod progress;
mod running;
pub(crate) mod status;
mod stop_order;
mod sync;
#[cfg(test)]
mod tests;
mod time_limits;
pub(crate) mod tracking;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobCondition};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_manifests::dependency;
use stoa_manifests::workload::JobCancellation;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::ownership::{OwnerSelectors, claim_among};
use crate::plan::WritePlan;
use running::RunningJob;
pub(crate) use tracking::UntrackedPodController;

/// The value of `spec.managedBy` that names this controller.
const MANAGER: &str = "kubernetes.io/job-controller";

#[derive(Debug, Default)]
pub(crate) struct JobController {
    selectors: OwnerSelectors<Job>,
    running: BTreeMap<ObjectKey, RunningJob>,
}

impl WorkloadController for JobController {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::Job(job) = change {
            self.selectors.update(job, selector);
            // A user's change must not wait for the end of a batch.
            if job.differs(|it| (&it.spec, &it.metadata.annotations, it.is_terminating())) {
                self.running.remove(&job.latest().key());
            }
            queue.push(job.latest().key());
        } else if let ObjectChange::Pod(pod) = change {
            let owner = pod.latest().controller_key::<Job>();
            if let Some(running) = owner.and_then(|key| self.running.get_mut(&key)) {
                running.on_pod_change(pod.latest().key());
            }
            self.selectors.queue_owners(pod, queue);
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let job = context.cache.jobs.object(key);
        let Some((job, spec)) = job.and_then(|job| Some((job, job.spec.as_ref()?))) else {
            return WritePlan::default();
        };
        if is_finished(job) {
            self.running.remove(key);
            return expire(job, context).unwrap_or_default();
        }
        if !is_managed(job) || awaits_parents(job) {
            return WritePlan::default();
        }

        let running = self.running.entry(key.clone());
        let running = running.or_insert_with(|| RunningJob::new(job, context.cache));
        let pods = running.pods(job, context.cache);
        let pods = match claim_among(job, &selector(job), &context.cache.pods, pods, |_| true) {
            Ok(pods) => pods,
            Err(plan) => return plan,
        };
        running.forget_counted(spec, &pods);
        // The queue forgets a rejection after an empty plan, and with it how many Pods a quota admits.
        let is_retry = context.failure.is_some() || context.creates_max < BATCH_MAX;
        if !is_retry && let Some(end) = running.batch_end(job, &pods, context.now) {
            let mut plan = WritePlan::default();
            plan.requeue(end);
            return plan;
        }

        let plan = sync::reconcile(job, spec, &pods, context);
        running.on_plan(&plan, context.now);
        plan
    }
}

/// Whether the Job must not start yet. A cancelled Job must end now, and starts nothing.
pub(crate) fn awaits_parents(job: &Job) -> bool {
    dependency::job_awaits_parents(job)
        && JobCancellation::of(&job.metadata) != JobCancellation::All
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
pub(crate) fn after_seconds(time: Timestamp, seconds: i64) -> Timestamp {
    Timestamp::from_second(time.as_second().saturating_add(seconds)).unwrap_or(Timestamp::MAX)
}

/// Deletes a finished Job once `ttlSecondsAfterFinished` has passed.
fn expire(job: &Job, context: &SyncContext<'_>) -> Option<WritePlan> {
    let ttl_s = job.spec.as_ref()?.ttl_seconds_after_finished?;
    let finished = final_condition(job)?.last_transition_time.as_ref()?;
    let mut expires = after_seconds(finished.0, ttl_s.into());
    if expires <= context.now {
        let Some(due) = context.recovery.expiry(expires) else {
            return Some(WritePlan::default());
        };
        expires = due;
    }
    let mut plan = WritePlan::default();
    if let Some(failure) = context.failure {
        let message = format!("Error deleting the expired job: {}", failure.message);
        plan.warn(job, "FailedDelete", message);
    } else if context.now < expires {
        plan.requeue(expires);
    } else if !job.is_terminating() {
        // The time to live may have been extended since.
        plan.delete_version(job, "Foreground");
    }
    Some(plan)
}

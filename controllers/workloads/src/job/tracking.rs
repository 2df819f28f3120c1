//! The tracking finalizer, and its removal from Pods that no Job will count.

use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};
use stoa_manifests::bundle::{TransactionGuard, TransactionTarget};

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{SyncContext, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

pub(super) const FINALIZER: &str = stoa_manifests::workload::JOB_FINALIZER;

/// Whether the Pod has yet to be counted.
pub(crate) fn is_tracked(pod: &impl ApiObject) -> bool {
    let mut finalizers = pod.meta().finalizers.iter().flatten();
    finalizers.any(|finalizer| finalizer == FINALIZER)
}

/// Whether the Pod's Job is cached and unfinished. Its end or its removal then queues the Pod.
fn has_unfinished_job(pod: &CachedPod, cache: &WorkloadCache) -> bool {
    let job = pod
        .controller_key::<Job>()
        .and_then(|key| cache.jobs.object(&key));
    let both = job.zip(pod.controller());
    both.is_some_and(|(job, owner)| job.uid() == owner.uid && !super::is_finished(job))
}

/// Adds or removes the finalizer.
pub(super) fn set_tracked(plan: &mut WritePlan, pod: &CachedPod, wanted: bool) {
    if is_tracked(pod) != wanted {
        plan.patch(pod, tracking_patch(pod, wanted));
    }
}

/// Returns the patch that adds or removes the finalizer. It must name the object's version.
pub(crate) fn tracking_patch(object: &impl ApiObject, wanted: bool) -> Value {
    let mut finalizers = object.meta().finalizers.clone().unwrap_or_default();
    finalizers.retain(|finalizer| finalizer != FINALIZER);
    finalizers.extend(wanted.then(|| FINALIZER.to_owned()));
    let finalizers = Some(finalizers).filter(|all| !all.is_empty());
    json!({ "metadata": { "finalizers": finalizers } })
}

/// Makes the plan fail unless the Job of this name is as the cache shows it, or as absent. The cache
/// may show a Pod or a pilot before its Job.
pub(crate) fn require_cached_job(plan: &mut WritePlan, key: &ObjectKey, cache: &WorkloadCache) {
    if let Some(job) = cache.jobs.object(key) {
        return plan.require(job);
    }
    plan.guards
        .push(TransactionGuard::Absent(TransactionTarget {
            name: key.name.to_string(),
            namespace: Some(key.namespace.to_string()),
            ..Job::default().target()
        }));
}

/// Removes the finalizer from Pods without a controller, and from those whose Job is gone or has
/// finished. They could never be deleted otherwise.
#[derive(Debug)]
pub(crate) struct UntrackedPodController;

impl WorkloadController for UntrackedPodController {
    fn name(&self) -> &'static str {
        "job-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::Pod(pod) = change {
            // A new leader would otherwise queue every Pod ahead of a new Job.
            let pod = &**pod.latest();
            queue.extend((is_tracked(pod) && !has_unfinished_job(pod, cache)).then(|| pod.key()));
        } else if let ObjectChange::Job(change) = change
            && change.differs(super::is_finished)
        {
            let job = change.latest();
            let pods = cache.pods.controlled_by(job.namespace(), job.uid());
            queue.extend(pods.filter(|pod| is_tracked(*pod)).map(ApiObject::key));
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        let pod = context.cache.pods.object(key);
        let Some(pod) = pod.filter(|pod| is_tracked(*pod) && context.failure.is_none()) else {
            return plan;
        };
        if let Some(owner) = pod.controller() {
            if (&*owner.api_version, &*owner.kind) != ("batch/v1", "Job") {
                return plan;
            }
            let is_over = |job: &Job| super::is_finished(job) && super::is_managed(job);
            let job_key = key.sibling(&owner.name);
            let job = context.cache.jobs.object(&job_key);
            if job.is_some_and(|job| job.uid() == owner.uid && !is_over(job)) {
                return plan;
            }
            require_cached_job(&mut plan, &job_key, context.cache);
        }
        set_tracked(&mut plan, pod, false);
        plan
    }
}

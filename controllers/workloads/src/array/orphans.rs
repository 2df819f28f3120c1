//! Releases the pilots that no array will record.

use k8s_openapi::api::batch::v1::Job;
use serde_json::json;
use stoa_manifests::workload::is_array;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{SyncContext, WorkloadController};
use crate::endpoint_task::EndpointTask;
use crate::job::tracking::{is_tracked, require_cached_job, tracking_patch};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// Removes the finalizer from pilots whose Job is gone, is being deleted or was replaced. They could
/// never be deleted otherwise.
#[derive(Debug)]
pub(crate) struct OrphanedPilotController;

/// Returns the name of the pilot's Job, if the pilot must be released.
fn lost_job(task: &EndpointTask, cache: &WorkloadCache) -> Option<ObjectKey> {
    let spec = &task.pilot.as_ref()?.spec;
    let key = ObjectKey::new(task.namespace(), &spec.job);
    let is_live = |job: &Job| job.uid() == spec.job_uid && !job.is_terminating();
    (is_tracked(task) && !cache.jobs.object(&key).is_some_and(is_live)).then_some(key)
}

impl WorkloadController for OrphanedPilotController {
    fn name(&self) -> &'static str {
        super::NAME
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::EndpointTask(change) = change {
            let task = change.latest();
            queue.extend(lost_job(task, cache).map(|_| task.key()));
        } else if let ObjectChange::Job(change) = change
            && change.old.is_some()
            && is_array(change.latest())
            && change.differs(Job::is_terminating)
        {
            // A deletion that orphans the pilots may have removed their owner references already.
            let job = change.latest();
            let tasks = [job.uid(), ""].map(|uid| cache.tasks.controlled_by(job.namespace(), uid));
            let orphans = tasks
                .into_iter()
                .flatten()
                .filter(|task| lost_job(task, cache).is_some());
            queue.extend(orphans.map(ApiObject::key));
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        if let Some(task) = context.cache.tasks.object(key)
            && let Some(job) = lost_job(task, context.cache)
            && context.failure.is_none()
        {
            require_cached_job(&mut plan, &job, context.cache);
            let mut patch = tracking_patch(task, false);
            // A pilot that the garbage collector spares would wait for ever for its next range.
            patch["spec"] = json!({ "pilot": { "isEnding": true } });
            plan.patch(task, patch);
        }
        plan
    }
}

//! Passes the raised time limit of an array on to its pilots, whose running indexes are then extended.

use k8s_openapi::api::batch::v1::Job;
use serde_json::json;
use stoa_manifests::duration::Span;
use stoa_manifests::workload::is_array;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::controller::{BATCH_MAX, SyncContext, WorkloadController};
use crate::endpoint_task::EndpointTask;
use crate::job::status::warn_of_rejection;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;

/// It has plans of its own, so that a policy which rejects them cannot hold up the array.
#[derive(Debug)]
pub(crate) struct PilotTimeLimitController;

fn index_limit(job: &Job) -> Option<Span> {
    let seconds = job
        .spec
        .as_ref()?
        .template
        .spec
        .as_ref()?
        .active_deadline_seconds?;
    is_array(job).then(|| Span::from_secs(seconds.unsigned_abs()))
}

fn has_lower_limit(task: &EndpointTask, wanted: Span) -> bool {
    let own = task.pilot.as_ref().and_then(|pilot| pilot.time_limit);
    own.is_some_and(|own| own < wanted)
        && !task.status.state.is_terminal()
        && !task.is_terminating()
}

impl WorkloadController for PilotTimeLimitController {
    fn name(&self) -> &'static str {
        super::NAME
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        _cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        if let ObjectChange::Job(job) = change
            && index_limit(job.latest()).is_some()
            && job.differs(index_limit)
        {
            queue.push(job.latest().key());
        } else if let ObjectChange::EndpointTask(task) = change
            && task.latest().pilot.is_some()
            && task.differs(|task| task.pilot.as_ref().map(|pilot| pilot.time_limit))
        {
            queue.extend(task.latest().controller_key::<Job>());
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        // Until the Job is edited, its pilots have the limit that they were created with.
        let job = context
            .cache
            .jobs
            .object(key)
            .filter(|job| job.metadata.generation > Some(1));
        let Some((job, wanted)) = job.and_then(|job| Some((job, index_limit(job)?))) else {
            return plan;
        };
        if let Some(failure) = context.failure {
            warn_of_rejection(&mut plan, job, failure.verb, &failure.message);
            return plan;
        }

        let pilots = context
            .cache
            .tasks
            .controlled_by(job.namespace(), job.uid());
        for task in pilots
            .filter(|task| has_lower_limit(task, wanted))
            .take(BATCH_MAX)
        {
            plan.patch_latest(task, None, json!({ "spec": { "maxRunTime": wanted } }));
        }
        plan
    }
}

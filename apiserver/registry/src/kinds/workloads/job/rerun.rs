//! A new value of `stoa.dev/rerun` makes a Job forget its failures, so that its controller runs what
//! has not succeeded. The status changes in the same write, so no client then sees the old result.

use k8s_openapi::api::batch::v1::{Job, JobSpec};
use manifests::workload::{JobCancellation, RERUN_ANNOTATION, job_has_peers};

use super::{annotation, is_array_spec, is_true};
use crate::kinds::FieldCauses;

/// Removes the failures from `job` if the update requests a rerun. Returns the version that the
/// update is then checked against: it may also repair the template.
pub(super) fn reopen(job: &mut Job, old: &Job, causes: &mut FieldCauses) -> Option<Job> {
    let request = annotation(&job.metadata, RERUN_ANNOTATION)?;
    if annotation(&old.metadata, RERUN_ANNOTATION) == Some(request) {
        return None;
    }
    if let Some(problem) = obstacle(old) {
        causes.forbidden(format!("metadata.annotations[{RERUN_ANNOTATION}]"), problem);
        return None;
    }
    job.metadata
        .annotations
        .as_mut()?
        .remove(JobCancellation::ANNOTATION);
    let mut reopened = old.clone();
    let status = reopened.status.as_mut()?;
    if is_true(status, "Failed") {
        // The Job's deadline counts from here.
        status.start_time = None;
    }
    status.failed = None;
    status.failed_indexes = None;
    // Peers need each other, so those that have succeeded run again too.
    if job_has_peers(old) {
        status.succeeded = None;
        status.completed_indexes = None;
    }
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|it| it.type_ != "Failed" && it.type_ != "FailureTarget");
    }
    reopened.spec.as_mut()?.template = job.spec.as_ref()?.template.clone();
    job.status.clone_from(&reopened.status);
    Some(reopened)
}

pub(super) fn has_other_manager(spec: &JobSpec) -> bool {
    let manager = spec.managed_by.as_deref();
    !is_array_spec(spec) && manager.is_some_and(|manager| manager != "kubernetes.io/job-controller")
}

fn obstacle(job: &Job) -> Option<&'static str> {
    let status = job.status.as_ref()?;
    let is_cancelled = annotation(&job.metadata, JobCancellation::ANNOTATION).is_some();
    if has_other_manager(job.spec.as_ref()?) {
        Some("another controller manages the Job; create another Job instead")
    } else if is_true(status, "Failed") {
        None
    } else if is_true(status, "FailureTarget") {
        Some("the Job is still stopping its Pods; try again when it has failed")
    } else if is_cancelled && status.terminating > Some(0) {
        // Those Pods would count as new failures, so their indexes would not run again.
        Some("cancelled indexes are still stopping; try again when they have stopped")
    } else if is_true(status, "SuccessCriteriaMet") || is_true(status, "Complete") {
        Some("the Job has succeeded; create another Job instead")
    } else {
        let failed = status.failed_indexes.as_deref().unwrap_or_default();
        failed
            .is_empty()
            .then_some("neither the Job nor one of its indexes has failed")
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn status_after_rerun(status: &Value) -> Option<Value> {
        let old = json!({"metadata": {}, "spec": {"template": {}}, "status": status});
        let old: Job = serde_json::from_value(old).unwrap();
        let mut job = old.clone();
        job.metadata.annotations = Some([(RERUN_ANNOTATION.to_owned(), "1".to_owned())].into());
        let causes = &mut FieldCauses::default();
        assert_eq!(reopen(&mut job.clone(), &job, causes), None);
        reopen(&mut job, &old, causes).map(|_| json!(job.status))
    }

    #[test]
    fn a_rerun_forgets_the_failures_and_keeps_the_successes() {
        let with = |type_: &str| {
            let conditions = json!([{"type": type_, "status": "True"}]);
            json!({"completedIndexes": "0", "failedIndexes": "1", "failed": 1, "conditions": conditions})
        };
        let expected = json!({"completedIndexes": "0", "conditions": []});
        assert_eq!(status_after_rerun(&with("Failed")), Some(expected));
        let running = json!({"active": 1, "failedIndexes": "1"});
        assert_eq!(status_after_rerun(&running), Some(json!({"active": 1})));
        for status in [
            with("FailureTarget"),
            with("Complete"),
            json!({"active": 1}),
        ] {
            assert_eq!(status_after_rerun(&status), None, "{status}");
        }
    }
}

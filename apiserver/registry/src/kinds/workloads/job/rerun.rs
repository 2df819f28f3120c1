//! A new value of `stoa.dev/rerun` makes a Job forget its failures, so that its controller runs what
//! has not succeeded. The status changes in the same write, so no client then sees the old result.
//! With `stoa.dev/rerun-indexes`, an array instead forgets the results of those indexes.

use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::workload::{
    IndexParentState, IndexSet, JobCancellation, RERUN_ANNOTATION, RERUN_INDEXES_ANNOTATION,
    is_array, job_has_peers, rerun_indexes,
};

use super::{annotation, is_array_spec, is_true, job_policies};
use crate::kinds::FieldCauses;

const END_CONDITIONS: [&str; 4] = ["Failed", "FailureTarget", "Complete", "SuccessCriteriaMet"];

/// Removes the results from `job` if the update requests a rerun. Returns the version that the
/// update is then checked against: it may also repair the template.
pub(super) fn reopen(job: &mut Job, old: &Job, causes: &mut FieldCauses) -> Option<Job> {
    let request = annotation(&job.metadata, RERUN_ANNOTATION);
    let is_requested = request.is_some() && request != annotation(&old.metadata, RERUN_ANNOTATION);
    if let Some(problem) = index_problem(job, old, is_requested) {
        let path = format!("metadata.annotations[{RERUN_INDEXES_ANNOTATION}]");
        causes.forbidden(path, problem);
        return None;
    }
    if !is_requested {
        return None;
    }
    let named = rerun_indexes(&job.metadata);
    if let Some(problem) = obstacle(old, !named.is_empty()) {
        causes.forbidden(format!("metadata.annotations[{RERUN_ANNOTATION}]"), problem);
        return None;
    }

    let mut reopened = old.clone();
    let status = reopened.status.as_mut()?;
    let mut cancelled = IndexSet::default();
    if named.is_empty() {
        forget_failures(status, job_has_peers(old));
    } else {
        forget_indexes(status, &named);
        // After the cancellation of the whole array, its status lists the other indexes as failed.
        if let JobCancellation::Indexes(earlier) = JobCancellation::of(&job.metadata) {
            cancelled = earlier.without(&named);
        }
    }
    forget_end(status);
    set_indexes(&mut job.metadata, JobCancellation::ANNOTATION, &cancelled);
    // The runs that an earlier rerun has outdated may not have stopped yet.
    let outdated = named.union(&rerun_indexes(&old.metadata));
    set_indexes(&mut job.metadata, RERUN_INDEXES_ANNOTATION, &outdated);

    reopened.spec.as_mut()?.template = job.spec.as_ref()?.template.clone();
    job.status.clone_from(&reopened.status);
    Some(reopened)
}

fn forget_failures(status: &mut JobStatus, has_peers: bool) {
    status.failed = None;
    status.failed_indexes = None;
    // Peers need each other, so those that have succeeded run again too.
    if has_peers {
        status.succeeded = None;
        status.completed_indexes = None;
    }
}

fn forget_indexes(status: &mut JobStatus, named: &IndexSet) {
    for (list, count) in [
        (&mut status.completed_indexes, &mut status.succeeded),
        (&mut status.failed_indexes, &mut status.failed),
    ] {
        let kept = IndexSet::parse(list.as_deref(), i32::MAX).without(named);
        *list = (!kept.is_empty()).then(|| kept.to_string());
        *count = (!kept.is_empty()).then(|| kept.count());
    }
}

fn forget_end(status: &mut JobStatus) {
    if is_true(status, "Failed") || is_true(status, "Complete") {
        // The Job's deadline counts from here.
        status.start_time = None;
        status.completion_time = None;
    }
    if let Some(conditions) = &mut status.conditions {
        conditions.retain(|condition| {
            !END_CONDITIONS.contains(&condition.type_.as_str()) && !is_blocking(condition)
        });
    }
}

fn set_indexes(job: &mut ObjectMeta, key: &str, indexes: &IndexSet) {
    let annotations = job.annotations.get_or_insert_default();
    if indexes.is_empty() {
        annotations.remove(key);
    } else {
        annotations.insert(key.to_owned(), indexes.to_string());
    }
}

/// Whether an array has nothing left to run until one of its parents is rerun.
pub(super) fn is_blocked(status: &JobStatus) -> bool {
    status.conditions.iter().flatten().any(is_blocking)
}

fn is_blocking(condition: &JobCondition) -> bool {
    let reason = condition.reason.as_deref().unwrap_or_default();
    IndexParentState::from_parts(&condition.type_, reason).is_some_and(IndexParentState::is_final)
}

/// Checks the indexes that an update names. An invalid list must not rerun all failures instead.
fn index_problem(job: &Job, old: &Job, is_requested: bool) -> Option<&'static str> {
    let text = annotation(&job.metadata, RERUN_INDEXES_ANNOTATION)?;
    let named = rerun_indexes(&job.metadata);
    if !is_requested {
        let added = named.without(&rerun_indexes(&old.metadata));
        return (!added.is_empty())
            .then_some("needs a new value of stoa.dev/rerun in the same write");
    }
    if !is_array(old) {
        return Some("only an array can rerun single indexes");
    }

    let completions = old.spec.as_ref()?.completions.unwrap_or(0);
    let unknown = named.without(&IndexSet::run_by(&old.metadata, completions));
    let is_valid = job_policies::count_indexes(text, completions.into()).is_some();
    (!is_valid || named.is_empty() || !unknown.is_empty())
        .then_some("must be increasing indexes of the array, e.g. 1,3-5")
}

pub(super) fn has_other_manager(spec: &JobSpec) -> bool {
    let manager = spec.managed_by.as_deref();
    !is_array_spec(spec) && manager.is_some_and(|manager| manager != "kubernetes.io/job-controller")
}

fn obstacle(job: &Job, names_indexes: bool) -> Option<&'static str> {
    let status = job.status.as_ref()?;
    let is_cancelled = annotation(&job.metadata, JobCancellation::ANNOTATION).is_some();
    if has_other_manager(job.spec.as_ref()?) {
        Some("another controller manages the Job; create another Job instead")
    } else if is_true(status, "Failed") {
        None
    } else if is_true(status, "FailureTarget") {
        Some("the Job is still stopping its Pods; try again when it has failed")
    } else if names_indexes {
        // The other indexes are to stay cancelled, and the status does not list them all yet.
        let is_stopping = JobCancellation::of(&job.metadata) == JobCancellation::All
            && !is_true(status, "Complete");
        is_stopping.then_some("the array is still being cancelled; try again when it has stopped")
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

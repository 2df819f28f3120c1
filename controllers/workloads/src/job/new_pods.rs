//! Builds the Pods of a Job: their finalizer, their index, their gang and their deadline.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use stoa_manifests::kinds::{PodGang, PodSettings};
use stoa_manifests::workload::set_completion_index;

use super::backoff::{FAILURES_KEY, IGNORED_KEY};
use super::failure_policy::FailureAction;
use super::indexes::annotated_number;
use super::progress::JobProgress;
use super::tracking::{FINALIZER, is_tracked};
use crate::controller::SyncContext;
use crate::object::ApiObject;
use crate::pods;

/// The longest prefix of a generated name.
const PREFIX_MAX: usize = 58;

/// Returns a new Pod of the Job.
pub(super) fn new_pod(
    job: &Job,
    progress: &JobProgress<'_>,
    (index, gang_size): (Option<i32>, Option<usize>),
    context: &SyncContext<'_>,
) -> Pod {
    let suffix = index.map_or("-".to_owned(), |index| format!("-{index}-"));
    let start = job.name().get(..PREFIX_MAX - suffix.len());
    let prefix = format!("{}{suffix}", start.unwrap_or(job.name()));
    let name = context.generate_name(&prefix);
    let mut pod = pods::from_template(job, &progress.spec.template, name);
    pod.metadata.generate_name = Some(prefix);
    if !is_tracked(&pod) {
        let finalizers = pod.metadata.finalizers.get_or_insert_default();
        finalizers.push(FINALIZER.to_owned());
    }
    if let Some(index) = index {
        set_completion_index(&mut pod, job, index);
        set_failure_counts(&mut pod, progress, index);
    }
    if let Some(size) = gang_size {
        annotate(&mut pod, PodGang::NAME_ANNOTATION, job.uid().to_owned());
        annotate(&mut pod, PodGang::SIZE_ANNOTATION, size.to_string());
    }
    if let Some(deadline) = deadline_annotation(progress) {
        annotate(&mut pod, PodSettings::JOB_DEADLINE_ANNOTATION, deadline);
    }
    for key in [
        PodGang::REQUIRED_TOPOLOGY_ANNOTATION,
        PodGang::PREFERRED_TOPOLOGY_ANNOTATION,
    ] {
        if pod.annotation(key).is_none()
            && let Some(value) = job.annotation(key)
        {
            annotate(&mut pod, key, value.to_owned());
        }
    }
    pod
}

/// Returns the Job's deadline as the value of its Pods' annotation.
pub(super) fn deadline_annotation(progress: &JobProgress<'_>) -> Option<String> {
    let seconds = progress.spec.active_deadline_seconds?;
    Some(format!("{}s", seconds.min(i32::MAX.into())))
}

fn annotate(pod: &mut Pod, key: &str, value: String) {
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(key.to_owned(), value);
}

/// Passes the failures of an index on from its last Pod.
fn set_failure_counts(pod: &mut Pod, progress: &JobProgress<'_>, index: i32) {
    if progress.spec.backoff_limit_per_index.is_none() {
        return;
    }
    let last = progress.retried.get(&index);
    let count = |key: &str, of_ignored: bool| {
        last.map_or(0, |last| {
            let is_ignored = progress.failure_action(last) == FailureAction::Ignore;
            let before = annotated_number(last, key).unwrap_or(0);
            before.saturating_add((is_ignored == of_ignored).into())
        })
    };
    annotate(pod, FAILURES_KEY, count(FAILURES_KEY, false).to_string());
    if let ignored @ 1.. = count(IGNORED_KEY, true) {
        annotate(pod, IGNORED_KEY, ignored.to_string());
    }
}

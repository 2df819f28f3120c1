//! Recognises arrays: the Indexed Jobs of `stoa run --array`, whose indexes run in pilots.

use k8s_openapi::api::batch::v1::Job;

/// The `spec.managedBy` of an array. Such a Job has pilots instead of Pods.
pub const ARRAY_MANAGER: &str = "stoa.dev/array";

/// Whether the Job is an array.
#[must_use]
pub fn is_array(job: &Job) -> bool {
    let spec = job.spec.as_ref();
    spec.is_some_and(|spec| spec.managed_by.as_deref() == Some(ARRAY_MANAGER))
}

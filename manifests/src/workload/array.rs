//! Recognises arrays: the Indexed Jobs of `stoa run --array`, whose indexes follow a Task's rules
//! where those differ from Kubernetes'.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The annotation of an array's Pod template, and so of its Pods. Its value is `true` or `false`.
pub const ARRAY_ANNOTATION: &str = "stoa.dev/array";

/// The `spec.managedBy` of an array. Such a Job has pilots instead of Pods.
pub const ARRAY_MANAGER: &str = "stoa.dev/array";

/// Whether the Job is an array.
#[must_use]
pub fn is_array(job: &Job) -> bool {
    let spec = job.spec.as_ref();
    spec.is_some_and(|spec| spec.managed_by.as_deref() == Some(ARRAY_MANAGER))
}

/// Whether a Pod, or a template, is that of an array.
#[must_use]
pub fn is_array_pod(metadata: &ObjectMeta) -> bool {
    let annotations = metadata.annotations.as_ref();
    let value = annotations.and_then(|all| all.get(ARRAY_ANNOTATION));
    value.is_some_and(|value| value == "true")
}

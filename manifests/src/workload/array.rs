//! Recognises arrays: the Indexed Jobs of `stoa run --array`, whose indexes follow a Task's rules
//! where those differ from Kubernetes'.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::PodSpec;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// The annotation of an array's Pod template, and so of its Pods. Its value is `true` or `false`.
pub const ARRAY_ANNOTATION: &str = "stoa.dev/array";

/// Whether the Job is an array.
#[must_use]
pub fn is_array(job: &Job) -> bool {
    let Some(spec) = &job.spec else {
        return false;
    };
    let Some(metadata) = &spec.template.metadata else {
        return false;
    };
    let Some(pod) = &spec.template.spec else {
        return false;
    };
    spec.backoff_limit_per_index.is_some() && is_array_pod(metadata, pod)
}

/// Whether a Pod, or a template, is that of an array.
#[must_use]
pub fn is_array_pod(metadata: &ObjectMeta, spec: &PodSpec) -> bool {
    let annotations = metadata.annotations.as_ref();
    match annotations.and_then(|all| all.get(ARRAY_ANNOTATION)) {
        Some(value) => value == "true",
        None => is_unannotated_array_pod(spec),
    }
}

/// Release 0.4.0 wrote no annotation. Its arrays may still have days of work ahead after an upgrade,
/// so they are recognised by the spec that it gave to all of them.
fn is_unannotated_array_pod(spec: &PodSpec) -> bool {
    let [container] = &spec.containers[..] else {
        return false;
    };
    let mut variables = container.env.iter().flatten();
    container.name == "main"
        && spec.automount_service_account_token == Some(false)
        && variables
            .any(|variable| variable.name == "SLURM_ARRAY_TASK_ID" && variable.value_from.is_some())
}

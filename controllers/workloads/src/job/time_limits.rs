//! Passes a Job's changed deadline on to its active Pods, whose runs are then extended.

use k8s_openapi::api::batch::v1::Job;
use serde_json::{Value, json};
use stoa_manifests::kinds::PodSettings;

use super::new_pods::deadline_annotation;
use super::progress::JobProgress;
use crate::cached_pod::CachedPod;
use crate::controller::BATCH_MAX;
use crate::object::ApiObject;
use crate::plan::WritePlan;

pub(super) fn pass_on(job: &Job, progress: &JobProgress<'_>, plan: &mut WritePlan) {
    // Until the Job is edited, its Pods have the limits that they were created with.
    if job.metadata.generation <= Some(1) {
        return;
    }
    let patches = progress.active.iter().filter_map(|pod| {
        let patch = job_deadline_patch(progress, pod)?;
        Some((*pod, patch))
    });
    for (pod, patch) in patches.take(BATCH_MAX) {
        plan.patch_latest(pod, None, patch);
    }
}

fn job_deadline_patch(progress: &JobProgress<'_>, pod: &CachedPod) -> Option<Value> {
    let key = PodSettings::JOB_DEADLINE_ANNOTATION;
    let deadline = deadline_annotation(progress)?;
    if pod.annotation(key) == Some(deadline.as_str()) {
        return None;
    }
    Some(json!({ "metadata": { "annotations": { key: deadline } } }))
}

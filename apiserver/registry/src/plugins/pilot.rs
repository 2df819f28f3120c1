//! Translates the template of an array into the spec of a pilot.
//!
//! The template becomes a Pod that is never stored. So a pilot gets the defaults and the confinement of
//! a Pod from the same code. `kinds/workloads/job/array.rs` has rejected what a plain Task cannot do.

use std::collections::BTreeMap;

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Container, Pod, Taint};
use kube::ResourceExt;
use sha2::{Digest, Sha256};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::agent::UNREACHABLE_TAINT;
use stoa_manifests::kinds::submission::{SealedVariables, Submission};
use stoa_manifests::kinds::{PodSettings, TaskDnsPolicy, TaskSpec, Unreachable};
use stoa_manifests::resources::ResourceList;
use stoa_manifests::selector::toleration_seconds;
use stoa_manifests::sizes;
use stoa_manifests::workload::{COMPLETION_INDEX_KEY, JOB_UID_LABEL, pod_from_template};

use super::{pod, run_time};
use crate::admission::limits;
use crate::kinds::pod::task::seconds;
use crate::kinds::pod::{PROCESS_RUNTIME, template};
use crate::staged_txn::StagedTxn;
use crate::task_fields::SUBMISSION_DIGEST_ANNOTATION;
use crate::write::WriteContext;

/// The supervisor expands it for each index.
const INDEX_REFERENCE: &str = "$(JOB_COMPLETION_INDEX)";

/// Returns the Pod that a pilot of this name stands for, before admission.
pub(crate) fn template_pod(job: &Job, name: &str) -> Pod {
    let own = job.spec.as_ref().map(|spec| spec.template.clone());
    let mut pod = pod_from_template(job, &own.unwrap_or_default(), name.to_owned());
    // An agent gives tokens only to Pods.
    let spec = pod.spec.get_or_insert_default();
    spec.automount_service_account_token = Some(false);
    template::prepare_new_pod(&mut pod);
    pod
}

/// Completes `pod`, and returns the spec of the requester's pilot, without its framework and `pilot`.
///
/// # Errors
/// Why the template is forbidden.
pub(crate) fn task_spec(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    job: &Job,
    pod: &mut Pod,
) -> Result<TaskSpec, String> {
    let namespace = job.namespace().unwrap_or_default();
    pod::complete(staged, &namespace, pod)?;
    let mut spec = pod::new_task_spec(staged, context, pod);
    let problems = pod::limit_violations(staged, &namespace, &spec);
    if !problems.is_empty() {
        return Err(limits::aggregate(&problems));
    }
    let settings = spec.pod.take().unwrap_or_default();
    check_classes(&settings)?;

    let job_deadline = job.spec.as_ref().and_then(|it| it.active_deadline_seconds);
    spec.max_run_time = settings.active_deadline.or_else(|| {
        run_time::limit_under_job_deadline(staged, &namespace, pod, seconds(job_deadline?))
    });
    spec.limits = whole_limits(&spec);
    spec.unreachable = Some(unreachable(&spec));
    if let Some(network) = &mut spec.network {
        network.hostname.take_if(|name| name.is_empty());
        network.dns_policy = (settings.dns_policy == "Default").then_some(TaskDnsPolicy::Default);
    }
    let job_uid = job.uid().unwrap_or_default();
    for container in &mut spec.containers {
        adapt_container(container, &job_uid, &settings.service_account_name);
    }
    remove_shared_data(&mut spec)?;
    Ok(spec)
}

/// Returns the annotations of a pilot: those of the template, with a digest in place of the submission.
pub(crate) fn annotations(pod: Pod) -> BTreeMap<String, String> {
    let mut all = pod.metadata.annotations.unwrap_or_default();
    all.remove(SUBMISSION_DIGEST_ANNOTATION);
    if let Some(submission) = all.remove(Submission::ANNOTATION) {
        all.insert(SUBMISSION_DIGEST_ANNOTATION.to_owned(), digest(&submission));
    }
    all
}

/// Whether the Job still has the submission of the pilot with these annotations. A rerun lets another
/// user replace the script, which must not run with the account or the permissions of the earlier author.
#[must_use]
pub fn has_admitted_submission(job: &Job, annotations: &BTreeMap<String, String>) -> bool {
    let template = job.spec.as_ref().map(|spec| &spec.template);
    let own = template.and_then(|template| template.metadata.as_ref()?.annotations.as_ref());
    let submission = own.and_then(|all| all.get(Submission::ANNOTATION));
    submission.map(|text| digest(text)).as_ref() == annotations.get(SUBMISSION_DIGEST_ANNOTATION)
}

fn digest(text: &str) -> String {
    base16ct::lower::encode_string(&Sha256::digest(text))
}

/// Rejects what a PriorityClass or a RuntimeClass sets, and only a Pod can have.
fn check_classes(settings: &PodSettings) -> Result<(), String> {
    const ADVICE: &str = "use another class, or remove spec.managedBy to get a Job with Pods";
    if settings.never_preempts || settings.critical {
        return Err(format!(
            "an array cannot have a PriorityClass that never preempts or is system-critical; {ADVICE}"
        ));
    }
    match settings.runtime_handler.as_deref() {
        None | Some(PROCESS_RUNTIME | "stoa" | "runc" | "crun") => Ok(()),
        Some(handler) => Err(format!(
            "an array cannot have a RuntimeClass with the handler {handler}; {ADVICE}"
        )),
    }
}

/// A Task has the limits of its container as a whole. Its request includes the overhead of a
/// RuntimeClass, and may not exceed them.
fn whole_limits(spec: &TaskSpec) -> ResourceList {
    let own = sizes::limits(spec).exact().unwrap_or_default();
    let requests = spec.resources.exact().unwrap_or_default();
    let mut limits = own.clone();
    for (name, limit) in own.scalars() {
        limits.set(name, limit.max(requests.get(name)));
    }
    limits.to_list()
}

/// A pilot waits for an unreachable agent as long as a Pod would.
fn unreachable(spec: &TaskSpec) -> Unreachable {
    let taint = Taint {
        key: UNREACHABLE_TAINT.to_owned(),
        effect: "NoExecute".to_owned(),
        ..Taint::default()
    };
    let tolerated_s = toleration_seconds(&spec.tolerations, &taint);
    Unreachable {
        replace_after: tolerated_s.map(|count| Span::from_secs(count.min(u32::MAX.into()))),
        wait: tolerated_s.is_none(),
    }
}

/// Removes a Pod's defaults that have no effect, and resolves the fields that a pilot lacks.
fn adapt_container(container: &mut Container, job_uid: &str, service_account: &str) {
    container.termination_message_path = None;
    container.termination_message_policy = None;
    if container.image.is_none() {
        container.image_pull_policy = None;
    }

    let literals = [
        (
            format!("metadata.labels['{COMPLETION_INDEX_KEY}']"),
            INDEX_REFERENCE,
        ),
        (
            format!("metadata.annotations['{COMPLETION_INDEX_KEY}']"),
            INDEX_REFERENCE,
        ),
        (format!("metadata.labels['{JOB_UID_LABEL}']"), job_uid),
        ("spec.serviceAccountName".to_owned(), service_account),
    ];
    for variable in container.env.iter_mut().flatten() {
        let source = variable.value_from.as_ref();
        let Some(field) = source.and_then(|source| source.field_ref.as_ref()) else {
            continue;
        };
        if let Some((_, value)) = literals.iter().find(|(path, _)| *path == field.field_path) {
            variable.value = Some((*value).to_owned());
            variable.value_from = None;
        }
    }
}

/// The Job keeps the only copy of the script and of the variables, because a pilot is written often.
fn remove_shared_data(spec: &mut TaskSpec) -> Result<(), String> {
    let sealed = spec.sealed_variables();
    if sealed.is_some_and(|variables| !variables.data.is_empty()) {
        return Err(format!(
            "an array has the data of its variables in the Job's annotation {}; move it there",
            SealedVariables::ANNOTATION
        ));
    }
    if let Some(submission) = &mut spec.submission
        && let Some(script) = &mut submission.script
    {
        script.text.clear();
    }
    Ok(())
}

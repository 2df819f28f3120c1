//! Completes a new pilot from its Job. The controller sends only the metadata, `spec.pilot`, and the
//! agents that the pilot should avoid.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Affinity;
use kube::ResourceExt;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::derived::exclude_from_backup;
use stoa_manifests::kinds::{Task, TaskSpec};
use stoa_manifests::workload::is_array;
use stoa_objects::keys;
use stoa_objects::status::StatusError;

use super::paired::pod_framework;
use crate::plugins::{pilot, workload};
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pilot;
use crate::write::{ObjectWrite, WriteContext};

/// Fills in `body` if the controllers create a pilot, and makes its Job's author the requester.
///
/// # Errors
/// 403 if the template is forbidden, 409 if the Job is gone.
pub(super) fn complete(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &mut WriteContext<'_>,
    body: &mut Value,
) -> Result<(), StatusError> {
    if !write.is_task() || !context.user.is_system() || !is_pilot(body) {
        return Ok(());
    }
    let bad_request = |error: serde_json::Error| StatusError::bad_request(error.to_string());
    let mut task = Task {
        metadata: codec::from_value(&body["metadata"]).map_err(bad_request)?,
        spec: codec::from_value(&body["spec"]).map_err(bad_request)?,
        status: None,
    };
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let job = array_of(staged, namespace, &task.spec)?;

    let mut pod = pilot::template_pod(&job, &task.name_any());
    workload::act_for_owner(staged, context, namespace, &pod.metadata)?;
    let forbidden = |text: String| write.resource.forbidden(body, &text);
    let mut spec = pilot::task_spec(staged, context, &job, &mut pod).map_err(forbidden)?;
    let submitter = spec.submitter.as_deref();
    pod_framework::check_for_pilot(staged, &pod, submitter).map_err(forbidden)?;
    spec.framework = pod_framework::choose(staged, context, &pod, submitter)?;
    spec.pilot = task.spec.pilot.take();
    add_affinity(&mut spec, task.spec.affinity.take());
    task.spec = spec;

    task.annotations_mut().extend(pilot::annotations(pod));
    // Only the server can create a pilot, so no tool could restore one.
    exclude_from_backup(&mut task.metadata);
    *body = json!(task);
    Ok(())
}

/// Returns the Job of a pilot. Its status changes all the time, so it does not guard the commit.
fn array_of(staged: &StagedTxn, namespace: &str, spec: &TaskSpec) -> Result<Job, StatusError> {
    let pilot = spec.pilot.clone().unwrap_or_default();
    let key = keys::object("batch", "jobs", Some(namespace), &pilot.job);
    let is_own = |job: &Job| is_array(job) && job.metadata.uid.as_ref() == Some(&pilot.job_uid);
    staged.peek(&key).filter(is_own).ok_or_else(|| {
        StatusError::conflict_text(format!(
            "the array {:?}, for which it is created, does not exist",
            pilot.job
        ))
    })
}

/// Adds the controller's choice among agents to that of the template. It can only narrow it.
fn add_affinity(spec: &mut TaskSpec, given: Option<Box<Affinity>>) {
    let Some(given) = given.and_then(|affinity| affinity.node_affinity) else {
        return;
    };
    let affinity = spec.affinity.get_or_insert_default();
    let agents = affinity.node_affinity.get_or_insert_default();

    if let Some(terms) = given.preferred_during_scheduling_ignored_during_execution {
        let preferred = &mut agents.preferred_during_scheduling_ignored_during_execution;
        preferred.get_or_insert_default().extend(terms);
    }

    let Some(added) = given.required_during_scheduling_ignored_during_execution else {
        return;
    };
    let Some(required) = &mut agents.required_during_scheduling_ignored_during_execution else {
        agents.required_during_scheduling_ignored_during_execution = Some(added);
        return;
    };
    // The terms are alternatives, so each gets the expressions. An empty one must go on matching nothing.
    for term in &mut required.node_selector_terms {
        let lists = [&term.match_expressions, &term.match_fields];
        if lists.into_iter().flatten().all(Vec::is_empty) {
            continue;
        }
        let terms = added.node_selector_terms.iter();
        let expressions = terms.flat_map(|own| own.match_expressions.iter().flatten());
        term.match_expressions
            .get_or_insert_default()
            .extend(expressions.cloned());
    }
}

//! Admits an array only if its pilots would be admitted. Otherwise it would be accepted, and never start.

use k8s_openapi::api::batch::v1::Job;
use kube::ResourceExt;
use serde_json::{Value, json};
use stoa_manifests::kinds::{GROUP, Task};
use stoa_manifests::workload::{ARRAY_MANAGER, RERUN_ANNOTATION};
use stoa_objects::status::{StatusCause, StatusError};

use super::step::AdmittedWrites::Create;
use super::step::{AdmissionStep, step};
use super::{FRAMEWORKS, LIMIT_RANGES, POOLS, QUOTAS, TASKS, run_steps, validate};
use crate::plugins::coverage::OwnChange;
use crate::plugins::{
    AdmissionAttributes, limit_range, pilot, pods_only, resource_quota, run_time, security,
};
use crate::verbs::paired::pod_framework;
use crate::write::{ObjectWrite, WriteAction};

/// The steps of a Task's admission whose rejection does not pass with time, as that of a full quota does.
const TRIAL: &[AdmissionStep] = &[
    step(&[TASKS], Create, limit_range::set_defaults).reads(&[LIMIT_RANGES]),
    step(&[TASKS], Create, validate),
    step(&[TASKS], Create, run_time::check_task).reads(&[FRAMEWORKS, POOLS]),
    step(&[TASKS], Create, security::check),
    step(&[TASKS], Create, limit_range::check).reads(&[LIMIT_RANGES]),
    step(&[TASKS], Create, resource_quota::check_specified).reads(&[QUOTAS]),
];

/// Checks a new array, and one that is rerun. The requester is then its author.
pub(super) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let rerun = |job: &Value| job["metadata"]["annotations"][RERUN_ANNOTATION].clone();
    let starts = request
        .old
        .is_none_or(|old| rerun(old) != rerun(&request.object));
    if request.object["spec"]["managedBy"] != ARRAY_MANAGER || !starts {
        return Ok(());
    }

    let resource = &request.write.resource;
    // An earlier server knows no pilots, and would drop their fields.
    if !request.are_servers_upgraded() {
        let text = "the servers are being upgraded, and arrays need the new release on all of them; \
            submit it again after the upgrade";
        return Err(resource.forbidden(&request.object, text));
    }
    let namespace = request.write.namespace.as_deref().unwrap_or_default();
    let pilot = (namespace, &request.object["spec"]["template"]);
    if let Some(why) = pods_only::cause(request.staged, request.context, pilot, OwnChange::Create) {
        let text = format!(
            "an array has no Pods, so leave it out to get an Indexed Job: namespace {namespace:?} runs \
             only Pods, because {why}"
        );
        let cause = StatusCause::forbidden("spec.managedBy", &text);
        return resource.reject_invalid(&request.object, vec![cause]);
    }

    let task = first_pilot(request, namespace)?;
    try_pilot(request, &task).map_err(|refusal| refusal.with_path_prefix("spec.template"))
}

/// Returns a pilot of the admitted array. It plans no write.
fn first_pilot(
    request: &mut AdmissionAttributes<'_>,
    namespace: &str,
) -> Result<Task, StatusError> {
    let object = &request.object;
    let resource = &request.write.resource;
    let staged = &mut *request.staged;
    let job = object.typed::<Job>()?;
    let mut pod = pilot::template_pod(job, &job.name_any());
    let too_long = run_time::pod_cause(staged, namespace, &pod, "spec.template.spec");
    resource.reject_invalid(object, Vec::from_iter(too_long))?;

    let forbidden = |text: String| resource.forbidden(object, &text);
    let mut spec = pilot::task_spec(staged, request.context, job, &mut pod).map_err(forbidden)?;
    spec.framework = pod_framework::check_for_pilot(staged, &pod, spec.submitter.as_deref())
        .map_err(forbidden)?;
    spec.pilot = Some(Box::default());
    let mut task = Task::new(&job.name_any(), spec);
    task.metadata.namespace = Some(namespace.to_owned());
    Ok(task)
}

fn try_pilot(request: &mut AdmissionAttributes<'_>, task: &Task) -> Result<(), StatusError> {
    let tasks = request.context.registry.by_plural(GROUP, "tasks");
    let tasks = tasks.ok_or_else(StatusError::no_such_resource)?;
    let creation = ObjectWrite {
        action: WriteAction::Create,
        ..ObjectWrite::deletion(&tasks, task.metadata.namespace.as_deref(), "")
    };
    let mut trial = AdmissionAttributes {
        staged: &mut *request.staged,
        write: &creation,
        context: request.context,
        object: json!(task).into(),
        old: None,
        // The Job has had the warnings about its template.
        warnings: Vec::new(),
    };
    run_steps(TRIAL, &mut trial)
}

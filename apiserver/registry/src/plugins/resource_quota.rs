//! Charges writes to the ResourceQuotas of their namespace.

use k8s_openapi::api::core::v1::Pod;
use serde_json::json;
use stoa_manifests::kinds::{GROUP, Task};
use stoa_objects::status::{StatusCause, StatusError};

use crate::admission::quota::displacement::{NewWork, NewWorkClass};
use crate::admission::quota::work_record::RUN_MANAGER;
use crate::admission::quota::{self, QuotaChange, QuotaUsageCache};
use crate::field::field;
use crate::kinds::pod::pair::read_task;
use crate::plugins::AdmissionAttributes;

/// Counts the present usage into the status of a quota that is written.
pub(crate) fn fill_status(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let view = request.staged.view();
    let cache = &mut QuotaUsageCache::default();
    let status = quota::status(view, &request.object, request.namespace(), cache);
    request.object.json_mut()["status"] = status;
    Ok(())
}

/// Charges a namespaced object, including one that controllers create for a user.
pub(crate) fn charge(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let resource = &request.write.resource;
    if !resource.namespaced
        || !request.is_for_user()
        || request.context.adopted_uid.is_some()
        || !quota::applies_to(request.staged, request.namespace())
    {
        return Ok(());
    }
    let priority_class = pilot_priority_class(request);
    let change = QuotaChange {
        group: &resource.group,
        plural: &resource.plural,
        namespace: request.namespace(),
        old: request.old,
        new: &request.object,
        priority_class: priority_class.as_deref(),
    };
    let user = task_user(request);
    let work = NewWork {
        user: &user,
        ..new_work(request)?
    };
    work.announce(&change);
    if request.context.defers_quota {
        quota::check_specified(request.staged, &change).map_err(|text| request.forbidden(&text))?;
        let charged = quota::stored_bytes::charge(request.staged, &change, &work);
        return charged.map_err(|text| namespace_full(request.forbidden(&text)));
    }
    let charged = match request.write.subresource.as_str() {
        "" => quota::charge(request.staged, &change, &work)
            .and_then(|()| quota::stored_bytes::charge(request.staged, &change, &work)),
        // Scaling down is how a full namespace gets rid of Pods.
        "scale" => Ok(()),
        _ => quota::stored_bytes::charge(request.staged, &change, &work),
    };
    charged.map_err(|text| request.forbidden(&text))
}

/// Returns what `Task::user` will return for the object, if that is a Task.
fn task_user(request: &AdmissionAttributes<'_>) -> String {
    if !request.write.is_task() {
        return String::new();
    }
    let creator = || field!(Task, status?.created_by?).text(request.old?);
    let user = field!(Task, spec.submitter?).text(&request.object);
    let user = user.or_else(creator);
    user.unwrap_or(&request.context.requester().name).to_owned()
}

fn pilot_priority_class(request: &AdmissionAttributes<'_>) -> Option<String> {
    if !request.write.is_task() {
        return None;
    }
    // No file has a pilot.
    #[cfg(test)]
    let _reads = crate::testing::UnorderedReads::enter();
    quota::pilot_priority_class(request.staged.view(), request.namespace(), &request.object)
}

/// Marks a refusal as one that says nothing against the task, so that its framework may launch it again.
fn namespace_full(failure: StatusError) -> StatusError {
    let cause = StatusCause {
        reason: "NamespaceFull",
        message: failure.message().to_owned(),
        field: String::new(),
    };
    failure.with_causes(vec![cause])
}

/// Checks that a new Task states the resources that its namespace's quotas count, and charges nothing.
pub(crate) fn check_specified(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let change = QuotaChange {
        group: GROUP,
        plural: "tasks",
        namespace: request.namespace(),
        old: None,
        new: &request.object,
        priority_class: None,
    };
    quota::check_specified(request.staged, &change).map_err(|text| request.forbidden(&text))
}

/// Checks that the Reservations of a namespace hold no more than its tasks may request.
pub(crate) fn check_reservation(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.is_enforced() {
        return Ok(());
    }
    let namespace = request.namespace();
    let old = request.old;
    quota::reservations::check(request.staged, namespace, old, &request.object)
        .map_err(|text| request.forbidden(&text))
}

/// Charges the Task of a Pod that is created or resized, or gets a deadline.
pub(crate) fn charge_pod_task(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let Some(spec) = &request.object.decoded.task_spec else {
        return Ok(());
    };
    let namespace = request.namespace();
    if request.context.adopted_uid.is_some() || !quota::applies_to(request.staged, namespace) {
        return Ok(());
    }

    let before = request.old.and_then(|old| read_task(request.staged, old));
    let new = json!({"spec": spec, "status": before.as_ref().map(|task| &task.status)});
    let old = before.map(|task| json!(task));
    let pod = request.object.typed::<Pod>()?.spec.as_ref();
    let change = QuotaChange {
        group: GROUP,
        plural: "tasks",
        namespace,
        old: old.as_ref(),
        new: &new,
        priority_class: pod.and_then(|pod| pod.priority_class_name.as_deref()),
    };
    let work = new_work(request)?;
    quota::charge(request.staged, &change, &work).map_err(|text| request.forbidden(&text))
}

fn new_work<'a>(request: &AdmissionAttributes<'a>) -> Result<NewWork<'a>, StatusError> {
    let context = request.context;
    let mut work = NewWork {
        plan: &context.displacement,
        namespace: request.namespace(),
        class: NewWorkClass::Run,
        user: "",
    };
    // An update, such as a rollout or a rerun, adds no object to the history.
    if request.old.is_some() {
        return Ok(work);
    }

    if request.write.is_pod() {
        let pod = request.object.typed::<Pod>()?;
        if pod
            .spec
            .as_ref()
            .and_then(|spec| spec.restart_policy.as_deref())
            == Some("Always")
        {
            work.class = NewWorkClass::Service;
        }
        return Ok(work);
    }

    let is_mesos =
        request.write.resource.group == GROUP && field!(Task, spec.mesos).has_key(&request.object);
    if !is_mesos && !context.user.is_system() && context.field_manager.name != RUN_MANAGER {
        work.class = NewWorkClass::Applied;
    }
    Ok(work)
}

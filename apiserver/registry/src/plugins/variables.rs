//! Guards a submitter's variables. Whoever decides what a task runs can make it print them, so only
//! their user and administrators may.

use stoa_manifests::kinds::TaskSpec;
use stoa_objects::status::StatusError;

use super::host_permissions::{self, AGENT_USERS};
use super::{AdmissionAttributes, submitter};
use crate::field::field;
use crate::kinds::pod::task::PodAnnotations;
use crate::kinds::task::specs;
use crate::task_fields::is_pilot;

/// The fields of a Pod in which an update can start other code.
const CONTAINER_LISTS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];

/// Checks a Task, or each member of a TaskGroup.
pub(crate) fn check_tasks(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !has_new_specs(request) {
        return Ok(());
    }
    for spec in specs::all(&request.write.resource, &request.object, request.old) {
        if let Some(user) = field!(TaskSpec, submission?.variables?.user).text(spec.now)
            && submitter::is_submission(&spec)
        {
            check_user(request, user)?;
        }
    }
    Ok(())
}

/// Whether the specs of a Task or TaskGroup come from a user, or from the template of her array.
pub(super) fn has_new_specs(request: &AdmissionAttributes<'_>) -> bool {
    // The controllers copy a group's entries, which have been checked.
    let is_copied = request.context.user.is_system() && !is_pilot(&request.object);
    !is_copied && request.is_enforced()
}

/// Checks a new Pod, and a change of a Pod's containers.
pub(crate) fn check_pod(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !has_new_containers(request) {
        return Ok(());
    }
    let user = PodAnnotations::variables_user(&request.object);
    user.map_or(Ok(()), |user| check_user(request, &user))
}

/// Whether a user creates the Pod, or changes its containers.
pub(super) fn has_new_containers(request: &AdmissionAttributes<'_>) -> bool {
    let pod = &*request.object;
    let is_kept = request.old.is_some_and(|old| {
        CONTAINER_LISTS
            .iter()
            .all(|list| old["spec"][list] == pod["spec"][list])
    });
    !is_kept && request.is_for_user()
}

/// Checks the template of a workload whose author the requester becomes. A check of its Pods would
/// not suffice: the variables' user might later restart what somebody else has written.
pub(super) fn check_template(
    request: &AdmissionAttributes<'_>,
    spec: &TaskSpec,
) -> Result<(), StatusError> {
    spec.sealed_variables()
        .map_or(Ok(()), |sealed| check_user(request, &sealed.user))
}

/// Whether the requester may use what is private to `user`.
pub(super) fn may_act_for(request: &AdmissionAttributes<'_>, user: &str) -> bool {
    let context = request.context;
    context.requester().name == user
        || host_permissions::may_use(request.namespace(), context, AGENT_USERS)
}

fn check_user(request: &AdmissionAttributes<'_>, user: &str) -> Result<(), StatusError> {
    if may_act_for(request, user) {
        return Ok(());
    }
    Err(request.forbidden(&format!(
        "it has the variables of {user}, so only that user may change what it runs or run it again; \
         `stoa rerun --export=ALL` runs it with your variables instead"
    )))
}

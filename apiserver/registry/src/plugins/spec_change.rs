//! Spec changes of a running task. The status records which spec the current run was started from,
//! so that its agent and the controllers see when it must be replaced. A change that no agent could
//! run is rejected.

use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::kinds::{Task, TaskGroup, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;

use super::feasibility::{self, UpdatedRequest};
use crate::field::field;
use crate::kinds::task::{progress, specs};
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::task_fields::{decode_spec, decode_status};

/// Applies the consequences of a task's or group's spec change to what is running.
///
/// # Errors
/// 422 if a task is running and no agent could run its new spec.
pub(crate) fn apply(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let Some(old) = request.old else {
        return Ok(());
    };
    if !request.changes_spec() {
        return Ok(());
    }

    let resource = &request.write.resource;
    let object = request.object.json_mut();
    let needs = if request.write.is_task() {
        let need = on_task_change(request.staged, object, old);
        keep_revocable(object, old);
        progress::on_spec_change(object);
        need.into_iter().collect()
    } else {
        member_requests(resource, object, old)
    };
    // The controllers only write what a user was already allowed to request.
    if request.context.user.is_system() {
        return Ok(());
    }
    let causes = feasibility::infeasibility_causes(request.staged, request.namespace(), &needs);
    resource.reject_invalid(old, causes)
}

/// Records in a task's status which spec its run was started from. Returns what must fit on an
/// agent.
fn on_task_change(staged: &StagedTxn, object: &mut Value, old: &Value) -> Option<UpdatedRequest> {
    // Only changes that need a new process or another agent matter.
    let mut fields = lifecycle::restarting_fields().chain(["constraints", "killed"]);
    let is_changed = |field: &str| old["spec"].get(field) != object["spec"].get(field);
    if !fields.any(is_changed) {
        return None;
    }
    let before = decode_spec(old)?;
    let now = decode_spec(object)?;
    let status = decode_status(object)?;
    // The stop digest stands for the spec before this change.
    let is_changed_after_eviction = lifecycle::migrations::has_stop_digest(&status)
        && lifecycle::restarting_fields().any(is_changed);
    if status.state == TaskState::Pending && !is_changed_after_eviction {
        return None;
    }
    let runs = status.state.is_active();
    let revived = before.killed && !now.killed && (runs || was_killed(&status));
    let moves = runs
        && before.constraints != now.constraints
        && !feasibility::is_met_by(staged, now.agent.as_deref(), &now.constraints);
    let process = if revived || moves || is_changed_after_eviction {
        Some(lifecycle::outdated_process(&before, &status))
    } else if status.process.is_none() {
        // The task has ended without ever being bound. A change gives it another run too.
        Some(lifecycle::process_at_bind(&before, &status))
    } else {
        None
    };
    if let Some(process) = process {
        field!(Task, status?.process?).set(object, process);
    }
    if !runs {
        return None;
    }
    UpdatedRequest::new("spec", &before, now)
}

/// Keeps a revocable run revocable. A reservation may have been confirmed because it is.
fn keep_revocable(object: &mut Value, old: &Value) {
    let revocable = field!(Task, spec.revocable);
    let has_run = field!(Task, status?.process).is_set(object);
    if has_run && revocable.is_true(old) && !revocable.is_true(object) {
        field!(Task, status?.process?.was_revocable).set(object, true);
    }
}

/// Returns true if the run ended because it was killed. Many servers then exit with 0, which counts
/// as Finished.
fn was_killed(status: &TaskStatus) -> bool {
    let on_request = status.reason.as_deref() == Some(lifecycle::KILL_REQUESTED);
    status.state == TaskState::Killed || (status.state == TaskState::Finished && on_request)
}

/// Returns what must fit on an agent for each member of a running group.
fn member_requests(
    resource: &ResourceDescriptor,
    object: &Value,
    old: &Value,
) -> Vec<UpdatedRequest> {
    if field!(TaskGroup, status?.running).get(old).unwrap_or(0) <= 0 {
        return Vec::new();
    }
    let framework = field!(TaskGroup, spec.framework)
        .text(object)
        .unwrap_or_default();
    let requests = specs::all(resource, object, Some(old))
        .into_iter()
        .filter_map(|member| {
            let mut now: TaskSpec = codec::from_value(member.now).ok()?;
            framework.clone_into(&mut now.framework);
            UpdatedRequest::new(&member.path, &codec::from_value(member.before?).ok()?, now)
        });
    requests.collect()
}

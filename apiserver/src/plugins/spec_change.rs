//! Spec changes of a running task. The status records which spec the current run was started from,
//! so that its agent and the controllers see when it must be replaced. A change that no agent could
//! run is rejected.

use manifests::kinds::{TaskSpec, TaskStatus};
use manifests::lifecycle::{self, TaskState};
use objects::metadata;
use objects::registry::ResourceDescriptor;
use objects::status::StatusError;
use objects::user::User;
use serde::Deserialize;
use serde_json::Value;

use super::feasibility::{self, UpdatedRequest};
use crate::staged_txn::StagedTxn;

/// Applies the consequences of a task's or group's spec change to what is running.
///
/// # Errors
/// 422 if a task is running and no agent could run its new spec.
pub(crate) fn apply_spec_change(
    staged: &StagedTxn,
    resource: &ResourceDescriptor,
    object: &mut Value,
    old: &Value,
    user: &User,
) -> Result<(), StatusError> {
    if resource.group != manifests::kinds::GROUP || old["spec"] == object["spec"] {
        return Ok(());
    }
    let requests = match resource.kind.as_str() {
        "Task" => {
            let request = on_task_change(staged, object, old);
            crate::kinds::task::progress::on_spec_change(object);
            request.into_iter().collect()
        }
        "TaskGroup" => member_requests(object, old),
        _ => return Ok(()),
    };
    // The controllers only write what a user was already allowed to request.
    if user.is_system() {
        return Ok(());
    }
    let namespace = metadata::text(old, "namespace");
    let causes = feasibility::infeasibility_causes(staged.view(), namespace, &requests);
    if causes.is_empty() {
        return Ok(());
    }
    let name = metadata::text(old, "name");
    Err(StatusError::invalid(
        &resource.group,
        &resource.kind,
        name,
        causes,
    ))
}

/// Records in a task's status which spec its run was started from. Returns what must fit on an
/// agent.
fn on_task_change(staged: &StagedTxn, object: &mut Value, old: &Value) -> Option<UpdatedRequest> {
    // Only changes that need a new process or another agent matter.
    let mut fields = lifecycle::restarting_fields().chain(["constraints", "killed"]);
    if fields.all(|field| old["spec"].get(field) == object["spec"].get(field)) {
        return None;
    }
    // A spec that cannot be decoded is rejected by later validation.
    let before = TaskSpec::deserialize(&old["spec"]).ok()?;
    let now = TaskSpec::deserialize(&object["spec"]).ok()?;
    let status = TaskStatus::deserialize(&object["status"]).ok()?;
    // For an evicted run, the digest no longer identifies the spec it was started from.
    let is_changed_after_eviction = lifecycle::is_evicted(&status)
        && lifecycle::restarting_fields()
            .any(|field| old["spec"].get(field) != object["spec"].get(field));
    if status.state == TaskState::Pending && !is_changed_after_eviction {
        return None;
    }
    let runs = status.state.is_active();
    let revived = before.killed && !now.killed && (runs || was_killed(&status));
    let moves = runs
        && before.constraints != now.constraints
        && !feasibility::is_met_by(staged.view(), now.agent.as_deref(), &now.constraints);
    let process = if revived || moves || is_changed_after_eviction {
        Some(lifecycle::outdated_process(&before, &status))
    } else if status.process.is_none() {
        // The run was started by a release before e71228b, which did not record this.
        Some(lifecycle::process_at_bind(&before, &status))
    } else {
        None
    };
    if let Some(process) = process {
        object["status"]["process"] = serde_json::to_value(process).unwrap_or_default();
    }
    runs.then(|| UpdatedRequest::new("spec", &before, now))
        .flatten()
}

/// Returns true if the run ended because it was killed. Many servers then exit with 0, which counts
/// as Finished.
fn was_killed(status: &TaskStatus) -> bool {
    let on_request = status.reason.as_deref() == Some(lifecycle::KILL_REQUESTED);
    status.state == TaskState::Killed || (status.state == TaskState::Finished && on_request)
}

/// Returns what must fit on an agent for each member of a running group.
fn member_requests(object: &Value, old: &Value) -> Vec<UpdatedRequest> {
    let runs = old["status"]["running"].as_i64().unwrap_or(0) > 0;
    let list = |object: &Value| object["spec"]["tasks"].as_array().cloned();
    let (Some(before), Some(now)) = (list(old).filter(|_| runs), list(object)) else {
        return Vec::new();
    };
    let spec = |member: &Value| {
        let mut spec = TaskSpec::deserialize(&member["spec"]).ok()?;
        if let Some(framework) = object["spec"]["framework"].as_str() {
            framework.clone_into(&mut spec.framework);
        }
        Some(spec)
    };
    let request = |(n, member): (usize, &Value)| {
        let known = before
            .iter()
            .find(|known| known["name"] == member["name"])?;
        UpdatedRequest::new(
            &format!("spec.tasks[{n}].spec"),
            &spec(known)?,
            spec(member)?,
        )
    };
    now.iter().enumerate().filter_map(request).collect()
}

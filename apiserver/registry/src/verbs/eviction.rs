//! `POST .../pods/NAME/eviction`: deletes a Pod if its disruption budgets allow it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde_json::{Value, json};
use stoa_manifests::kinds::{GROUP, Task};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_manifests::selector::matches_labels;
use stoa_objects::params::Params;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, metadata};

use super::{PlannedResult, ResultBody, admit, delete, versions};
use crate::draft;
use crate::kinds::pod::pair::read_task;
use crate::kinds::pod::status;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, Options, WriteContext};

/// Returns the options of the deletion that an Eviction requests.
///
/// # Errors
/// 400, 422.
pub fn options(eviction: &Value) -> Result<Options, StatusError> {
    Options::parse(&eviction["deleteOptions"], &Params::default())
}

/// Evicts the Pod.
///
/// # Errors
/// 429 if a budget does not allow it now, and as for a deletion.
pub(super) fn evict(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let body = write.input.value.clone();
    let (eviction, warnings) = admit::subresource(
        staged,
        write,
        context,
        ("policy/v1", "Eviction"),
        body,
        None,
    )?;
    let options = options(&eviction)?;
    let mut stored = Value::clone(&*versions::existing(staged, write, context)?);
    delete::check_preconditions(write, &options, &stored)?;
    if options.is_dry_run() && !context.admission.dry_run {
        // A webhook has made it a dry run.
        return Ok(success(write, warnings));
    }
    let mut pod: Pod = draft::decode(&stored)?;
    let phase = pod
        .status
        .as_ref()
        .and_then(|status| status.phase.as_deref());
    let task = read_task(staged, &stored);
    if phase == Some("Running")
        && !metadata::is_deleting(&stored)
        && let Some(task) = task
    {
        let prefix = keys::object(
            "policy",
            "poddisruptionbudgets",
            write.namespace.as_deref(),
            "",
        );
        for key in staged.keys(&prefix) {
            charge_budget(staged, &key, &task, context)?;
        }
    }
    if !metadata::is_deleting(&stored) {
        status::mark_disrupted(
            &mut pod,
            "EvictionByEvictionAPI",
            "Eviction API: evicting",
            context.now,
        );
        draft::encode_into(&mut stored, &pod);
        staged.put(&write.key(), stored.clone());
    }
    delete::mark_or_remove(staged, write, &options, &stored, context)?;
    Ok(success(write, warnings))
}

/// The response to a subresource that creates no object.
pub(super) fn success(write: &ObjectWrite, warnings: Vec<String>) -> PlannedResult {
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201});
    PlannedResult {
        code: 201,
        body: ResultBody::Value(status),
        resource: Arc::clone(&write.resource),
        warnings,
    }
}

fn state(task: &Task) -> TaskState {
    task.status
        .as_ref()
        .map(|run| run.state)
        .unwrap_or_default()
}

fn is_healthy(task: &Task) -> bool {
    let is_ready = task
        .status
        .as_ref()
        .is_some_and(|run| run.ready != Some(false) && !lifecycle::is_evicted(run));
    is_ready
        && state(task) == TaskState::Running
        && !task.spec.killed
        && task.metadata.deletion_timestamp.is_none()
}

fn selects(selector: &LabelSelector, task: &Task) -> bool {
    matches_labels(
        selector,
        task.metadata.labels.as_ref().unwrap_or(&BTreeMap::new()),
    )
}

/// Checks a budget that selects the task, and writes its status. The healthy tasks are counted here,
/// because the controllers' count lags. The write makes concurrent evictions conflict.
fn charge_budget(
    staged: &mut StagedTxn,
    key: &Bytes,
    task: &Task,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let Some(mut budget) = staged.peek::<PodDisruptionBudget>(key) else {
        return Ok(());
    };
    let spec = budget.spec.clone().unwrap_or_default();
    let Some(selector) = spec.selector.filter(|selector| selects(selector, task)) else {
        return Ok(());
    };
    let is_unready = !is_healthy(task);
    if is_unready && spec.unhealthy_pod_eviction_policy.as_deref() == Some("AlwaysAllow") {
        return Ok(());
    }
    let name = budget.metadata.name.clone().unwrap_or_default();
    let counted = budget
        .status
        .as_mut()
        .filter(|status| status.observed_generation == budget.metadata.generation);
    let Some(counted) = counted else {
        return Err(refusal(format!(
            "The disruption budget {name} is still being processed by the server."
        ))
        .retry_after(1));
    };
    let prefix = keys::object(GROUP, "tasks", task.metadata.namespace.as_deref(), "");
    // The index lacks what this transaction has labelled. That can only refuse an eviction.
    let indexed = context
        .label_lookup
        .and_then(|index| index.selectable_keys(staged.view(), &prefix, &selector));
    let tasks = indexed.unwrap_or_else(|| staged.keys(&prefix));
    let tasks = tasks.iter().filter_map(|key| staged.peek::<Task>(key));
    let healthy = tasks
        .filter(|other| is_healthy(other) && selects(&selector, other))
        .count();
    let healthy = i32::try_from(healthy).unwrap_or(i32::MAX);
    let desired = counted.desired_healthy.unwrap_or(0);
    let left = healthy - i32::from(!is_unready);
    if left < desired {
        return Err(refusal(format!(
            "The disruption budget {name} needs {desired} healthy pods and has {healthy} currently"
        )));
    }
    (counted.current_healthy, counted.disruptions_allowed) = (Some(left), Some(left - desired));
    let pod = task.metadata.name.clone().unwrap_or_default();
    counted.disrupted_pods = Some(
        [(
            pod,
            k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(context.now),
        )]
        .into(),
    );
    staged.put(key, json!(budget));
    Ok(())
}

/// Has no `Retry-After`, or client-go would repeat the eviction before its caller sees the refusal.
fn refusal(message: String) -> StatusError {
    let cause = StatusCause {
        reason: "DisruptionBudget",
        message,
        field: String::new(),
    };
    StatusError::too_many_requests(
        "Cannot evict pod as it would violate the pod's disruption budget.",
    )
    .retry_after(0)
    .with_causes(vec![cause])
}

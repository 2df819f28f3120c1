//! Keeps the Task of a Job's Pod that is evicted, or deleted while it runs.
//!
//! A preemption, a drain and a cancellation all delete the Pod, and tools wait until it is gone. Its Task
//! then stays as the record of the run, with its result and its log, until the Job is deleted.

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use kube::ResourceExt;
use serde_json::Value;
use stoa_manifests::kinds::{Eviction, Task};
use stoa_manifests::workload::{JOB_NAME_LABEL, JOB_UID_LABEL};
use stoa_manifests::{codec, derived};
use stoa_objects::{keys, metadata, object};

use crate::kinds::pod::pair::{read_task, task_key};
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pod_task;

/// Marks a Task that is to outlive its Pod. When the Pod is removed, nothing else shows whether its
/// deletion has interrupted the run, or only cleans up after it.
const FINALIZER: &str = "stoa.dev/run-record";

/// Whether a stored Task has outlived its Pod.
pub(super) fn is_record(task: &Value) -> bool {
    codec::from_value::<ObjectMeta>(&task["metadata"])
        .is_ok_and(|task| derived::is_run_record(&task))
}

/// Marks the Task of a Pod whose deletion begins, if it needs a record. Returns true if it did.
pub(super) fn request(task: &mut Task, pod: &Pod) -> bool {
    let is_of_job = task.labels().contains_key(JOB_UID_LABEL);
    let Some(run) = &mut task.status else {
        return false;
    };
    let mut conditions = pod
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    let disruption = conditions
        .find(|condition| condition.type_ == "DisruptionTarget" && condition.status == "True");
    // Whoever deletes an ended Pod wants it gone, but `kubectl drain` evicts ended Pods too.
    let is_evicted_after_end = run.state.is_terminal() && disruption.is_some();
    if !is_of_job || !(run.state.is_active() || is_evicted_after_end) {
        return false;
    }

    // Only the Pod knows of an eviction through the API.
    if let Some(disruption) = disruption
        && run.state.is_active()
    {
        run.eviction.get_or_insert_with(|| Eviction {
            reason: "Evicted".to_owned(),
            message: disruption.message.clone(),
            ..Eviction::default()
        });
    }
    task.finalizers_mut().push(FINALIZER.to_owned());
    true
}

/// Like [`request`], for a stored Pod.
pub(in crate::verbs) fn request_for_pod(staged: &mut StagedTxn, stored: &Value) {
    let Some(job) = stored["metadata"]["labels"][JOB_NAME_LABEL].as_str() else {
        return;
    };
    let namespace = metadata::text(stored, "namespace");
    if staged.exists(&keys::object("batch", "jobs", Some(namespace), job))
        && let Some(mut task) = read_task(staged, stored)
        && let Ok(pod) = codec::from_value::<Pod>(stored)
        && request(&mut task, &pod)
    {
        staged.put_encoded(
            &task_key(namespace, &task.name_any()),
            object::encode_task(&task),
        );
    }
}

/// Undoes [`request`]. Whoever deletes the Task itself expects it to go.
pub(in crate::verbs) fn withdraw(staged: &mut StagedTxn, key: &Bytes) {
    if let Some(task) = read_without_mark(staged, key) {
        staged.put_encoded(key, object::encode_task(&task));
    }
}

/// Handles a Task whose Pod is gone. Returns true if it must be removed too.
pub(super) fn release(staged: &mut StagedTxn, key: &Bytes) -> bool {
    if staged
        .read(key)
        .is_none_or(|task| !is_pod_task(&task) || is_record(&task))
    {
        return false;
    }
    let Some(record) = read_without_mark(staged, key).and_then(into_record) else {
        return true;
    };
    staged.put_encoded(key, object::encode_task(&record));
    false
}

/// Returns `None` if the Task is not marked.
fn read_without_mark(staged: &mut StagedTxn, key: &Bytes) -> Option<Task> {
    let finalizers = metadata::finalizers(&*staged.read(key)?);
    let position = finalizers.iter().position(|name| name == FINALIZER)?;
    let mut task: Task = object::decode_as(&staged.read_encoded(key)?.value)?;
    task.finalizers_mut().remove(position);
    Some(task)
}

fn into_record(mut task: Task) -> Option<Task> {
    // A forced deletion does not wait for the agent. The run has no result, and must free its resources.
    if !task.status.as_ref()?.state.is_terminal() {
        return None;
    }
    let job = OwnerReference {
        api_version: "batch/v1".to_owned(),
        kind: "Job".to_owned(),
        name: task.labels().get(JOB_NAME_LABEL)?.clone(),
        uid: task.labels().get(JOB_UID_LABEL)?.clone(),
        controller: Some(true),
        block_owner_deletion: Some(true),
    };
    task.metadata.owner_references = Some(vec![job]);
    task.metadata.finalizers = None;
    task.spec.killed = true;
    Some(task)
}

//! Keeps a Pod in step with its Task: the Task's spec follows the Pod, and the Pod's status follows
//! the Task.

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Binding, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use manifests::kinds::{Agent, GROUP, Task, TaskSpec, TaskStatus};
use manifests::lifecycle::{self, TaskState};
use manifests::{codec, names};
use objects::keys;
use objects::status::{GroupResource, StatusError};
use serde_json::Value;

use super::{RemovedObjects, new_metadata, pod_framework, put, remove};
use crate::draft::{self, DraftObject};
use crate::kinds::ObjectChange;
use crate::kinds::pod::pair::{read_task, task_key, updated_task_spec};
use crate::kinds::pod::{DEFAULT_SCHEDULER, status, task};
use crate::plugins::{pod, workload};
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pod_task;
use crate::verbs::{PlannedResult, eviction, validation, versions};
use crate::write::{ObjectWrite, WriteContext};

/// Brings the Pod and the Task with this name into step, after a plan has written either, or after
/// the Framework that the Pod names has changed.
///
/// # Errors
/// 403 if the Pod may not use its pool, 409 if a Task has its name.
pub fn sync(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    (namespace, name): (&str, &str),
    removed: &mut RemovedObjects,
) -> Result<(), StatusError> {
    let (pod_key, task_key) = (
        keys::object("", "pods", Some(namespace), name),
        task_key(namespace, name),
    );
    let Some(stored) = staged.read(&pod_key) else {
        if staged
            .read(&task_key)
            .is_some_and(|task| is_pod_task(&task))
        {
            remove(staged, &task_key, removed);
        }
        return Ok(());
    };
    let mut decoded = std::mem::take(staged.decoded_mut(&pod_key));
    let admitted = decoded.task_spec.take();
    let mut pod = decoded.into_typed::<Pod>(&stored)?;
    if admitted.is_some() {
        // The verb has set them after it decoded the Pod.
        pod.metadata.managed_fields = codec::from_value(&stored["metadata"]["managedFields"]).ok();
    }
    let is_task_written = staged.is_written(&task_key);
    let (mut task, is_new) = match read_task(staged, &stored) {
        Some(task) => (task, false),
        None => (
            new_task(staged, context, &pod, (namespace, name), admitted)?,
            true,
        ),
    };
    let is_reassigned = !is_new && reassign(staged, context, &pod, &mut task)?;
    if start_eviction(&mut pod, &task, context) || is_reassigned || staged.is_written(&pod_key) {
        if !is_new {
            update_spec(&mut task, &pod);
        }
        update_task(&mut task, &pod);
        put(staged, &task_key, &task);
    }
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = task.spec.agent.clone().or(spec.node_name.take());
    // A status that a client has written stays until the Task changes, as with a kubelet.
    let observed = pod
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    let is_outdated =
        is_task_written || spec.readiness_gates.is_some() || observed != pod.metadata.generation;
    if is_outdated && update_status(staged, &mut pod, &mut task, context) {
        put(staged, &task_key, &task);
    }
    let run = task.status.unwrap_or_default();
    let is_stopped = pod.metadata.deletion_timestamp.is_some() && !run.state.is_active();
    if is_stopped {
        pod.metadata.deletion_grace_period_seconds = Some(0);
    }
    put(staged, &pod_key, &*pod);
    if is_stopped && pod.metadata.finalizers.is_none() {
        // Watchers learn from this status how the containers ended.
        if is_task_written {
            staged.keep_revision(&pod_key);
        }
        remove(staged, &pod_key, removed);
        remove(staged, &task_key, removed);
    }
    Ok(())
}

/// Moves the pending Task of a Pod that names a scheduler to another framework, if that scheduler's
/// Framework has appeared or gone, or if a binding has named the Pod's node. Returns true if it did.
fn reassign(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    pod: &Pod,
    task: &mut Task,
) -> Result<bool, StatusError> {
    let is_pending = task.spec.agent.is_none() && pod.metadata.deletion_timestamp.is_none();
    let names_scheduler = |spec: &&PodSpec| {
        let name = spec.scheduler_name.as_deref();
        name.is_some_and(|name| name != DEFAULT_SCHEDULER)
    };
    let Some(spec) = pod
        .spec
        .as_ref()
        .filter(names_scheduler)
        .filter(|_| is_pending)
    else {
        return Ok(false);
    };
    let is_external = spec.scheduler_name.as_ref() == Some(&task.spec.framework);
    match pod_framework::choose(staged, context, pod) {
        Ok(name) if is_external != (spec.scheduler_name.as_ref() == Some(&name)) => {
            task.spec.framework = name;
            Ok(true)
        }
        Err(failure) if is_external && spec.node_name.is_some() => Err(failure),
        // A Pod keeps its pool, and waits for its framework if it may use no other.
        Ok(_) | Err(_) => Ok(false),
    }
}

/// Derives the Pod's status. Disruption budgets count ready Tasks, so the Task is ready only if the
/// Pod is. Returns true if that has changed the Task.
fn update_status(
    staged: &StagedTxn,
    pod: &mut Pod,
    task: &mut Task,
    context: &WriteContext<'_>,
) -> bool {
    let agent = || {
        let key = keys::object(GROUP, "agents", None, task.spec.agent.as_ref()?);
        staged.peek::<Agent>(&key)?.status
    };
    let run = task.status.get_or_insert_default();
    let derived = status::derive(pod, (&task.spec, run), &agent, context.now);
    let ready = Some(status::is_true(&derived, "Ready"));
    pod.status = Some(derived);
    run.state == TaskState::Running && std::mem::replace(&mut run.ready, ready) != ready
}

/// Starts to delete a Pod whose Task the controllers have evicted, because a Pod never moves.
/// Returns true if it did.
fn start_eviction(pod: &mut Pod, task: &Task, context: &WriteContext<'_>) -> bool {
    let run = task
        .status
        .as_ref()
        .filter(|run| lifecycle::is_evicted(run));
    let eviction = run.and_then(|run| run.eviction.as_ref());
    let Some(eviction) = eviction.filter(|_| pod.metadata.deletion_timestamp.is_none()) else {
        return false;
    };
    let reason = match &*eviction.reason {
        "Drained" => "DeletionByTaintManager",
        _ => "PreemptionByScheduler",
    };
    status::mark_disrupted(
        pod,
        reason,
        eviction.message.as_deref().unwrap_or_default(),
        context.now,
    );
    let grace_s = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.termination_grace_period_seconds);
    let grace_s = grace_s.unwrap_or(0).clamp(1, i32::MAX.into());
    pod.metadata.deletion_timestamp = Some(Time(context.now + SignedDuration::from_secs(grace_s)));
    pod.metadata.deletion_grace_period_seconds = Some(grace_s);
    true
}

fn update_spec(task: &mut Task, pod: &Pod) {
    let mut spec = updated_task_spec(pod, &task.spec);
    spec.killed |= pod.status.as_ref().is_some_and(status::has_ended) && !is_terminal(task);
    if spec != task.spec {
        task.metadata.generation = task.metadata.generation.map(|generation| generation + 1);
    }
    task.spec = spec;
}

/// Copies the labels, annotations and scheduling gates.
fn update_task(task: &mut Task, pod: &Pod) {
    task.metadata.labels.clone_from(&pod.metadata.labels);
    task.metadata
        .annotations
        .clone_from(&pod.metadata.annotations);
    let spec = pod.spec.as_ref();
    let gate = spec.and_then(|spec| task::gate(spec, &task.spec.framework));
    if let Some(settings) = &mut task.spec.pod {
        settings.gated = gate.is_some();
    }
    let run = task.status.as_mut();
    if let Some(run) = run.filter(|run| run.state == TaskState::Pending) {
        run.reason = gate.as_ref().map(|_| "SchedulingGated".to_owned());
        run.message = gate;
    }
}

fn is_terminal(task: &Task) -> bool {
    task.status
        .as_ref()
        .is_some_and(|run| run.state.is_terminal())
}

fn new_task(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    pod: &Pod,
    (namespace, name): (&str, &str),
    admitted: Option<Box<TaskSpec>>,
) -> Result<Task, StatusError> {
    let pods = GroupResource::new("", "pods");
    if staged
        .read(&task_key(namespace, name))
        .is_some_and(|task| !is_pod_task(&task))
    {
        let text = "a Task has this name, and a Pod runs as the Task of its own name; rename the Pod or delete the Task";
        return Err(StatusError::conflict(&pods, name, text));
    }
    let mut spec = match admitted {
        Some(spec) => *spec,
        // The Pod has changed since its admission. A transaction may create the Pods of many authors.
        None => {
            workload::act_for_owner(staged, context, namespace, &pod.metadata)?;
            pod::new_task_spec(staged, context, pod)
        }
    };
    spec.killed |= pod.status.as_ref().is_some_and(status::has_ended);
    spec.framework = pod_framework::choose(staged, context, pod)?;
    let queued_at = context.now + SignedDuration::from_micros(context.queued_count);
    context.queued_count += 1;
    Ok(Task {
        metadata: new_metadata(context, Some(namespace), name),
        spec,
        status: Some(TaskStatus {
            queued_at: Some(MicroTime(queued_at)),
            ..TaskStatus::default()
        }),
    })
}

/// `POST .../pods/NAME/binding`: names the node of a Pod. The allocator places it there once the node
/// has capacity.
///
/// # Errors
/// 400 for an invalid target, 404, 409 if the Pod has changed, has a node or cannot have one yet, 422
/// for labels or annotations that the Pod cannot have.
pub(crate) fn bind(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let binding: Binding = draft::decode(&write.input.value)?;
    let is_node = binding
        .target
        .kind
        .as_deref()
        .is_none_or(|kind| matches!(kind, "" | "Node"));
    let target = binding
        .target
        .name
        .filter(|name| is_node && names::dns_subdomain(name).is_none());
    let target = target.ok_or_else(|| StatusError::bad_request("target must name a Node"))?;
    let stored = versions::existing(staged, write, context)?;
    let mut pod: Pod = draft::decode(&with_binding_metadata(write, context, &stored)?)?;
    let expected = binding
        .metadata
        .resource_version
        .filter(|it| !it.is_empty());
    let spec = pod.spec.get_or_insert_default();
    let problem = match &spec.node_name {
        _ if binding
            .metadata
            .uid
            .is_some_and(|uid| Some(uid) != pod.metadata.uid) =>
        {
            "it has another uid".to_owned()
        }
        _ if expected.is_some() && expected != pod.metadata.resource_version => {
            "it has another resourceVersion".to_owned()
        }
        Some(node) => format!("pod {} is already assigned to node {node:?}", write.name),
        None if pod.metadata.deletion_timestamp.is_some() => "it is being deleted".to_owned(),
        None if spec.scheduling_gates.is_some() => "it has scheduling gates".to_owned(),
        None => {
            spec.node_name = Some(target);
            put(staged, &write.key(), &pod);
            return Ok(eviction::success(write, Vec::new()));
        }
    };
    Err(StatusError::conflict(
        &GroupResource::new("", "pods/binding"),
        &write.name,
        &problem,
    ))
}

/// Returns the Pod with the labels and annotations of a Binding added, as in Kubernetes.
fn with_binding_metadata(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    stored: &Value,
) -> Result<Value, StatusError> {
    let mut pod = stored.clone();
    for field in ["labels", "annotations"] {
        let given = write.input.value["metadata"][field].as_object();
        for (name, value) in given.into_iter().flatten() {
            pod["metadata"][field][name] = value.clone();
        }
    }
    let mut pod = DraftObject::from(pod);
    if *pod != *stored {
        ObjectChange::new(write, context, Some(stored)).prepare(&mut pod)?;
        validation::check(&write.resource, &pod, Some(stored))?;
    }
    Ok(pod.into_json())
}

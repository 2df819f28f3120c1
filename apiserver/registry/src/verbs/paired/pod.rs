//! Keeps a Pod in step with its Task: the Task's spec follows the Pod, and the Pod's status follows
//! the Task.

use std::fmt::Display;

use bytes::Bytes;
use jiff::SignedDuration;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, Time};
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::derived::{NO_BACKUP_LABEL, exclude_from_backup};
use stoa_manifests::kinds::{Agent, GROUP, KillPolicy, Task, TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{self, TaskState};
use stoa_objects::keys;
use stoa_objects::object::{self, FieldNames, ObjectText};
use stoa_objects::status::{GroupResource, StatusError};

use super::derived::mark_task;
use super::{RemovedObjects, new_metadata, pod_framework, pod_group, remove, run_record};
use crate::kinds::pod::pair::{read_task_at, task_key, updated_task_spec};
use crate::kinds::pod::{DEFAULT_SCHEDULER, status, task};
use crate::plugins::{pod, workload};
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pod_task;
use crate::write::WriteContext;

/// What a Pod takes from its Task, besides its status.
const SYNCED_FIELDS: FieldNames<'_> = FieldNames {
    metadata: &["deletionGracePeriodSeconds", "deletionTimestamp"],
    spec: &["nodeName"],
};

/// The large fields of the two specs on which the status of a bound Pod does not depend.
const UNREAD_POD_FIELDS: [&str; 4] = [
    "affinity",
    "tolerations",
    "topologySpreadConstraints",
    "volumes",
];
pub(crate) const UNREAD_TASK_FIELDS: [&str; 6] = [
    "affinity",
    "containers",
    "initContainers",
    "tolerations",
    "topologySpreadConstraints",
    "volumes",
];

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
    let pod_key = keys::object("", "pods", Some(namespace), name);
    let task_key = task_key(namespace, name);
    let Some(stored) = staged.read_encoded(&pod_key) else {
        if run_record::release(staged, &task_key) {
            remove(staged, &task_key, removed);
        }
        return Ok(());
    };
    let copy = staged.decoded_mut(&pod_key).pod_copy.take();
    if let Some(copy) = &copy
        && copy
            .complete(staged, context, (&pod_key, &task_key))
            .is_some()
    {
        return Ok(());
    }
    let text = ObjectText::split(&stored).ok_or_else(|| undecodable("it has no spec"))?;
    let is_task_written = staged.is_written(&task_key);
    let is_new_pair = copy.is_some() && staged.read_encoded(&task_key).is_none();
    let follows_task = if staged.decoded_mut(&pod_key).starts_deletion {
        kill_bound_task(staged, &text, &task_key).is_some()
    } else {
        is_task_written && !staged.is_written(&pod_key)
    };
    let followed = follows_task.then(|| follow_bound_task(staged, context, &text, &task_key));
    let (mut pod, state) = match followed.flatten() {
        Some(followed) => followed,
        None => sync_both(staged, context, &text, (&pod_key, &task_key))?,
    };
    let is_stopped = pod.metadata.deletion_timestamp.is_some() && !state.is_active();
    if is_stopped {
        pod.metadata.deletion_grace_period_seconds = Some(0);
    }
    let value = encode(&text, &pod);
    if value != stored.value || staged.is_written(&pod_key) {
        staged.put_encoded(&pod_key, value);
    }
    if is_new_pair && let Some(copy) = copy {
        copy.share(staged, (&pod_key, &task_key));
    }
    if is_stopped && pod.metadata.finalizers.as_ref().is_none_or(Vec::is_empty) {
        // Watchers learn from this status how the containers ended.
        if is_task_written {
            staged.keep_revision(&pod_key);
        }
        remove(staged, &pod_key, removed);
        if run_record::release(staged, &task_key) {
            remove(staged, &task_key, removed);
        }
    }
    Ok(())
}

/// Updates the Pod after a binding or a report, which are the most frequent writes. It decodes less
/// than [`sync_both`], and has the same result. Returns the Pod and the state of its Task, or `None`
/// if the Task is not bound, or its spec must change.
fn follow_bound_task(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    pod: &ObjectText<'_>,
    task_key: &Bytes,
) -> Option<(Box<Pod>, TaskState)> {
    let stored = staged.read_encoded(task_key)?;
    let (spec, mut run) = match staged.decoded_mut(task_key).run.take() {
        Some(decoded) => *decoded,
        None => decode_run(&ObjectText::split(&stored)?)?,
    };
    let agent = spec.agent.clone()?;
    let mut pod = decode(pod, &UNREAD_POD_FIELDS).ok()?;
    let is_evicted = lifecycle::is_evicted(&run) && pod.metadata.deletion_timestamp.is_none();
    if is_evicted || pod.metadata.uid.as_ref() != Some(&spec.pod.as_ref()?.uid) {
        return None;
    }
    pod.spec.as_mut()?.node_name = Some(agent);
    if update_status(staged, &mut pod, (&spec, &mut run), context) {
        let text = ObjectText::split(&stored)?;
        let value = text.encode_with_status(&Value::Null, FieldNames::default(), Some(&run));
        staged.put_encoded(task_key, value);
    }
    Some((pod, run.state))
}

fn decode_run(task: &ObjectText<'_>) -> Option<(TaskSpec, TaskStatus)> {
    Some((task.spec(&UNREAD_TASK_FIELDS).ok()?, task.status().ok()??))
}

/// Passes the start of a Pod's deletion on to its Task, as [`sync_both`] would. Returns `None` if the Task is
/// not bound, or is killed already.
fn kill_bound_task(staged: &mut StagedTxn, pod: &ObjectText<'_>, task_key: &Bytes) -> Option<()> {
    const FIELDS: FieldNames<'_> = FieldNames {
        metadata: &["generation"],
        spec: &["killPolicy", "killed"],
    };
    let stored = staged.read_encoded(task_key)?;
    let text = ObjectText::split(&stored)?;
    let (spec, run) = decode_run(&text)?;
    let uid: &str = codec::from_str(pod.metadata_text("uid")).ok()?;
    if spec.agent.is_none() || spec.killed || spec.pod.as_ref()?.uid != uid {
        return None;
    }
    let grace_s = codec::from_str(pod.metadata_text("deletionGracePeriodSeconds")).ok()?;
    let generation: i64 = codec::from_str(text.metadata_text("generation")).ok()?;
    let policy = KillPolicy {
        grace_period: Some(task::seconds(grace_s)),
    };
    let changed = json!({"metadata": {"generation": generation + 1}, "spec": {"killPolicy": policy, "killed": true}});
    staged.put_encoded(task_key, text.encode_fields(&changed, FIELDS));
    staged.decoded_mut(task_key).run = Some(Box::new((spec, run)));
    Some(())
}

/// Creates or updates the Task. Returns the updated Pod, and the state of its Task.
fn sync_both(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    text: &ObjectText<'_>,
    (pod_key, task_key): (&Bytes, &Bytes),
) -> Result<(Box<Pod>, TaskState), StatusError> {
    let mut decoded = std::mem::take(staged.decoded_mut(pod_key));
    let admitted = decoded.task_spec.take();
    let mut pod = decoded.into_typed().map_or_else(|| decode(text, &[]), Ok)?;
    let is_task_written = staged.is_written(task_key);
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    let (mut task, is_new) = match read_task_at(staged, task_key, uid) {
        Some(task) => (task, false),
        None => (new_task(staged, context, &pod, admitted)?, true),
    };
    let is_reassigned = !is_new && reassign(staged, context, &pod, &mut task)?;
    let mut is_changed =
        start_eviction(&mut pod, &mut task, context) || is_reassigned || staged.is_written(pod_key);
    if is_changed {
        if !is_new {
            update_spec(&mut task, &pod);
        }
        update_task(&mut task, &pod);
    }
    is_changed |= pod_group::assign(staged, &pod, &mut task.spec);
    let spec = pod.spec.get_or_insert_default();
    spec.node_name = task.spec.agent.clone().or(spec.node_name.take());
    // A status that a client has written stays until the Task changes, as with a kubelet.
    let observed = pod
        .status
        .as_ref()
        .and_then(|status| status.observed_generation);
    if is_task_written || spec.readiness_gates.is_some() || observed != pod.metadata.generation {
        let run = task.status.get_or_insert_default();
        is_changed |= update_status(staged, &mut pod, (&task.spec, run), context);
    }
    if let Some(value) = is_changed.then(|| object::encode_task(&task))
        && staged
            .read_encoded(task_key)
            .is_none_or(|old| old.value != value)
    {
        staged.put_encoded(task_key, value);
    }
    Ok((pod, task.status.map(|run| run.state).unwrap_or_default()))
}

fn undecodable(problem: impl Display) -> StatusError {
    StatusError::internal(format!("the stored Pod cannot be decoded: {problem}"))
}

/// Decodes a Pod without these fields of its spec.
fn decode(text: &ObjectText<'_>, omitted: &[&str]) -> Result<Box<Pod>, StatusError> {
    Ok(Box::new(Pod {
        metadata: text.metadata().map_err(undecodable)?,
        spec: Some(text.spec(omitted).map_err(undecodable)?),
        status: text.status().map_err(undecodable)?,
    }))
}

/// Encodes the stored Pod with the [`SYNCED_FIELDS`] and the status of `pod`.
fn encode(text: &ObjectText<'_>, pod: &Pod) -> Bytes {
    let mut changed = Value::Null;
    if let Some(grace_s) = pod.metadata.deletion_grace_period_seconds {
        changed["metadata"]["deletionGracePeriodSeconds"] = grace_s.into();
    }
    if let Some(deadline) = &pod.metadata.deletion_timestamp {
        changed["metadata"]["deletionTimestamp"] = json!(deadline);
    }
    if let Some(node) = pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()) {
        changed["spec"]["nodeName"] = node.into();
    }
    text.encode_with_pod_status(&changed, SYNCED_FIELDS, pod.status.as_ref())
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
    if !is_pending {
        return Ok(false);
    }
    let Some(spec) = pod.spec.as_ref().filter(names_scheduler) else {
        return Ok(false);
    };

    let is_external = spec.scheduler_name.as_ref() == Some(&task.spec.framework);
    match pod_framework::choose(staged, context, pod, task.spec.submitter.as_deref()) {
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
    (task, run): (&TaskSpec, &mut TaskStatus),
    context: &WriteContext<'_>,
) -> bool {
    let agent = || {
        let key = keys::object(GROUP, "agents", None, task.agent.as_ref()?);
        staged.peek::<Agent>(&key)?.status
    };
    let derived = status::derive(pod, (task, run), &agent, context.now);
    let ready = Some(status::is_true(&derived, "Ready"));
    pod.status = Some(derived);
    run.state == TaskState::Running && std::mem::replace(&mut run.ready, ready) != ready
}

/// Starts to delete a Pod whose Task the controllers have evicted, because a Pod never moves.
/// Returns true if it did.
fn start_eviction(pod: &mut Pod, task: &mut Task, context: &WriteContext<'_>) -> bool {
    if pod.metadata.deletion_timestamp.is_some() {
        return false;
    }
    let run = task
        .status
        .as_ref()
        .filter(|run| lifecycle::is_evicted(run));
    let Some(eviction) = run.and_then(|run| run.eviction.as_ref()) else {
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
    let grace_s = task.grace_period().ms().div_ceil(1_000).cast_signed();
    let grace_s = grace_s.clamp(1, i32::MAX.into());
    pod.metadata.deletion_timestamp = Some(Time(context.now + SignedDuration::from_secs(grace_s)));
    pod.metadata.deletion_grace_period_seconds = Some(grace_s);
    run_record::request(task, pod);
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
    let before = std::mem::replace(&mut task.metadata.labels, pod.metadata.labels.clone());
    if before.is_some_and(|labels| labels.contains_key(NO_BACKUP_LABEL)) {
        exclude_from_backup(&mut task.metadata);
    }
    mark_task(
        &mut task.metadata,
        pod.metadata.uid.as_deref().unwrap_or_default(),
    );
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
    admitted: Option<Box<TaskSpec>>,
) -> Result<Task, StatusError> {
    let [namespace, name] = [&pod.metadata.namespace, &pod.metadata.name]
        .map(|text| text.as_deref().unwrap_or_default());
    let pods = GroupResource::new("", "pods");
    if staged
        .read(&task_key(namespace, name))
        .is_some_and(|task| !is_pod_task(&task))
    {
        let text = "a Task has this name, and a Pod runs as the Task of its own name; rename the Pod or delete the Task";
        return Err(StatusError::conflict(&pods, name, text));
    }
    // A transaction may create the Pods of many authors.
    workload::act_for_owner(staged, context, namespace, &pod.metadata)?;
    let mut spec = match admitted {
        Some(spec) => *spec,
        // The Pod has changed since its admission.
        None => pod::new_task_spec(staged, context, pod),
    };
    spec.killed |= pod.status.as_ref().is_some_and(status::has_ended);
    spec.framework = pod_framework::choose(staged, context, pod, spec.submitter.as_deref())?;
    let queued_at = next_queue_time(context);
    let mut metadata = new_metadata(context, Some(namespace), name);
    exclude_from_backup(&mut metadata);
    Ok(Task {
        metadata,
        spec,
        status: Some(TaskStatus {
            queued_at: Some(queued_at),
            created_by: Some(context.requester().name.clone()),
            ..TaskStatus::default()
        }),
    })
}

/// Returns the time that places a new Pod behind the earlier ones of its request.
pub(crate) fn next_queue_time(context: &mut WriteContext<'_>) -> MicroTime {
    let at = context.now + SignedDuration::from_micros(context.queued_count);
    context.queued_count += 1;
    MicroTime(at)
}

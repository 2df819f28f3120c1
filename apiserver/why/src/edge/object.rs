//! Explains an object of any kind. For a pending task, the cause is the one that the scheduler
//! computed.

use std::sync::{Mutex, PoisonError};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use manifests::codec;
use manifests::kinds::agent::TASKS_REPLACED;
use manifests::kinds::{
    API_VERSION, Agent, AgentPhase, Reservation, Task, TaskGroup, VolumeObject,
};
use manifests::lifecycle::TaskState;
use manifests::storage;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::diagnose::Diagnosis;
use super::read::{self, ReadResult};
use super::related::RelatedObjects;
use crate::explain::{self, deletion, pod};
use crate::outline::ObjectOutline;
use crate::response::{Why, WhyReference};

/// Explains the object at an API path. `singular` is its kind's name on a command line, by default
/// the kind in lower case.
///
/// # Errors
/// Fails if the object cannot be read, or one without which it cannot be explained, such as a Pod's
/// Task.
pub async fn explain_object(
    client: &Client,
    path: &str,
    singular: Option<&str>,
    now: Timestamp,
) -> ReadResult<Why> {
    let requested: Value = read::get(client, path).await?;
    let own = ObjectOutline::read(&requested);
    let (name, namespace) = (&own.metadata.name, own.metadata.namespace.as_str());
    // A Pod is explained by its Task, and a Node by its Agent.
    let paired = match own.type_() {
        ("v1", "Pod") => Some(read::stoa_object(Some(namespace), "tasks", name)),
        ("v1", "Node") => Some(read::stoa_object(None, "agents", name)),
        _ => None,
    };
    let (object, singular) = match paired {
        Some(path) => (&read::get(client, &path).await?, None),
        None => (&requested, singular),
    };
    let (outline, missing) = (&ObjectOutline::read(object), Mutex::default());
    let diagnosis = Diagnosis::new(client, namespace).recording_missing(&missing);
    let mut lines = match outline.type_() {
        (API_VERSION, "Task") => explain_task(client, object).await?,
        (API_VERSION, "TaskGroup") => explain_group(diagnosis, object).await?,
        (API_VERSION, "Reservation") => explain_reservation(&decode(object)?),
        (_, kind) => diagnosis.object(object, now).await.unwrap_or_else(|| {
            let singular = singular.map_or_else(|| kind.to_lowercase(), str::to_owned);
            explain_conditions(&singular, name, outline)
        }),
    };
    let mut related = RelatedObjects::new(client, namespace, diagnosis);
    lines.extend(match outline.type_() {
        (API_VERSION, "Task") => {
            let task = decode(object)?;
            let claims = Box::pin(diagnosis.blocking_claims(&task)).await;
            [claims, related.explain_task(&task).await].concat()
        }
        (API_VERSION, "ResourcePool") => related.explain_pool(&decode(object)?).await,
        (API_VERSION, "Framework") => related.explain_framework(&decode(object)?).await,
        (API_VERSION, "Agent") => related.explain_agent(&decode(object)?).await,
        _ => Vec::new(),
    });
    if own.type_() == ("v1", "Pod") {
        let own: Pod = decode(&requested)?;
        lines.extend(pod::notes(&own, diagnosis.warnings(&own.metadata).await));
    }
    lines.extend(explain_deletion(client, object).await?);
    let named = named_in_fields(object, outline)?;
    // The status of a Reservation or Volume may name a pool that nothing has read yet.
    if let Some(pool) = named.iter().find(|one| one.is_pool()) {
        _ = diagnosis.find_at::<Value>(&pool.path()).await;
    }
    // A PersistentVolume has no namespace, and names the objects in that of its claim.
    let namespace = match namespace {
        "" => &outline.spec.claim_ref.namespace,
        own => own,
    };
    let references = [related.references, named].concat();
    let missing = missing.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(Why::new(lines, namespace, references, &missing))
}

fn decode<K: DeserializeOwned>(object: &Value) -> ReadResult<K> {
    codec::from_value::<K>(object).map_err(|error| read::undecodable(&error))
}

/// Returns the agents, pools, frameworks and Volumes that the object's own fields name.
fn named_in_fields(object: &Value, outline: &ObjectOutline) -> ReadResult<Vec<WhyReference>> {
    let (agents, other): (Vec<String>, _) = match outline.type_() {
        (API_VERSION, "Task") => {
            let task: Task = decode(object)?;
            let (status, namespace) = (task.status.unwrap_or_default(), task.metadata.namespace);
            let refusals = status.waiting.into_iter().flat_map(|one| one.refusals);
            let examples = refusals.flat_map(|refused| refused.examples);
            let (name, namespace) = (&task.spec.framework, namespace.as_deref());
            (
                examples
                    .chain(status.agent)
                    .chain(task.spec.agent)
                    .collect(),
                WhyReference::new("framework ", "frameworks", namespace, name),
            )
        }
        (API_VERSION, "Reservation") => {
            let Reservation { spec, status, .. } = decode(object)?;
            (
                status.unwrap_or_default().agents,
                WhyReference::pool(&spec.pool),
            )
        }
        (API_VERSION, "Volume") => {
            let VolumeObject { spec, .. } = decode(object)?;
            (vec![spec.agent], WhyReference::pool(&spec.pool))
        }
        ("v1", "PersistentVolume") => {
            let name = &outline.metadata.name;
            (Vec::new(), WhyReference::system_volume(name))
        }
        ("v1", "PersistentVolumeClaim") => {
            let name = storage::provisioned_name(&decode(object)?);
            (Vec::new(), WhyReference::system_volume(&name))
        }
        _ => return Ok(Vec::new()),
    };
    let agents = agents.iter().map(|name| WhyReference::agent(name));
    Ok(agents.chain([other]).collect())
}

/// Explains a task. If it is stuck on an unreachable agent, adds the agent's condition that says
/// why it has not been replaced.
async fn explain_task(client: &Client, object: &Value) -> ReadResult<Vec<String>> {
    let task = decode::<Task>(object)?;
    let mut lines = explain::task(&task);
    let is_unreachable = task
        .status
        .is_some_and(|status| status.state == TaskState::Unreachable);
    let Some(name) = task.spec.agent.filter(|_| is_unreachable) else {
        return Ok(lines);
    };
    let path = read::stoa_object(None, "agents", &name);
    // Users with access to only one namespace cannot read agents. The task's own status must
    // suffice.
    if let Ok(agent) = read::get::<Agent>(client, &path).await {
        let agent = agent.status.unwrap_or_default();
        let mut conditions = agent.conditions.into_iter();
        let replaced = conditions.find(|condition| condition.kind == TASKS_REPLACED);
        lines.extend(replaced.and_then(|replaced| replaced.message));
    }
    Ok(lines)
}

/// Explains what blocks a deletion, including an unreachable agent that has to stop the task.
async fn explain_deletion(client: &Client, object: &Value) -> ReadResult<Vec<String>> {
    let mut lines = deletion::blockers(object);
    let outline = ObjectOutline::read(object);
    let Some(name) = deletion::blocking_agent(&outline) else {
        return Ok(lines);
    };
    let path = read::stoa_object(None, "agents", name);
    let Some(agent) = read::find::<Agent>(client, &path).await? else {
        lines.push(format!("agent {name} no longer exists"));
        return Ok(lines);
    };
    let status = agent.status.unwrap_or_default();
    if status.phase != AgentPhase::Ready {
        let since = status.since.map(|time| format!(" since {}", time.0));
        let since = since.unwrap_or_default();
        lines.push(format!(
            "agent {name} has been unreachable{since}; the task may still be running there"
        ));
    }
    Ok(lines)
}

/// Explains a group: why its tasks are pending, or why they cannot be created.
async fn explain_group(diagnosis: Diagnosis<'_>, object: &Value) -> ReadResult<Vec<String>> {
    let group = decode::<TaskGroup>(object)?;
    let name = group.metadata.name.as_deref().unwrap_or_default();
    let phase = group.status.as_ref().and_then(|s| s.phase.as_deref());
    let mut lines = vec![format!(
        "taskgroup/{name} is {}",
        phase.unwrap_or("Pending")
    )];
    lines.extend(explain::false_conditions(object));
    let mut explained = None;
    for member in &group.spec.tasks {
        let member = format!("{name}-{}", member.name);
        let path = read::stoa_object(group.metadata.namespace.as_deref(), "tasks", &member);
        lines.extend(match diagnosis.find_at::<Task>(&path).await? {
            None => vec![format!("task/{member} does not exist")],
            Some(task) if is_owned_by(&task, &group) => {
                let status = task
                    .status
                    .as_ref()
                    .filter(|status| status.state == TaskState::Pending);
                let waiting = status.and_then(|status| status.waiting.clone());
                if std::mem::replace(&mut explained, waiting.clone()) == waiting
                    && waiting.is_some()
                {
                    vec![format!("task/{member} is pending for the same reason")]
                } else {
                    explain::task(&task)
                }
            }
            Some(_) => vec![format!(
                "task/{member} exists, but is not owned by this group"
            )],
        });
    }
    Ok(lines)
}

fn is_owned_by(task: &Task, group: &TaskGroup) -> bool {
    let mut owners = task.metadata.owner_references.iter().flatten();
    owners.any(|owner| Some(&owner.uid) == group.metadata.uid.as_ref())
}

fn explain_reservation(reservation: &Reservation) -> Vec<String> {
    let name = reservation.metadata.name.as_deref().unwrap_or_default();
    let spec = &reservation.spec;
    let none = manifests::kinds::ReservationStatus::default();
    let status = reservation.status.as_ref().unwrap_or(&none);
    let phase = status.phase.as_deref().unwrap_or("Pending");
    let mut lines = vec![format!(
        "reservation/{name} is {phase}: {} of {} agents chosen for pool {}",
        status.bound, spec.count, spec.pool
    )];
    if !status.agents.is_empty() {
        lines.push(format!("reserved on: {}", status.agents.join(", ")));
    }
    lines.extend(status.message.clone());
    lines
}

/// Explains any other kind by its conditions.
fn explain_conditions(singular: &str, name: &str, outline: &ObjectOutline) -> Vec<String> {
    let phase = outline.status.phase.as_ref();
    let phase = phase.map(|it| format!(" is {it}")).unwrap_or_default();
    let mut lines = vec![format!("{singular}/{name}{phase}")];
    let conditions = outline.status.conditions.iter();
    lines.extend(conditions.map(explain::format_condition));
    let has_context = matches!(
        outline.type_(),
        (API_VERSION, "ResourcePool" | "Framework" | "Agent")
    );
    let is_deleting = outline.metadata.deletion_timestamp.is_some();
    if lines.len() == 1 && !has_context && !is_deleting {
        lines.push("no further status; see `stoa describe` for details".to_owned());
    }
    lines
}

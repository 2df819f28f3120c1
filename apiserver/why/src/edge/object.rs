//! Explains an object of any kind. For a pending task, the cause is the one that the scheduler
//! computed.

use std::sync::{Mutex, PoisonError};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use kube::Client;
use serde::de::DeserializeOwned;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::condition::Condition;
use stoa_manifests::explain::Explanation;
use stoa_manifests::kinds::agent::TASKS_REPLACED;
use stoa_manifests::kinds::{
    API_VERSION, Agent, AgentPhase, Framework, Reservation, Scheduler, Task, VolumeObject,
};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::storage;

use super::diagnose::Diagnosis;
use super::read::{self, ReadResult};
use super::related::RelatedObjects;
use super::restore;
use crate::explain::{self, deletion, reservation, workload};
use crate::finding::{Finding, ObjectName, Reason, finding, phrase};
use crate::outline::{ObjectOutline, nested_conditions};
use crate::response::{LinkTargets, Why, WhyReference};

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
    let object: Value = read::get(client, path).await?;
    let diagnosed = Box::pin(diagnose_object(client, &object, singular, now)).await?;

    let mut why = Why::new(diagnosed.findings, diagnosed.links);
    why.problem_conditions = diagnosed.problem_conditions;
    why.problems = Box::pin(super::checks::problems_of(client, &diagnosed.judged, now)).await;
    Ok(why)
}

/// What is known about one object, before it is rendered.
pub(super) struct DiagnosedObject {
    /// The first is the summary.
    pub(super) findings: Vec<Finding>,
    links: LinkTargets,
    problem_conditions: Vec<String>,
    /// The object that the list of problems judges: the requested one, or the Agent of a Node.
    judged: Value,
}

/// Collects the findings about an object: those of its kind, then those of related objects, and
/// last what blocks its deletion.
pub(super) async fn diagnose_object(
    client: &Client,
    requested: &Value,
    singular: Option<&str>,
    now: Timestamp,
) -> ReadResult<DiagnosedObject> {
    let requested_outline = ObjectOutline::read(requested);
    let name = &requested_outline.metadata.name;
    let namespace = requested_outline.metadata.namespace.as_str();
    // A Pod is explained by its Task, and a Node by its Agent.
    let paired = match requested_outline.type_() {
        ("v1", "Pod") => Some(read::stoa_object(Some(namespace), "tasks", name)),
        ("v1", "Node") => Some(read::stoa_object(None, "agents", name)),
        _ => None,
    };
    let (object, singular) = match paired {
        Some(path) => (&read::get(client, &path).await?, None),
        None => (requested, singular),
    };
    let outline = &ObjectOutline::read(object);
    let missing = Mutex::default();
    let diagnosis = Diagnosis::new(client, namespace)
        .at(now)
        .recording_missing(&missing);

    let mut findings = match outline.type_() {
        (API_VERSION, "Task") => explain_task(client, diagnosis, object).await?,
        (API_VERSION, "TaskGroup") => Box::pin(diagnosis.group(&decode(object)?)).await?,
        (API_VERSION, "Reservation") => reservation::describe(&decode(object)?),
        (API_VERSION, "AgentGroup") => explain::agent_group::describe(&decode(object)?, now),
        (API_VERSION, "RecoveryState") => Box::pin(explain_recovery(client)).await,
        (API_VERSION, "Framework") if is_external(&decode(object)?) => {
            Box::pin(diagnosis.offers_of(decode(object)?))
                .await
                .describe()
        }
        (_, kind) => match Box::pin(diagnosis.object(object, now)).await {
            Some(findings) => findings,
            None => {
                let mut owned = Vec::new();
                if outline.is_custom() && !namespace.is_empty() {
                    owned = Box::pin(diagnosis.owned(&decode(&object["metadata"])?)).await;
                }
                let singular = singular.map_or_else(|| kind.to_lowercase(), str::to_owned);
                let details = [explain_nested_conditions(object), owned].concat();
                explain_conditions(&ObjectName::new(&singular, name), outline, details)
            }
        },
    };
    let mut related = RelatedObjects::new(client, namespace, diagnosis, now);
    findings.extend(match outline.type_() {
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
    findings.extend(Box::pin(explain_pod(diagnosis, requested, now)).await?);
    findings.extend(Box::pin(explain_hold(client, outline)).await);
    findings.extend(explain_deletion(client, object).await?);

    let named = named_in_fields(object, outline)?;
    // A Reservation or Volume may name a pool that does not exist. Look the pool up only so that
    // `missing` records that. Otherwise the response would have a dead link.
    if let Some(pool) = named.iter().find(|reference| reference.is_pool()) {
        _ = diagnosis.find_at::<Value>(&pool.path()).await;
    }

    // A PersistentVolume has no namespace, and names the objects in that of its claim.
    let namespace = match namespace {
        "" => &outline.spec.claim_ref.namespace,
        namespace => namespace,
    };
    let references = [related.references, named].concat();
    let missing = missing.lock().unwrap_or_else(PoisonError::into_inner);
    let is_node = requested_outline.type_() == ("v1", "Node");
    Ok(DiagnosedObject {
        findings,
        links: LinkTargets::new(namespace, references, missing.clone()),
        problem_conditions: problem_conditions(outline, now),
        judged: if is_node { object } else { requested }.clone(),
    })
}

fn problem_conditions(object: &ObjectOutline, now: Timestamp) -> Vec<String> {
    let kind = object.qualified_kind();
    let all = object.conditions();
    let problems = stoa_health::conditions::problems(&kind, &all, now);
    problems
        .map(|(condition, _)| condition.kind.clone())
        .collect()
}

fn decode<K: DeserializeOwned>(object: &Value) -> ReadResult<K> {
    codec::from_value::<K>(object).map_err(|error| read::undecodable(&error))
}

fn is_external(framework: &Framework) -> bool {
    framework.spec.scheduler == Scheduler::External
}

/// Returns the agents that an explanation names.
fn refused_agents(waiting: Option<Explanation>) -> impl Iterator<Item = String> {
    let refusals = waiting.into_iter().flat_map(|waiting| waiting.refusals);
    refusals.flat_map(|refused| refused.examples)
}

/// Returns the agents, pools, frameworks and Volumes that the object's own fields name.
fn named_in_fields(object: &Value, outline: &ObjectOutline) -> ReadResult<Vec<WhyReference>> {
    let (agents, other): (Vec<String>, _) = match outline.type_() {
        (API_VERSION, "Task") => {
            let task: Task = decode(object)?;
            let status = task.status.unwrap_or_default();
            let namespace = task.metadata.namespace;
            let name = &task.spec.framework;
            let namespace = namespace.as_deref();
            (
                refused_agents(status.waiting)
                    .chain(status.agent)
                    .chain(task.spec.agent)
                    .collect(),
                WhyReference::new("framework ", "frameworks", namespace, name),
            )
        }
        (API_VERSION, "Reservation") => {
            let Reservation { spec, status, .. } = decode(object)?;
            let status = status.unwrap_or_default();
            (
                refused_agents(status.waiting)
                    .chain(status.agents)
                    .chain(status.planned.into_iter().map(|agent| agent.name))
                    .collect(),
                WhyReference::pool(&spec.pool),
            )
        }
        (API_VERSION, "Framework") => {
            let Framework { spec, status, .. } = decode(object)?;
            let demand = status.and_then(|status| status.demand).unwrap_or_default();
            let offered = demand.last_offers.into_iter().map(|offer| offer.agent);
            (
                refused_agents(demand.waiting).chain(offered).collect(),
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

/// Explains a task, with the conditions of its agent that affect it.
async fn explain_task(
    client: &Client,
    diagnosis: Diagnosis<'_>,
    object: &Value,
) -> ReadResult<Vec<Finding>> {
    let task = decode::<Task>(object)?;
    let mut findings = Box::pin(diagnosis.task(&task)).await;
    let state = explain::state(&task);
    let is_affected = state.is_active() || state == TaskState::Unreachable;
    if !is_affected {
        return Ok(findings);
    }

    let agent = task
        .status
        .and_then(|status| status.agent)
        .or(task.spec.agent);
    let Some(name) = agent else {
        return Ok(findings);
    };

    let path = read::stoa_object(None, "agents", &name);
    // Users with access to only one namespace cannot read agents. The task's own status must
    // suffice.
    if let Ok(agent) = read::get::<Agent>(client, &path).await {
        let conditions = agent.status.unwrap_or_default().conditions;
        findings.extend(agent_notes(&name, &conditions, state));
    }
    Ok(findings)
}

/// Says why an unreachable task has not been replaced, or else what is wrong with its agent's network.
fn agent_notes(agent: &str, conditions: &[Condition], state: TaskState) -> Vec<Finding> {
    if state == TaskState::Unreachable {
        let replaced = conditions
            .iter()
            .find(|condition| condition.kind == TASKS_REPLACED);
        // `OthersFirst` means that many hosts were lost, and replacement is rate-limited. Quote
        // only that reason, because the task's own message already gives any other.
        let replaced =
            replaced.filter(|condition| condition.reason.as_deref() == Some("OthersFirst"));
        let message = replaced.and_then(|condition| condition.message.as_deref());
        return Vec::from_iter(message.map(|message| Finding::quote(Reason::Condition, message)));
    }
    stoa_health::conditions::agent_problems(conditions)
        .filter(|condition| condition.kind.starts_with("Network"))
        .map(|condition| {
            finding!(
                Condition,
                "{subject} has {condition}",
                subject = ObjectName::new("agent", agent),
                condition = workload::condition_line(condition)
            )
        })
        .collect()
}

async fn explain_recovery(client: &Client) -> Vec<Finding> {
    let status = restore::recovery_status(client).await;
    match restore::describe_held(client, &status).await {
        findings if findings.is_empty() => explain::recovery::describe_last_hold(&status),
        findings => findings,
    }
}

/// While the cluster recovers from an outage or a restore, some controllers and timeouts are
/// paused. Says so for the kinds that this affects. A task reports the pause in its own status,
/// which users can read without access to the RecoveryState.
async fn explain_hold(client: &Client, outline: &ObjectOutline) -> Vec<Finding> {
    let has_deadlines = matches!(
        outline.type_(),
        (API_VERSION, "AgentGroup" | "Framework") | ("apps/v1" | "batch/v1", _)
    );
    if !has_deadlines {
        return Vec::new();
    }
    explain::recovery::describe_waits(&restore::recovery_status(client).await)
}

/// For a Pod or its Task, returns what the Pod's events and log add.
async fn explain_pod(
    diagnosis: Diagnosis<'_>,
    object: &Value,
    now: Timestamp,
) -> ReadResult<Vec<Finding>> {
    let pod: Option<Pod> = match ObjectOutline::read(object).type_() {
        ("v1", "Pod") => Some(decode(object)?),
        (API_VERSION, "Task") => diagnosis.pod_of(&decode(object)?).await,
        _ => None,
    };
    Ok(match pod {
        Some(pod) => {
            diagnosis
                .pod_evidence(&pod, workload::obstacle(&pod, now).as_ref())
                .await
        }
        None => Vec::new(),
    })
}

/// Explains what blocks a deletion, including an unreachable agent that has to stop the task.
async fn explain_deletion(client: &Client, object: &Value) -> ReadResult<Vec<Finding>> {
    let mut findings = deletion::blockers(object);
    let outline = ObjectOutline::read(object);
    let Some(name) = deletion::blocking_agent(&outline) else {
        return Ok(findings);
    };

    let path = read::stoa_object(None, "agents", name);
    let found = match read::find::<Agent>(client, &path).await {
        // Users with access to only one namespace cannot read agents. The finalizer must suffice.
        Err(error) if error.code() == Some(403) => return Ok(findings),
        found => found?,
    };
    let Some(agent) = found else {
        findings.push(finding!(
            ObjectMissing,
            "agent {name} no longer exists",
            name
        ));
        return Ok(findings);
    };
    let status = agent.status.unwrap_or_default();
    if status.phase != AgentPhase::Ready {
        let since = status
            .since
            .map(|time| phrase!(" since {time}", time = time.0))
            .unwrap_or_default();
        findings.push(finding!(
            AgentUnreachable,
            "agent {name} has been unreachable{since}; the task may still be running there",
            name,
            since
        ));
    }
    Ok(findings)
}

fn explain_nested_conditions(object: &Value) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (place, conditions) in nested_conditions(object) {
        let lines = conditions.iter().map(workload::condition_line);
        findings.push(finding!(Condition, "{place}:", place).with_children(lines));
    }
    findings
}

/// Explains any other kind by its conditions, and further findings such as those about what it owns.
fn explain_conditions(
    subject: &ObjectName,
    outline: &ObjectOutline,
    owned: Vec<Finding>,
) -> Vec<Finding> {
    let summary = match &outline.status.phase {
        Some(phase) => finding!(State, "{subject} is {phase}", subject, phase),
        None => finding!(Exists, "{subject}", subject),
    };
    let mut findings = vec![summary];

    // Each condition of a namespace is an obstacle to its deletion, and False if that is absent.
    let is_namespace = outline.type_() == ("v1", "Namespace");
    let conditions = outline
        .status
        .conditions
        .iter()
        .filter(|condition| !is_namespace || condition["status"] != "False");
    findings.extend(conditions.map(explain::format_condition));
    findings.extend(owned);

    // The caller appends findings about related objects and about a deletion. "No further status"
    // would contradict them.
    let has_related_objects = matches!(
        outline.type_(),
        (API_VERSION, "ResourcePool" | "Framework" | "Agent")
    );
    let is_deleting = outline.metadata.deletion_timestamp.is_some();
    if findings.len() == 1 && !has_related_objects && !is_deleting {
        findings.push(finding!(
            NoStatus,
            "no further status; see `stoa describe` for details"
        ));
    }
    findings
}

#[cfg(test)]
mod tests {
    use kube::client::Body;

    use super::*;
    use crate::workload::fixtures;

    #[test]
    fn a_task_names_the_network_problems_of_its_agent() {
        let conditions: Vec<Condition> = fixtures::read(
            "[{type: NetworkDegraded, status: 'True', reason: R}, {type: NetworkUnavailable, status: 'False'}]",
        );
        let notes = agent_notes("a", &conditions, TaskState::Running);
        assert_eq!(notes, ["agent/a has NetworkDegraded=True: R"]);
    }

    #[tokio::test]
    async fn a_deletion_is_explained_to_a_user_who_may_not_read_agents() {
        let forbid = tower::service_fn(|_: http::Request<Body>| {
            let response = http::Response::builder().status(403).body(Body::empty());
            std::future::ready(response)
        });
        let task: Value = fixtures::read(
            "{metadata: {deletionTimestamp: T, finalizers: [stoa.dev/agent]}, spec: {agent: a1}}",
        );
        let client = Client::new(forbid, "ns");
        assert_eq!(
            explain_deletion(&client, &task).await.unwrap(),
            [
                "deletion was requested at T",
                "waiting for a1 to stop its process"
            ]
        );
    }

    #[test]
    fn a_namespace_shows_only_the_obstacles_that_it_has() {
        let outline = ObjectOutline::read(&fixtures::read(
            "{apiVersion: v1, kind: Namespace, status: {conditions: [{type: A, status: 'False'}, {type: B, status: 'True'}]}}",
        ));
        assert_eq!(
            explain_conditions(&ObjectName::new("namespace", "x"), &outline, Vec::new()),
            ["namespace/x", "B=True"]
        );
    }
}

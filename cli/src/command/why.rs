//! `stoa why`: prints the explanation that the controllers computed.

mod related;

use manifests::kinds::agent::TASKS_REPLACED;
use manifests::kinds::{Agent, AgentPhase, Reservation, Task, TaskGroup, VolumeObject};
use manifests::lifecycle::TaskState;
use serde_json::Value;

use related::RelatedObjects;

use crate::cluster::{CliRequest, ClusterConnection};
use crate::connect::ConnectionFlags;
use crate::diagnose::Diagnosis;
use crate::exit::{CliError, CliResult};
use crate::explain::{self, deletion};
use crate::kinds::{DiscoveredKind, Kinds};
use crate::output;
use crate::target;

/// Flags of `why`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND/NAME..., e.g. task/count-words
    #[arg(required = true, value_name = "KIND/NAME")]
    words: Vec<String>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `why`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    for (kind, name) in target::parse_named(&kinds, &args.words)? {
        let path = kind.object_path(&cluster.namespace, &name);
        let object = cluster.fetch(CliRequest::get(path)).await?;
        // A Pod is explained by its Task, and a Node by its Agent.
        let (kind, object, pod) = match (&*kind.group, &*kind.kind) {
            ("", "Pod") => {
                let (kind, task) =
                    paired(&cluster, kinds.resolve("tasks.stoa.dev")?, &name).await?;
                (kind, task, Some(object))
            }
            ("", "Node") => {
                let (kind, agent) =
                    paired(&cluster, kinds.resolve("agents.stoa.dev")?, &name).await?;
                (kind, agent, None)
            }
            _ => (kind, object, None),
        };
        let mut lines = match kind.kind.as_str() {
            "Task" => explain_task(&cluster, &kinds, &object).await?,
            "TaskGroup" => explain_group(&cluster, &kinds, &object).await?,
            "Reservation" => explain_reservation(&decode::<Reservation>(&object)?),
            "Volume" if kind.group == "stoa.dev" => explain_volume(&name, &decode(&object)?),
            _ => {
                let diagnosis = Diagnosis::new(&cluster, &cluster.namespace);
                let lines = diagnosis.object(&object).await;
                lines.unwrap_or_else(|| explain_conditions(&kind, &name, &object))
            }
        };
        let related = RelatedObjects::new(&cluster, &kinds);
        lines.extend(match kind.kind.as_str() {
            "Task" => related.explain_task(&decode(&object)?).await,
            "ResourcePool" => related.explain_pool(&decode(&object)?).await,
            "Framework" => related.explain_framework(&decode(&object)?).await,
            "Agent" => related.explain_agent(&decode(&object)?).await,
            _ => Vec::new(),
        });
        if let Some(pod) = &pod {
            lines.extend(related.explain_pod(&decode(pod)?).await);
        }
        lines.extend(explain_deletion(&cluster, &kinds, &object).await?);
        let mut lines = lines.into_iter();
        output::line(&lines.next().unwrap_or_default())?;
        lines.try_for_each(|line| output::line(&format!("  {line}")))?;
    }
    Ok(())
}

async fn paired(
    cluster: &ClusterConnection,
    kind: &DiscoveredKind,
    name: &str,
) -> CliResult<(DiscoveredKind, Value)> {
    let path = kind.object_path(&cluster.namespace, name);
    Ok((kind.clone(), cluster.fetch(CliRequest::get(path)).await?))
}

fn decode<K: serde::de::DeserializeOwned>(object: &Value) -> CliResult<K> {
    serde_json::from_value(object.clone()).map_err(|e| {
        CliError::new("cannot decode the object that the server returned").with_cause(e)
    })
}

/// Explains a task. If it is stuck on an unreachable agent, adds the agent's condition that says
/// why it has not been replaced.
async fn explain_task(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    object: &Value,
) -> CliResult<Vec<String>> {
    let task = decode::<Task>(object)?;
    let mut lines = explain::task(&task);
    let is_unreachable = task
        .status
        .is_some_and(|status| status.state == TaskState::Unreachable);
    let Some(name) = task.spec.agent.filter(|_| is_unreachable) else {
        return Ok(lines);
    };
    let path = kinds.resolve("agents.stoa.dev")?.object_path("", &name);
    // Users with access to only one namespace cannot read agents. The task's own status must
    // suffice.
    if let Ok(Some(agent)) = cluster.find(&path).await {
        let agent = decode::<Agent>(&agent)?.status.unwrap_or_default();
        let mut conditions = agent.conditions.into_iter();
        let replaced = conditions.find(|condition| condition.kind == TASKS_REPLACED);
        lines.extend(replaced.and_then(|replaced| replaced.message));
    }
    Ok(lines)
}

/// Explains what blocks a deletion, including an unreachable agent that has to stop the task.
async fn explain_deletion(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    object: &Value,
) -> CliResult<Vec<String>> {
    let mut lines = deletion::blockers(object);
    let Some(name) = deletion::blocking_agent(object) else {
        return Ok(lines);
    };
    let path = kinds.resolve("agents.stoa.dev")?.object_path("", name);
    let agent = match cluster.find(&path).await? {
        Some(agent) => decode::<Agent>(&agent)?,
        None => {
            lines.push(format!("agent {name} no longer exists"));
            return Ok(lines);
        }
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
async fn explain_group(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    object: &Value,
) -> CliResult<Vec<String>> {
    let group = decode::<TaskGroup>(object)?;
    let name = group.metadata.name.as_deref().unwrap_or_default();
    let phase = group.status.as_ref().and_then(|s| s.phase.as_deref());
    let mut lines = vec![format!(
        "taskgroup/{name} is {}",
        phase.unwrap_or("Pending")
    )];
    lines.extend(explain::false_conditions(object));
    let tasks = kinds.resolve("tasks.stoa.dev")?;
    let mut explained = None;
    for member in &group.spec.tasks {
        let member = format!("{name}-{}", member.name);
        let task = cluster
            .find(&tasks.object_path(&cluster.namespace, &member))
            .await?;
        let task = task.map(|task| decode::<Task>(&task)).transpose()?;
        lines.extend(match task {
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

fn explain_volume(name: &str, volume: &VolumeObject) -> Vec<String> {
    let (spec, status) = (&volume.spec, volume.status.clone().unwrap_or_default());
    let (phase, agent) = (status.phase, &spec.agent);
    let size = status.size.as_ref().unwrap_or(&spec.size);
    let mut lines = vec![format!(
        "volume/{name} is {phase:?}: {size} on agent {agent}, charged to pool {}",
        spec.pool
    )];
    let is_allocated = status.allocated.is_some();
    lines.extend(
        status
            .waiting
            .map(|reason| format!("waits for {}: {reason}", spec.size)),
    );
    if is_allocated && status.size.is_none() && status.message.is_none() {
        lines.push(format!(
            "its agent has not created it yet; see `stoa why agent/{agent}`"
        ));
    }
    lines.extend(status.message);
    lines.extend(
        status
            .not_enforced
            .iter()
            .map(|limit| format!("not enforced: {limit}")),
    );
    lines
}

/// Explains any other kind by its conditions.
fn explain_conditions(kind: &DiscoveredKind, name: &str, object: &Value) -> Vec<String> {
    let status = &object["status"];
    let phase = status["phase"]
        .as_str()
        .map(|phase| format!(" is {phase}"))
        .unwrap_or_default();
    let mut lines = vec![format!("{}/{name}{phase}", kind.singular)];
    let conditions = status["conditions"].as_array().into_iter().flatten();
    lines.extend(conditions.map(explain::format_condition));
    let has_context = matches!(&*kind.kind, "ResourcePool" | "Framework" | "Agent");
    let is_deleting = !object["metadata"]["deletionTimestamp"].is_null();
    if lines.len() == 1 && !has_context && !is_deleting {
        lines.push("no further status; see `stoa describe` for details".to_owned());
    }
    lines
}

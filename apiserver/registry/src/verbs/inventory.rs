//! Reconciles an agent's inventory with a restored cluster, which does not know the runs that
//! started after the snapshot.
//!
//! | the cluster has | action |
//! |---|---|
//! | the task with this run, on this agent | none: the agent reports its status as usual |
//! | the task as it was before this run | the run is adopted |
//! | the task with a later run, or with this run on another agent | none: the agent stops it, because it is no longer bound there |
//! | no such task | an event is emitted, and the agent stops it |

use jiff::Timestamp;
use manifests::codec;
use manifests::kinds::{API_VERSION, GROUP, TaskSpec, TaskStatus};
use manifests::lifecycle::TaskState;
use manifests::ports::TaskAllocation;
use manifests::wire::{AgentInventory, KnownRun};
use objects::body::ParsedBody;
use objects::params::FieldValidation;
use objects::status::{GroupResource, StatusError};
use objects::{keys, metadata, object};
use serde_json::{Value, json};

use super::accept::placement::{TaskPlacement, status_before};
use super::{PlannedResult, create};
use crate::staged_txn::StagedTxn;
use crate::task_fields::TaskFields;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// Maximum total length of the names in one event, whose message has at most 1024 characters.
const NAMES_BYTES_MAX: usize = 700;

/// How a run in an agent's inventory relates to the cluster's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InventoryVerdict {
    /// The cluster has it.
    Known,
    /// The cluster has the task as it was before this run.
    Adopted,
    /// The cluster has a later run, or has this one on another agent.
    Superseded,
    /// The cluster has no such task.
    Unknown,
}

/// Applies one batch of an agent's inventory.
///
/// # Errors
/// 404 if the agent is not registered, or a transient failure to write an event.
pub fn apply(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    agent: &str,
    reported: &AgentInventory,
) -> Result<Vec<PlannedResult>, StatusError> {
    let own = keys::object(GROUP, "agents", None, agent);
    let item = staged.view().get(&own);
    let item =
        item.ok_or_else(|| StatusError::not_found(&GroupResource::new(GROUP, "agents"), agent))?;
    let mut unknown = Vec::new();
    for run in &reported.runs {
        let key = keys::object(GROUP, "tasks", Some(&run.namespace), &run.name);
        // Only adopted tasks guard the write, because the statuses of all others change all the
        // time.
        let task = staged.view().get(&key).map(|item| object::decode(&item));
        match classify(task.as_ref(), run, agent) {
            InventoryVerdict::Known | InventoryVerdict::Superseded => {}
            InventoryVerdict::Adopted => {
                // A task from another release that cannot be parsed must not block the rest of the
                // inventory.
                let task = staged.read(&key);
                let task =
                    task.and_then(|task| adopt((*task).clone(), run, agent, context.now).ok());
                if let Some(task) = task {
                    staged.put(&key, task);
                }
            }
            InventoryVerdict::Unknown if run.is_over => {}
            InventoryVerdict::Unknown => unknown.push(format!("{}/{}", run.namespace, run.name)),
        }
    }
    let uid = metadata::text(&object::decode(&item), "uid").to_owned();
    for names in name_lists(&unknown) {
        emit_event(
            staged,
            context,
            event((agent, uid.as_str()), &names, context.now),
        )?;
    }
    if reported.is_last
        && let Some(agent) = staged.read(&own)
    {
        let mut agent = (*agent).clone();
        agent["status"]["cluster"] = reported.cluster.as_str().into();
        staged.put(&own, agent);
    }
    Ok(Vec::new())
}

/// Classifies a run, given the stored task of the same name.
#[must_use]
pub(crate) fn classify(task: Option<&Value>, run: &KnownRun, agent: &str) -> InventoryVerdict {
    let is_same =
        |task: &&Value| task["kind"] == "Task" && metadata::text(task, "uid") == run.uid.as_str();
    let Some(task) = task.filter(is_same) else {
        return InventoryVerdict::Unknown;
    };
    let TaskFields { spec, status } = TaskFields::of(task);
    let (state, attempt, own) = (status.state, status.attempt, u64::from(run.attempt));
    let is_here = spec.agent == Some(agent);
    if own < attempt {
        InventoryVerdict::Superseded
    } else if state == TaskState::Pending {
        // A task that is being deleted is not adopted.
        if metadata::is_deleting(task) {
            InventoryVerdict::Superseded
        } else {
            InventoryVerdict::Adopted
        }
    } else if own == attempt {
        if is_here {
            InventoryVerdict::Known
        } else {
            InventoryVerdict::Superseded
        }
    } else if state.is_active() && !started_after(run, status.bound_at) {
        // It was placed after the restore, because this agent did not report in time.
        InventoryVerdict::Superseded
    } else {
        InventoryVerdict::Adopted
    }
}

/// True if the command was started after this time.
fn started_after(run: &KnownRun, bound_at: &str) -> bool {
    let bound_us = bound_at.parse().ok().map(Timestamp::as_microsecond);
    run.started_us > bound_us
}

/// Returns the task bound to the agent that has its run. The agent reports its status next.
fn adopt(
    task: Value,
    run: &KnownRun,
    agent: &str,
    now: Timestamp,
) -> Result<Value, serde_json::Error> {
    let spec = codec::from_value::<TaskSpec>(&task["spec"])?;
    let before = TaskStatus {
        attempt: run.attempt,
        ..status_before(&task)?
    };
    let placement = TaskPlacement {
        agent,
        reservation: run.reservation.as_deref(),
        reserved: &Default::default(),
        pool: run.pool.as_deref(),
        is_revocable: run.revocable,
        reason: "Adopted",
        // Only the agent knows which ports the run was given.
        allocation: &TaskAllocation::default(),
    };
    Ok(placement.bind(task, &spec, &before, now))
}

/// Joins the names into as few event-sized lists as possible.
fn name_lists(names: &[String]) -> Vec<String> {
    let mut lists: Vec<String> = Vec::new();
    for name in names {
        match lists.last_mut() {
            Some(list) if list.len() + name.len() + 2 <= NAMES_BYTES_MAX => {
                list.push_str(", ");
                list.push_str(name);
            }
            Some(_) | None => lists.push(name.clone()),
        }
    }
    lists
}

fn event((agent, uid): (&str, &str), names: &str, now: Timestamp) -> Value {
    let now = metadata::format_time(now);
    let message = format!(
        "stopping tasks that this cluster does not know, because they were deleted or are newer \
         than the snapshot that the cluster was restored from: {names}"
    );
    json!({
        "apiVersion": "v1", "kind": "Event",
        "metadata": {"generateName": format!("{agent}-"), "namespace": "default"},
        "involvedObject": {"apiVersion": API_VERSION, "kind": "Agent", "name": agent, "uid": uid},
        "reason": "TaskUnknown", "message": message, "type": "Warning",
        // An agent may only write events that name it as the source.
        "source": {"component": "stoa-agent", "host": agent},
        "count": 1, "firstTimestamp": now, "lastTimestamp": now,
    })
}

/// Writes the event. A rejection is only logged, because the inventory must still be applied.
fn emit_event(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    event: Value,
) -> Result<(), StatusError> {
    let events = context.registry.by_plural("", "events");
    let creation = ObjectWrite {
        action: WriteAction::Create,
        resource: events.ok_or_else(StatusError::no_such_resource)?,
        namespace: Some("default".to_owned()),
        name: String::new(),
        subresource: String::new(),
        input: ParsedBody::from_value(event),
        validation: FieldValidation::Ignore,
    };
    match create::run(staged, &creation, context) {
        Err(failure) if failure.is_webhook_pending() || failure.is_crd_changed() => Err(failure),
        Ok(_) => Ok(()),
        Err(refused) => {
            tracing::warn!(
                ?refused,
                "cannot write the event about tasks that this cluster does not know"
            );
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUND_AT: &str = "1970-01-01T00:00:10.000000Z";

    fn run(attempt: u32, started_us: Option<i64>) -> KnownRun {
        KnownRun {
            namespace: "n".to_owned(),
            name: "t".to_owned(),
            uid: "u".to_owned(),
            attempt,
            started_us,
            ..KnownRun::default()
        }
    }

    fn task(state: &str, attempt: u32, agent: &str) -> Value {
        json!({
            "kind": "Task", "metadata": {"name": "t", "namespace": "n", "uid": "u"},
            "spec": {"framework": "f", "agent": agent, "command": ["true"]},
            "status": {"state": state, "attempt": attempt, "boundAt": BOUND_AT},
        })
    }

    #[test]
    fn runs_are_classified() {
        let later = Some(11_000_000);
        let earlier = Some(9_000_000);
        let table = [
            ("Pending", 1, "", run(1, later), InventoryVerdict::Adopted),
            ("Pending", 1, "", run(3, None), InventoryVerdict::Adopted),
            (
                "Pending",
                1,
                "",
                run(0, later),
                InventoryVerdict::Superseded,
            ),
            ("Running", 1, "a1", run(1, later), InventoryVerdict::Known),
            ("Finished", 1, "a1", run(1, later), InventoryVerdict::Known),
            (
                "Running",
                1,
                "a2",
                run(1, later),
                InventoryVerdict::Superseded,
            ),
            ("Running", 1, "a2", run(2, later), InventoryVerdict::Adopted),
            (
                "Running",
                1,
                "a2",
                run(2, earlier),
                InventoryVerdict::Superseded,
            ),
            (
                "Running",
                1,
                "a1",
                run(2, None),
                InventoryVerdict::Superseded,
            ),
            (
                "Failed",
                1,
                "a2",
                run(2, earlier),
                InventoryVerdict::Adopted,
            ),
        ];
        for (state, attempt, agent, run, wanted) in table {
            let task = task(state, attempt, agent);
            let found = classify(Some(&task), &run, "a1");
            assert_eq!(found, wanted, "{state} {attempt} on {agent:?}: {run:?}");
        }
        assert_eq!(
            classify(None, &run(0, later), "a1"),
            InventoryVerdict::Unknown
        );
        let other = KnownRun {
            uid: "v".to_owned(),
            ..run(0, later)
        };
        let task = task("Pending", 0, "");
        assert_eq!(
            classify(Some(&task), &other, "a1"),
            InventoryVerdict::Unknown
        );
    }

    #[test]
    fn an_adopted_task_is_bound_with_its_run() {
        let known = KnownRun {
            reservation: Some("r".to_owned()),
            ..run(2, None)
        };
        let now = BOUND_AT.parse().unwrap();
        let task = adopt(task("Pending", 1, "a2"), &known, "a1", now).unwrap();
        assert_eq!(task["spec"]["agent"], "a1");
        assert_eq!(task["spec"]["reservation"], "r");
        assert_eq!(task["status"]["state"], "Staging");
        assert_eq!(task["status"]["attempt"], 2);
    }

    #[test]
    fn no_event_has_too_long_a_message() {
        let names: Vec<String> = (0..200).map(|n| format!("default/task-{n}")).collect();
        let lists = name_lists(&names);
        assert!(lists.iter().all(|list| list.len() <= NAMES_BYTES_MAX));
        assert_eq!(lists.join(", "), names.join(", "));
        assert_eq!(name_lists(&[]), Vec::<String>::new());
    }
}

//! The status of a group: its phase, and the conditions `Created`, `Complete` and `Failed`.
//!
//! | members | phase | `Complete` | `Failed` |
//! |---|---|---|---|
//! | some wait or run, none was placed yet | Pending | | |
//! | some wait or run | Running | | |
//! | all finished | Finished | True | |
//! | all ended, not all well | Failed | False | True |

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{OwnerReference, Time};
use manifests::condition::{self, Condition};
use manifests::kinds::TaskGroupStatus;
use manifests::lifecycle::{TaskState, outcome};
use serde_json::json;

use super::members::{Life, Member, Need};
use super::writes::record;
use crate::effect::Record;
use crate::model::{Group, Task};
use crate::ops;
use crate::reconcile::Write;

/// The condition that says whether the tasks are as the spec has them.
pub(super) const CREATED: &str = "Created";

/// Members named in one message.
const NAMED_MAX: usize = 3;

/// The status that is true now. `refused` is what the server said when it refused the members.
pub(super) fn status(
    group: &Group,
    members: &[Member<'_>],
    refused: Option<&str>,
    now_ms: u64,
) -> TaskGroupStatus {
    let lives: Vec<Life> = members.iter().map(|member| member.life).collect();
    let count = |which: fn(&Life) -> bool| {
        let count = lives.iter().filter(|life| which(life)).count();
        i64::try_from(count).unwrap_or(i64::MAX)
    };
    let phase = phase(&lives, group.has_begun());
    let now = ops::moment(now_ms);
    let mut conditions = group.status.conditions.clone();
    let created = created(group, members, refused);
    condition::set(&mut conditions, created.at(&now));
    end(&mut conditions, phase, members, &now);
    TaskGroupStatus {
        phase: Some(phase.to_owned()),
        running: count(|life| *life == Life::Runs),
        finished: count(|life| *life == FINISHED),
        failed: count(|life| matches!(life, Life::Ended(_)) && *life != FINISHED),
        observed_generation: group.generation,
        author: group.status.author.clone(),
        members: members.iter().filter_map(record).collect(),
        conditions,
    }
}

const FINISHED: Life = Life::Ended(TaskState::Finished);

/// The phase of a group with such members. `begun`: one was placed before.
pub(super) fn phase(lives: &[Life], begun: bool) -> &'static str {
    let open = |life: &Life| matches!(life, Life::Waits | Life::Runs);
    let placed = |life: &Life| match life {
        Life::Runs => true,
        // One that was killed may never have had a place.
        Life::Ended(state) => *state != TaskState::Killed,
        Life::Absent | Life::Waits => false,
    };
    let begun = begun || lives.iter().any(placed);
    if lives.iter().any(open) {
        if begun { "Running" } else { "Pending" }
    } else if lives.iter().all(|life| *life == FINISHED) {
        "Finished"
    } else if !begun && lives.iter().all(|life| *life == Life::Absent) {
        "Pending"
    } else {
        "Failed"
    }
}

/// Sets `Complete` and `Failed` for a group that has ended, and takes them away from one that has not.
fn end(conditions: &mut Vec<Condition>, phase: &str, members: &[Member<'_>], now: &Time) {
    let told = match phase {
        "Finished" => outcome(TaskState::Finished, Some("Finished"), None, Some(now)),
        "Failed" => {
            let why = list(members.iter().filter_map(unfinished).collect());
            outcome(
                TaskState::Failed,
                Some("MembersFailed"),
                Some(&why),
                Some(now),
            )
        }
        _open => Vec::new(),
    };
    conditions.retain(|known| {
        known.kind == CREATED || told.iter().any(|condition| condition.kind == known.kind)
    });
    for condition in told {
        condition::set(conditions, condition);
    }
}

fn unfinished(member: &Member<'_>) -> Option<String> {
    let name = &member.key.name;
    match member.life {
        FINISHED => None,
        Life::Ended(state) => Some(format!("task {name} ended as {state}")),
        Life::Absent | Life::Waits | Life::Runs => Some(format!("task {name} was not made")),
    }
}

/// `a, b, c and 2 more`.
fn list(texts: Vec<String>) -> String {
    let more = texts.len().saturating_sub(NAMED_MAX);
    let named = texts.into_iter().take(NAMED_MAX).collect::<Vec<_>>();
    let named = named.join(", ");
    if more == 0 {
        named
    } else {
        format!("{named} and {more} more")
    }
}

/// Whether the tasks are as the spec says.
struct Created {
    /// `Unknown` while nobody has to do anything.
    status: &'static str,
    reason: &'static str,
    message: Option<String>,
}

impl Created {
    fn at(self, now: &Time) -> Condition {
        Condition {
            kind: CREATED.to_owned(),
            status: self.status.to_owned(),
            reason: Some(self.reason.to_owned()),
            message: self.message,
            last_transition_time: Some(now.clone()),
        }
    }
}

fn created(group: &Group, members: &[Member<'_>], refused: Option<&str>) -> Created {
    let (mut taken, mut leaving) = (Vec::new(), Vec::new());
    for member in members {
        let name = &member.key.name;
        match &member.need {
            Need::Name(task) if is_leaving(group, task) => leaving.push(name.to_string()),
            Need::Name(_) => taken.push((&*member.entry.name, name.to_string())),
            Need::Nothing | Need::Make | Need::Follow(_) => {}
        }
    }
    let (status, reason, message) = if !taken.is_empty() {
        let text = match &taken[..] {
            [(member, task)] => format!(
                "task {task} exists and is not of this group: rename member {member}, or delete that \
                 task"
            ),
            _several => format!(
                "tasks exist that are not of this group: rename its members, or delete {}",
                list(taken.into_iter().map(|(_, task)| task).collect())
            ),
        };
        ("False", "NameTaken", text)
    } else if let Some(refused) = refused {
        let text = format!("the server refuses the tasks of the group: {refused}");
        ("False", "Refused", text)
    } else if !leaving.is_empty() {
        let text = format!("earlier tasks are still being deleted: {}", list(leaving));
        ("Unknown", "NameInUse", text)
    } else {
        return Created {
            status: "True",
            reason: "MembersCreated",
            message: None,
        };
    };
    Created {
        status,
        reason,
        message: Some(message),
    }
}

/// True for a task that goes by itself: it is being deleted, or an earlier group of this name made it.
fn is_leaving(group: &Group, task: &Task) -> bool {
    let earlier =
        |owner: &OwnerReference| owner.kind == "TaskGroup" && owner.name == *group.key.name;
    task.meta.deleting || task.meta.owners.iter().any(earlier)
}

/// An event for people when the members cannot be made.
pub(super) fn news(group: &Group, status: &TaskGroupStatus) -> Option<Record> {
    let of = |status: &TaskGroupStatus| {
        let mut conditions = status.conditions.iter();
        conditions
            .find(|condition| condition.kind == CREATED)
            .cloned()
    };
    let now = of(status).filter(|created| created.status == "False")?;
    let before = of(&group.status);
    if before.is_some_and(|before| before.message == now.message) {
        return None;
    }
    Some(Record {
        kind: "TaskGroup",
        namespace: group.key.namespace.to_string(),
        name: group.key.name.to_string(),
        uid: group.meta.uid.clone(),
        framework: None,
        warning: true,
        reason: "MembersNotCreated",
        message: now.message.unwrap_or_default(),
    })
}

pub(super) fn write(group: &Group, status: &TaskGroupStatus) -> Write {
    // A merge keeps what it does not name: empty lists are named too.
    let status = json!({
        "phase": status.phase,
        "running": status.running,
        "finished": status.finished,
        "failed": status.failed,
        "observedGeneration": status.observed_generation,
        "members": status.members,
        "conditions": status.conditions,
    });
    Write::status(group, &status)
}

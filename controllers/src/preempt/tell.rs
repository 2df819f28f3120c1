//! What people read about a preemption, on both sides.

use super::hunt::Plan;
use crate::effect::Record;
use crate::evict::Why;
use crate::model::Task;
use crate::queue::Unit;

/// Victims that an event names. The others are counted.
const NAMED_MAX: usize = 5;

/// Why a victim is stopped: its `status.eviction.message`.
pub(super) fn reason(unit: &Unit, victim: &Task, why: Why) -> String {
    let Some(task) = unit.tasks.first() else {
        return why.word().to_owned();
    };
    let is_foreign = task.key.namespace != victim.key.namespace;
    let of = if is_foreign {
        task.key.describe("task", &victim.key.namespace)
    } else if unit.tasks.len() > 1 {
        format!("task {} and its group", task.key)
    } else {
        format!("task {}", task.key)
    };
    match why {
        Why::Reclaimed => format!("stopped for {of}, whose pool needs what it is guaranteed"),
        Why::Preempted | Why::Drained | Why::Moved if is_foreign => format!("stopped for {of}"),
        Why::Preempted | Why::Drained | Why::Moved => {
            format!("stopped for {of} (priority {})", task.priority)
        }
    }
}

/// The event of a victim.
pub(super) fn stopped(task: &Task, why: Why, message: &str) -> Record {
    record(
        task,
        why.word(),
        format!("run {} is {message}", task.attempt + 1),
    )
}

/// The event of the one who waits.
pub(super) fn waits(unit: &Unit, plan: &Plan) -> Option<Record> {
    let task = unit.tasks.first()?;
    let victims = plan.victims.iter().take(NAMED_MAX);
    let victims = victims.map(|(victim, _)| {
        if victim.key.namespace == task.key.namespace {
            format!("{} (priority {})", victim.key, victim.priority)
        } else {
            victim.key.describe("task", &task.key.namespace)
        }
    });
    let mut named = victims.collect::<Vec<_>>().join(", ");
    let more = plan.victims.len().saturating_sub(NAMED_MAX);
    if more > 0 {
        named.push_str(&format!(" and {more} more"));
    }
    let agents: Vec<&str> = plan.rooms.keys().map(|agent| &**agent).collect();
    let text = format!("makes room on {}: stops {named}", agents.join(", "));
    Some(record(task, "Preempts", text))
}

fn record(task: &Task, reason: &'static str, message: String) -> Record {
    Record {
        kind: "Task",
        namespace: task.key.namespace.to_string(),
        name: task.key.name.to_string(),
        uid: task.meta.uid.clone(),
        framework: Some(task.framework.clone()),
        warning: false,
        reason,
        message,
    }
}

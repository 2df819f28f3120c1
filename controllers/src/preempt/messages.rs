//! Status messages and Events about a preemption, for the victims and for the preemptor.

use super::victim_search::PreemptionPlan;
use crate::effect::EventRecord;
use crate::evict::EvictionCause;
use crate::model::{CachedTask, ObjectKeyExt};
use crate::object_cache::ObjectCache;
use crate::queue::SchedulingUnit;
use crate::task_events;

/// Maximum number of victims named in an Event. For the rest, the Event gives only their number.
const NAMED_MAX: usize = 5;

/// Returns a victim's `status.eviction.message`.
pub(super) fn eviction_message(
    unit: &SchedulingUnit,
    victim: &CachedTask,
    cause: EvictionCause,
) -> String {
    let Some(task) = unit.tasks.first() else {
        return cause.as_str().to_owned();
    };
    let is_foreign = task.key.namespace != victim.key.namespace;
    let preemptor = if is_foreign {
        task.key.describe("task", &victim.key.namespace)
    } else if unit.tasks.len() > 1 {
        format!("task {} and its group", task.key)
    } else {
        task.key.describe("task", &victim.key.namespace)
    };
    match cause {
        EvictionCause::Reclaimed => {
            format!("stopped for {preemptor}, whose pool reclaims its guarantee")
        }
        EvictionCause::Overran => {
            format!(
                "stopped for {preemptor}: it has not ended in time in the capacity held for that"
            )
        }
        EvictionCause::FairShare => {
            format!("stopped for {preemptor}, whose pool is below its fair share")
        }
        EvictionCause::Preempted
        | EvictionCause::Reserved
        | EvictionCause::Drained
        | EvictionCause::Moved
            if is_foreign || task.key.placeholder_owner().is_some() =>
        {
            format!("stopped for {preemptor}")
        }
        EvictionCause::Preempted
        | EvictionCause::Reserved
        | EvictionCause::Drained
        | EvictionCause::Moved => {
            format!("stopped for {preemptor} (priority {})", task.priority)
        }
    }
}

/// Returns the Event for a victim.
pub(super) fn victim_event(task: &CachedTask, cause: EvictionCause, message: &str) -> EventRecord {
    task_events::victim_event(task, task.attempt, cause.as_str(), message)
}

/// Returns the Event for the preempting task, framework or reservation.
pub(super) fn preemptor_event(
    cache: &ObjectCache,
    unit: &SchedulingUnit,
    plan: &PreemptionPlan,
) -> Option<EventRecord> {
    if plan.victims.is_empty() {
        return None;
    }

    let task = unit.tasks.first()?;
    let all = || plan.victims.iter().flat_map(|(tasks, _)| tasks);
    let victims = all().take(NAMED_MAX).map(|victim| {
        if victim.key.namespace == task.key.namespace {
            format!("{} (priority {})", victim.key, victim.priority)
        } else {
            victim.key.describe("task", &task.key.namespace)
        }
    });
    let mut named = victims.collect::<Vec<_>>().join(", ");
    let more = all().count().saturating_sub(NAMED_MAX);
    if more > 0 {
        named.push_str(&format!(" and {more} more"));
    }
    let agents: Vec<&str> = plan.needed.keys().map(|agent| &**agent).collect();
    let text = format!("frees capacity on {}: preempts {named}", agents.join(", "));
    let record = EventRecord::for_task(task, "Preempts", text);
    let Some((kind, name)) = task.key.placeholder_owner() else {
        return Some(record);
    };
    let owner = task.key.sibling(name);
    let (kind, meta) = match kind {
        "framework" => ("Framework", &cache.frameworks.get(&owner)?.meta),
        _ => ("Reservation", &cache.reservations.get(&owner)?.meta),
    };
    Some(EventRecord {
        kind,
        name: name.to_owned(),
        uid: meta.uid.clone(),
        framework: None,
        ..record
    })
}

//! The `Drained` condition: a drain's progress and what blocks it.

use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::agent::DRAINED;

use super::decision::DrainBlocker;
use super::transitions::{active_drain, agent_event};
use crate::effect::EventRecord;
use crate::model::{CachedAgent, ObjectKey};
use crate::object_cache::ObjectCache;
use crate::time::UnixMillis;
use crate::txn;

/// Maximum number of tasks named in the condition's message. The rest appear only as a count.
const EXAMPLES_MAX: usize = 3;

/// Returns the agent's new conditions if they changed. `left` lists the tasks that are still on the
/// agent.
pub(super) fn updated_conditions(
    cache: &ObjectCache,
    agent: &CachedAgent,
    left: Vec<(DrainBlocker, &ObjectKey)>,
    now: UnixMillis,
) -> Option<Vec<Condition>> {
    let mut conditions = agent.conditions.clone();
    if active_drain(agent).is_none() {
        conditions.retain(|known| known.kind != DRAINED);
        return (conditions.len() < agent.conditions.len()).then_some(conditions);
    }
    let (status, reason) = if left.is_empty() {
        ("True", "Drained")
    } else {
        ("False", "Draining")
    };
    let mut message = summary(left, now);
    let volumes = cache.volumes.iter().map(|volume| &volume.object.spec);
    match volumes
        .filter(|spec| *spec.agent == *agent.name && spec.csi.is_none())
        .count()
    {
        0 => {}
        1 => message += "; 1 volume stays here, and its tasks wait for this agent",
        many => {
            message += &format!("; {many} volumes stay here, and their tasks wait for this agent")
        }
    }
    let wanted = Condition {
        kind: DRAINED.to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: Some(txn::condition_time(now)),
    };
    condition::set(&mut conditions, wanted).then_some(conditions)
}

fn summary(mut left: Vec<(DrainBlocker, &ObjectKey)>, now: UnixMillis) -> String {
    left.sort();
    let count = match left.len() {
        0 => return "no task is left".to_owned(),
        1 => "1 task is left".to_owned(),
        many => format!("{many} tasks are left"),
    };
    let named = left.iter().take(EXAMPLES_MAX);
    let mut parts: Vec<String> = named
        .map(|(blocker, task)| format!("{task} {}", blocker.describe(now)))
        .collect();
    let others = left.len().saturating_sub(EXAMPLES_MAX);
    parts.extend((others > 0).then(|| format!("and {others} more")));
    format!("{count}: {}", parts.join("; "))
}

/// Returns the `AgentDrained` Event if the condition has just become true.
pub(super) fn drained_event(agent: &CachedAgent, conditions: &[Condition]) -> Option<EventRecord> {
    let is_true = |known: &Condition| known.kind == DRAINED && known.status == "True";
    let changed = conditions.iter().any(is_true) && !agent.conditions.iter().any(is_true);
    changed.then(|| agent_event(agent, "AgentDrained", "no task is left".to_owned()))
}

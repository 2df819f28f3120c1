//! Explains why a task waits for a claim, or for the agent that has its volume.

use manifests::explain::{Cause, Explanation};
use manifests::kinds::AgentPhase;

use super::summary::single_cause;
use crate::model::{ClaimLocation, ObjectKey, TaskShape};
use crate::object_cache::ObjectCache;
use crate::select::tolerates_cordon;

/// Returns an explanation if a volume of the task rules out every agent.
pub(super) fn explain_volumes(cache: &ObjectCache, shape: &TaskShape) -> Option<Explanation> {
    let rules = shape.rules.as_deref()?;
    let (text, waits_for) = match shape.blocked_claim() {
        Some((name, problem)) => (
            format!("its claim {name} {problem}"),
            format!("that claim; see `stoa why pvc/{name}`"),
        ),
        None => {
            let claims = shape.claims().filter_map(|claim| match &claim.location {
                ClaimLocation::Volume(key) => {
                    Some((format!("the volume of its claim {}", claim.name), key))
                }
                ClaimLocation::OneOf(_) | ClaimLocation::Blocked(_) => None,
            });
            let direct = rules.volumes.iter();
            let direct = direct.map(|key| (format!("its volume {}", key.name), key));
            claims.chain(direct).find_map(|(subject, key)| {
                let (problem, waits_for) = volume_problem(cache, shape, key)?;
                Some((format!("{subject} {problem}"), waits_for))
            })?
        }
    };
    Some(single_cause(Cause::Volume, text, Some(waits_for)))
}

/// Returns why a Volume cannot be mounted, and what must happen.
fn volume_problem(
    cache: &ObjectCache,
    shape: &TaskShape,
    key: &ObjectKey,
) -> Option<(String, String)> {
    let Some(volume) = cache.volumes.get(key) else {
        return Some(("does not exist".to_owned(), format!("the Volume {key}")));
    };
    let name = volume.object.spec.agent.as_str();
    let (state, event) = match cache.agents.get(name) {
        None => ("no longer in the cluster".to_owned(), "join again"),
        Some(agent) if agent.phase != AgentPhase::Ready => {
            (format!("{:?}", agent.phase), "become ready")
        }
        Some(agent) if agent.drain.is_some() => ("drained".to_owned(), "be uncordoned"),
        Some(agent) if !agent.is_schedulable() && !tolerates_cordon(shape) => {
            ("cordoned".to_owned(), "be uncordoned")
        }
        Some(_) => return None,
    };
    Some((
        format!("is on agent {name}, which is {state}"),
        format!("agent {name} to {event}; the data cannot move to another agent"),
    ))
}

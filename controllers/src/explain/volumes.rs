//! Explains why a task waits for a claim, or for the agent that has its volume.

use stoa_manifests::explain::{Cause, Explanation};
use stoa_manifests::feasibility::tolerates_cordon;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::resources::{DISK, Milli};
use stoa_manifests::storage::VOLUME_NAMESPACE;

use super::summary::{never, single_cause};
use crate::model::{ClaimLocation, ObjectKey, TaskShape};
use crate::object_cache::ObjectCache;
use crate::queue::SchedulingUnit;

/// Returns an explanation if a volume of the task rules out every agent.
pub(super) fn explain_volumes(cache: &ObjectCache, shape: &TaskShape) -> Option<Explanation> {
    let (text, waits_for) = match shape.blocked_claim() {
        Some((name, problem)) => (
            format!("its claim {name} {problem}"),
            match problem {
                "does not exist" => "that claim to be created".to_owned(),
                _ => format!("that claim; see `stoa why pvc/{name}`"),
            },
        ),
        None => {
            let mut mounted = mounted_volumes(shape);
            return mounted.find_map(|(subject, key)| {
                let Some((problem, waits_for)) = volume_problem(cache, shape, key) else {
                    return explain_unallocated(cache, &subject, key);
                };
                let text = format!("{subject} {problem}");
                Some(single_cause(Cause::Volume, text, Some(waits_for)))
            });
        }
    };
    Some(single_cause(Cause::Volume, text, Some(waits_for)))
}

/// Explains a Volume that has no disk space yet. Its agent does not count as having it until then, so
/// a scan would find that the task can never start.
fn explain_unallocated(cache: &ObjectCache, subject: &str, key: &ObjectKey) -> Option<Explanation> {
    let volume = cache.volumes.get(key)?;
    let volume = &volume.object;
    if volume.spec.csi.is_some() || volume.allocated_size().is_some() {
        return None;
    }

    let agent = &volume.spec.agent;
    let size = volume.requested_size();
    let total = cache.agents.get(agent.as_str())?.allocatable.get(DISK);
    if size > total {
        let [size, total] = [size, total].map(Milli::bytes_text);
        let text =
            format!("{subject} needs {size} of disk, and agent {agent} has {total} in total");
        let remedy = "a smaller volume, or one on another agent".to_owned();
        return Some(never(Cause::Volume, &text, remedy));
    }

    // The reason of a claim's Volume is not written for the readers of the task's namespace.
    let remedy = if &*key.namespace == VOLUME_NAMESPACE {
        "that disk space".to_owned()
    } else {
        format!("that disk space; see `stoa why volume/{}`", key.name)
    };
    let size = size.bytes_text();
    let text = format!("{subject} waits for {size} of disk on agent {agent}");
    Some(single_cause(Cause::Volume, text, Some(remedy)))
}

/// Says which agent a unit is tied to, and how much of its disk is for new volumes.
pub(super) fn volume_notes(cache: &ObjectCache, unit: &SchedulingUnit) -> Vec<String> {
    let mut mounted = unit
        .tasks
        .iter()
        .flat_map(|task| mounted_volumes(&task.shape));
    let tied = mounted.find_map(|(subject, key)| {
        let agent = &cache.volumes.get(key)?.object.spec.agent;
        Some(format!(
            "it can run only on agent {agent}, where {subject} is"
        ))
    });
    let sizes = unit.tasks.iter().map(|task| task.new_volume_disk);
    let size = sizes.reduce(|sum, size| sum.checked_add(size).unwrap_or(sum));
    let new = size.filter(|size| !size.is_zero()).map(|size| {
        format!(
            "{} of its disk is for the volumes of its claims",
            size.bytes_text()
        )
    });
    tied.into_iter().chain(new).collect()
}

/// Returns the Volumes that a task mounts, each with the words for it.
fn mounted_volumes(shape: &TaskShape) -> impl Iterator<Item = (String, &ObjectKey)> {
    let claims = shape.claims().filter_map(|claim| match &claim.location {
        ClaimLocation::Volume(key) => {
            Some((format!("the volume of its claim {}", claim.name), key))
        }
        ClaimLocation::OneOf(_) | ClaimLocation::Blocked(_) => None,
    });
    let direct = shape.rules.iter().flat_map(|rules| &rules.volumes);
    claims.chain(direct.map(|key| (format!("its volume {}", key.name), key)))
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
        Some(agent) if !agent.is_schedulable() && !tolerates_cordon(shape.tolerations()) => {
            ("cordoned".to_owned(), "be uncordoned")
        }
        Some(_) => return None,
    };
    let is_unreachable =
        (cache.agents.get(name)).is_some_and(|agent| agent.phase == AgentPhase::Unreachable);
    let remedy = if is_unreachable && &*key.namespace == VOLUME_NAMESPACE {
        format!(
            "if the host is permanently gone, run `stoa delete agent {name}`, and restore a backup \
             with `stoa claim import`"
        )
    } else {
        "the data cannot move to another agent".to_owned()
    };
    Some((
        format!("is on agent {name}, which is {state}"),
        format!("agent {name} to {event}; {remedy}"),
    ))
}

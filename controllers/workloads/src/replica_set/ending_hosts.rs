//! A Pod whose host has been given notice, or is being consolidated, gets its replacement first, and
//! is deleted once that is available.

use stoa_manifests::kinds::Agent;
use stoa_manifests::kinds::agent_group::CONSOLIDATING_ANNOTATION;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::object::{ApiObject, ObjectKey};
use crate::pods;

fn is_ending(agent: &Agent) -> bool {
    let host = agent
        .status
        .as_ref()
        .and_then(|it| it.provisioning.as_ref());
    host.is_some_and(|host| host.ends_at.is_some())
        || agent.annotation(CONSOLIDATING_ANNOTATION).is_some()
}

/// Queues the owners of this kind that have a Pod on an agent whose notice has changed.
pub(super) fn observe(
    change: &ObjectChange,
    cache: &WorkloadCache,
    kind: &str,
    queue: &mut Vec<ObjectKey>,
) {
    let ObjectChange::Agent(agent) = change else {
        return;
    };
    let [was, is] = [&agent.old, &agent.new].map(|it| it.as_deref().is_some_and(is_ending));
    if was == is {
        return;
    }
    let name = Some(agent.latest().name());
    for pod in cache.pods.all().filter(|pod| pods::node_name(pod) == name) {
        let owner = pod.controller().filter(|owner| owner.kind == kind);
        queue.extend(owner.map(|owner| ObjectKey::new(pod.namespace(), &owner.name)));
    }
}

/// Removes the Pods on ending hosts from `active`, and returns them.
pub(super) fn take_leaving<'a>(
    active: &mut Vec<&'a CachedPod>,
    owner: &impl ApiObject,
    cache: &WorkloadCache,
) -> Vec<&'a CachedPod> {
    if forbids_overlap(owner, cache) {
        return Vec::new();
    }
    let is_leaving = |pod: &mut &CachedPod| {
        let key = pods::node_name(pod).map(|name| ObjectKey::new("", name));
        key.is_some_and(|key| cache.agents.object(&key).is_some_and(is_ending))
    };
    active.extract_if(.., is_leaving).collect()
}

/// Whether the owner's Deployment has the strategy `Recreate`.
fn forbids_overlap(owner: &impl ApiObject, cache: &WorkloadCache) -> bool {
    let strategy = || {
        let key = ObjectKey::new(owner.namespace(), &owner.controller()?.name);
        let spec = cache.deployments.object(&key)?.spec.as_ref()?;
        spec.strategy.as_ref()?.type_.as_deref()
    };
    strategy() == Some("Recreate")
}

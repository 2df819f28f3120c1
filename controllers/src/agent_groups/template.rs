//! What an agent of a group will be like once it is ready.

use k8s_openapi::api::apps::v1::DaemonSet;
use manifests::feasibility::TaskRequirements;
use manifests::kinds::{AbilitySet, AgentPhase, TaskSpec};
use manifests::resources::{DISK, Milli, Ranges, Resources};
use manifests::selector::node_label;
use manifests::sizes;

use super::group::CachedAgentGroup;
use crate::model::{Cacheable, CachedAgent};
use crate::object_cache::ObjectCache;

/// The ports that an agent offers by default.
const DEFAULT_PORTS: (u16, u16) = (31_000, 32_000);

/// The disk of a host whose template has none. Tenants' Pods request some by default.
const DEFAULT_DISK: Option<Milli> = Milli::from_units(10 << 30);

/// Returns an agent of the group that has not been requested yet, as [`once_ready`] does.
pub(super) fn new_agent(cache: &ObjectCache, group: &CachedAgentGroup) -> CachedAgent {
    once_ready(
        cache,
        &CachedAgent::parse(
            group.object.new_agent(&format!("{}-new", group.key.name)),
            0,
        ),
    )
}

/// Returns the starting agent as it will be, with the resources that daemons will leave. It is taken
/// to have every ability.
pub(super) fn once_ready(cache: &ObjectCache, starting: &CachedAgent) -> CachedAgent {
    let mut agent = CachedAgent {
        phase: AgentPhase::Ready,
        abilities: AbilitySet::all(),
        conditions: Vec::new(),
        ..starting.clone()
    };
    agent
        .attributes
        .entry("kubernetes.io/os".to_owned())
        .or_insert_with(|| "linux".to_owned());
    let mut left = agent
        .member
        .as_ref()
        .map(|host| host.resources.clone())
        .unwrap_or_default();
    if left.ports().is_empty() {
        left.set_ports(Ranges::new([DEFAULT_PORTS]));
    }
    if let Some(disk) = DEFAULT_DISK.filter(|_| left.get(DISK).is_zero()) {
        left.set(DISK, disk);
    }
    for set in cache.daemon_sets.iter().filter(|set| !set.meta.deleting) {
        left = left.saturating_sub(&daemon_request(&set.object, &agent).unwrap_or_default());
    }
    agent.allocatable = left;
    agent
}

/// Returns what the DaemonSet's Pod requests, if the agent gets one.
fn daemon_request(set: &DaemonSet, agent: &CachedAgent) -> Option<Resources> {
    let pod = set.spec.as_ref()?.template.spec.as_ref()?;
    let requirements = TaskRequirements {
        constraints: &[],
        abilities: AbilitySet::default(),
        is_bridged: false,
        affinity: pod.affinity.as_ref(),
        tolerations: [pod.tolerations.as_deref().unwrap_or_default(), &[], &[]],
        has_requests: true,
    };
    agent.properties().check(&requirements).ok()?;
    let mut selected = pod.node_selector.iter().flatten();
    if pod.node_name.is_some()
        || !selected
            .all(|(key, value)| node_label(&agent.name, &agent.attributes, key) == Some(value))
    {
        return None;
    }
    let containers = TaskSpec {
        init_containers: pod.init_containers.clone().unwrap_or_default(),
        containers: pod.containers.clone(),
        ..TaskSpec::default()
    };
    sizes::of_pod(&containers, pod.resources.as_ref(), pod.overhead.as_ref())
        .0
        .exact()
        .ok()
}

/// Whether the agent was made from this version of the template, and has not been tainted since.
pub(super) fn is_like(agent: &CachedAgent, new: &CachedAgent) -> bool {
    let [own, wanted] = [agent, new].map(|one| one.member.as_ref().map(|host| &host.resources));
    let mut attributes = new.offered_attributes.iter();
    own == wanted
        && attributes.all(|(name, value)| agent.attributes.get(name) == Some(value))
        && agent.taints.iter().all(|taint| {
            new.taints
                .iter()
                .any(|one| (&one.key, &one.effect) == (&taint.key, &taint.effect))
        })
}

/// Whether the agent is cordoned, or was made from an older template. It then does not serve the
/// group's minimum.
pub(super) fn is_outdated(agent: &CachedAgent, group: &CachedAgentGroup) -> bool {
    let template = &group.object.spec.template;
    let (resources, mut attributes) = (template.resources.exact().ok(), template.attributes.iter());
    agent.unschedulable
        || agent.member.as_ref().map(|host| &host.resources) != resources.as_ref()
        || attributes.any(|(name, value)| agent.attributes.get(name) != Some(value))
}

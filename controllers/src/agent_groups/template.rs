//! What an agent of a group will be like once it is ready.

use stoa_manifests::kinds::{AbilitySet, AgentPhase};
use stoa_manifests::resources::{DISK, Milli, Ranges};

use super::group::CachedAgentGroup;
use crate::model::{Cacheable, CachedAgent, sum_scalars};
use crate::object_cache::ObjectCache;
use crate::soft_holds::daemon_requests;
use crate::time::UnixMillis;

/// The label that an agent derives from its host.
pub(super) const ARCHITECTURE_LABEL: &str = "kubernetes.io/arch";

/// What a group's hosts are taken to be until one has registered.
const DEFAULT_ARCHITECTURE: &str = if cfg!(target_arch = "aarch64") {
    "arm64"
} else {
    "amd64"
};

/// The ports that an agent offers by default.
const DEFAULT_PORTS: (u16, u16) = (31_000, 32_000);

/// The disk of a host whose template has none. Tenants' Pods request some by default.
const DEFAULT_DISK: Option<Milli> = Milli::from_units(10 << 30);

/// Returns an agent of the group that has not been requested yet, as [`once_ready`] does.
pub(super) fn new_agent(cache: &ObjectCache, group: &CachedAgentGroup) -> CachedAgent {
    once_ready(
        cache,
        group,
        &CachedAgent::parse(
            group.object.new_agent(&format!("{}-new", group.key.name)),
            UnixMillis::EPOCH,
        ),
    )
}

/// Returns the starting agent as it will be, with the resources that daemons will leave. It is taken
/// to have every ability.
pub(super) fn once_ready(
    cache: &ObjectCache,
    group: &CachedAgentGroup,
    starting: &CachedAgent,
) -> CachedAgent {
    let mut agent = CachedAgent {
        phase: AgentPhase::Ready,
        abilities: AbilitySet::all(),
        conditions: Vec::new(),
        ..starting.clone()
    };
    let template = &group.object.spec.template;
    agent
        .taints
        .retain(|taint| !template.is_startup_taint(taint));
    let known = group
        .object
        .status
        .as_ref()
        .and_then(|status| status.architecture.as_deref());
    for (key, value) in [
        ("kubernetes.io/os", "linux"),
        (ARCHITECTURE_LABEL, known.unwrap_or(DEFAULT_ARCHITECTURE)),
    ] {
        agent
            .attributes
            .entry(key.to_owned())
            .or_insert_with(|| value.to_owned());
    }
    let mut left = agent
        .member
        .as_ref()
        .map(|host| host.resources.clone())
        .unwrap_or_default();
    if left.ports().is_empty() {
        left.set_ports(Ranges::new([DEFAULT_PORTS]));
    }
    if left.get(DISK).is_zero()
        && let Some(disk) = DEFAULT_DISK
    {
        left.set(DISK, disk);
    }
    agent.allocatable = left.saturating_sub(&sum_scalars(daemon_requests(cache, &agent).values()));
    agent
}

/// Whether the agent was made from this version of the template, and has not been tainted since.
pub(super) fn is_like(agent: &CachedAgent, new: &CachedAgent) -> bool {
    let [own, wanted] = [agent, new].map(|agent| agent.member.as_ref().map(|host| &host.resources));
    let mut attributes = new.offered_attributes.iter();
    own == wanted
        && attributes.all(|(name, value)| agent.attributes.get(name) == Some(value))
        && agent.taints.iter().all(|taint| {
            new.taints
                .iter()
                .any(|expected| (&expected.key, &expected.effect) == (&taint.key, &taint.effect))
        })
}

/// Whether the agent is cordoned, or was made from an older template. It then does not serve the
/// group's minimum.
pub(super) fn is_outdated(agent: &CachedAgent, group: &CachedAgentGroup) -> bool {
    let template = &group.object.spec.template;
    let resources = template.resources.exact().ok();
    let mut attributes = template.attributes.iter();
    agent.unschedulable
        || agent.member.as_ref().map(|host| &host.resources) != resources.as_ref()
        || attributes.any(|(name, value)| agent.attributes.get(name) != Some(value))
}

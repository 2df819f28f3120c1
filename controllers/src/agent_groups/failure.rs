//! Whether a host has failed: it has ended, or has not become usable in time.

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::agent_group::{AgentGroupSpec, HostProvisioning, HostState};
use stoa_manifests::kinds::recovery::HoldScope;

use super::lost_hosts::hold_for_members;
use crate::model::CachedAgent;
use crate::object_cache::ObjectCache;
use crate::time::{PausedDeadlines, UnixMillis};

/// Whether the agent has not registered, or still has a start-up taint and no work.
pub(super) fn is_starting(cache: &ObjectCache, agent: &CachedAgent, spec: &AgentGroupSpec) -> bool {
    match agent.phase {
        AgentPhase::Registering => true,
        AgentPhase::Ready => {
            agent
                .taints
                .iter()
                .any(|taint| spec.template.is_startup_taint(taint))
                && cache.work_on(&agent.name).next().is_none()
        }
        AgentPhase::Unreachable => false,
    }
}

/// A creation time has whole seconds.
pub(super) fn deadline(
    cache: &ObjectCache,
    agent: &CachedAgent,
    spec: &AgentGroupSpec,
    now: UnixMillis,
) -> Option<UnixMillis> {
    let timeout = spec.start_timeout() + Span::from_secs(1);
    // Whether this host registers decides about the hold, so its timeout cannot wait for that.
    if let Some(hold) = hold_for_members(cache).filter(|hold| hold.ends_at.is_none()) {
        let since = agent.meta.created_at.max(UnixMillis::from(&hold.since));
        return Some(
            cache
                .recovery
                .after_outages(HoldScope::Heartbeats, since, timeout),
        );
    }
    cache
        .recovery
        .deadline(HoldScope::Cluster, agent.meta.created_at, timeout)
        .map(|at| cache.agent_contact.confirmed_at(at, now))
}

/// Returns the reason and the message if the agent's host has failed. A start command that fails
/// after its agent has registered is no failure.
pub(super) fn failure(
    cache: &ObjectCache,
    agent: &CachedAgent,
    spec: &AgentGroupSpec,
    now: UnixMillis,
) -> Option<(&'static str, String)> {
    let host = agent.provisioning();
    let state = host.map(|host| host.state);
    let is_new = agent.phase == AgentPhase::Registering;
    let reported = host.and_then(|host| host.reason.as_deref());
    let (reason, what) = match state {
        Some(HostState::Ended) if !is_new => (HostProvisioning::HOST_ENDED, "has ended".to_owned()),
        Some(HostState::Failed)
            if is_new && reported == Some(HostProvisioning::START_INTERRUPTED) =>
        {
            (
                HostProvisioning::START_INTERRUPTED,
                "did not start".to_owned(),
            )
        }
        Some(HostState::Failed | HostState::Ended) if is_new => {
            (HostProvisioning::START_FAILED, "did not start".to_owned())
        }
        _ if is_starting(cache, agent, spec)
            && deadline(cache, agent, spec, now).is_some_and(|at| at <= now) =>
        {
            let step = if is_new {
                "register"
            } else {
                "lose its start-up taints"
            };
            (
                "StartTimedOut",
                format!("did not {step} within {}", spec.start_timeout()),
            )
        }
        Some(_) | None => return None,
    };
    let detail = host
        .and_then(|host| host.message.as_ref())
        .map(|text| format!(": {text}"));
    Some((
        reason,
        format!("agent {} {what}{}", agent.name, detail.unwrap_or_default()),
    ))
}

//! Explains an AgentGroup, and the host of one of its agents.

use jiff::Timestamp;
use kube::ResourceExt;
use manifests::kinds::agent_group::{HostState, is_borrowed};
use manifests::kinds::{Agent, AgentGroup};

use super::count;
use super::pool::format_resources;

/// Explains a group: its size, and what keeps it from growing or shrinking.
pub(crate) fn describe(group: &AgentGroup, now: Timestamp) -> Vec<String> {
    let name = group.name_any();
    let spec = &group.spec;
    let status = group.status.clone().unwrap_or_default();
    let mut lines = vec![format!(
        "agentgroup/{name} has {}: {} ready, {} starting, {} stopping",
        count(status.agents as usize, "agent"),
        status.ready,
        status.starting,
        status.stopping
    )];
    let unreachable = status
        .agents
        .saturating_sub(status.ready + status.starting + status.stopping);
    lines.extend((unreachable > 0).then(|| format!("{unreachable} unreachable; such an agent is stopped once it has no tasks that may still run, or with `stoa delete agent`")));
    let notable = status
        .conditions
        .iter()
        .filter(|one| one.kind == "Ready" || one.status == "True");
    lines.extend(notable.filter_map(|one| one.message.clone()));
    let retry = status
        .backoff
        .and_then(|backoff| backoff.until)
        .filter(|at| now < at.0);
    lines.extend(retry.map(|at| format!("after that failure, it starts no agent before {}", at.0)));
    let place = if spec.borrowed {
        " in another cluster"
    } else {
        ""
    };
    lines.push(format!(
        "it keeps {} to {} agents{place}, each with {}, and stops one that has had no work for {}",
        spec.min,
        spec.max,
        format_resources(&spec.template.resources),
        spec.idle_after()
    ));
    lines
}

/// Says which group an agent belongs to, and how its host stands.
pub(super) fn describe_host(agent: &Agent) -> Option<String> {
    let group = &agent.spec.group.as_ref()?.name;
    let host = agent
        .status
        .as_ref()
        .and_then(|status| status.provisioning.as_ref());
    let state = match host.map(|host| host.state) {
        _ if agent.metadata.deletion_timestamp.is_some() => "; its host is being stopped",
        Some(HostState::Ended) => "; its host has ended",
        _ if agent.has_registered() => "",
        None => "; no provisioner has begun to start its host",
        Some(HostState::Starting) => "; its host is being started",
        Some(HostState::Started) => "; its host has not registered yet",
        Some(HostState::Failed) => "; its host did not start",
    };
    let place = if is_borrowed(&agent.spec.taints) {
        " and is borrowed from another cluster"
    } else {
        ""
    };
    let detail = host
        .and_then(|host| host.message.as_ref())
        .map(|text| format!(": {text}"));
    let notice = host.and_then(|host| host.ends_at.as_ref());
    let notice = notice.map(|at| format!("; its host ends at {}, so it takes no new tasks", at.0));
    Some(format!(
        "belongs to agentgroup/{group}{place}{state}{}{}",
        notice.unwrap_or_default(),
        detail.unwrap_or_default()
    ))
}

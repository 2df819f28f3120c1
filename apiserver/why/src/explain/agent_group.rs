//! Explains an AgentGroup, and the host of one of its agents.

use jiff::Timestamp;
use kube::ResourceExt;
use stoa_manifests::kinds::agent_group::{HostState, is_borrowed};
use stoa_manifests::kinds::{Agent, AgentGroup};

use super::pool::format_resources;
use crate::finding::{Finding, ObjectName, Phrase, Reason, finding, phrase};

/// Explains a group: its size, and what keeps it from growing or shrinking.
pub(crate) fn describe(group: &AgentGroup, now: Timestamp) -> Vec<Finding> {
    let name = group.name_any();
    let spec = &group.spec;
    let status = group.status.clone().unwrap_or_default();
    let mut findings = vec![finding!(
        State,
        "{subject} has {agents}: {ready} ready, {starting} starting, {stopping} stopping",
        subject = ObjectName::new("agentgroup", &name),
        agents = Phrase::count(status.agents as usize, "agent"),
        ready = status.ready,
        starting = status.starting,
        stopping = status.stopping
    )];
    let unreachable = status
        .agents
        .saturating_sub(status.ready + status.starting + status.stopping);
    if unreachable > 0 {
        findings.push(finding!(
            AgentUnreachable,
            "{unreachable} unreachable; such an agent is stopped once it has no tasks that may \
             still run, or with `stoa delete agent`",
            unreachable
        ));
    }

    let notable = status
        .conditions
        .iter()
        .filter(|condition| condition.kind == "Ready" || condition.status == "True");
    let messages = notable.filter_map(|condition| condition.message.as_deref());
    findings.extend(messages.map(|message| Finding::quote(Reason::Condition, message)));

    if let Some(until) = status.backoff.and_then(|backoff| backoff.until)
        && now < until.0
    {
        findings.push(finding!(
            Backoff,
            "after that failure, it starts no agent before {until}",
            until = until.0
        ));
    }

    let place = if spec.borrowed {
        phrase!(" in another cluster")
    } else {
        Phrase::default()
    };
    findings.push(finding!(
        Configuration,
        "it keeps {min} to {max} agents{place}, each with {resources}, and stops one that has \
         had no work for {idle_after}",
        min = spec.min,
        max = spec.max,
        place,
        resources = format_resources(&spec.template.resources),
        idle_after = spec.idle_after()
    ));
    findings
}

/// Says which group an agent belongs to, and how its host stands.
pub(super) fn describe_host(agent: &Agent) -> Option<Finding> {
    let group = &agent.spec.group.as_ref()?.name;
    let host = agent
        .status
        .as_ref()
        .and_then(|status| status.provisioning.as_ref());
    let state = match host.map(|host| host.state) {
        _ if agent.metadata.deletion_timestamp.is_some() => phrase!("; its host is being stopped"),
        Some(HostState::Ended) => phrase!("; its host has ended"),
        _ if agent.has_registered() => Phrase::default(),
        None => phrase!("; no provisioner has begun to start its host"),
        Some(HostState::Starting) => phrase!("; its host is being started"),
        Some(HostState::Started) => phrase!("; its host has not registered yet"),
        Some(HostState::Failed) => phrase!("; its host did not start"),
    };
    let place = if is_borrowed(&agent.spec.taints) {
        phrase!(" and is borrowed from another cluster")
    } else {
        Phrase::default()
    };
    let detail = host
        .and_then(|host| host.message.as_ref())
        .map(|text| phrase!(": {text}", text));
    let notice = host.and_then(|host| host.ends_at.as_ref()).map(|at| {
        phrase!(
            "; its host ends at {at}, so it takes no new tasks",
            at = at.0
        )
    });
    Some(finding!(
        HostState,
        "belongs to {agentgroup}{place}{state}{notice}{detail}",
        agentgroup = ObjectName::new("agentgroup", group),
        place,
        state,
        notice,
        detail
    ))
}

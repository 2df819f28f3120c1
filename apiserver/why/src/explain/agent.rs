//! Explains an agent: its tasks by framework, its reservations, and why it accepts no new tasks.

use std::collections::BTreeMap;

use jiff::Timestamp;
use stoa_manifests::kinds::agent::{DISK_PRESSURE, starts_failing};
use stoa_manifests::kinds::{
    Agent, AgentAvailability, AgentPhase, AgentStatus, Maintenance, Reservation, Task,
};
use stoa_manifests::resources::{CPUS, Milli, REVOCABLE_CPUS, Resources};

use super::pool::format_resources;
use crate::finding::{Finding, ObjectName, Phrase, finding, phrase};

/// Maximum number of frameworks that are listed individually.
const FRAMEWORKS_MAX: usize = 10;

/// Explains an agent, given its active tasks and all reservations.
pub(crate) fn describe(
    agent: &Agent,
    tasks: &[Task],
    reservations: &[Reservation],
    now: Timestamp,
) -> Vec<Finding> {
    let name = agent.metadata.name.as_deref().unwrap_or_default();
    let none = AgentStatus::default();
    let status = agent.status.as_ref().unwrap_or(&none);
    let mut findings = unschedulable_reasons(agent, status);
    let windows = agent.spec.maintenance.iter();
    findings.extend(windows.filter_map(|window| maintenance_line(window, now)));
    findings.extend(super::agent_group::describe_host(agent));
    findings.extend(closed_kubelet_port(status));
    findings.extend(tasks_by_framework(tasks));

    let configured = agent.spec.reserved.iter().map(|held| {
        finding!(
            Reserved,
            "reserved for {pool} by the agent's configuration: {resources}",
            pool = ObjectName::pool(&held.pool),
            resources = format_resources(&held.resources)
        )
    });
    findings.extend(configured);

    let here = reservations.iter().filter(|reservation| {
        let agents = reservation.status.as_ref().map(|status| &status.agents);
        agents.is_some_and(|agents| agents.iter().any(|agent| agent == name))
    });
    findings.extend(here.map(format_reservation));

    let used = allocated(tasks);
    let all = status.allocatable.exact().unwrap_or_default();
    let free = in_whole_mebibytes(all.saturating_sub(&used));
    findings.push(finding!(Usage, "not used by any task: {free}", free));
    let idle = status.revocable.exact().unwrap_or_default().get(CPUS);
    let taken = used.get(REVOCABLE_CPUS);
    if !idle.is_zero() || !taken.is_zero() {
        findings.push(finding!(
            Usage,
            "requested and idle: cpus {idle}; revocable tasks have cpus {taken} of that, at idle \
             priority",
            idle,
            taken
        ));
    }
    findings
}

/// Says what to do about an agent that sends no heartbeats.
pub(crate) fn unreachable_advice(name: &str) -> Finding {
    finding!(
        Advice,
        "start the agent on its host, or restore its connection to the servers; if the host is \
         permanently lost, make sure that it is off, and run `stoa delete agent {name}`",
        name
    )
}

/// Describes a maintenance window, unless it has ended.
fn maintenance_line(window: &Maintenance, now: Timestamp) -> Option<Finding> {
    let end = match &window.until {
        Some(until) if until.0 <= now => return None,
        Some(until) => phrase!("until {until}", until = until.0),
        None => phrase!("until the window is removed"),
    };
    Some(match &window.from {
        Some(from) if from.0 > now => finding!(
            Maintenance,
            "will be drained for maintenance from {from} {end}",
            from = from.0,
            end
        ),
        Some(_) | None => finding!(Maintenance, "is in maintenance {end}", end),
    })
}

/// Says why monitoring cannot read the agent's metrics where it expects a kubelet's.
pub(crate) fn closed_kubelet_port(status: &AgentStatus) -> Option<Finding> {
    let problem = super::pod::one_line(status.kubelet_port_problem.as_ref()?);
    Some(finding!(
        Configuration,
        "its port for the kubelet's metrics is closed: {problem}",
        problem
    ))
}

/// Rounds memory and disk down. A host's amounts are odd numbers of bytes, which nobody can read.
fn in_whole_mebibytes(mut resources: Resources) -> Resources {
    for name in ["mem", "disk"] {
        let thousandths = resources.get(name).get();
        let rounded = Milli::new(thousandths - thousandths % (1_000 << 20));
        if let Some(rounded) = rounded.filter(|amount| !amount.is_zero()) {
            resources.set(name, rounded);
        }
    }
    resources
}

/// Returns the reasons why no new tasks are placed on the agent.
fn unschedulable_reasons(agent: &Agent, status: &AgentStatus) -> Vec<Finding> {
    let mut findings = Vec::new();
    if status.phase != AgentPhase::Ready {
        findings.push(finding!(
            AgentUnschedulable,
            "accepts no new tasks: it is {phase}",
            phase = format!("{:?}", status.phase)
        ));
    }
    if status.phase == AgentPhase::Unreachable {
        findings.push(unreachable_advice(
            agent.metadata.name.as_deref().unwrap_or_default(),
        ));
    }
    if AgentAvailability::of(agent) == AgentAvailability::Drained {
        findings.push(finding!(
            AgentUnschedulable,
            "accepts no new tasks: it is drained; `stoa uncordon` returns it to service"
        ));
    } else if agent.spec.drain.is_some() {
        findings.push(finding!(
            AgentUnschedulable,
            "accepts no new tasks: it is being drained; `stoa uncordon` cancels that"
        ));
    } else if agent.spec.unschedulable {
        findings.push(finding!(
            AgentUnschedulable,
            "accepts no new tasks: it is cordoned; `stoa uncordon` reverts that"
        ));
    }

    if starts_failing(&status.conditions).is_some() {
        findings.push(finding!(
            AgentUnschedulable,
            "accepts no new tasks: it cannot start runs, and tries again every few seconds"
        ));
    }
    let mut conditions = status.conditions.iter();
    if conditions.any(|condition| condition.kind == DISK_PRESSURE && condition.status == "True") {
        findings.push(finding!(
            AgentUnschedulable,
            "accepts no new tasks: its disk is nearly full"
        ));
    }

    for condition in status
        .conditions
        .iter()
        .filter(|condition| condition.status == "True")
    {
        let line = match condition.kind.as_str() {
            "MemoryPressure" => finding!(
                AgentUnschedulable,
                "accepts no new tasks without requests: it is short of memory"
            ),
            "PIDPressure" => finding!(
                AgentUnschedulable,
                "accepts no new tasks: it is short of process ids"
            ),
            _ => continue,
        };
        findings.push(line);
    }

    let taints = agent.spec.taints.iter().map(|taint| {
        let value = taint
            .value
            .as_ref()
            .map(|value| format!("={value}"))
            .unwrap_or_default();
        finding!(
            AgentTainted,
            "accepts only tasks that tolerate {key}{value}:{effect}",
            key = taint.key,
            value,
            effect = taint.effect
        )
    });
    findings.extend(taints);
    findings
}

/// Summarizes the agent's tasks by framework.
fn tasks_by_framework(tasks: &[Task]) -> Vec<Finding> {
    let mut frameworks: BTreeMap<String, Vec<&Task>> = BTreeMap::new();
    for task in tasks {
        let namespace = task.metadata.namespace.as_deref().unwrap_or_default();
        let framework = format!("{namespace}/{}", task.spec.framework);
        frameworks.entry(framework).or_default().push(task);
    }

    if frameworks.is_empty() {
        return vec![finding!(Usage, "runs no tasks")];
    }
    let listed = frameworks.iter().take(FRAMEWORKS_MAX);
    let mut findings: Vec<Finding> = listed
        .map(|(framework, tasks)| {
            let count = tasks.len();
            let used = allocated(tasks.iter().copied());
            let noun = if count == 1 { "task" } else { "tasks" };
            finding!(
                Usage,
                "runs {count} {noun} of {framework}: {used}",
                count,
                noun,
                framework = ObjectName::framework(framework),
                used
            )
        })
        .collect();
    if frameworks.len() > FRAMEWORKS_MAX {
        let more = frameworks.len() - FRAMEWORKS_MAX;
        findings.push(finding!(
            Omitted,
            "runs tasks of {more} more frameworks",
            more
        ));
    }
    findings
}

fn format_reservation(reservation: &Reservation) -> Finding {
    let name = reservation.metadata.name.as_deref().unwrap_or_default();
    let spec = &reservation.spec;
    let alone = if spec.exclusive {
        phrase!(", with exclusive use of the agent")
    } else {
        Phrase::default()
    };
    finding!(
        Reserved,
        "reserved for {pool} by reservation {name}: {resources}{alone}",
        pool = ObjectName::pool(&spec.pool),
        name,
        resources = format_resources(&spec.resources),
        alone
    )
}

/// Returns the total resources allocated to the tasks, excluding ports.
fn allocated<'a>(tasks: impl IntoIterator<Item = &'a Task>) -> Resources {
    let given = tasks.into_iter().map(|task| {
        let process = task.status.as_ref().and_then(|s| s.process.as_ref());
        let given = process.map_or(&task.spec.resources, |process| &process.resources);
        let given = given.exact().unwrap_or_default().without_ports();
        if process.is_some_and(|process| process.revocable) {
            given.into_revocable()
        } else {
            given
        }
    });
    // Skip amounts that would overflow the sum.
    given.fold(Resources::default(), |sum, resources| {
        sum.checked_add(&resources).unwrap_or(sum)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn reports_tasks_and_unschedulable_reasons() {
        let agent = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": { "name": "a1" },
            "spec": {
                "unschedulable": true,
                "maintenance": [
                    { "until": "1970-01-01T00:00:00Z" },
                    { "from": "2030-01-01T00:00:00Z", "until": "2030-01-02T00:00:00Z" },
                ],
                "taints": [{ "key": "gpu", "value": "only", "effect": "NoSchedule" }],
                "reserved": [{ "pool": "p", "resources": { "cpus": "1" } }],
            },
            "status": { "phase": "Ready", "allocatable": { "cpus": "8", "mem": "24183017471" } },
        });
        let task = |name: &str| {
            let task = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Task",
                "metadata": { "name": name, "namespace": "default" },
                "spec": { "framework": "f", "resources": { "cpus": "2" } },
            });
            serde_json::from_value::<Task>(task).unwrap()
        };
        let reservation = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Reservation", "metadata": { "name": "r" },
            "spec": { "pool": "q", "resources": { "cpus": "3" }, "exclusive": true },
            "status": { "bound": 1, "agents": ["a1"] },
        });
        let agent = serde_json::from_value(agent).unwrap();
        let reservation = serde_json::from_value(reservation).unwrap();
        assert_eq!(
            describe(
                &agent,
                &[task("x"), task("y")],
                &[reservation],
                Timestamp::UNIX_EPOCH
            ),
            [
                "accepts no new tasks: it is cordoned; `stoa uncordon` reverts that",
                "accepts only tasks that tolerate gpu=only:NoSchedule",
                "will be drained for maintenance from 2030-01-01T00:00:00Z until 2030-01-02T00:00:00Z",
                "runs 2 tasks of framework default/f: cpus 4",
                "reserved for pool p by the agent's configuration: cpus 1",
                "reserved for pool q by reservation r: cpus 3, with exclusive use of the agent",
                "not used by any task: cpus 4, mem 23062Mi",
            ]
        );
    }
}

//! Tasks, frameworks and agents in the format of the legacy endpoints: ids are plain strings and
//! resources are a map.

use serde_json::{Map, Value, json};
use stoa_manifests::kinds::{Agent, Framework};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::{CPUS, DISK, GPUS, MEM, PORTS, REVOCABLE_CPUS, Ranges, Resources};
use stoa_mesos_types::message::{
    ExecutorInfo, MesosLabels, MesosTaskStatus, OperatorTask, without_nulls,
};
use stoa_mesos_types::status::state;
use stoa_mesos_types::{amounts, names};

use crate::operator::message::{self, parse_json};
use crate::operator::snapshot::SnapshotKey;
use crate::operator::task_summary::MesosTaskSummary;
use crate::operator::totals::{UsageTotals, add};

/// The task states that summaries count.
const COUNTED_STATES: [TaskState; 10] = [
    TaskState::Staging,
    TaskState::Starting,
    TaskState::Running,
    TaskState::Killing,
    TaskState::Finished,
    TaskState::Killed,
    TaskState::Failed,
    TaskState::Lost,
    TaskState::Error,
    TaskState::Unreachable,
];

/// Formats resources as `{cpus: 0.5, mem: 64, ports: "[31000-31005]"}`.
pub(crate) fn resources(exact: &Resources) -> Value {
    let usual = [CPUS, GPUS, MEM, DISK].map(|name| (name.to_owned(), json!(0)));
    let mut map = Map::from_iter(usual);
    for (name, amount) in exact.scalars() {
        let key = if name == REVOCABLE_CPUS {
            "cpus_revocable"
        } else {
            name
        };
        map.insert(key.to_owned(), json!(amounts::to_scalar(name, amount)));
    }
    if !exact.ports().is_empty() {
        map.insert(PORTS.to_owned(), format_ranges(exact.ports()).into());
    }
    map.into()
}

fn format_ranges(ports: &Ranges) -> String {
    let ranges = ports.as_slice().iter();
    let ranges: Vec<String> = ranges
        .map(|(first, last)| format!("{first}-{last}"))
        .collect();
    format!("[{}]", ranges.join(", "))
}

/// Formats a task.
pub(crate) fn task(summary: &MesosTaskSummary, role: &str) -> Value {
    let details = OperatorTask::from(parse_json(&summary.details));
    let status = MesosTaskStatus::from(parse_json(&summary.status));
    let status = without_nulls(json!({
        "state": status.state, "timestamp": status.timestamp, "healthy": status.healthy,
        "container_status": Value::from(status.container_status),
        "labels": status.labels.and_then(label_list),
    }));
    let limits = details.limits.into_iter();
    let limits = Map::from_iter(limits.map(|(name, limit)| (name, limit.value.into())));
    without_nulls(json!({
        "id": summary.id, "name": summary.name, "framework_id": summary.framework_id,
        "executor_id": summary.executor.as_deref().unwrap_or_default(), "slave_id": summary.agent,
        "state": state(summary.state), "resources": resources(&summary.resources), "role": role,
        "statuses": [status], "user": details.user, "discovery": details.discovery,
        "container": details.container, "health_check": details.health_check,
        "labels": label_list(details.labels), "limits": (!limits.is_empty()).then_some(limits),
    }))
}

/// Formats an executor.
pub(crate) fn executor(summary: &MesosTaskSummary, role: &str) -> Value {
    let info = ExecutorInfo::from(parse_json(&summary.details));
    let command = info.command.unwrap_or_default();
    let mut output = json!({"argv": command.arguments, "uris": Value::from(command.uris.clone())});
    if let Value::Object(mut given) = command.into() {
        given.retain(|field, _| matches!(field.as_str(), "shell" | "value" | "environment"));
        merge(&mut output, given.into());
    }
    without_nulls(json!({
        "executor_id": summary.id, "name": summary.name, "framework_id": summary.framework_id,
        "slave_id": summary.agent, "command": output, "resources": resources(&summary.resources),
        "role": role, "type": if info.type_.is_empty() { "CUSTOM" } else { &info.type_ },
        "labels": label_list(info.labels),
    }))
}

fn label_list(all: MesosLabels) -> Option<Value> {
    (!all.labels.is_empty()).then(|| all.labels.into())
}

/// Returns the framework fields that all endpoints include.
pub(crate) fn framework(key: &SnapshotKey, framework: &Framework, sum: &UsageTotals<'_>) -> Value {
    let info = message::framework_info(key, framework);
    let types = Vec::from_iter(info.capabilities.iter().map(|one| &one.type_));
    let connected = message::is_connected(framework);
    json!({
        "id": info.id.as_deref(), "name": info.name, "hostname": info.hostname,
        "webui_url": info.webui_url, "capabilities": types,
        "used_resources": resources(&sum.used), "offered_resources": resources(&sum.offered),
        "active": connected, "connected": connected, "recovered": false,
    })
}

/// Returns the additional framework fields of `/state` and `/frameworks`.
pub(crate) fn framework_details(
    key: &SnapshotKey,
    framework: &Framework,
    sum: &UsageTotals<'_>,
) -> Value {
    let info = message::framework_info(key, framework);
    let mut taken = sum.used.clone();
    add(&mut taken, &sum.offered);
    let status = framework.status.as_ref();
    let since = status.and_then(|status| status.connection.as_ref()?.since.as_ref());
    let ended = status.and_then(|status| status.ended_at.as_ref());
    let created = framework.metadata.creation_timestamp.as_ref();
    // A multi-role framework has the field `roles`. Any other framework has `role`.
    let roles = Some(info.roles).filter(|roles| !roles.is_empty());
    without_nulls(json!({
        "user": info.user, "principal": info.principal, "labels": label_list(info.labels),
        "failover_timeout": info.failover_timeout, "checkpoint": info.checkpoint.unwrap_or(false),
        "roles": roles, "role": roles.is_none().then(|| info.role.as_deref().unwrap_or("*")),
        "reregistered_time": since.map(|at| message::unix_seconds(at.0)),
        "registered_time": created.map_or(0.0, |at| message::unix_seconds(at.0)),
        "unregistered_time": ended.map_or(0.0, |at| message::unix_seconds(at.0)),
        "resources": resources(&taken),
    }))
}

/// Returns the fields that all endpoints include for a ready agent.
pub(crate) fn agent(name: &str, agent: &Agent, sum: &UsageTotals<'_>) -> Value {
    let mut output = agent_identity(name, agent);
    let reserved = sum
        .reserved
        .iter()
        .map(|(pool, held)| (names::role(pool), resources(held)));
    let seconds = |at: jiff::Timestamp| at.as_nanosecond() as f64 / 1.0e9;
    let [registered, reregistered] = message::registration_times(agent).map(|at| at.map(seconds));
    let mut total = message::allocatable(agent);
    add(&mut total, &message::revocable(agent));
    let more = json!({
        "pid": message::pid(name, agent), "registered_time": registered,
        "reregistered_time": reregistered, "drain_info": message::drain_info(agent, sum),
        "resources": resources(&total),
        "used_resources": resources(&sum.used), "offered_resources": resources(&sum.offered),
        "reserved_resources": reserved.collect::<Map<_, _>>(),
        "unreserved_resources": resources(&message::unreserved(agent, sum)),
        "active": message::is_active(agent), "deactivated": agent.spec.unschedulable,
        "version": crate::VERSION, "capabilities": message::AGENT_CAPABILITIES,
    });
    merge(&mut output, more);
    output
}

/// Returns the fields that all endpoints include for any agent.
pub(crate) fn agent_identity(name: &str, agent: &Agent) -> Value {
    let (hostname, port) = message::host_and_port(name, agent);
    without_nulls(json!({
        "id": name, "hostname": hostname, "port": port, "attributes": agent.spec.attributes,
        "domain": stoa_mesos_types::offer::domain(&agent.spec.attributes),
    }))
}

/// Returns an agent's reserved, unreserved, used and offered resources as lists of `Resource`.
pub(crate) fn full_resources(agent: &Agent, sum: &UsageTotals<'_>) -> Value {
    let mut by_role = sum.resources_by_role(agent);
    let unreserved = by_role.remove("*").unwrap_or_default();
    json!({
        "reserved_resources_full": by_role, "unreserved_resources_full": unreserved,
        "used_resources_full": message::resources_without_role(&sum.used),
        "offered_resources_full": message::resources_without_role(&sum.offered),
    })
}

/// Returns the number of tasks in each state.
pub(crate) fn state_counts(sum: &UsageTotals<'_>) -> Value {
    let counts = COUNTED_STATES.map(|one| (state(one).to_owned(), json!(sum.in_state(one))));
    Map::from_iter(counts).into()
}

/// Adds the non-null fields of another object.
fn merge(into: &mut Value, more: Value) {
    if let Value::Object(into) = into
        && let Value::Object(more) = more
    {
        into.extend(more.into_iter().filter(|(_, value)| !value.is_null()));
    }
}

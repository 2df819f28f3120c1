//! Tasks, frameworks and agents in the format of the legacy endpoints: ids are plain strings and
//! resources are a map.

use manifests::kinds::{Agent, Framework};
use manifests::lifecycle::TaskState;
use manifests::resources::{CPUS, DISK, GPUS, MEM, PORTS, Ranges, Resources};
use mesos::status::state;
use mesos::{amounts, names};
use serde_json::{Map, Value, json};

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
        map.insert(name.to_owned(), json!(amounts::to_scalar(name, amount)));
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
    let mut details = parse_json(&summary.details);
    let status = parse_json(&summary.status);
    let mut task = json!({
        "id": summary.id, "name": summary.name, "framework_id": summary.framework_id,
        "executor_id": summary.executor.as_deref().unwrap_or_default(), "slave_id": summary.agent,
        "state": state(summary.state), "resources": resources(&summary.resources), "role": role,
        "statuses": [pick_fields(&status, &["state", "timestamp", "container_status", "healthy"])],
    });
    for field in ["user", "discovery", "container", "health_check"] {
        if let Some(value) = details.get_mut(field) {
            task[field] = value.take();
        }
    }
    if let Some(labels) = details.pointer_mut("/labels/labels") {
        task["labels"] = labels.take();
    }
    if let Some(labels) = status.pointer("/labels/labels") {
        task["statuses"][0]["labels"] = labels.clone();
    }
    if let Some(limits) = details["limits"].as_object() {
        let limits = limits
            .iter()
            .map(|(name, amount)| (name.clone(), amount["value"].clone()));
        task["limits"] = limits.collect::<Map<_, _>>().into();
    }
    task
}

/// Formats an executor.
pub(crate) fn executor(summary: &MesosTaskSummary, role: &str) -> Value {
    let info = parse_json(&summary.details);
    let command = &info["command"];
    let list = |field: &str| command.get(field).cloned().unwrap_or_else(|| json!([]));
    let mut output = pick_fields(command, &["shell", "value", "environment"]);
    output["argv"] = list("arguments");
    output["uris"] = list("uris");
    let mut executor = json!({
        "executor_id": summary.id, "name": summary.name, "framework_id": summary.framework_id,
        "slave_id": summary.agent, "command": output, "resources": resources(&summary.resources),
        "role": role, "type": info["type"].as_str().unwrap_or("CUSTOM"),
    });
    if let Some(labels) = info.pointer("/labels/labels") {
        executor["labels"] = labels.clone();
    }
    executor
}

/// Copies the given fields of an object.
fn pick_fields(from: &Value, fields: &[&str]) -> Value {
    let there = fields.iter().filter_map(|field| {
        let value = from.get(field)?;
        Some(((*field).to_owned(), value.clone()))
    });
    there.collect::<Map<_, _>>().into()
}

/// Returns the framework fields that all endpoints include.
pub(crate) fn framework(key: &SnapshotKey, framework: &Framework, sum: &UsageTotals<'_>) -> Value {
    let info = message::framework_info(key, framework);
    let types = info["capabilities"].as_array().into_iter().flatten();
    let types: Vec<&Value> = types.map(|capability| &capability["type"]).collect();
    let connected = message::is_connected(framework);
    let text = |field: &str| info[field].as_str().unwrap_or_default();
    json!({
        "id": message::id(&info["id"]), "name": text("name"), "hostname": text("hostname"),
        "webui_url": text("webui_url"), "capabilities": types,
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
    let connection = status.and_then(|status| status.connection.as_ref());
    let ended = status.and_then(|status| status.ended_at.as_ref());
    let created = framework.metadata.creation_timestamp.as_ref();
    let mut details = json!({
        "user": info["user"].as_str().unwrap_or_default(),
        "failover_timeout": info["failover_timeout"].as_f64().unwrap_or_default(),
        "checkpoint": info["checkpoint"].as_bool().unwrap_or_default(),
        "registered_time": created.map_or(0.0, |at| message::unix_seconds(at.0)),
        "unregistered_time": ended.map_or(0.0, |at| message::unix_seconds(at.0)),
        "resources": resources(&taken),
    });
    if let Some(since) = connection.and_then(|connection| connection.since.as_ref()) {
        details["reregistered_time"] = message::unix_seconds(since.0).into();
    }
    if let Some(principal) = info.get("principal") {
        details["principal"] = principal.clone();
    }
    if let Some(labels) = info.pointer("/labels/labels") {
        details["labels"] = labels.clone();
    }
    // A multi-role framework has the field `roles`. Any other framework has `role`.
    match info.get("roles") {
        Some(roles) => details["roles"] = roles.clone(),
        None => details["role"] = info["role"].as_str().unwrap_or("*").into(),
    }
    details
}

/// Returns the fields that all endpoints include for a ready agent.
pub(crate) fn agent(name: &str, agent: &Agent, sum: &UsageTotals<'_>) -> Value {
    let full = message::agent(name, agent, sum);
    let mut output = agent_identity(name, agent);
    let reserved = sum
        .reserved
        .iter()
        .map(|(pool, held)| (names::role(pool), resources(held)));
    let seconds = |field: &str| full[field]["nanoseconds"].as_f64().map(|n| n / 1.0e9);
    let more = json!({
        "pid": message::pid(name, agent), "registered_time": seconds("registered_time"),
        "reregistered_time": seconds("reregistered_time"),
        "resources": resources(&message::allocatable(agent)),
        "used_resources": resources(&sum.used), "offered_resources": resources(&sum.offered),
        "reserved_resources": reserved.collect::<Map<_, _>>(),
        "unreserved_resources": resources(&message::unreserved(agent, sum)),
        "active": full["active"], "deactivated": full["deactivated"], "version": crate::VERSION,
        "capabilities": message::AGENT_CAPABILITIES,
    });
    merge(&mut output, more);
    if let Some(drain) = full.get("drain_info") {
        output["drain_info"] = drain.clone();
    }
    output
}

/// Returns the fields that all endpoints include for any agent.
pub(crate) fn agent_identity(name: &str, agent: &Agent) -> Value {
    let (hostname, port) = message::host_and_port(name, agent);
    let mut output = json!({
        "id": name, "hostname": hostname, "port": port, "attributes": agent.spec.attributes,
    });
    if let Some(domain) = message::domain(agent) {
        output["domain"] = domain;
    }
    output
}

/// Returns an agent's reserved, unreserved, used and offered resources as lists of `Resource`.
pub(crate) fn full_resources(agent: &Agent, sum: &UsageTotals<'_>) -> Value {
    let mut by_role: std::collections::BTreeMap<String, Vec<Value>> = Default::default();
    for resource in sum.all_resources(agent) {
        let list = by_role.entry(resource.stack.role().to_owned()).or_default();
        list.extend(resource.to_mesos(mesos::resource::ResourceFormat::Both));
    }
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
    if let (Value::Object(into), Value::Object(more)) = (into, more) {
        into.extend(more.into_iter().filter(|(_, value)| !value.is_null()));
    }
}

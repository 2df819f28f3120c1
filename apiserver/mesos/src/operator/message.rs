//! Builds v1 operator API messages from the snapshot.

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_manifests::codec;
use stoa_manifests::kinds::{Agent, AgentPhase, Framework, ResourcePool};
use stoa_manifests::resources::{CPUS, REVOCABLE_CPUS, ResourceList, Resources};
use stoa_mesos_types::message::{FrameworkInfo, MesosId, OperatorTask, without_nulls};
use stoa_mesos_types::resource::ResourceFormat;
use stoa_mesos_types::status::{FrameworkCapabilities, state};
use stoa_mesos_types::{amounts, names, offer};

use super::snapshot::{SnapshotKey, mesos_framework_id};
use super::task_summary::{MesosTaskSummary, charged};
use super::totals::UsageTotals;

/// The annotation that holds the `DrainConfig` of an agent drained by DRAIN_AGENT.
pub(crate) const DRAIN_ANNOTATION: &str = "mesos.stoa.dev/drain";

/// The Mesos capabilities of Stoa's agents.
pub(crate) const AGENT_CAPABILITIES: [&str; 5] = [
    "MULTI_ROLE",
    "HIERARCHICAL_ROLE",
    "RESERVATION_REFINEMENT",
    "AGENT_DRAINING",
    "TASK_RESOURCE_LIMITS",
];

/// Parses JSON that this crate serialized.
pub(crate) fn parse_json(text: &str) -> Value {
    codec::from_str(text).unwrap_or_default()
}

/// Returns the string value of a Mesos id.
pub(crate) fn id(value: &Value) -> &str {
    value["value"].as_str().unwrap_or_default()
}

/// Converts a time to Unix seconds, the format of the legacy endpoints.
pub(crate) fn unix_seconds(at: Timestamp) -> f64 {
    at.as_duration().as_secs_f64()
}

/// Builds a Mesos `Task` message.
pub(crate) fn task(summary: &MesosTaskSummary, role: &str) -> Value {
    Value::from(OperatorTask {
        name: Some(summary.name.clone()),
        task_id: MesosId(summary.id.clone()),
        framework_id: MesosId(summary.framework_id.clone()),
        agent_id: MesosId(summary.agent.clone()),
        executor_id: summary.executor.clone().map(MesosId),
        state: state(summary.state).to_owned(),
        resources: allocated(&summary.resources, role).into(),
        statuses: vec![parse_json(&summary.status)],
        ..parse_json(&summary.details).into()
    })
}

/// Returns an executor's `ExecutorInfo` and agent id.
pub(crate) fn executor(summary: &MesosTaskSummary) -> Value {
    json!({"executor_info": parse_json(&summary.details), "agent_id": {"value": summary.agent}})
}

/// Converts resources to Mesos `Resource` messages that are marked as allocated to `role`.
fn allocated(resources: &Resources, role: &str) -> Vec<Value> {
    let mut list = resources_without_role(resources);
    for resource in &mut list {
        resource["allocation_info"] = json!({"role": role});
    }
    list
}

/// Converts resources to Mesos `Resource` messages that belong to no role.
pub(crate) fn resources_without_role(resources: &Resources) -> Vec<Value> {
    let mut list = amounts::to_mesos(&resources.to_list());
    for resource in &mut list {
        if resource["name"] == REVOCABLE_CPUS {
            resource["name"] = CPUS.into();
            resource["revocable"] = json!({});
        }
    }
    list
}

/// Returns true if the framework has ended permanently.
pub(crate) fn has_ended(framework: &Framework) -> bool {
    let status = framework.status.as_ref();
    status.is_some_and(|status| status.ended_at.is_some())
}

/// Returns true if the framework's scheduler is connected. Non-Mesos frameworks always count as
/// connected.
pub(crate) fn is_connected(framework: &Framework) -> bool {
    if has_ended(framework) {
        return false;
    }
    let status = framework.status.as_ref();
    let connection = status.and_then(|status| status.connection.as_ref());
    framework.spec.mesos.is_none() || connection.is_some_and(|connection| connection.connected)
}

/// Returns the `FrameworkInfo` that the framework sent, or a synthesized one for a non-Mesos
/// framework.
pub(crate) fn framework_info(key: &SnapshotKey, framework: &Framework) -> FrameworkInfo {
    let spec = &framework.spec;
    let info = spec.mesos.clone().unwrap_or_else(|| {
        let pools = std::iter::once(&spec.pool).chain(&spec.pools);
        let roles: Vec<String> = pools.map(|pool| names::role(pool)).collect();
        json!({
            "user": "", "name": key.1, "roles": roles, "checkpoint": true,
            "capabilities": [{"type": "MULTI_ROLE"}, {"type": "PARTITION_AWARE"}],
        })
    });
    let id = Some(MesosId(mesos_framework_id(key, framework)));
    FrameworkInfo { id, ..info.into() }
}

/// Builds a Mesos `GetFrameworks.Framework` message.
pub(crate) fn framework(key: &SnapshotKey, framework: &Framework, sum: &UsageTotals<'_>) -> Value {
    let connected = is_connected(framework);
    let created = framework.metadata.creation_timestamp.as_ref();
    let status = framework.status.as_ref();
    let connected_since = if connected {
        status.and_then(|status| status.connection.as_ref()?.since.as_ref())
    } else {
        None
    };
    let ended = status.and_then(|status| status.ended_at.as_ref());
    let mut output = without_nulls(json!({
        "framework_info": Value::from(framework_info(key, framework)),
        "active": connected, "connected": connected, "recovered": false,
        "registered_time": created.map(|at| time_info(at.0)),
        "reregistered_time": connected_since.map(|at| time_info(at.0)),
        "unregistered_time": ended.map(|at| time_info(at.0)),
        "allocated_resources": (!sum.used.is_zero()).then(|| resources_without_role(&sum.used)),
    }));
    if !sum.offers.is_empty() {
        let capabilities = FrameworkCapabilities {
            multi_role: true,
            ..FrameworkCapabilities::default()
        };
        let offers = sum.offers.iter().map(|(name, one)| {
            let role = names::role(&one.spec.pool);
            let mut offer = offer::to_mesos(name, &one.spec, &role, "", capabilities);
            offer["framework_id"] = json!({"value": mesos_framework_id(key, framework)});
            offer
        });
        output["offers"] = offers.collect();
        output["offered_resources"] = resources_without_role(&sum.offered).into();
    }
    output
}

/// Builds a Mesos `TimeInfo` message.
fn time_info(at: Timestamp) -> Value {
    json!({"nanoseconds": i64::try_from(at.as_nanosecond()).unwrap_or_default()})
}

/// Returns the agent's phase.
pub(crate) fn phase(agent: &Agent) -> AgentPhase {
    agent
        .status
        .as_ref()
        .map(|status| status.phase)
        .unwrap_or_default()
}

/// Returns the agent's allocatable resources.
pub(crate) fn allocatable(agent: &Agent) -> Resources {
    let status = agent.status.as_ref();
    let list = status.map(|status| &status.allocatable);
    list.map(ResourceList::exact)
        .and_then(Result::ok)
        .unwrap_or_default()
}

/// Returns the CPUs that the agent offers as revocable ones, in addition to its allocatable ones.
pub(crate) fn revocable(agent: &Agent) -> Resources {
    let status = agent.status.as_ref();
    let idle = status.map(|status| charged(&status.revocable, true));
    idle.unwrap_or_default()
}

/// Returns an agent's host and port, as they appear in offers.
pub(crate) fn host_and_port<'a>(name: &'a str, agent: &'a Agent) -> (&'a str, u16) {
    let address = agent
        .status
        .as_ref()
        .and_then(|status| status.address.as_deref());
    offer::split_address(address.unwrap_or_default(), name)
}

/// Builds a Mesos `AgentInfo` message.
pub(crate) fn agent_info(name: &str, agent: &Agent) -> Value {
    let (hostname, port) = host_and_port(name, agent);
    let attributes = agent.spec.attributes.iter();
    let attributes = attributes
        .map(|(name, value)| json!({"name": name, "type": "TEXT", "text": {"value": value}}));
    without_nulls(json!({
        "id": {"value": name}, "hostname": hostname, "port": port,
        "resources": resources_without_role(&allocatable(agent)), "attributes": attributes.collect::<Vec<_>>(),
        "domain": offer::domain(&agent.spec.attributes),
    }))
}

/// Returns when the agent registered, and when it last reregistered.
pub(crate) fn registration_times(agent: &Agent) -> [Option<Timestamp>; 2] {
    let created = agent.metadata.creation_timestamp.as_ref();
    let since = agent.status.as_ref().and_then(|it| it.since.as_ref());
    [created.map(|at| at.0), since.map(|at| at.0)]
}

/// Returns true if the agent's resources are offered.
pub(crate) fn is_active(agent: &Agent) -> bool {
    phase(agent) == AgentPhase::Ready && !agent.spec.unschedulable
}

/// Returns the agent's total resources: first the unreserved resources, then reservations and
/// volumes, and last the revocable CPUs.
pub(crate) fn total_resources(agent: &Agent, sum: &UsageTotals<'_>) -> Vec<Value> {
    let mut all = sum.all_resources(agent);
    all.sort_by_key(|resource| !resource.stack.is_empty());
    all.iter()
        .flat_map(|one| one.to_mesos(ResourceFormat::Both))
        .chain(resources_without_role(&revocable(agent)))
        .collect()
}

/// Returns the agent's unreserved resources.
pub(crate) fn unreserved(agent: &Agent, sum: &UsageTotals<'_>) -> Resources {
    let held = sum.reserved.values();
    held.fold(allocatable(agent), |left, held| left.saturating_sub(held))
}

/// Builds a Mesos `GetAgents.Agent` message.
pub(crate) fn agent(name: &str, agent: &Agent, sum: &UsageTotals<'_>) -> Value {
    let capabilities = AGENT_CAPABILITIES.map(|capability| json!({"type": capability}));
    let [registered, reregistered] = registration_times(agent).map(|at| at.map(time_info));
    without_nulls(json!({
        "agent_info": agent_info(name, agent),
        "active": is_active(agent), "deactivated": agent.spec.unschedulable,
        "version": crate::VERSION, "pid": pid(name, agent),
        "total_resources": total_resources(agent, sum), "allocated_resources": resources_without_role(&sum.used),
        "offered_resources": resources_without_role(&sum.offered), "capabilities": capabilities,
        "registered_time": registered, "reregistered_time": reregistered,
        "drain_info": drain_info(agent, sum),
    }))
}

/// Returns an agent's address as a libprocess PID.
pub(crate) fn pid(name: &str, agent: &Agent) -> String {
    let (host, port) = host_and_port(name, agent);
    if host.contains(':') {
        format!("slave(1)@[{host}]:{port}")
    } else {
        format!("slave(1)@{host}:{port}")
    }
}

/// Returns the agent's `DrainInfo`. The state is `DRAINED` once the agent runs no tasks. Returns
/// `None` if the agent is not cordoned, because `stoa uncordon` also ends a drain.
pub(crate) fn drain_info(agent: &Agent, sum: &UsageTotals<'_>) -> Option<Value> {
    if !agent.spec.unschedulable {
        return None;
    }
    let config = agent.metadata.annotations.as_ref()?.get(DRAIN_ANNOTATION)?;
    let state = if sum.is_busy() { "DRAINING" } else { "DRAINED" };
    // Users can edit the annotation, so it may be malformed.
    let config = parse_json(config).as_object().cloned().unwrap_or_default();
    Some(json!({"state": state, "config": config}))
}

/// Builds a Mesos `Role` message.
pub(crate) fn role(name: &str, pool: Option<&ResourcePool>, sum: &UsageTotals<'_>) -> Value {
    let mut taken = sum.used.clone();
    super::totals::add(&mut taken, &sum.offered);
    let frameworks = sum.framework_ids.iter().map(|id| json!({"value": id}));
    json!({
        "name": name, "weight": pool.map_or(1.0, |pool| pool.spec.weight),
        "frameworks": frameworks.collect::<Vec<_>>(), "resources": resources_without_role(&taken),
    })
}

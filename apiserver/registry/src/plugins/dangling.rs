//! Warnings about references that lead nowhere: a topology key or a limited resource that no agent
//! has, and a reservation's pool that does not exist. They are not errors, because these may appear
//! later. A reservation's start in the past gets a warning too.
//!
//! Agents and pools are read without guarding the write.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;
use stoa_manifests::kinds::{Agent, GROUP, ReservationSpec, ResourcePoolSpec};
use stoa_manifests::resources::{PIDS, canonical};
use stoa_manifests::validate::attribute_topology_keys;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, partial};

use crate::admission::quota::{QuotaFields, QuotaMeasure};
use crate::draft::DraftObject;
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Maximum number of agents that one request reads, which takes a few milliseconds. A larger
/// cluster gives no warning about topology keys or resources; `stoa why` still reports them.
const AGENTS_MAX: usize = 1_000;

/// A start up to this many seconds ago was meant to be the present.
const PAST_START_S: i64 = 60;

#[derive(Deserialize)]
struct AgentAttributesJson {
    spec: AgentAttributesSpecJson,
}

#[derive(Deserialize)]
struct AgentAttributesSpecJson {
    #[serde(default)]
    attributes: BTreeMap<String, IgnoredAny>,
}

/// Warns about values in a new or changed spec that are valid but probably unintended.
pub(crate) fn warn(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let resource = &request.write.resource;
    let object = &request.object;
    if resource.group != GROUP || !request.changes_spec() {
        return Ok(());
    }
    request
        .warnings
        .extend(stoa_manifests::validate::warnings(&resource.kind, object));
    if !request.context.user.is_system() {
        let dangling = warnings(request.staged, request.context, &resource.kind, object);
        request.warnings.extend(dangling);
    }
    Ok(())
}

/// Warns about a new Reservation whose start has passed, as with a wrong year or time zone.
pub(crate) fn warn_of_past_start(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if let Ok(spec) = request.object.spec::<ReservationSpec>()
        && let Some(start) = &spec.starts_at
        && request.context.now.as_second() - start.0.as_second() > PAST_START_S
    {
        request.warnings.push(format!(
            "spec.startsAt: {} is in the past, so the reservation starts at once; check the date and \
             the time zone",
            start.0
        ));
    }
    Ok(())
}

/// Warns about the entries of a ResourceQuota whose resource no agent has.
pub(crate) fn warn_of_quota(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.changes_spec() {
        return Ok(());
    }
    let QuotaFields { spec, .. } = partial::read(&request.object);
    let entries = spec.hard.keys().filter_map(|entry| {
        let resource = QuotaMeasure::parse(entry)?.resource()?.to_owned();
        Some((format!("spec.hard[{entry}]"), resource))
    });
    let unknown = unknown_resources(request.staged, entries.collect());
    request.warnings.extend(unknown);
    Ok(())
}

/// Returns the path and the resource of each guarantee and limit of a pool.
fn pool_resources(pool: &DraftObject) -> Vec<(String, String)> {
    let Ok(ResourcePoolSpec {
        quota: Some(quota), ..
    }) = pool.spec()
    else {
        return Vec::new();
    };
    let lists = [("guarantees", &quota.guarantees), ("limits", &quota.limits)];
    let entries = lists.into_iter().flat_map(|(field, list)| {
        let path = move |name: &str| format!("spec.quota.{field}.{name}");
        list.iter()
            .map(move |(name, _)| (path(name), canonical(name).to_owned()))
    });
    entries.collect()
}

/// Takes paths with their resources, and returns a warning for each resource that no agent has.
/// There is none until the first agent has reported its resources.
fn unknown_resources(staged: &StagedTxn, mut entries: Vec<(String, String)>) -> Vec<String> {
    entries.retain(|(_, resource)| resource != PIDS);
    let prefix = keys::resource_prefix(GROUP, "agents");
    let mut has_reports = false;
    for (n, key) in staged.stored_keys(&prefix).enumerate() {
        if entries.is_empty() || n == AGENTS_MAX {
            return Vec::new();
        }
        let status = staged.peek::<Agent>(&key).and_then(|agent| agent.status);
        let status = status.unwrap_or_default();
        for list in [&status.capacity, &status.allocatable] {
            has_reports |= !list.is_empty();
            entries.retain(|(_, resource)| !list.names(resource));
        }
    }
    if !has_reports {
        return Vec::new();
    }
    entries
        .into_iter()
        .map(|(path, name)| format!("{path}: no agent has the resource {name:?}; check its name"))
        .collect()
}

/// Returns the warnings for a `stoa.dev` object, each prefixed with its field path.
fn warnings(
    staged: &StagedTxn,
    context: &WriteContext<'_>,
    kind: &str,
    object: &DraftObject,
) -> Vec<String> {
    if kind == "Reservation" {
        return missing_pool(staged, object).into_iter().collect();
    }
    if kind == "ResourcePool" {
        return unknown_resources(staged, pool_resources(object));
    }
    let mut seen = BTreeSet::new();
    let topology_keys = attribute_topology_keys(kind, object).into_iter();
    topology_keys
        .filter(|(_, key)| seen.insert(*key) && no_agent_has(staged, context, key))
        .map(|(path, key)| format!("{path}: no agent has the attribute {key:?}"))
        .collect()
}

/// A reservation also serves the descendants of its pool, so one of those is enough.
fn missing_pool(staged: &StagedTxn, reservation: &DraftObject) -> Option<String> {
    let pool = &reservation.spec::<ReservationSpec>().ok()?.pool;
    let stored = staged.keys(&keys::resource_prefix(GROUP, "resourcepools"));
    let mut suffixes = stored
        .iter()
        .filter_map(|key| keys::parse(key)?.name.strip_prefix(pool));
    let exists = suffixes.any(|rest| rest.is_empty() || rest.starts_with('.'));
    (!exists).then(|| {
        format!("spec.pool: pool {pool} does not exist, so no task can use the reserved resources")
    })
}

fn no_agent_has(staged: &StagedTxn, context: &WriteContext<'_>, attribute: &str) -> bool {
    let prefix = keys::resource_prefix(GROUP, "agents");
    let agents = || staged.stored_keys(&prefix);
    let names = |count: usize| -> BTreeSet<String> {
        let agents = agents().take(count);
        let agents = agents.filter_map(|key| staged.peek::<AgentAttributesJson>(&key));
        agents
            .flat_map(|agent| agent.spec.attributes.into_keys())
            .collect()
    };
    // Usually every agent has the attribute, so reading one is enough.
    if names(1).contains(attribute) {
        return false;
    }
    let all = || {
        agents()
            .nth(AGENTS_MAX)
            .is_none()
            .then(|| names(AGENTS_MAX))
    };
    let all = context.agent_attributes.get_or_init(all).as_ref();
    all.is_some_and(|all| !all.contains(attribute))
}

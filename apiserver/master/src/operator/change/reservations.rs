//! Dynamic reservations through the operator API. There is one Reservation object for each
//! combination of agent and role.

use std::collections::BTreeMap;

use manifests::bundle::{TransactionGuard, TransactionOperation, TransactionVerb};
use manifests::kinds::{API_VERSION, Reservation};
use manifests::resources::Resources;
use mesos::{amounts, names};
use serde_json::{Value, json};

use super::operation;
use super::pools::replacement_patch;
use crate::operator::error::OperatorError;
use crate::operator::message::{allocatable, unreserved};
use crate::operator::snapshot::OperatorSnapshot;
use crate::operator::totals::{SnapshotTotals, UsageTotals, add};

/// The attribute by which a Reservation selects its agent.
const AGENT_ATTRIBUTE: &str = "agent";

/// Returns the name of the Reservation for a pool on an agent. The name ends with the length of the
/// agent's name, so that two different agent-pool pairs never produce the same name.
pub(crate) fn reservation_name(agent: &str, pool: &str) -> String {
    format!("mesos-{agent}-{pool}-{}", agent.len())
}

/// `RESERVE_RESOURCES`.
pub(crate) fn reserve(
    snapshot: &OperatorSnapshot,
    namespace: &str,
    agent: &str,
    resources: &Value,
) -> Result<Vec<TransactionOperation>, OperatorError> {
    let requested = parse_resources("RESERVE", resources)?;
    let known = snapshot.agent(agent);
    let known =
        known.ok_or_else(|| OperatorError::bad_request("No agent found with specified ID"))?;
    let totals = SnapshotTotals::from_snapshot(snapshot);
    let nothing = UsageTotals::default();
    let sum = totals.agents.get(agent).unwrap_or(&nothing);
    let held = allocatable(known).saturating_sub(&unreserved(known, sum));
    // Assume that running tasks use reserved resources first.
    let free = unreserved(known, sum).saturating_sub(&sum.used.saturating_sub(&held));
    let mut total = Resources::default();
    requested
        .values()
        .for_each(|amount| add(&mut total, amount));
    if !free.contains(&total) {
        return Err(OperatorError::conflict(format!(
            "Agent '{agent}' has only {free} unreserved and unused, but {total} was requested"
        )));
    }
    let writes = requested.iter().map(|(pool, more)| {
        let name = reservation_name(agent, pool);
        let Some(present) = find_reservation(snapshot, namespace, &name) else {
            let body = json!({
                "apiVersion": API_VERSION, "kind": "Reservation", "metadata": {"name": name},
                "spec": {
                    "pool": pool, "count": 1, "agentSelector": {"matchAttributes": {AGENT_ATTRIBUTE: agent}},
                    "resources": more.to_list(),
                },
            });
            return operation(
                TransactionVerb::Create,
                "reservations",
                (namespace, &name),
                body,
            );
        };
        let mut sum = present.spec.resources.exact().unwrap_or_default();
        add(&mut sum, more);
        patch(namespace, &name, present, &sum)
    });
    Ok(writes.collect())
}

/// `UNRESERVE_RESOURCES`.
pub(crate) fn unreserve(
    snapshot: &OperatorSnapshot,
    namespace: &str,
    agent: &str,
    resources: &Value,
) -> Result<Vec<TransactionOperation>, OperatorError> {
    let requested = parse_resources("UNRESERVE", resources)?;
    if snapshot.agent(agent).is_none() {
        return Err(OperatorError::bad_request(
            "No agent found with specified ID",
        ));
    }
    let writes = requested.iter().map(|(pool, less)| {
        let name = reservation_name(agent, pool);
        let held = find_reservation(snapshot, namespace, &name);
        let before = held.and_then(|held| held.spec.resources.exact().ok());
        let left = before.unwrap_or_default().checked_sub(less);
        let (Some(held), Ok(left)) = (held, left) else {
            return Err(OperatorError::conflict(format!(
                "Agent '{agent}' has less than {less} reserved for role '{}' by this API; `stoa get \
                 reservations` shows all reservations",
                names::role(pool)
            )));
        };
        Ok(if left.is_zero() {
            operation(TransactionVerb::Delete, "reservations", (namespace, &name), Value::Null)
        } else {
            patch(namespace, &name, held, &left)
        })
    });
    writes.collect()
}

/// Returns guards that fail if a reservation has changed since it was read.
pub(crate) fn version_guards(
    snapshot: &OperatorSnapshot,
    operations: &[TransactionOperation],
) -> Vec<TransactionGuard> {
    let guards = operations.iter().filter_map(|operation| {
        let target = &operation.target;
        let present = find_reservation(snapshot, target.namespace.as_deref()?, &target.name)?;
        let version = present.metadata.resource_version.clone();
        Some(TransactionGuard::Exists(target.clone(), version))
    });
    guards.collect()
}

fn find_reservation<'a>(
    snapshot: &'a OperatorSnapshot,
    namespace: &str,
    name: &str,
) -> Option<&'a Reservation> {
    let key = (namespace.to_owned(), name.to_owned());
    snapshot
        .reservations
        .get(&key)
        .map(|reservation| &**reservation)
}

fn patch(
    namespace: &str,
    name: &str,
    before: &Reservation,
    after: &Resources,
) -> TransactionOperation {
    let resources = replacement_patch(&before.spec.resources, &after.to_list());
    let body = json!({"spec": {"resources": resources}});
    operation(
        TransactionVerb::Patch,
        "reservations",
        (namespace, name),
        body,
    )
}

/// Parses the requested resources, grouped by pool.
fn parse_resources(
    verb: &str,
    resources: &Value,
) -> Result<BTreeMap<String, Resources>, OperatorError> {
    let invalid =
        |reason: String| OperatorError::bad_request(format!("Invalid {verb} operation: {reason}"));
    let mut requested: BTreeMap<String, Resources> = BTreeMap::new();
    for resource in resources.as_array().into_iter().flatten() {
        if resource.get("disk").is_some() {
            return Err(invalid("Stoa has no persistent volumes yet".to_owned()));
        }
        // The top of the reservation stack is the current role.
        let stack = resource["reservations"].as_array();
        let last = stack.and_then(|stack| stack.last()).map(|top| &top["role"]);
        let role = last.unwrap_or(&resource["role"]).as_str().unwrap_or("*");
        if role == "*" {
            let name = resource["name"].as_str().unwrap_or_default();
            return Err(invalid(format!(
                "resource '{name}' is not reserved for a role"
            )));
        }
        let pool = names::pool(role).map_err(&invalid)?;
        let amount = amounts::from_mesos(&json!([resource])).map_err(&invalid)?;
        let exact = amount.exact().unwrap_or_default();
        add(requested.entry(pool).or_default(), &exact);
    }
    if requested.is_empty() {
        return Err(invalid("no resources are specified".to_owned()));
    }
    Ok(requested)
}

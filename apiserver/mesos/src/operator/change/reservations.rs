//! Reservations and persistent volumes through the operator API.

use serde_json::Value;
use stoa_manifests::bundle::Transaction;
use stoa_mesos_types::agent_resources::{OperationAuthor, OperationError};

use crate::operator::error::OperatorError;
use crate::operator::snapshot::OperatorSnapshot;
use crate::operator::totals::{SnapshotTotals, UsageTotals};
use crate::scheduler::submission;

/// Returns the offer operation that a call performs, and the kind that it writes.
pub(crate) fn operation(call: &str) -> Option<(&'static str, &'static str)> {
    Some(match call {
        "RESERVE_RESOURCES" => ("RESERVE", "reservations"),
        "UNRESERVE_RESOURCES" => ("UNRESERVE", "reservations"),
        "CREATE_VOLUMES" => ("CREATE", "volumes"),
        "DESTROY_VOLUMES" => ("DESTROY", "volumes"),
        "GROW_VOLUME" => ("GROW_VOLUME", "volumes"),
        "SHRINK_VOLUME" => ("SHRINK_VOLUME", "volumes"),
        _ => return None,
    })
}

/// Plans an operation on the resources that no task uses. Offers do not stand in its way: the
/// allocator rescinds them.
pub(crate) fn plan(
    snapshot: &OperatorSnapshot,
    (namespace, principal): (&str, Option<&str>),
    kind: &str,
    body: &Value,
) -> Result<Transaction, OperatorError> {
    let operation = serde_json::json!({kind.to_ascii_lowercase(): body});
    if let Some(reason) = stoa_mesos_types::fields::rejection("Offer.Operation", &operation) {
        return Err(OperatorError::bad_request(reason));
    }
    let name = body["agent_id"]["value"].as_str().unwrap_or_default();
    let agent = snapshot.agent(name);
    let agent =
        agent.ok_or_else(|| OperatorError::bad_request("No agent found with specified ID"))?;
    let totals = SnapshotTotals::from_snapshot(snapshot);
    let nothing = UsageTotals::default();
    let sum = totals.agents.get(name).unwrap_or(&nothing);
    let mut resources = sum.free_resources(namespace, agent);
    let author = OperationAuthor {
        principal,
        pool: None,
        may_share: true,
        may_refine: true,
    };
    resources.apply(kind, body, author).map_err(|error| {
        let message = format!("Invalid {kind} operation on agent '{name}': {error}");
        match error {
            OperationError::Invalid(_) => OperatorError::bad_request(message),
            OperationError::Unavailable(_) => OperatorError::conflict(message),
        }
    })?;
    let stored = |name: &str| {
        let found = snapshot
            .reservations
            .get(&(namespace.to_owned(), name.to_owned()));
        found.map(|reservation| &**reservation)
    };
    Ok(submission::transaction(
        namespace,
        &resources.changes.writes(name, stored),
    ))
}

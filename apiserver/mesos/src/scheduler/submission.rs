//! `AcceptSubmission`: the transaction of an ACCEPT, and what its rejection means.

use std::collections::BTreeMap;

use kube::core::response::StatusCause;
use serde_json::json;
use stoa_client::FailureStatus;
use stoa_manifests::accept::RefusalCause;
use stoa_manifests::bundle::{
    Transaction, TransactionGuard, TransactionOperation, TransactionTarget, TransactionVerb,
};
use stoa_manifests::kinds::{API_VERSION, Acceptance, Conversion};
use stoa_mesos_types::agent_resources::PlannedWrite;

/// Returns the guards and operations of writes to Reservations and Volumes.
pub(crate) fn transaction(namespace: &str, writes: &[PlannedWrite]) -> Transaction {
    let mut transaction = Transaction::new(Vec::new(), Vec::new());
    for write in writes {
        let plural = format!("{}s", write.kind.to_ascii_lowercase());
        let target = target(namespace, &plural, &write.name);
        if write.version.is_some() {
            transaction.guards.push(TransactionGuard::Exists(
                target.clone(),
                write.version.clone(),
            ));
        }
        transaction.operations.push(TransactionOperation {
            target,
            subresource: None,
            verb: write.verb,
            body: write.body.clone(),
        });
    }
    transaction
}

fn target(namespace: &str, plural: &str, name: &str) -> TransactionTarget {
    TransactionTarget {
        api_version: API_VERSION.to_owned(),
        resource: plural.to_owned(),
        namespace: Some(namespace.to_owned()),
        name: name.to_owned(),
    }
}

/// What to do after the server has rejected an ACCEPT.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AcceptFailure {
    /// A Reservation has changed since it was read.
    Outdated,
    /// A Task has this name. If it has ended, it can be replaced.
    NameTaken(String),
    /// These objects cannot be written, for these reasons. The others may be.
    Refused(BTreeMap<String, String>),
    /// These tasks are valid, but cannot start on the agent now, for these reasons.
    Dropped(BTreeMap<String, String>),
    /// An offer can no longer be accepted.
    InvalidOffers,
}

/// The writes of Reservations and Volumes, followed by the acceptance.
#[derive(Debug)]
pub struct AcceptSubmission {
    /// The writes.
    pub writes: Vec<PlannedWrite>,
    /// The body of the accept.
    pub acceptance: Acceptance,
}

impl AcceptSubmission {
    /// Returns the transaction that accepts `offer`.
    pub fn transaction(&mut self, namespace: &str, offer: &str) -> Transaction {
        let kept = self
            .writes
            .iter()
            .filter(|write| write.verb != TransactionVerb::Delete);
        let conversions = kept.map(|write| Conversion {
            kind: write.kind.to_owned(),
            name: write.name.clone(),
            generation: 0,
        });
        self.acceptance.conversions = conversions.collect();
        let mut transaction = transaction(namespace, &self.writes);
        transaction.operations.push(TransactionOperation {
            target: target(namespace, "offers", offer),
            subresource: Some("accept".to_owned()),
            verb: TransactionVerb::Create,
            body: json!(self.acceptance),
        });
        transaction
    }

    /// Interprets a rejection by its reason and by the fields that its causes name.
    #[must_use]
    pub fn classify(&self, failure: &FailureStatus) -> AcceptFailure {
        let refuse = |names: Vec<&String>| {
            let each = names
                .into_iter()
                .map(|name| (name.clone(), failure.message.clone()));
            AcceptFailure::Refused(each.collect())
        };
        let write = failure.operation_index().and_then(|n| self.writes.get(n));
        let is_taken = failure.reason == "AlreadyExists";
        let is_stale = matches!(failure.reason.as_str(), "NotFound" | "Conflict");
        match write {
            Some(write) if is_taken && write.kind == "Reservation" => {
                return AcceptFailure::Outdated;
            }
            Some(write) => return refuse(vec![&write.name]),
            None if failure.is_guard_failure() && is_stale => return AcceptFailure::Outdated,
            None => {}
        }
        let unavailable = RefusalCause::AgentUnavailable.reason();
        if failure.causes.iter().any(|it| it.reason == unavailable) {
            return AcceptFailure::InvalidOffers;
        }
        let names = self
            .acceptance
            .tasks
            .iter()
            .filter_map(|task| task.metadata.as_ref()?.name.as_ref());
        let names: Vec<&String> = names.collect();
        let task_at = |field: &String| {
            let (number, _) = field.split_once("tasks[")?.1.split_once(']')?;
            names.get(number.parse::<usize>().ok()?).copied()
        };
        let temporary = failure.causes.iter().filter(|it| is_temporary(it));
        let dropped =
            temporary.filter_map(|it| Some((task_at(&it.field)?.clone(), it.message.clone())));
        let dropped: BTreeMap<String, String> = dropped.collect();
        if !dropped.is_empty() {
            return AcceptFailure::Dropped(dropped);
        }
        let named = failure.fields.iter().filter_map(task_at);
        match named.collect::<Vec<_>>().as_slice() {
            [name] if is_taken => AcceptFailure::NameTaken((*name).clone()),
            [] if is_stale || failure.reason == "Invalid" => AcceptFailure::InvalidOffers,
            // The request as a whole is forbidden or too large.
            [] => refuse(
                names
                    .into_iter()
                    .chain(self.writes.iter().map(|write| &write.name))
                    .collect(),
            ),
            named => refuse(named.to_vec()),
        }
    }
}

/// Whether other tasks are in the way. Frameworks give up on a task that gets TASK_ERROR.
fn is_temporary(cause: &StatusCause) -> bool {
    match RefusalCause::from_reason(&cause.reason) {
        Some(
            RefusalCause::AffinityViolated
            | RefusalCause::CapacityHeld
            | RefusalCause::MaxRunningReached,
        ) => true,
        Some(RefusalCause::InsufficientResources) => cause.field.ends_with("spec.network"),
        Some(_) => false,
        None => cause.reason == "NamespaceFull",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejection_is_classified_without_reading_its_message() {
        let tasks = json!({"tasks": [{"metadata": {"name": "a"}}, {"metadata": {"name": "b"}}]});
        let write = |kind, name: &str| PlannedWrite {
            kind,
            name: name.to_owned(),
            verb: TransactionVerb::Create,
            body: json!({}),
            version: None,
        };
        let submission = AcceptSubmission {
            writes: vec![write("Reservation", "r"), write("Volume", "v")],
            acceptance: serde_json::from_value(tasks).unwrap(),
        };
        let refused = |names: &str| {
            AcceptFailure::Refused(
                names
                    .chars()
                    .map(|name| (name.to_string(), String::new()))
                    .collect(),
            )
        };
        for (reason, field, expected) in [
            ("Conflict", "guards[0]", AcceptFailure::Outdated),
            ("AlreadyExists", "operations[0]", AcceptFailure::Outdated),
            ("AlreadyExists", "operations[1]", refused("v")),
            (
                "AlreadyExists",
                "operations[2].tasks[1]",
                AcceptFailure::NameTaken("b".to_owned()),
            ),
            ("Forbidden", "operations[2].tasks[0]", refused("a")),
            ("Forbidden", "operations[2]", refused("abrv")),
            ("NotFound", "operations[2]", AcceptFailure::InvalidOffers),
        ] {
            let failure = FailureStatus {
                reason: reason.to_owned(),
                fields: vec![field.to_owned()],
                ..FailureStatus::default()
            };
            assert_eq!(submission.classify(&failure), expected, "{reason} {field}");
        }
    }
}

//! The transactions that carry a scheduler's decisions, and the causes in their rejections.

use std::time::Duration;

use client::FailureStatus;
use kube::core::response::StatusCause;
use kube::{Resource, ResourceExt};
use manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use manifests::kinds::{Acceptance, AcceptedTask, Offer, Refusal, Task};
use manifests::wire::DYNAMIC_ADMISSION_CAUSE;
use serde_json::{Value, json};

use crate::{AcceptRefusal, AgentOffer, RefusalCause};

/// The shortest filter that the allocator has. Offers are suppressed when they are not wanted.
const REFUSE: Duration = Duration::from_secs(1);

/// One transaction.
#[derive(Debug)]
pub(crate) struct DriverRequest {
    pub(crate) operations: Vec<TransactionOperation>,
    /// For accepts: the offer of each operation.
    pub(crate) accepted: Vec<AgentOffer>,
}

/// One cause of a rejection, with the indexes that its field names.
#[derive(Debug)]
pub(crate) struct LocatedRefusal {
    pub(crate) operation: Option<usize>,
    pub(crate) task: Option<usize>,
    /// The index in [`AgentOffer::names`].
    pub(crate) offer: usize,
    pub(crate) refusal: AcceptRefusal,
}

impl DriverRequest {
    pub(crate) fn write<K: Resource<DynamicType = ()>>(
        namespace: &str,
        name: &str,
        verb: TransactionVerb,
        body: Value,
    ) -> Self {
        Self {
            operations: vec![operation::<K>(namespace, name, verb, body)],
            accepted: Vec::new(),
        }
    }

    pub(crate) fn decline(namespace: &str, name: &str, offer: &AgentOffer) -> Self {
        let body = json!(Refusal {
            refuse_seconds: refuse_seconds(offer)
        });
        Self {
            operations: vec![response(namespace, name, "decline", body)],
            accepted: Vec::new(),
        }
    }

    pub(crate) fn accept(namespace: &str, accepted: Vec<AgentOffer>) -> Self {
        let operations = accepted.iter().map(|offer| {
            let acceptance = Acceptance {
                tasks: offer.tasks.iter().map(|it| accepted_task(it)).collect(),
                offers: offer.names[1..].to_vec(),
                refuse_seconds: refuse_seconds(offer),
                ..Acceptance::default()
            };
            response(namespace, &offer.names[0], "accept", json!(acceptance))
        });
        Self {
            operations: operations.collect(),
            accepted,
        }
    }
}

fn refuse_seconds(offer: &AgentOffer) -> Option<f64> {
    Some(offer.declined_for.unwrap_or(REFUSE).as_secs_f64())
}

fn accepted_task(task: &Task) -> AcceptedTask {
    let is_new = task.metadata.uid.is_none();
    AcceptedTask {
        name: (!is_new).then(|| task.name_any()),
        metadata: is_new.then(|| task.metadata.clone()),
        spec: is_new.then(|| task.spec.clone()),
        ..AcceptedTask::default()
    }
}

fn response(namespace: &str, offer: &str, subresource: &str, body: Value) -> TransactionOperation {
    TransactionOperation {
        subresource: Some(subresource.to_owned()),
        ..operation::<Offer>(namespace, offer, TransactionVerb::Create, body)
    }
}

fn operation<K: Resource<DynamicType = ()>>(
    namespace: &str,
    name: &str,
    verb: TransactionVerb,
    body: Value,
) -> TransactionOperation {
    let target = TransactionTarget {
        api_version: K::api_version(&()).into(),
        resource: K::plural(&()).into(),
        namespace: Some(namespace.to_owned()),
        name: name.to_owned(),
    };
    TransactionOperation {
        target,
        subresource: None,
        verb,
        body,
    }
}

impl LocatedRefusal {
    /// Returns the causes of a rejection. There is at least one.
    pub(crate) fn all(failure: &FailureStatus) -> Vec<Self> {
        let whole = [StatusCause {
            reason: String::new(),
            message: failure.message.clone(),
            field: String::new(),
        }];
        let causes = if failure.causes.is_empty() {
            &whole[..]
        } else {
            &*failure.causes
        };
        causes
            .iter()
            .map(|it| Self::new(failure.code, it))
            .collect()
    }

    fn new(code: u16, given: &StatusCause) -> Self {
        let mut field = given.field.as_str();
        let operation = take_index(&mut field, "operations[");
        let task = take_index(&mut field, "tasks[");
        let offer = take_index(&mut field, "offers[").map_or(0, |n| n + 1);
        // Servers of release 0.2.0 have only the code.
        let by_code = match code {
            _ if code == 403 || given.reason == DYNAMIC_ADMISSION_CAUSE => RefusalCause::Forbidden,
            404 | 409 if task.is_some() => RefusalCause::TaskNotPending,
            404 | 409 => RefusalCause::OfferEnded,
            _ => RefusalCause::Invalid,
        };
        let cause = RefusalCause::from_reason(&given.reason).unwrap_or(by_code);
        Self {
            operation,
            task,
            offer,
            refusal: cause.because(&given.message).at(field),
        }
    }
}

/// Removes an element such as `tasks[3].` from the start of a path.
fn take_index(path: &mut &str, prefix: &str) -> Option<usize> {
    let (index, rest) = path.strip_prefix(prefix)?.split_once(']')?;
    *path = rest.trim_start_matches('.');
    index.parse().ok()
}

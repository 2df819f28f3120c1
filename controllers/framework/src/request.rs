//! The transactions that carry a scheduler's decisions, and the causes in their rejections.

use std::sync::Arc;
use std::time::Duration;

use kube::core::response::StatusCause;
use kube::{Resource, ResourceExt};
use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{
    Acceptance, AcceptedTask, AgentChoice, ChoiceRequest, Framework, Offer, Refusal, Task,
};
use stoa_manifests::resources::Resources;
use stoa_manifests::wire::DYNAMIC_ADMISSION_CAUSE;

use crate::change::operation;
use crate::offer::PlannedLaunch;
use crate::{AcceptRefusal, AgentOffer, RefusalCause};

/// The shortest filter that the allocator has. Offers are suppressed when they are not wanted.
pub(crate) const REFUSE: Duration = Duration::from_secs(1);

/// One transaction.
#[derive(Debug, Default)]
pub struct DriverRequest {
    /// Its writes. Those that go with launches come before the accepts.
    pub operations: Vec<TransactionOperation>,
    /// The offer of each accept.
    pub(crate) accepted: Vec<AgentOffer>,
    /// The choice of each operation, if it has those.
    pub(crate) chosen: Vec<PlannedChoice>,
    /// Whether it is the rest of a refused request.
    pub(crate) is_retry: bool,
}

/// A change of one task's choice.
#[derive(Debug)]
pub(crate) struct PlannedChoice {
    pub(crate) task: Arc<Task>,
    /// The name of its unit.
    pub(crate) unit: String,
    /// `None` withdraws it.
    pub(crate) choice: Option<AgentChoice>,
}

/// One cause of a rejection, with the indexes that its field names.
#[derive(Debug)]
pub(crate) struct LocatedRefusal {
    /// The index in [`DriverRequest::operations`].
    pub(crate) operation: Option<usize>,
    /// The index in [`DriverRequest::accepted`].
    pub(crate) accept: Option<usize>,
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
        Self::of(operation::<K>(namespace, name, verb, body))
    }

    pub(crate) fn of(operation: TransactionOperation) -> Self {
        Self {
            operations: vec![operation],
            ..Self::default()
        }
    }

    pub(crate) fn decline(namespace: &str, name: &str, offer: &AgentOffer) -> Self {
        let body = json!(Refusal {
            refuse_seconds: refuse_seconds(offer)
        });
        Self::of(response(namespace, name, "decline", body))
    }

    pub(crate) fn accept(framework: &Framework, accepted: Vec<AgentOffer>) -> Self {
        let namespace = &framework.namespace().unwrap_or_default();
        let launches = accepted.iter().flat_map(|offer| &offer.launches);
        let changes = launches
            .flat_map(|it| &it.changes.0)
            .map(|it| it.operation(framework));
        let accepts = accepted.iter().map(|offer| {
            let changes = offer.launches.iter().flat_map(|it| &it.changes.0);
            let acceptance = Acceptance {
                tasks: offer
                    .launches
                    .iter()
                    .map(|it| accepted_task(namespace, it))
                    .collect(),
                offers: offer.names[1..].to_vec(),
                conversions: changes.filter_map(|it| it.conversion()).collect(),
                refuse_seconds: refuse_seconds(offer),
                ..Acceptance::default()
            };
            response(namespace, &offer.names[0], "accept", json!(acceptance))
        });
        Self {
            operations: changes.chain(accepts).collect(),
            accepted,
            ..Self::default()
        }
    }

    pub(crate) fn choose(namespace: &str, chosen: Vec<PlannedChoice>) -> Self {
        let operations = chosen.iter().map(|planned| {
            let task = &planned.task;
            let body = json!(ChoiceRequest {
                choice: planned.choice.clone(),
                uid: task.uid(),
                attempt: task.status.as_ref().map(|status| status.attempt),
            });
            TransactionOperation {
                subresource: Some("choice".to_owned()),
                ..operation::<Task>(namespace, &task.name_any(), TransactionVerb::Create, body)
            }
        });
        Self {
            operations: operations.collect(),
            chosen,
            ..Self::default()
        }
    }

    /// Names the first task that it launches, or else its object.
    pub(crate) fn subject(&self) -> String {
        let mut tasks = self.accepted.iter().flat_map(AgentOffer::launched);
        let target = &self.operations[0].target;
        match tasks.next() {
            Some(task) => format!("the accept that starts with {}", task.name_any()),
            None => format!("{}/{}", target.resource, target.name),
        }
    }

    /// Returns the accept of an operation, and the task if it is one of its changes.
    fn origin(&self, operation: usize) -> Option<(usize, Option<usize>)> {
        let changes = self
            .accepted
            .iter()
            .enumerate()
            .flat_map(|(accept, offer)| {
                let launches = offer.launches.iter().enumerate();
                launches.flat_map(move |(task, it)| {
                    it.changes.0.iter().map(move |_| (accept, Some(task)))
                })
            });
        let accepts = (0..self.accepted.len()).map(|accept| (accept, None));
        changes.chain(accepts).nth(operation)
    }
}

fn refuse_seconds(offer: &AgentOffer) -> Option<f64> {
    Some(offer.declined_for.unwrap_or(REFUSE).as_secs_f64())
}

fn accepted_task(namespace: &str, launch: &PlannedLaunch) -> AcceptedTask {
    let task = &launch.task;
    let mut needed = task.spec.resources.exact().unwrap_or_default();
    let usable = launch.changes.reservations_for(namespace, task);
    let reserved = usable.filter_map(|(name, own)| {
        let part = Resources::min(&needed, &own);
        needed = needed.saturating_sub(&part);
        (!part.is_zero()).then(|| (format!("{namespace}/{name}"), part.to_list()))
    });
    let is_new = task.metadata.uid.is_none();
    AcceptedTask {
        name: (!is_new).then(|| task.name_any()),
        metadata: is_new.then(|| task.metadata.clone()),
        spec: is_new.then(|| task.spec.clone()),
        reserved: reserved.collect(),
        ..AcceptedTask::default()
    }
}

fn response(namespace: &str, offer: &str, subresource: &str, body: Value) -> TransactionOperation {
    TransactionOperation {
        subresource: Some(subresource.to_owned()),
        ..operation::<Offer>(namespace, offer, TransactionVerb::Create, body)
    }
}

impl LocatedRefusal {
    /// Returns the causes of a rejection. There is at least one.
    pub(crate) fn all(request: &DriverRequest, failure: &FailureStatus) -> Vec<Self> {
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
            .map(|it| Self::new(request, failure.code, it))
            .collect()
    }

    fn new(request: &DriverRequest, code: u16, given: &StatusCause) -> Self {
        let mut field = given.field.as_str();
        let operation = take_index(&mut field, "operations[");
        let origin = operation.and_then(|index| request.origin(index));
        let task = take_index(&mut field, "tasks[").or(origin.and_then(|(_, task)| task));
        let offer = take_index(&mut field, "offers[").map_or(0, |n| n + 1);
        // Authorisation, admission and validation have no reasons of the allocator.
        let by_code = match code {
            _ if code == 403 || given.reason == DYNAMIC_ADMISSION_CAUSE => RefusalCause::Forbidden,
            404 | 409 if task.is_some() || !request.chosen.is_empty() => {
                RefusalCause::TaskNotPending
            }
            404 | 409 => RefusalCause::OfferEnded,
            _ => RefusalCause::Invalid,
        };
        let cause = RefusalCause::from_reason(&given.reason).unwrap_or(by_code);
        Self {
            operation,
            accept: origin.map(|(accept, _)| accept),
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

//! Decides which operation of a transaction applies each object, and whether they fit into one.

use futures::StreamExt;
use serde_json::Value;
use stoa_client::{ApiRequestError, FailureStatus};
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use stoa_manifests::kinds::GROUP;
use stoa_objects::registry::builtin::admission;
use stoa_objects::strategic::three_way;

use super::{Applied, Options, PreparedObject, managed_fields, single};
use crate::cluster::{ClusterConnection, REQUESTS_MAX};
use crate::exit::{CliError, CliResult};
use crate::header::object_meta;

/// The server's limit. It may close the connection on a larger body, which leaves the outcome unknown.
const BODY_BYTES_MAX: usize = 16 << 20;

/// What an operation adds to its body, at most: its verb and the names of its target.
const OPERATION_BYTES: usize = 768;

/// The planned actions, in the order of the objects.
#[derive(Debug)]
pub(super) struct ApplyPlan<'a>(Vec<PlannedApply<'a>>);

#[derive(Debug)]
struct PlannedApply<'a> {
    prepared: &'a PreparedObject,
    live: Option<Value>,
    /// `None` if the object is unchanged.
    verb: Option<TransactionVerb>,
}

/// Why there is no plan.
#[derive(Debug)]
pub(super) enum PlanFailure<'a> {
    /// The objects need several requests.
    Unfit(CliError),
    /// The plan up to an object, and the error from reading that one.
    Unreadable(ApplyPlan<'a>, &'a PreparedObject, ApiRequestError),
}

/// Returns true if there are several tasks or groups, and the first is new. That spares a read of each.
pub(super) async fn are_tasks_likely_new(
    cluster: &ClusterConnection,
    objects: &[PreparedObject],
    options: Options,
) -> bool {
    let mut queued = objects.iter().filter(|object| object.is_queued());
    match (queued.next(), queued.next()) {
        (Some(first), Some(_)) if !options.server_side => {
            matches!(single::read_live(cluster, first).await, Ok(None))
        }
        _ => false,
    }
}

async fn read_unless_new(
    cluster: &ClusterConnection,
    object: &PreparedObject,
    assumes_new_tasks: bool,
) -> Result<Option<Value>, ApiRequestError> {
    if assumes_new_tasks && object.is_queued() {
        return Ok(None);
    }
    single::read_live(cluster, object).await
}

impl<'a> ApplyPlan<'a> {
    /// Reads the stored objects, and compares them with the manifests.
    pub(super) async fn new(
        cluster: &ClusterConnection,
        objects: &'a [PreparedObject],
        assumes_new_tasks: bool,
        options: Options,
    ) -> Result<Self, PlanFailure<'a>> {
        let mut reads = futures::stream::iter(0..objects.len())
            .map(|n| read_unless_new(cluster, &objects[n], assumes_new_tasks))
            .buffered(REQUESTS_MAX);
        let mut plan = Self(Vec::new());
        for prepared in objects {
            let live = match reads.next().await.unwrap_or(Ok(None)) {
                Ok(live) => live,
                Err(error) => return Err(PlanFailure::Unreadable(plan, prepared, error)),
            };
            let verb = verb(prepared, live.as_ref(), options).map_err(PlanFailure::Unfit)?;
            plan.0.push(PlannedApply {
                prepared,
                live,
                verb,
            });
        }

        // With --atomic, the user has chosen one transaction over the order.
        if !options.atomic
            && let Some(first) = first_to_store(&plan.written())
        {
            let error = unfit(first, "must be stored before the objects that follow it");
            return Err(PlanFailure::Unfit(error));
        }
        Ok(plan)
    }

    /// Returns the object of each operation.
    pub(super) fn written(&self) -> Vec<&'a PreparedObject> {
        self.writes().map(|step| step.prepared).collect()
    }

    fn writes(&self) -> impl Iterator<Item = &PlannedApply<'a>> {
        self.0.iter().filter(|step| step.verb.is_some())
    }

    /// Fails if the operations are too large for one request.
    pub(super) fn operations(&self) -> CliResult<Vec<TransactionOperation>> {
        let operations = Vec::from_iter(self.0.iter().filter_map(PlannedApply::operation));
        let size = |it: &TransactionOperation| it.body.to_string().len() + OPERATION_BYTES;
        if operations.iter().map(size).sum::<usize>() > BODY_BYTES_MAX {
            return Err(CliError::new("the objects are larger than 16 MiB"));
        }
        Ok(operations)
    }

    /// Returns true if another client has created or deleted the rejected object since it was read.
    pub(super) fn is_outdated_by(&self, status: &FailureStatus) -> bool {
        let rejected = status.operation_index().and_then(|n| self.writes().nth(n));
        rejected.is_some_and(|step| match step.live {
            Some(_) => status.code == 404,
            None => status.reason == "AlreadyExists",
        })
    }

    /// Combines the plan with the results of its operations.
    pub(super) fn finish(self, results: Vec<Value>, options: Options) -> CliResult<Vec<Applied>> {
        let mut results = results.into_iter();
        let applied = self.0.into_iter().map(|step| {
            let object = match step.verb {
                Some(_) => results.next(),
                None => step.live.clone(),
            };
            let object = object
                .ok_or_else(|| CliError::new("the server returned fewer objects than were sent"))?;
            Ok(Applied::new(
                step.prepared,
                step.live.as_ref(),
                object,
                options,
            ))
        });
        applied.collect()
    }
}

impl PlannedApply<'_> {
    fn operation(&self) -> Option<TransactionOperation> {
        let verb = self.verb?;
        let prepared = self.prepared;
        let body = if verb == TransactionVerb::Create {
            prepared.merged(None)
        } else {
            prepared.object.clone()
        };
        let target = TransactionTarget {
            api_version: prepared.kind.api_version(),
            resource: prepared.kind.plural.clone(),
            namespace: prepared.kind.namespaced.then(|| prepared.namespace.clone()),
            name: prepared.name.to_string(),
        };
        Some(TransactionOperation {
            target,
            subresource: None,
            verb,
            body,
        })
    }
}

/// Returns the verb that applies an object, or `None` if it is unchanged. Fails if it needs another
/// field manager than the transaction's.
fn verb(
    prepared: &PreparedObject,
    live: Option<&Value>,
    options: Options,
) -> CliResult<Option<TransactionVerb>> {
    if options.server_side {
        let owners = live.and_then(|live| object_meta(live).managed_fields);
        if managed_fields::migrated(owners).is_some() {
            return Err(unfit(
                prepared,
                "changes from client-side to server-side apply",
            ));
        }
        return Ok(Some(TransactionVerb::ServerSideApply));
    }

    let wanted = prepared.merged(live);
    if !three_way::annotations_fit(&wanted) {
        return Err(unfit(
            prepared,
            "is too large for the annotation with its copy, which holds 256 KiB",
        ));
    }
    match live {
        None => Ok(Some(TransactionVerb::Create)),
        Some(live) if managed_fields::is_server_side_applied(live) => {
            Err(unfit(prepared, "was last applied server-side"))
        }
        Some(live) if *live == wanted => Ok(None),
        // The server merges again, so that a concurrent change is neither lost nor a conflict.
        Some(_) => Ok(Some(TransactionVerb::ThreeWayMerge)),
    }
}

fn unfit(object: &PreparedObject, problem: &str) -> CliError {
    CliError::new(format!("{} {problem}", object.label())).at(&object.location)
}

/// Returns an object that governs a later write. The server uses only stored webhook configurations
/// and definitions.
fn first_to_store<'a>(written: &[&'a PreparedObject]) -> Option<&'a PreparedObject> {
    written.iter().enumerate().find_map(|(n, object)| {
        let mut later = written[n + 1..].iter();
        let governs = match object.kind.id() {
            (admission::GROUP, admission::MUTATING | admission::VALIDATING) => {
                later.any(|other| other.kind.group != admission::GROUP)
            }
            (_, "customresourcedefinitions") => later.any(|other| object.defines(other)),
            // The allocator learns of each kind separately. A task that it sees first could take the
            // capacity, or have it offered, and the reservation would wait.
            (GROUP, "reservations") => later.any(|other| other.is_queued()),
            _ => false,
        };
        governs.then_some(*object)
    })
}

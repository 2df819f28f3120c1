//! Effects: actions that the core requests, as plain values. The I/O layer performs them.

use std::sync::Arc;

use serde_json::Value;
use stoa_client::FailureStatus;
use stoa_client::transaction::WrittenObject;
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::codec;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::group::MEMBER_SUBRESOURCE;

use crate::model::CachedTask;
use crate::model::{ObjectKey, ObjectName, ObjectRef, OwnerRef};
use crate::write_operation::WriteOperation;

/// Sequence number of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BatchId(pub u64);

/// The outbox queue for a write. Each queue has its own limit on in-flight transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteLane {
    /// New offers.
    Offer,
    /// Task bindings.
    Bind,
    /// Writes that are not latency-sensitive.
    Background,
    /// Background writes that may wait for a webhook, so that no other waits behind them. Each
    /// namespace has its own transactions.
    Admitted,
    /// Writes of [`Self::Admitted`] that the server has rejected because they need a slow webhook. Here
    /// they wait for it.
    SlowWebhook,
    /// core/v1 Events.
    Events,
}

/// Identifies a write, so that the core can route its result.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WriteTag {
    /// Creates an offer.
    CreateOffer(ObjectKey),
    /// Binds a set of tasks atomically.
    Bind(Vec<ObjectKey>),
    /// Rescinds an outstanding offer.
    Rescind(ObjectKey),
    /// Deletes an offer that was accepted or declined.
    DeleteOffer(ObjectKey),
    /// Writes to a pending task's status why the task is pending.
    Explain(ObjectKey),
    /// Evicts a task, and the rest of its group, to free capacity for others.
    Evict(ObjectKey),
    /// Writes a core/v1 Event: the uid of the involved object, and the reason.
    Event(String, &'static str),
    /// Writes an AgentGroup, or one of its agents.
    AgentGroup(ObjectRef),
    /// Stores the recovery state.
    Recovery,
    /// A reconciler's write: the reconciler's index, and the object concerned.
    Reconciler(usize, ObjectRef),
}

/// A set of operations that is applied atomically.
#[derive(Clone, Debug, PartialEq)]
pub struct QueuedWrite {
    /// Identifies the write when its result arrives.
    pub tag: WriteTag,
    /// The outbox queue to use.
    pub lane: WriteLane,
    /// What to write.
    pub operations: Vec<WriteOperation>,
}

impl QueuedWrite {
    /// Creates a write that is not latency-sensitive.
    #[must_use]
    pub fn background(tag: WriteTag, operations: Vec<TransactionOperation>) -> Self {
        let is_admitted = tag != WriteTag::Recovery && operations.iter().any(may_call_webhook);
        let lane = if is_admitted {
            WriteLane::Admitted
        } else {
            WriteLane::Background
        };
        Self {
            tag,
            lane,
            operations: operations.into_iter().map(WriteOperation::Json).collect(),
        }
    }

    /// Returns the namespace whose webhooks the write may wait for. It is empty for a cluster-scoped
    /// object, and for a write that passes no webhook.
    pub(crate) fn webhook_namespace(&self) -> ObjectName {
        if !matches!(self.lane, WriteLane::Admitted | WriteLane::SlowWebhook) {
            return ObjectName::default();
        }
        for operation in &self.operations {
            if let WriteOperation::Json(operation) = operation
                && may_call_webhook(operation)
            {
                let namespace = operation.target.namespace.as_deref();
                return namespace.unwrap_or_default().into();
            }
        }
        ObjectName::default()
    }
}

/// Of the controllers' writes, only new objects, rewritten members of groups and collected garbage pass webhooks.
fn may_call_webhook(operation: &TransactionOperation) -> bool {
    match operation.subresource.as_deref() {
        Some(subresource) => subresource == MEMBER_SUBRESOURCE,
        None if operation.verb == TransactionVerb::Delete => operation
            .body
            .get(stoa_manifests::wire::DELETING_CONTROLLER)
            .is_some(),
        None => matches!(
            operation.verb,
            TransactionVerb::Create | TransactionVerb::Apply
        ),
    }
}

/// The server's response to a transaction. The outcome is never unknown: the I/O layer retries with
/// the same request id until it gets a response.
#[derive(Clone, Debug, PartialEq)]
pub enum BatchResponse {
    /// Applied. Holds the resulting objects, one per operation.
    Applied(Vec<WrittenObject>),
    /// Rejected as a whole; nothing changed.
    Rejected(WriteRejection),
}

impl BatchResponse {
    /// Returns the response of a server in memory, which has these resulting objects.
    #[must_use]
    pub fn applied<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Self {
        let decode = |object| codec::from_value::<WrittenObject>(object).unwrap_or_default();
        Self::Applied(objects.into_iter().map(decode).collect())
    }
}

/// Why a transaction was rejected.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteRejection {
    /// HTTP status.
    pub code: u16,
    /// The server's error message.
    pub message: String,
    /// Index of the failed operation, if the server reported one.
    pub operation_index: Option<usize>,
}

impl From<FailureStatus> for WriteRejection {
    fn from(status: FailureStatus) -> Self {
        Self {
            operation_index: status.operation_index(),
            code: status.code,
            message: status.message,
        }
    }
}

/// The result of one write: the resulting objects, or the rejection.
pub type WriteOutcome = Result<Vec<WrittenObject>, WriteRejection>;

/// A core/v1 Event to be recorded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventRecord {
    /// Kind of the involved object.
    pub kind: &'static str,
    /// Namespace of the involved object; empty if the object is cluster-scoped.
    pub namespace: String,
    /// Name of the involved object.
    pub name: String,
    /// Uid of the involved object.
    pub uid: String,
    /// The framework that gets a summary Event if there are too many Events. If `None`, this Event
    /// is never summarised.
    pub framework: Option<ObjectKey>,
    /// Whether the type is `Warning` instead of `Normal`.
    pub warning: bool,
    /// The Event's reason, as one CamelCase word.
    pub reason: &'static str,
    /// Human-readable message.
    pub message: String,
}

impl EventRecord {
    /// Returns a `Normal` Event about a task, or about its Pod if it has one.
    pub(crate) fn for_task(task: &CachedTask, reason: &'static str, message: String) -> Self {
        let pod = task.pod.as_ref();
        let (kind, uid) = pod.map_or(("Task", &task.meta.uid), |pod| ("Pod", &pod.uid));
        Self {
            kind,
            namespace: task.key.namespace.to_string(),
            name: task.key.name.to_string(),
            uid: uid.clone(),
            framework: Some(task.framework.clone()),
            warning: false,
            reason,
            message,
        }
    }
}

/// An action for the I/O layer to perform.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Submit these operations as one transaction, and reply with `Event::BatchCompleted`.
    Submit(BatchId, Arc<[WriteOperation]>),
    /// Check which of these owners still exist, and reply with `Event::OwnersVerified`.
    VerifyOwners(Vec<OwnerRef>),
    /// Delete everything in a namespace, and reply with `Event::NamespacePurged`.
    PurgeNamespace(String),
    /// Set the heartbeat polling interval.
    SetHeartbeatInterval(Span),
}

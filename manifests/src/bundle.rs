//! The body of `POST /apis/stoa.dev/v1/transactions`: several writes applied atomically in one log
//! entry.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::kinds::API_VERSION;

/// Maximum number of operations in one transaction.
#[doc(hidden)]
pub const OPERATIONS_MAX: usize = 10_000;

/// Several writes that are applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Transaction<Operations = Vec<TransactionOperation>> {
    /// `stoa.dev/v1`.
    pub api_version: String,
    /// `Transaction`.
    pub kind: String,
    /// A UUID. A given id is applied at most once, so it is safe to retry after a lost response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub request_id: Option<String>,
    /// Preconditions for the whole transaction.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<TransactionGuard>,
    /// The writes, in order. Each sees the effects of the earlier ones.
    pub operations: Operations,
}

impl Transaction {
    /// Creates a transaction without a request id. The sender adds one.
    #[must_use]
    pub fn new(guards: Vec<TransactionGuard>, operations: Vec<TransactionOperation>) -> Self {
        Self {
            api_version: API_VERSION.to_owned(),
            kind: "Transaction".to_owned(),
            request_id: None,
            guards,
            operations,
        }
    }

    /// Replaces the operations with borrowed ones, which can be sent without a copy.
    #[must_use]
    pub fn borrowing<T>(self, operations: &[T]) -> Transaction<&[T]> {
        Transaction {
            api_version: self.api_version,
            kind: self.kind,
            request_id: self.request_id,
            guards: self.guards,
            operations,
        }
    }
}

/// A precondition of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum TransactionGuard {
    /// The object exists, with this resourceVersion if one is given.
    Exists(TransactionTarget, #[serde(default)] Option<String>),
    /// The object does not exist.
    Absent(TransactionTarget),
    /// The leader that appends the entry has this epoch. Used to fence controllers.
    Epoch(u64),
}

/// Identifies one object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TransactionTarget {
    /// `group/version`, or `v1`.
    pub api_version: String,
    /// Plural, e.g. `tasks`.
    pub resource: String,
    /// Absent for cluster-scoped kinds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// `metadata.name`; empty with `generateName`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
}

/// One write of a transaction.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct TransactionOperation {
    /// The object to write.
    #[serde(flatten)]
    pub target: TransactionTarget,
    /// `status`, `accept`, `decline`; absent for the object itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subresource: Option<String>,
    /// The kind of write.
    pub verb: TransactionVerb,
    /// The object (create, update, accept, decline), the patch (patch) or the DeleteOptions.
    #[serde(default, skip_serializing_if = "Value::is_null")]
    pub body: Value,
}

/// The kind of write that an operation performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TransactionVerb {
    /// POST.
    Create,
    /// PUT; `metadata.resourceVersion` in the body is a precondition.
    Update,
    /// Merge patch (RFC 7396); `metadata.resourceVersion` in the body is a precondition. A body that
    /// is a list is a JSON patch (RFC 6902).
    Patch,
    /// Creates the object, or merges the body into the existing one.
    Apply,
    /// Merges a manifest into the existing object, as a client-side `apply` does.
    ThreeWayMerge,
    /// Server-side apply, for the field manager of the request.
    ServerSideApply,
    /// DELETE.
    Delete,
}

/// The response to a transaction, with the resulting objects in the order of the operations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct TransactionResult {
    /// `stoa.dev/v1`.
    pub api_version: String,
    /// `TransactionResult`.
    pub kind: String,
    /// Store revision after the last operation.
    pub revision: String,
    /// The result of each operation: the object, or a Status for a delete.
    pub results: Vec<Value>,
    /// The warnings of all operations, as in the response's `Warning` headers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

//! Mutating calls of the operator API. Each is one atomic transaction with the caller's
//! permissions.
//!
//! The functions here plan the operations; `edge/perform.rs` submits them.

pub(crate) mod agents;

pub(crate) mod maintenance;

pub(crate) mod pools;

pub(crate) mod reservations;

use serde_json::Value;
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};
use stoa_manifests::kinds::API_VERSION;

/// Builds a write to a `stoa.dev` object. Cluster-scoped objects have an empty namespace.
pub(crate) fn operation(
    verb: TransactionVerb,
    plural: &str,
    (namespace, name): (&str, &str),
    body: Value,
) -> TransactionOperation {
    TransactionOperation {
        target: TransactionTarget {
            api_version: API_VERSION.to_owned(),
            resource: plural.to_owned(),
            namespace: (!namespace.is_empty()).then(|| namespace.to_owned()),
            name: name.to_owned(),
        },
        subresource: None,
        verb,
        body,
    }
}

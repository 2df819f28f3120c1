//! Variables with compare-and-swap, as in Mesos's `state/state.hpp`.

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

use super::layout::{StorageLayout, StoredValueHeader};
use super::{StorageOutcome, StoragePlan, StorageRefusal};

/// A call to a State.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) enum StateCall {
    /// Returns a [`FetchedVariable`], or null.
    Fetch { name: String },
    /// Returns a [`StorageOutcome`].
    Store(VariableSwap),
    /// Deletes a variable that has the version `expected`. Returns a [`StorageOutcome`].
    Expunge { name: String, expected: String },
    /// Returns the names of all variables, sorted.
    Names,
}

/// A new value for a variable that has the version `expected`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct VariableSwap {
    pub(crate) name: String,
    pub(crate) expected: String,
    /// The new version. The client chooses it, so that the server recognises a repeated request.
    pub(crate) version: String,
    pub(crate) value: ByteString,
}

/// The response to a fetch.
#[derive(Debug, Serialize)]
pub(crate) struct FetchedVariable {
    pub(crate) version: String,
    pub(crate) value: ByteString,
}

/// Plans a store. As in Mesos, a variable that does not exist is created whatever version the
/// caller expects.
pub(crate) fn plan_store(
    layout: &StorageLayout,
    swap: &VariableSwap,
    current: Option<&StoredValueHeader>,
) -> Result<StoragePlan, StorageRefusal> {
    Ok(match current {
        Some(old) if old.tag == swap.version => StoragePlan::Respond(StorageOutcome::Applied),
        Some(old) if old.tag != swap.expected => StoragePlan::Respond(StorageOutcome::Stale),
        old => StoragePlan::Commit(layout.put(&swap.name, &swap.version, &swap.value.0, old)?),
    })
}

pub(crate) fn plan_expunge(
    layout: &StorageLayout,
    expected: &str,
    current: Option<&StoredValueHeader>,
) -> StoragePlan {
    match current {
        None => StoragePlan::Respond(StorageOutcome::Absent),
        Some(old) if old.tag == expected => StoragePlan::Commit(layout.delete(old)),
        Some(_) => StoragePlan::Respond(StorageOutcome::Stale),
    }
}

//! Storage for `org.apache.mesos.state.*` and `org.apache.mesos.Log` of `libmesos.so`.
//!
//! Both are kept in ConfigMaps of the caller's namespace, and every change is one transaction.
//! `layout.rs` maps values to ConfigMaps, `state.rs` and `log.rs` plan the changes, and
//! `edge/storage.rs` reads and commits. Every write is safe to repeat, because the library retries
//! on another server when a response is lost.

pub(crate) mod layout;
pub(crate) mod log;
pub(crate) mod state;

use serde::{Deserialize, Serialize};
use stoa_manifests::bundle::TransactionOperation;

/// Size limit of a variable or a log entry. In base64 it must fit a store transaction.
const VALUE_BYTES_MAX: usize = 4 << 20;

/// Size limit of names and versions, which are stored in annotations.
const NAME_BYTES_MAX: usize = 1024;

/// The body of a request.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StorageRequest<C> {
    /// The name of the State or Log within the caller's namespace.
    pub(crate) store: String,
    pub(crate) call: C,
}

/// The response to a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum StorageOutcome {
    /// The write is committed.
    Applied,
    /// The variable has another version, or the log has another writer.
    Stale,
    /// There is no variable to expunge.
    Absent,
}

/// What to do about a conditional write.
#[derive(Debug, PartialEq)]
pub(crate) enum StoragePlan {
    /// Commit these operations. They fail if the object that the plan was made from has changed.
    Commit(Vec<TransactionOperation>),
    /// Write nothing.
    Respond(StorageOutcome),
}

/// Why a call is refused.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StorageRefusal {
    #[error("the value has {0} bytes, but at most {VALUE_BYTES_MAX} can be stored")]
    ValueTooLarge(usize),
    #[error("a name or version has {0} bytes, but may have at most {NAME_BYTES_MAX}")]
    NameTooLong(usize),
    #[error("cannot write position {position}: the log ends at {ending}")]
    WrongPosition { position: u64, ending: u64 },
    /// The wording is that of Mesos, which applications may know.
    #[error("Bad read range ({0})")]
    BadRange(&'static str),
    #[error(
        "the ConfigMap {0} or one of its parts was changed or deleted by another client: restore \
         it from a backup"
    )]
    Damaged(String),
}

fn check_name(name: &str) -> Result<(), StorageRefusal> {
    if name.len() > NAME_BYTES_MAX {
        return Err(StorageRefusal::NameTooLong(name.len()));
    }
    Ok(())
}

#[cfg(test)]
mod tests;

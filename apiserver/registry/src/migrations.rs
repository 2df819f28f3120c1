//! The numbered steps that bring stored objects to the form that the rest of the code expects.
//!
//! The cluster has a data version, which rises once all its servers support a higher one (`data_version.rs`).
//! The leader then runs the steps of that version in order, and records each one that it has finished.
//! A step that was interrupted starts again, so it must leave an object alone that it has migrated.

pub mod copy;

mod array_annotations;
mod array_lifetimes;
mod auth_snippets;
mod claim_records;
mod expanded_commands;
mod login_times;
mod member_records;
mod nodes;
mod offer_minimums;
mod owners;
mod recovery_state;
mod role_pools;
mod run_terms;
mod service_addresses;
mod shared_names;
mod statuses;
mod stop_digest;
mod unchecked_uids;

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use stoa_manifests::data_version::DataVersion;
use stoa_objects::status::StatusError;
use stoa_store::StoreView;

use crate::data_version::VersionRecord;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// From any earlier data to what release 0.5.0 writes. Its servers can read the result.
const TO_BASELINE: &[Step] = &[
    // Agents' inventories wait for the first step.
    recovery_state::STEP,
    nodes::STEP,
    owners::STEP,
    service_addresses::FREE_UNUSED,
    service_addresses::RECORD_NAMED,
    service_addresses::ASSIGN_MISSING,
    shared_names::DROP_STALE,
    shared_names::RECORD,
    unchecked_uids::STEP,
    auth_snippets::STEP,
    run_terms::STEP,
    member_records::STEP,
    array_annotations::STEP,
    statuses::STEP,
    claim_records::STEP,
    expanded_commands::TASKS,
    login_times::STEP,
    offer_minimums::STEP,
    role_pools::STEP,
    // Before the Job controller starts, which would delete an array whose week has passed.
    array_lifetimes::STEP,
];

/// These need servers of the release after 0.5.0.
const TO_VERSION_4: &[Step] = &[
    stop_digest::STEP,
    expanded_commands::GROUPS,
    expanded_commands::TASKS,
    // Again, for the arrays that were submitted during a rolling upgrade.
    array_lifetimes::STEP,
];

/// A step's number is its position in this table, and clusters have stored those numbers. So a released
/// list never changes, and a new step goes at the end.
const VERSIONS: [(DataVersion, &[Step]); 2] = [
    (DataVersion::BASELINE, TO_BASELINE),
    (DataVersion::CURRENT, TO_VERSION_4),
];

/// One migration of stored objects.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// What it migrates, for the log.
    pub name: &'static str,
    /// Whether the objects of an export or a namespace backup get it too. It then changes what users
    /// write, and must not take the absence of another object for a fact.
    pub runs_on_copies: bool,
    /// Returns the keys of the objects that may need it, in the order in which they get it.
    pub keys: fn(&StoreView) -> Vec<Bytes>,
    /// Migrates one object, which may be gone. It writes nothing if there is nothing to do.
    pub migrate: fn(&mut StagedTxn, &mut WriteContext<'_>, &Bytes) -> Result<(), StatusError>,
}

/// Returns the steps up to a version, each with its number. The first is 1.
pub fn steps_up_to(version: DataVersion) -> impl Iterator<Item = (usize, &'static Step)> + Send {
    let reached = VERSIONS.into_iter().filter(|(to, _)| *to <= version);
    let steps: Vec<&Step> = reached.flat_map(|(_, steps)| steps).collect();
    (1..).zip(steps)
}

/// Returns the record of data in which this program has nothing to migrate.
#[must_use]
pub fn current_record() -> VersionRecord {
    VersionRecord {
        version: DataVersion::CURRENT,
        finished_step: steps_up_to(DataVersion::CURRENT).count(),
    }
}

/// Returns the keys of all objects of a resource.
fn keys_of(view: &StoreView, group: &str, plural: &str) -> Vec<Bytes> {
    let prefix = stoa_objects::keys::resource_prefix(group, plural);
    view.keys(&prefix).map(|(key, _)| key).collect()
}

/// Stores the object as `change` leaves it, unless that is as it was, or `change` returns `None`.
fn edit(
    staged: &mut StagedTxn,
    key: &Bytes,
    change: impl FnOnce(&mut StagedTxn, &mut serde_json::Value) -> Option<()>,
) {
    let Some(stored) = staged.read(key) else {
        return;
    };
    let mut object = serde_json::Value::clone(&stored);
    if change(staged, &mut object).is_some() && object != *stored {
        staged.put(key, object);
    }
}

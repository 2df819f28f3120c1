//! Deletes the Uploads that no work names.
//!
//! No guard can say that no new work names an Upload. So the collector first sets `unusedSince`, and
//! deletes in a later round. Admission clears that field, which fails the guard of the deletion.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::upload::Upload;
use stoa_objects::{keys, object};
use stoa_store::{Revision, StoreView};

use crate::plugins::workload;
use crate::staged_txn::StagedTxn;
use crate::uploads::{key, names_in, unused_for, update_status};

/// How long an Upload stays that no work names. The next submission often has the same content.
const UNUSED_MAX: SignedDuration = SignedDuration::from_hours(1);

/// Under a full quota, a complete one stays only until its sender has had time to create her work.
const UNUSED_MIN: SignedDuration = SignedDuration::from_mins(1);

/// Besides workloads. Each Pod has a Task.
const USERS: [(&str, &str); 3] = [
    (GROUP, "tasks"),
    (GROUP, "taskgroups"),
    (GROUP, "runhistories"),
];

/// Why a round runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CollectionCause {
    /// The leader's timer.
    Timer,
    /// A new Upload needs the space. Two such rounds delete what work has ceased to name.
    FullQuota,
}

/// One write of the collector.
#[derive(Debug)]
pub struct CollectionStep {
    name: String,
    revision: Revision,
    action: CollectionAction,
}

#[derive(Clone, Copy, Debug)]
enum CollectionAction {
    MarkUsed,
    MarkUnused(Timestamp),
    Delete,
}

/// Returns the writes for one namespace. It reads all of the namespace's work.
#[must_use]
pub fn plan(
    view: &StoreView,
    namespace: &str,
    now: Timestamp,
    cause: CollectionCause,
) -> Vec<CollectionStep> {
    let mut named = BTreeSet::new();
    for (group, plural) in workload::resources().chain(USERS) {
        for item in view.prefix(&keys::object(group, plural, Some(namespace), "")) {
            let json = String::from_utf8_lossy(object::stored_json(&item));
            named.extend(names_in(&json).map(str::to_owned));
        }
    }

    let prefix = key(namespace, "");
    let steps = view.prefix(&prefix).filter_map(|item| {
        let upload: Upload = object::decode_as(&item.value)?;
        let age = unused_for(&upload, now);
        let is_complete = upload.status.is_some_and(|status| status.complete);
        let (since, age_max) = if is_complete && cause == CollectionCause::FullQuota {
            (now - UNUSED_MIN, UNUSED_MIN)
        } else {
            (now, UNUSED_MAX)
        };
        let name = upload.metadata.name?;
        let action = match (named.contains(&name), age) {
            (true, Some(_)) => CollectionAction::MarkUsed,
            (false, None) => CollectionAction::MarkUnused(since),
            (false, Some(age)) if age >= age_max => CollectionAction::Delete,
            (true, None) | (false, Some(_)) => return None,
        };
        Some(CollectionStep {
            name,
            revision: item.mod_revision,
            action,
        })
    });
    steps.collect()
}

impl CollectionStep {
    /// Stages the write, unless the Upload has changed since the plan.
    pub fn stage(&self, staged: &mut StagedTxn, namespace: &str) {
        let key = key(namespace, &self.name);
        if !staged.is_at(&key, Some(self.revision)) {
            return;
        }
        let since = match self.action {
            CollectionAction::MarkUsed => None,
            CollectionAction::MarkUnused(since) => Some(Time(since)),
            CollectionAction::Delete => return staged.remove(&key),
        };
        let _exists = update_status(staged, namespace, &self.name, |status| {
            status.unused_since = since;
        });
    }
}

//! The annotations that a Deployment writes on its ReplicaSets.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};

use super::sizes::{DESIRED_REPLICAS, MAX_REPLICAS, RolloutLimits};
use crate::object::ApiObject;

pub(super) const REVISION: &str = "deployment.kubernetes.io/revision";

/// The earlier revisions of a ReplicaSet that became current again.
const REVISION_HISTORY: &str = "deployment.kubernetes.io/revision-history";

const REVISION_HISTORY_BYTES_MAX: usize = 2_000;

const NOT_COPIED: [&str; 6] = [
    "kubectl.kubernetes.io/last-applied-configuration",
    REVISION,
    REVISION_HISTORY,
    DESIRED_REPLICAS,
    MAX_REPLICAS,
    stoa_manifests::restore::RECOUNT_ANNOTATION,
];

/// Annotations to add or replace.
pub(super) type SetAnnotations = BTreeMap<String, String>;

pub(super) fn revision(set: &ReplicaSet) -> i64 {
    let number = set.annotation(REVISION).and_then(|text| text.parse().ok());
    number.unwrap_or(0)
}

/// Returns what the current ReplicaSet lacks: the Deployment's annotations, such as the cause that
/// `kubectl rollout history` shows, and a revision of at least `next_revision`.
pub(super) fn for_current(
    deployment: &Deployment,
    set: &ReplicaSet,
    next_revision: i64,
) -> SetAnnotations {
    let mut notes = deployment.metadata.annotations.clone().unwrap_or_default();
    notes.retain(|key, value| {
        !NOT_COPIED.contains(&key.as_str()) && set.annotation(key) != Some(value)
    });
    if revision(set) >= next_revision {
        return notes;
    }
    notes.insert(REVISION.to_owned(), next_revision.to_string());
    if let Some(last) = set.annotation(REVISION) {
        let earlier = set.annotation(REVISION_HISTORY);
        let all = earlier.map_or(last.to_owned(), |earlier| format!("{earlier},{last}"));
        let mut kept = all.as_str();
        while kept.len() > REVISION_HISTORY_BYTES_MAX {
            kept = kept.split_once(',').map_or("", |(_, rest)| rest);
        }
        notes.insert(REVISION_HISTORY.to_owned(), kept.to_owned());
    }
    notes
}

/// Returns the annotations that record for which size of the Deployment a ReplicaSet was scaled.
pub(super) fn for_size(limits: RolloutLimits) -> SetAnnotations {
    let sizes = [
        (DESIRED_REPLICAS, limits.replicas),
        (MAX_REPLICAS, limits.pods_max()),
    ];
    sizes
        .map(|(key, size)| (key.to_owned(), size.to_string()))
        .into()
}

//! Handles `NoExecute` taints as Kubernetes does. A task without a toleration is evicted
//! immediately. A task whose toleration has `tolerationSeconds` is evicted after that many seconds.

use k8s_openapi::api::core::v1::{Taint, Toleration};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::HoldScope;
use stoa_manifests::selector::toleration_seconds;

use crate::model::CachedTask;
use crate::object_cache::ObjectCache;
use crate::time::{PausedDeadlines, UnixMillis};

/// The taint effect that evicts running tasks.
pub(super) const NO_EXECUTE: &str = "NoExecute";

/// Whether the taint evicts running tasks.
pub(super) fn evicts(taint: &Taint) -> bool {
    taint.effect == NO_EXECUTE
}

/// Returns the earliest time at which a taint evicts the task, and that taint. Returns `None` if
/// the task, its framework or its pool tolerates all the taints indefinitely, or their deadlines are
/// held. A taint without a time counts from `default_since`.
pub(super) fn first_eviction<'a>(
    cache: &ObjectCache,
    task: &CachedTask,
    taints: &'a [Taint],
    scope: HoldScope,
    default_since: UnixMillis,
) -> Option<(UnixMillis, &'a Taint)> {
    let stopping = taints.iter().filter(|taint| evicts(taint));
    let due = stopping.filter_map(|taint| {
        let since = taint.time_added.as_ref();
        let since = since.and_then(|time| UnixMillis::checked_from_timestamp(time.0));
        let tolerated = toleration(&cache.tolerations_of(task), taint)?;
        let since = since.unwrap_or(default_since);
        let at = match tolerated {
            // Somebody wants the task off a reachable agent now.
            Span::ZERO if scope == HoldScope::Cluster => since,
            _ => cache.recovery.deadline(scope, since, tolerated)?,
        };
        Some((at, taint))
    });
    due.min_by_key(|(at, _)| *at)
}

/// Returns how long the taint is tolerated. `None` means forever.
fn toleration(tolerations: &[Toleration], taint: &Taint) -> Option<Span> {
    toleration_seconds(tolerations, taint).map(Span::from_secs)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_taint_is_tolerated_as_in_kubernetes() {
        let taint = json!({ "key": "gpu", "value": "old", "effect": NO_EXECUTE });
        let taint: Taint = serde_json::from_value(taint).unwrap();
        for (tolerations, expected_ms) in [
            (json!([]), Some(0)),
            (json!([{ "operator": "Exists" }]), None),
            (json!([{ "key": "gpu", "operator": "Exists" }]), None),
            (json!([{ "key": "gpu", "value": "old" }]), None),
            (json!([{ "key": "gpu" }]), Some(0)),
            (
                json!([{ "key": "gpu", "value": "old", "effect": "NoSchedule" }]),
                Some(0),
            ),
            (
                json!([{ "operator": "Exists" }, { "key": "gpu", "value": "old", "tolerationSeconds": 9 }]),
                Some(9_000),
            ),
            (
                json!([{ "operator": "Exists", "tolerationSeconds": -1 }]),
                Some(0),
            ),
        ] {
            let read: Vec<Toleration> = serde_json::from_value(tolerations.clone()).unwrap();
            assert_eq!(
                toleration(&read, &taint),
                expected_ms.map(Span::from_ms),
                "{tolerations}"
            );
        }
    }
}

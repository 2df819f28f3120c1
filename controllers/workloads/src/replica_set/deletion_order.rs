//! Which Pods a ReplicaSet gives up first.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::cached_pod::CachedPod;
use crate::object::ApiObject;
use crate::pods;
use crate::replicas::{self, PodAvailability};

const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// Sorts the Pods so that the last is deleted first.
///
/// No available Pod is deleted before an unavailable one, whatever its cost, so that a Deployment
/// knows what a smaller size leaves available.
pub(super) fn sort(all: &mut [&CachedPod], availability: PodAvailability) {
    let usefulness = |pod: &CachedPod| {
        let cost: Option<i32> = pod
            .annotation(DELETION_COST)
            .and_then(|text| text.parse().ok());
        Reverse((
            replicas::is_ready(pod),
            availability.is_available(pod),
            pods::node_name(pod).is_some(),
            pods::phase(pod) == "Running",
            cost.unwrap_or(0),
        ))
    };
    all.sort_by_cached_key(|pod| {
        (
            usefulness(pod),
            pods::ready_since(pod),
            restarts(pod),
            pod.created(),
        )
    });
    // The n-th Pods of all nodes go before any (n-1)-th, which keeps the rest spread.
    let mut on_node = BTreeMap::<_, usize>::new();
    let mut keyed: Vec<_> = all
        .iter()
        .map(|pod| {
            let position = on_node.entry(pods::node_name(pod)).or_default();
            *position += 1;
            ((usefulness(pod), *position), *pod)
        })
        .collect();
    keyed.sort_by_key(|(key, _)| *key);
    for (slot, (_, pod)) in all.iter_mut().zip(keyed) {
        *slot = pod;
    }
}

fn restarts(pod: &CachedPod) -> Option<i32> {
    let containers = pod.status.as_ref()?.container_statuses.iter().flatten();
    containers.map(|container| container.restart_count).max()
}

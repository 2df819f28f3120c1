//! The completion index of a Pod, and the other numbers in its annotations.

use crate::cached_pod::CachedPod;
use crate::object::ApiObject;

/// The annotation and the label that hold a Pod's index.
pub(super) const INDEX_KEY: &str = stoa_manifests::workload::COMPLETION_INDEX_KEY;

/// Returns a number that the Pod has as an annotation.
pub(super) fn annotated_number(pod: &CachedPod, key: &str) -> Option<i32> {
    let number = pod.annotation(key)?.parse().ok();
    number.filter(|number| *number >= 0)
}

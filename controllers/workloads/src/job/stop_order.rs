//! Which of a Job's unwanted Pods the next plan deletes.
//!
//! A plan is one transaction, which starts again whenever one of its Pods changes. While short Pods
//! run, some Pod always does. So a plan that deleted all of them would succeed only after all had run.

use super::progress::is_placed;
use crate::cached_pod::CachedPod;
use crate::object::ApiObject;

/// So many waiting Pods are deleted together with the placed ones.
const WAITING_MAX: usize = 4;

/// Returns up to `max` of these Pods. While more than a few wait, it returns the newer half of those,
/// which the allocator will not reach before the plan is applied.
pub(super) fn next_to_delete(mut unwanted: Vec<&CachedPod>, max: usize) -> Vec<&CachedPod> {
    let waiting = unwanted.iter().filter(|pod| !is_placed(pod)).count();
    if waiting > WAITING_MAX {
        unwanted.retain(|pod| !is_placed(pod));
        // The Pods of one plan have one creation time, but their versions are in order.
        unwanted.sort_by_cached_key(|pod| {
            let version = pod.metadata.resource_version.as_deref().unwrap_or_default();
            (pod.created(), version.parse::<u64>().ok())
        });
        unwanted.reverse();
        unwanted.truncate(waiting / 2);
    }
    unwanted.truncate(max);
    unwanted
}

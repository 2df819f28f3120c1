//! The bound on the pending Pods of one workload. Without it, a mistyped number of replicas would fill
//! the store with Pods that never run.

use jiff::SignedDuration;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::condition::Condition;

use crate::cached_pod::CachedPod;
use crate::controller::SyncContext;
use crate::plan::WritePlan;
use crate::pods;
use crate::replicas::REPLICA_FAILURE;

/// Far above the largest gang, and enough demand for dozens of new hosts.
pub(crate) const PENDING_MAX: usize = 5_000;

/// The reason of the condition `ReplicaFailure`.
pub(crate) const REASON: &str = "TooManyPendingPods";

/// A Pod that starts without becoming ready does not wake its owner.
const RECHECK: SignedDuration = SignedDuration::from_secs(5);

/// Returns how many more Pods the owner of these may create.
pub(crate) fn creates_left(owned: &[&CachedPod], context: &SyncContext<'_>) -> usize {
    let pending = owned.iter().filter(|pod| pods::is_pending(pod));
    context.pending_max.saturating_sub(pending.count())
}

/// Requeues an owner that has reached the bound, and returns the message of its condition.
pub(crate) fn wait(plan: &mut WritePlan, context: &SyncContext<'_>) -> String {
    plan.requeue(context.now + RECHECK);
    format!(
        "a workload may have {} pending Pods, so further ones are created only as these start; \
         scale it down, or add capacity",
        context.pending_max
    )
}

/// Like [`wait`], but returns the whole condition.
pub(crate) fn wait_with_condition(plan: &mut WritePlan, context: &SyncContext<'_>) -> Condition {
    Condition {
        kind: REPLICA_FAILURE.to_owned(),
        status: "True".to_owned(),
        reason: Some(REASON.to_owned()),
        message: Some(wait(plan, context)),
        last_transition_time: Some(Time(context.now)),
    }
}

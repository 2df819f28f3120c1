//! `SchedulerLeases`: the liveness of the external schedulers that hold the Lease `scheduler-FRAMEWORK`.
//!
//! A Lease's duration counts from when the leader observed its renewal, whatever its `renewTime` says.
//! A release counts only if its annotation gives a reason. After any other, the framework has no Lease.

use std::collections::BTreeMap;

use k8s_openapi::api::coordination::v1::Lease;
use kube::ResourceExt;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::Scheduler;
use stoa_manifests::kinds::framework::{RELEASE_ANNOTATION, ReleaseReason, SCHEDULER_LEASE_PREFIX};

use crate::model::{CachedFramework, ObjectKey, RawObject};
use crate::object_cache::{ObjectCache, ObjectDelta, object_ref};
use crate::time::UnixMillis;
use crate::txn;

/// A holder is taken to renew at least this often within the Lease's duration. client-go's defaults
/// make it seven times, and a kubelet's four.
const RENEWALS_MIN: u64 = 3;

/// The Leases that have a holder or a reason for their release, by framework.
#[derive(Debug, Default)]
pub(super) struct SchedulerLeases {
    held: BTreeMap<ObjectKey, HeldSchedulerLease>,
}

/// What this leader has observed of one Lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldSchedulerLease {
    seen_at: UnixMillis,
    /// When it was last written, as far as this leader knows.
    written_at: UnixMillis,
    duration: Span,
    version: u64,
    /// Why its holder has released it.
    pub(super) release: Option<ReleaseReason>,
    /// False if this leader has seen only one version, which may be of any age.
    pub(super) is_renewed: bool,
    /// Whether a scheduler has acted after the holder stopped renewing.
    pub(super) has_successor: bool,
}

impl HeldSchedulerLease {
    pub(super) const fn expiry(self) -> UnixMillis {
        self.seen_at.saturating_add(self.duration)
    }

    /// Returns when the holder failed, if it has said so.
    pub(super) fn failed_at(self) -> Option<UnixMillis> {
        (self.release == Some(ReleaseReason::Failed)).then(|| self.written_at.min(self.seen_at))
    }
}

impl SchedulerLeases {
    /// Handles a change of a Lease. Returns the framework that it concerns.
    pub(super) fn observe(
        &mut self,
        delta: &ObjectDelta<RawObject<Lease>>,
        now: UnixMillis,
    ) -> Option<ObjectKey> {
        let key = &delta.latest().key;
        let framework = key.sibling(key.name.strip_prefix(SCHEDULER_LEASE_PREFIX)?);
        let old = delta
            .old
            .as_ref()
            .and_then(|lease| lease.object.spec.as_ref());
        let new = delta
            .new
            .as_ref()
            .and_then(|lease| lease.object.spec.as_ref());
        // A relist or a new label is not a renewal.
        if old == new {
            return None;
        }
        let lease = &delta.latest().object;
        let release = release_reason(lease);
        let held = new.filter(|_| has_holder(lease) || release.is_some());
        if let Some(seconds) = held.and_then(|spec| spec.lease_duration_seconds) {
            let stated = held
                .and_then(|spec| UnixMillis::checked_from_timestamp(spec.renew_time.as_ref()?.0));
            let written_at = if old.is_none() {
                stated.unwrap_or(now)
            } else {
                now
            };
            let lease = HeldSchedulerLease {
                seen_at: now,
                written_at: written_at.max(delta.latest().meta.created_at),
                duration: Span::from_secs(seconds.unsigned_abs().into()),
                version: delta.latest().meta.version,
                release,
                is_renewed: old.is_some(),
                has_successor: false,
            };
            self.held.insert(framework.clone(), lease);
        } else {
            self.held.remove(&framework);
        }
        Some(framework)
    }

    /// Records that some scheduler has acted for the framework, in the write with this resourceVersion.
    /// Returns true if that shows a successor.
    pub(super) fn observe_activity(
        &mut self,
        framework: &CachedFramework,
        version: u64,
        now: UnixMillis,
    ) -> bool {
        let Some(lease) = self.held.get_mut(&framework.key) else {
            return false;
        };
        if lease.release.is_some() {
            // The release was the holder's last write, but the watches may show its earlier ones later.
            lease.has_successor |= version > lease.version;
            return lease.has_successor;
        }

        // A successor may fill its pool before the Lease expires, and then gets no offer to respond to.
        let is_overdue = now > lease.seen_at + lease.duration / RENEWALS_MIN;
        lease.has_successor |= is_overdue || framework.has_dead_scheduler() && !lease.is_renewed;
        lease.has_successor
    }

    /// Returns the Lease of an external framework's scheduler.
    pub(super) fn of(&self, framework: &CachedFramework) -> Option<HeldSchedulerLease> {
        if framework.scheduler != Scheduler::External || framework.is_mesos {
            return None;
        }
        let lease = self.held.get(&framework.key).copied();
        // An earlier Framework of this name may have left its Lease.
        lease.filter(|lease| lease.written_at >= framework.meta.created_at)
    }
}

fn has_holder(lease: &Lease) -> bool {
    let spec = lease.spec.as_ref();
    spec.is_some_and(|spec| spec.holder_identity.iter().any(|id| !id.is_empty()))
}

fn release_reason(lease: &Lease) -> Option<ReleaseReason> {
    if has_holder(lease) {
        return None;
    }
    let annotation = lease.annotations().get(RELEASE_ANNOTATION)?;
    ReleaseReason::parse(annotation, lease.spec.as_ref()?.renew_time.as_ref()?)
}

/// Returns the deletion of a framework's Lease. It fails if a scheduler has taken the Lease meanwhile.
pub(super) fn delete_lease(
    cache: &ObjectCache,
    framework: &ObjectKey,
) -> Option<TransactionOperation> {
    let name = format!("{SCHEDULER_LEASE_PREFIX}{}", framework.name);
    let lease = cache.leases.get(&framework.sibling(&name))?;
    let target = txn::object_target(&object_ref(&**lease));
    Some(txn::delete_target(
        target,
        &lease.meta.uid,
        Some(lease.meta.version),
    ))
}

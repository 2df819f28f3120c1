//! Allocates disk space to Volumes, or reports why one waits. The agent creates or enlarges a volume
//! only after its space is charged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::json;
use stoa_manifests::duration::Span;
use stoa_manifests::resources::{DISK, Resources};
use stoa_manifests::storage::VOLUME_NAMESPACE;

use super::{ReconcileContext, ReconcileResult, ReconcileWrite, Reconciler};
use crate::effect::WriteOutcome;
use crate::ledger::VolumeCharge;
use crate::model::{CachedVolume, ObjectKey, ObjectName, ObjectRef, sum_scalars};
use crate::object_cache::{CacheChange, ObjectCache};
use crate::time::UnixMillis;

/// How often a Volume that waits for space is checked again.
const RETRY_DELAY: Span = Span::from_ms(500);

/// Reconciles the Volumes whose size differs from what is allocated.
#[derive(Debug, Default)]
pub(super) struct VolumeReconciler {
    /// The Volumes to check next.
    due: BTreeSet<ObjectKey>,
    /// The Volumes to check again at `next_at`, by agent.
    waiting: BTreeMap<ObjectName, BTreeSet<ObjectKey>>,
    in_flight: Option<PendingVolumeWrite>,
    next_at: UnixMillis,
}

/// A write that the cache does not show yet. The growth that it allocates is charged meanwhile, so
/// that no task gets the same space.
#[derive(Debug)]
struct PendingVolumeWrite {
    key: ObjectKey,
    agent: ObjectName,
    /// The version that the write replaces. `None` once it has failed.
    version: Option<u64>,
}

/// Returns the key under which a pending growth is charged. No object can have it.
fn growth_key() -> ObjectKey {
    ObjectKey::new("", "growth")
}

fn is_waiting(volume: &CachedVolume) -> bool {
    let object = &volume.object;
    let has_reason = object
        .status
        .as_ref()
        .is_some_and(|status| status.waiting.is_some());
    !volume.meta.deleting
        && object.spec.csi.is_none()
        && (has_reason || object.allocated_size() != Some(object.requested_size()))
}

impl Reconciler for VolumeReconciler {
    fn observe(&mut self, change: &CacheChange, _cache: &ObjectCache, _now: UnixMillis) {
        if let CacheChange::Volume(delta) = change {
            let volume = delta.latest();
            self.due.insert(volume.key.clone());
            // Those that have waited on this agent get the freed space before a new Volume does.
            if delta.new.is_none() && volume.object.allocated_size().is_some() {
                let waiting = self.waiting.remove(volume.object.spec.agent.as_str());
                self.due.extend(waiting.into_iter().flatten());
            }
        }
    }

    fn reconcile(&mut self, cluster: ReconcileContext<'_>, now: UnixMillis) -> ReconcileResult {
        let volumes = &cluster.cache.volumes;
        let mut result = ReconcileResult::default();
        let is_over = |write: &mut PendingVolumeWrite| {
            let cached = volumes.get(&write.key).map(|volume| volume.meta.version);
            write.version.is_none() || cached != write.version
        };
        if let Some(write) = self.in_flight.take_if(is_over) {
            cluster.ledger.set_volume(&write.agent, &growth_key(), None);
        }
        if now >= self.next_at || self.waiting.is_empty() {
            self.next_at = now + RETRY_DELAY;
            self.due
                .extend(std::mem::take(&mut self.waiting).into_values().flatten());
        }
        // Pools learn of an allocation from the watch, so there is one at a time.
        while self.in_flight.is_none()
            && let Some(key) = self.due.pop_first()
        {
            let Some(volume) = volumes.get(&key).filter(|volume| is_waiting(volume)) else {
                continue;
            };
            let agent = ObjectName::from(volume.object.spec.agent.as_str());
            self.waiting.entry(agent.clone()).or_default().insert(key);
            if let Some((write, growth)) = status_write(&cluster, volume) {
                cluster.ledger.set_volume(&agent, &growth_key(), growth);
                self.in_flight = Some(PendingVolumeWrite {
                    key: volume.key.clone(),
                    agent,
                    version: Some(volume.meta.version),
                });
                result.writes.push(write);
            }
        }
        result.wake_at = (!self.waiting.is_empty()).then_some(self.next_at);
        result
    }

    fn on_write_result(&mut self, about: &ObjectRef, outcome: &WriteOutcome, _now: UnixMillis) {
        if outcome.is_err()
            && let Some(write) = &mut self.in_flight
            && write.key == about.key
        {
            write.version = None;
        }
    }
}

/// Returns the write that the Volume needs, and the growth that it allocates.
fn status_write(
    cluster: &ReconcileContext<'_>,
    volume: &CachedVolume,
) -> Option<(ReconcileWrite, Option<VolumeCharge>)> {
    let known = volume
        .object
        .status
        .as_ref()
        .and_then(|status| status.waiting.as_ref());
    let (status, growth) = match check_space(cluster, volume) {
        Ok(growth) => (
            json!({"allocated": volume.object.spec.size, "waiting": null}),
            growth,
        ),
        Err(reason) if known == Some(&reason) => return None,
        Err(reason) => (json!({"waiting": reason}), None),
    };
    Some((ReconcileWrite::status_if_unchanged(volume, &status), growth))
}

/// Checks that the agent and the pool have space for the Volume's growth. Offered space counts as
/// free, because the allocator rescinds offers that no longer fit.
fn check_space(
    cluster: &ReconcileContext<'_>,
    volume: &CachedVolume,
) -> Result<Option<VolumeCharge>, String> {
    let cache = cluster.cache;
    let spec = &volume.object.spec;
    let agent = spec.agent.as_str();
    let pool = spec.pool.as_str();
    let allocated = volume.object.allocated_size().unwrap_or_default();
    let growth = volume.object.requested_size().saturating_sub(allocated);
    if growth.is_zero() {
        return Ok(None);
    }
    // The Volume of a claim has the pool of the task that it was created for.
    let namespace = &*volume.key.namespace;
    if namespace != VOLUME_NAMESPACE && cache.pool_denied(&volume.key.namespace, pool).is_some() {
        return Err(format!("its namespace may not use pool {pool}"));
    }
    if cache.pools.get(pool).is_none() && spec.mesos.is_none() {
        return Err(format!("pool {pool} does not exist"));
    }
    let no_agent = || format!("agent {agent} does not exist; see `stoa get agents`");
    if cache.agents.get(agent).is_none() {
        return Err(no_agent());
    }
    let account = cluster.ledger.get(agent).ok_or_else(no_agent)?;
    let source = spec.reservation.as_deref().and_then(ObjectKey::parse);
    if let Some(key) = &source
        && !account
            .holds()
            .get(key)
            .is_some_and(|held| crate::ledger::is_within(pool, &held.pool))
    {
        return Err(format!(
            "reservation {key} holds nothing for pool {pool} on agent {agent}"
        ));
    }
    let settled = account.with_only(cache.tasks_on(agent).map(Arc::as_ref));
    let need = growth.bytes_text();
    let assumed = cluster.pending_bindings.on_agent(agent);
    let assumed = assumed.filter(|binding| binding.target.source == source);
    let free = assumed.fold(settled.free(&source).into_owned(), |free, charge| {
        free.saturating_sub(&charge.amount)
    });
    if free.get(DISK) < growth || account.excluding_reservation(pool).is_some() {
        return Err(format!(
            "agent {agent} does not have {need} of free disk for pool {pool}"
        ));
    }
    // Reserved space already counts against the limits, and is not kept for a guarantee.
    let more = Resources::new([(DISK, growth)]);
    let limits = cluster
        .shares
        .within_limits_with_reserved(cluster.ledger, pool, None, &more);
    if source.is_none()
        && let Err(exceeded) = limits
    {
        let level = exceeded.pool;
        return Err(format!(
            "{need} more would exceed the disk limit of pool {level}"
        ));
    }
    let unused = sum_scalars([cluster.ledger.free(), cluster.ledger.offered()]);
    if source.is_none()
        && let Some(other) = cluster.shares.withholder(pool, &unused, &more)
    {
        return Err(format!(
            "{need} more would take disk that is guaranteed to pool {other}"
        ));
    }
    Ok(Some(VolumeCharge {
        source,
        amount: more,
        is_usable: false,
    }))
}

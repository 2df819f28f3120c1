//! Charges the disk space of Volumes to their agents and pools.

use stoa_manifests::resources::{DISK, Resources};

use super::accounts::Accounts;
use super::offers::OfferTracker;
use crate::ledger::{ChargeTarget, VolumeCharge};
use crate::model::{CachedVolume, ObjectKey};
use crate::object_cache::ObjectDelta;

/// Handles a change of a Volume. Returns the offers to rescind.
pub(super) fn observe_volume(
    accounts: &mut Accounts,
    offers: &mut OfferTracker,
    delta: &ObjectDelta<CachedVolume>,
) -> Vec<ObjectKey> {
    let volume = delta.latest();
    let old = delta.old.as_deref();
    let new = delta.new.as_deref();
    let before = old.and_then(volume_charge);
    let after = new.and_then(volume_charge);
    let old_size = old.and_then(|volume| volume.object.allocated_size());
    let size = new.and_then(|volume| volume.object.allocated_size());
    if before == after && old_size == size {
        return Vec::new();
    }

    if let Some((target, charge)) = before {
        accounts.shares.sub(&target, &charge.amount);
        accounts.ledger.set_volume(&target.agent, &volume.key, None);
    }
    let is_outdated = after.is_none() || old_size != size;
    if let Some((target, charge)) = after {
        accounts.shares.add(&target, &charge.amount);
        accounts
            .ledger
            .set_volume(&target.agent, &volume.key, Some(charge));
    }
    accounts.mark_freed();

    // Rescind the offers whose disk space the volume has taken, and those that list it
    // although it is gone or resized.
    let agent = volume.object.spec.agent.as_str().into();
    let mut outdated = offers.on_conversion(&accounts.ledger, &agent, true);
    let offers = offers.on_agent(&agent);
    let listing = offers.filter(|offer| is_outdated && offer.volumes.contains(&volume.key));
    outdated.extend(listing.map(|offer| offer.key.clone()));
    outdated
}

/// Returns what a Volume is charged. Until the agent has shrunk it, that is its old size. The space
/// of a destroyed Mesos volume is free at once, because the same ACCEPT may use it.
fn volume_charge(volume: &CachedVolume) -> Option<(ChargeTarget, VolumeCharge)> {
    let spec = &volume.object.spec;
    let status = volume.object.status.as_ref()?;
    if volume.meta.deleting && spec.mesos.is_some() {
        return None;
    }
    let current = status.size.as_ref().and_then(|size| size.parse().ok());
    let size = volume
        .object
        .allocated_size()?
        .max(current.unwrap_or_default());
    let target = ChargeTarget {
        // Volumes belong to no framework.
        framework: volume.key.sibling(""),
        pool: Some(spec.pool.as_str().into()),
        agent: spec.agent.as_str().into(),
        source: spec.reservation.as_deref().and_then(ObjectKey::parse),
    };
    let charge = VolumeCharge {
        source: target.source.clone(),
        amount: Resources::new([(DISK, size)]),
        is_usable: !volume.meta.deleting,
    };
    Some((target, charge))
}

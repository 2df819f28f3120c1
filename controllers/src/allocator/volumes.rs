//! Charges Volumes to their agents and pools, and lists them in offers to Mesos frameworks.

use manifests::kinds::{OfferedVolume, VolumeSpec};
use manifests::resources::{DISK, Resources};

use super::{Allocator, OfferState, TrackedOffer};
use crate::effect::QueuedWrite;
use crate::ledger::{ChargeTarget, VolumeCharge, is_within};
use crate::model::{CachedVolume, ObjectKey, ObjectName};
use crate::object_cache::{ObjectCache, ObjectDelta};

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

impl Allocator {
    /// Handles a change of a Volume.
    pub(crate) fn observe_volume(&mut self, delta: &ObjectDelta<CachedVolume>) -> Vec<QueuedWrite> {
        let volume = delta.latest();
        let [before, after] = [&delta.old, &delta.new].map(|one| volume_charge(one.as_ref()?));
        let [old_size, size] =
            [&delta.old, &delta.new].map(|one| one.as_ref()?.object.allocated_size());
        if before == after && old_size == size {
            return Vec::new();
        }
        if let Some((target, charge)) = before {
            self.shares.sub(&target, &charge.amount);
            self.ledger.set_volume(&target.agent, &volume.key, None);
        }
        let is_outdated = after.is_none() || old_size != size;
        if let Some((target, charge)) = after {
            self.shares.add(&target, &charge.amount);
            self.ledger
                .set_volume(&target.agent, &volume.key, Some(charge));
        }
        self.freed = true;
        let agent = volume.object.spec.agent.as_str().into();
        let mut outdated = self.on_conversion(&agent, true);
        let offers = self.offers.on_agent(&agent);
        let listing = offers.filter(|offer| is_outdated && offer.volumes.contains(&volume.key));
        outdated.extend(listing.map(|offer| offer.key.clone()));
        self.rescind_all(outdated)
    }

    /// Handles a change of a Reservation or Volume on the agent, which an accepted offer may wait
    /// for. If it `overrides_offers`, returns the offers to rescind because it took their resources.
    pub(super) fn on_conversion(
        &mut self,
        agent: &ObjectName,
        overrides_offers: bool,
    ) -> Vec<ObjectKey> {
        let waiting = self
            .offers
            .on_agent(agent)
            .filter(|offer| !offer.conversions.is_empty());
        let waiting: Vec<ObjectKey> = waiting.map(|offer| offer.key.clone()).collect();
        let is_charged_twice = !waiting.is_empty();
        self.changed_offers.extend(waiting);
        if !overrides_offers {
            return Vec::new();
        }
        self.filters.clear_agent(agent, |_| true);
        if is_charged_twice || !self.ledger.account(agent).is_overcommitted() {
            return Vec::new();
        }
        self.offers
            .on_agent(agent)
            .map(|offer| offer.key.clone())
            .collect()
    }

    /// Returns the Mesos volumes of the offer's namespace and pool on its agent. A volume that is
    /// not shared is left out while a task or another offer has it.
    pub(super) fn offerable_volumes(
        &self,
        cache: &ObjectCache,
        offer: &TrackedOffer,
    ) -> Vec<OfferedVolume> {
        let agent = &offer.target.agent;
        let is_offered = |key: &ObjectKey| {
            let mut others = self.offers.on_agent(agent);
            others.any(|other| {
                let is_settled = other.phase == OfferState::Closed || other.due_charge(cache).1;
                other.volumes.contains(key) && !is_settled
            })
        };
        let here = self.ledger.account(agent).volumes();
        let own = here.filter(|key| key.namespace == offer.key.namespace);
        let offerable = own.filter_map(|key| {
            let volume = &cache.volumes.get(key)?.object;
            let spec = &volume.spec;
            if spec.mesos.is_none() || !is_within(&offer.pool, &spec.pool) {
                return None;
            }
            let in_use = cache.tasks_on(agent).any(|task| task.mounts(key));
            let size = volume.allocated_size()?.bytes_text();
            (spec.shared || !in_use && !is_offered(key)).then(|| OfferedVolume {
                name: key.name.to_string(),
                spec: VolumeSpec {
                    size,
                    ..spec.clone()
                },
                in_use,
            })
        });
        offerable.collect()
    }
}

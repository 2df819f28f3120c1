//! The Volumes of an agent. Their space is charged like that of tasks.

use std::collections::BTreeMap;
use std::sync::Arc;

use stoa_manifests::resources::Resources;

use super::{AgentAccount, ChargeOwner};
use crate::ledger::ResourceSource;
use crate::model::ObjectKey;

/// The disk space of a Volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeCharge {
    pub source: ResourceSource,
    pub amount: Resources,
    /// False while the Volume is being deleted.
    pub is_usable: bool,
}

/// The charges of an agent's Volumes, and their sums.
#[derive(Clone, Debug, Default)]
pub(super) struct VolumeCharges {
    by_volume: BTreeMap<ObjectKey, VolumeCharge>,
    by_source: BTreeMap<ResourceSource, Resources>,
}

impl AgentAccount {
    /// Sets or clears the charge of a Volume.
    pub(in crate::ledger) fn set_volume(&mut self, key: &ObjectKey, charge: Option<VolumeCharge>) {
        let owner = ChargeOwner::Volume(key.clone());
        let mut shared = self.volumes.take().unwrap_or_default();
        let volumes = Arc::make_mut(&mut shared);
        if let Some(old) = volumes.by_volume.remove(key) {
            self.release(&owner, &old.source, &old.amount);
            let sum = volumes.by_source.remove(&old.source).unwrap_or_default();
            let rest = sum.saturating_sub(&old.amount);
            if !rest.is_zero() {
                volumes.by_source.insert(old.source, rest);
            }
        }
        if let Some(new) = charge {
            self.charge(&owner, &new.source, &new.amount);
            let sum = volumes.by_source.entry(new.source.clone()).or_default();
            *sum = sum.saturating_add(&new.amount);
            volumes.by_volume.insert(key.clone(), new);
        }
        self.volumes = Some(shared).filter(|volumes| !volumes.by_volume.is_empty());
    }

    /// Releases the charges of all tasks and offers.
    pub(in crate::ledger) fn release_all_but_volumes(&mut self) {
        (self.unreserved, self.charged_by_reservation, self.ports) = Default::default();
        self.addresses = 0;
        self.device_users = Default::default();
        self.offered = Resources::default();
        if let Some(volumes) = self.volumes.clone() {
            for (source, sum) in &volumes.by_source {
                self.charge_scalars(source, sum);
            }
        }
    }

    /// Returns the Volumes that tasks can mount.
    pub(crate) fn volumes(&self) -> impl Iterator<Item = &ObjectKey> {
        let all = self.volumes.iter().flat_map(|volumes| &volumes.by_volume);
        all.filter(|(_, volume)| volume.is_usable)
            .map(|(key, _)| key)
    }

    /// Whether tasks can mount this Volume here.
    pub(crate) fn has_volume(&self, key: &ObjectKey) -> bool {
        let volume = self
            .volumes
            .as_ref()
            .and_then(|volumes| volumes.by_volume.get(key));
        volume.is_some_and(|volume| volume.is_usable)
    }
}

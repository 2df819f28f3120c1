//! What a CSI driver requires of the placement of a claim: one of the volumes that it can attach to a
//! host, and free capacity for a new one.

use k8s_openapi::api::core::v1::{
    NodeSelectorRequirement, NodeSelectorTerm, PersistentVolumeClaim,
};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use stoa_manifests::resources::Milli;
use stoa_manifests::{csi, storage};

use super::ObjectCache;
use crate::model::ObjectKey;

impl ObjectCache {
    /// Returns the driver of the volume that a claim has, or would get.
    pub(super) fn csi_driver_of(&self, claim: &PersistentVolumeClaim) -> Option<&str> {
        let class = ObjectKey::new("", storage::class_name(claim));
        let class = self.storage_classes.get(&class);
        let provisioner = class.map(|class| class.object.provisioner.as_str());
        let volume = match storage::volume_name(claim) {
            Some(name) => self.persistent_volume(name),
            None if provisioner == Some(storage::NO_PROVISIONER) => {
                self.matching_volumes(claim).first().copied()
            }
            None => None,
        };
        let driver = match volume {
            Some(volume) => volume.spec.as_ref()?.csi.as_ref()?.driver.as_str(),
            None => provisioner?,
        };
        csi::is_driver(driver).then_some(driver)
    }

    /// Returns the terms of which an agent must match one to get a new volume for the claim.
    ///
    /// # Errors
    /// The driver has too little capacity everywhere, as a predicate that completes "the claim ...".
    pub(super) fn provisioning_terms(
        &self,
        claim: &PersistentVolumeClaim,
        class: &StorageClass,
    ) -> Result<Option<Vec<NodeSelectorTerm>>, String> {
        let driver = &class.provisioner;
        let allowed = csi::with_driver(storage::allowed_terms(class), driver);
        let settings = self.csi_drivers.get(&ObjectKey::new("", driver));
        if settings.is_none_or(|driver| driver.object.spec.storage_capacity != Some(true)) {
            return Ok(allowed);
        }
        let name = storage::class_name(claim);
        let size = storage::requested_size(claim);
        let topologies = (self.storage_capacities.iter())
            .map(|capacity| &capacity.object)
            .filter(|capacity| capacity.storage_class_name == name && has_capacity(capacity, size))
            .filter_map(|capacity| capacity.node_topology.as_ref());
        let mut terms = Vec::new();
        for topology in topologies {
            terms.extend(
                allowed
                    .iter()
                    .flatten()
                    .map(|term| narrowed(term, topology)),
            );
        }
        if terms.is_empty() {
            return Err(format!(
                "needs {}, which no CSIStorageCapacity of the class {name} has; add storage, or \
                 set storageCapacity to false in the CSIDriver {driver}",
                size.bytes_text()
            ));
        }
        Ok(Some(terms))
    }
}

/// As in kube-scheduler, `maximumVolumeSize` takes precedence.
fn has_capacity(free: &CSIStorageCapacity, size: Milli) -> bool {
    let limit = free.maximum_volume_size.as_ref().or(free.capacity.as_ref());
    // The server has validated the quantity, so only one that is too large does not parse.
    limit.is_some_and(|limit| limit.0.parse().unwrap_or(Milli::MAX) >= size)
}

fn narrowed(term: &NodeSelectorTerm, topology: &LabelSelector) -> NodeSelectorTerm {
    let mut term = term.clone();
    let required = term.match_expressions.get_or_insert_default();
    for (key, value) in topology.match_labels.iter().flatten() {
        required.push(csi::requirement(key.clone(), value.clone()));
    }
    for requirement in topology.match_expressions.iter().flatten() {
        required.push(NodeSelectorRequirement {
            key: requirement.key.clone(),
            operator: requirement.operator.clone(),
            values: requirement.values.clone(),
        });
    }
    term
}

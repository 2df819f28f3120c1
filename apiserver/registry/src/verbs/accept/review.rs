//! Describes an accept to the allocator, which checks its placement.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use stoa_manifests::accept::{OfferLaunch, ReviewedTask};
use stoa_manifests::kinds::{GROUP, VolumeObject};
use stoa_manifests::resources::Resources;
use stoa_objects::keys;

use super::bind::AcceptedOffers;
use crate::launches::PlannedAccept;
use crate::staged_txn::StagedTxn;

/// Adds the tasks to the plan's launches. It must run before their claims are bound.
pub(super) fn record(
    staged: &mut StagedTxn,
    accepted: &AcceptedOffers<'_>,
    operation: Option<usize>,
    available: &Resources,
    tasks: Vec<ReviewedTask>,
    may_wait: BTreeMap<String, String>,
) {
    if tasks.is_empty() {
        return;
    }
    let offer = accepted.offer;
    let namespace = offer.namespace();
    let mut new_volumes = Vec::new();
    for volume in tasks
        .iter()
        .flat_map(|launched| &launched.task.spec.volumes)
    {
        if let Some(reference) = &volume.persistent_volume_claim {
            let key = keys::object(
                "",
                "persistentvolumeclaims",
                Some(namespace),
                &reference.claim_name,
            );
            let claim = staged.peek::<PersistentVolumeClaim>(&key);
            staged.launches.review.claims.extend(claim);
        }
        if let Some(reference) = &volume.persistent {
            let key = keys::object(GROUP, "volumes", Some(namespace), &reference.name);
            let is_here = |volume: VolumeObject| volume.spec.agent == offer.spec.agent;
            if staged.is_written(&key) && staged.peek(&key).is_some_and(is_here) {
                new_volumes.push(reference.name.clone());
            }
        }
    }
    // The read guards the write, so that no accept commits after a cordon.
    let agent = staged.read_encoded(&keys::object(GROUP, "agents", None, &offer.spec.agent));
    staged.launches.review.launches.push(OfferLaunch {
        namespace: namespace.to_owned(),
        offers: accepted
            .all()
            .map(|offer| offer.name().to_owned())
            .collect(),
        agent_version: agent.map_or(0, |agent| agent.mod_revision),
        resources: available.to_list(),
        new_volumes,
        tasks,
    });
    staged.launches.accepts.push(PlannedAccept {
        operation,
        name: offer.name().to_owned(),
        may_wait,
    });
}

//! The claims of a StatefulSet: one for each of its `volumeClaimTemplates` and each ordinal.
//!
//! The controller never deletes a claim. It gives a claim an owner if the retention policy says
//! `Delete`, and the garbage collector deletes the claim after that owner.

use std::collections::BTreeMap;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde_json::json;
use stoa_manifests::bundle::TransactionVerb;
use stoa_manifests::storage::STATEFUL_SET_ANNOTATION;
use stoa_manifests::workload::claim_name;

use super::StatefulSetSync;
use crate::cached_pod::CachedPod;
use crate::claims;
use crate::controller::BATCH_MAX;
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;
use crate::replicas::PodBatch;

/// A claim, the name of its Pod, and the owner that the retention policy gives it.
type WantedOwner<'a> = (&'a PersistentVolumeClaim, &'a str, Option<OwnerReference>);

impl<'a> StatefulSetSync<'a> {
    /// Returns each template with the name of its claim for the Pod of this name.
    fn claim_keys(
        &self,
        pod: &str,
    ) -> impl Iterator<Item = (&'a PersistentVolumeClaim, ObjectKey)> {
        let templates = self.spec.volume_claim_templates.iter().flatten();
        templates.map(move |template| {
            let name = claim_name(template, pod);
            (template, ObjectKey::new(self.set.namespace(), &name))
        })
    }

    fn existing_claims(&self, pod: &str) -> impl Iterator<Item = &'a PersistentVolumeClaim> {
        let cached = &self.context.cache.claims;
        self.claim_keys(pod)
            .filter_map(move |(_, key)| cached.object(&key))
    }

    fn missing_claims(&self, pod: &str) -> Vec<PersistentVolumeClaim> {
        let keys = self.claim_keys(pod);
        let missing = keys.filter(|(_, key)| self.context.cache.claims.object(key).is_none());
        let new_claims = missing.map(|(template, key)| {
            let mut metadata = template.metadata.clone();
            let selected = self.spec.selector.match_labels.clone().unwrap_or_default();
            metadata.labels.get_or_insert_default().extend(selected);
            let annotations = metadata.annotations.get_or_insert_default();
            annotations.insert(
                STATEFUL_SET_ANNOTATION.to_owned(),
                self.set.uid().to_owned(),
            );
            let owners = metadata.owner_references.get_or_insert_default();
            // The server would admit the claim as the author of that Pod.
            owners.retain(|owner| owner.kind != "Pod");
            if template.controller().is_none() {
                owners.extend(self.claim_owner(None));
            }
            claims::from_template(key, metadata, template.spec.clone())
        });
        new_claims.collect()
    }

    /// Creates a Pod and its missing claims, unless it must wait for the removal of a claim. Returns
    /// false if nothing more can be created in this plan.
    pub(super) fn create_with_claims(
        &self,
        batch: &mut PodBatch<'_, StatefulSet>,
        name: &str,
        ordinal: i64,
    ) -> bool {
        let mut existing = self.existing_claims(name);
        if let Some(claim) = existing.find(|claim| self.is_leaving(claim, name, None)) {
            let message = format!("Pod {name} waits until claim {} is deleted", claim.name());
            batch.plan.event(self.set, "WaitingForClaim", message);
            return true;
        }
        let missing = self.missing_claims(name);
        if !batch.take_creates(missing.len() + 1) {
            return false;
        }
        self.existing_claims(name)
            .for_each(|claim| batch.plan.require(claim));
        missing.iter().for_each(|claim| batch.add("claim", claim));
        batch.add("pod", &self.new_pod(name, ordinal));
        batch.created_ordinals.push(ordinal);
        true
    }

    /// Creates the claims that were deleted while their Pod was pending, or that are newer than the
    /// snapshot from which the cluster was restored.
    pub(super) fn restore_claims(&self, batch: &mut PodBatch<'_, StatefulSet>, pod: &CachedPod) {
        let missing = self.missing_claims(pod.name());
        if !missing.is_empty() && batch.take_creates(missing.len()) {
            missing.iter().for_each(|claim| batch.add("claim", claim));
        }
    }

    /// Gives the claims the owners that the retention policy prescribes. Returns true if it adds
    /// writes to the plan.
    pub(super) fn update_claim_owners(&self, plan: &mut WritePlan) -> bool {
        let failure = self.context.failure;
        let failure = failure.filter(|failure| failure.verb == TransactionVerb::Patch);
        let before = plan.operations.len();
        for (claim, pod, owner) in self.wanted_owners().into_values() {
            let mut owners = claims::owners(claim).to_vec();
            owners.retain(|other| !self.is_set_or_pod(other, pod));
            let has_controller = owners.iter().any(|other| other.controller == Some(true));
            if has_controller && owner.is_some() {
                let message = format!(
                    "Claim {} has another controller, so the retention policy does not delete it",
                    claim.name()
                );
                plan.warn(self.set, "ConflictingController", message);
            }
            if !has_controller {
                owners.extend(owner);
            }
            let old = claims::owners(claim);
            if owners.len() == old.len() && owners.iter().all(|one| old.contains(one)) {
                continue;
            }
            if let Some(failure) = failure {
                let message = format!("Error updating claim owners: {}", failure.message);
                plan.warn(self.set, "FailedUpdate", message);
                break;
            }
            plan.patch(claim, json!({ "metadata": { "ownerReferences": owners } }));
            if plan.operations.len() >= BATCH_MAX {
                break;
            }
        }
        plan.operations.len() > before
    }

    /// Returns the claims whose owner the policy decides, by name.
    fn wanted_owners(&self) -> BTreeMap<&'a str, WantedOwner<'a>> {
        let mut wanted = BTreeMap::new();
        if self.set.is_terminating() || self.spec.volume_claim_templates.is_none() {
            return wanted;
        }
        // After a change to `Retain`, this also frees the claims of ordinals that have no Pod.
        let cached = &self.context.cache.claims;
        for claim in cached.controlled_by(self.set.namespace(), self.set.uid()) {
            let pod = claims::splits(claim.name())
                .map(|(_, pod)| pod)
                .find(|pod| {
                    super::split_name(pod).is_some_and(|(set, _)| set == self.set.name())
                        && self
                            .claim_keys(pod)
                            .any(|(_, key)| key.name == claim.name())
                });
            wanted.extend(pod.map(|pod| (claim.name(), (claim, pod, self.claim_owner(None)))));
        }
        for (ordinal, &pod) in &self.pods {
            let condemned = if self.ordinals.contains(ordinal) {
                None
            } else {
                Some(pod)
            };
            let existing = self.existing_claims(pod.name());
            for claim in existing.filter(|it| !self.is_leaving(it, pod.name(), Some(pod.uid()))) {
                wanted.insert(
                    claim.name(),
                    (claim, pod.name(), self.claim_owner(condemned)),
                );
            }
        }
        wanted
    }

    /// Returns the owner of a claim. `condemned` is its Pod, if that is outside the range of ordinals.
    fn claim_owner(&self, condemned: Option<&CachedPod>) -> Option<OwnerReference> {
        let policy = self
            .spec
            .persistent_volume_claim_retention_policy
            .as_ref()?;
        let deletes = |when: &Option<String>| when.as_deref() == Some("Delete");
        if deletes(&policy.when_scaled)
            && let Some(pod) = condemned
        {
            return Some(pod.as_controller());
        }
        deletes(&policy.when_deleted).then(|| self.set.as_controller())
    }

    /// Whether the reference names this StatefulSet or that Pod, or an earlier one of the same name.
    fn is_set_or_pod(&self, owner: &OwnerReference, pod: &str) -> bool {
        let named = (&*owner.api_version, &*owner.kind, &*owner.name);
        named == ("apps/v1", "StatefulSet", self.set.name()) || named == ("v1", "Pod", pod)
    }

    /// Whether the claim is being deleted, or will be because only an earlier Pod or StatefulSet
    /// owns it. `uid` is that of the current Pod, if there is one.
    fn is_leaving(&self, claim: &PersistentVolumeClaim, pod: &str, uid: Option<&str>) -> bool {
        let is_earlier = |owner: &OwnerReference| {
            self.is_set_or_pod(owner, pod)
                && ![Some(self.set.uid()), uid].contains(&Some(owner.uid.as_str()))
        };
        let owners = claims::owners(claim);
        claim.is_terminating() || (!owners.is_empty() && owners.iter().all(is_earlier))
    }
}

//! `EphemeralClaimController`: creates the claim `POD-VOLUME` for each `ephemeral` volume of a Pod.
//!
//! The Pod owns the claim, so the garbage collector deletes it after the Pod.

use k8s_openapi::api::core::v1::PersistentVolumeClaimTemplate;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::cached_pod::CachedPod;
use crate::controller::{SyncContext, WorkloadController};
use crate::object::{ApiObject, ObjectKey};
use crate::plan::WritePlan;
use crate::{claims, pods};

/// Has one key for each Pod that waits for such a claim.
#[derive(Debug)]
pub(crate) struct EphemeralClaimController;

impl WorkloadController for EphemeralClaimController {
    fn name(&self) -> &'static str {
        "ephemeral-volume-controller"
    }

    fn observe(
        &mut self,
        change: &ObjectChange,
        cache: &WorkloadCache,
        queue: &mut Vec<ObjectKey>,
    ) {
        let needs_claims = |pod: &&CachedPod| templates(pod).next().is_some();
        if let ObjectChange::Pod(pod) = change
            && pod.old.is_none()
        {
            queue.extend(pod.new.as_deref().filter(needs_claims).map(ApiObject::key));
        } else if let ObjectChange::PersistentVolumeClaim(claim) = change
            && let Some(claim) = claims::changed(claim)
        {
            let keys = claims::splits(claim.name()).map(|(pod, _)| claim.key().sibling(pod));
            let found = keys.filter_map(|key| cache.pods.object(&key));
            queue.extend(found.filter(needs_claims).map(ApiObject::key));
        }
    }

    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan {
        let mut plan = WritePlan::default();
        let Some(pod) = context.cache.pods.object(key) else {
            return plan;
        };
        for (volume, template) in templates(pod) {
            let name = format!("{}-{volume}", pod.name());
            let key = key.sibling(&name);
            let problem = match (context.cache.claims.object(&key), context.failure) {
                (Some(claim), _) => {
                    // The claim of an earlier Pod of this name is about to be collected.
                    let is_foreign = claim.controller_key::<CachedPod>() != Some(pod.key());
                    is_foreign.then(|| {
                        format!("claim {name} was not created for this Pod; delete it or rename the volume")
                    })
                }
                (None, Some(failure)) => Some(failure.message.clone()),
                (None, None) => {
                    let mut metadata = template.metadata.clone().unwrap_or_default();
                    metadata.owner_references = Some(vec![pod.as_controller()]);
                    plan.create(&claims::from_template(
                        key,
                        metadata,
                        Some(template.spec.clone()),
                    ));
                    None
                }
            };
            if let Some(problem) = problem {
                let message = format!("ephemeral volume {volume}: {problem}");
                plan.warn(pod, "FailedBinding", message);
            }
        }
        plan
    }
}

/// Returns the name and the template of each ephemeral volume, if the Pod has yet to start.
fn templates(pod: &CachedPod) -> impl Iterator<Item = (&str, &PersistentVolumeClaimTemplate)> {
    let volumes = if pods::is_pending(pod)
        && let Some(spec) = &pod.spec
    {
        spec.volumes.as_deref().unwrap_or_default()
    } else {
        &[]
    };
    volumes.iter().filter_map(|volume| {
        let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
        Some((volume.name.as_str(), template))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use stoa_manifests::bundle::TransactionVerb;

    use super::*;
    use crate::fixture::ControllerFixture;
    use crate::replicas::testing::{pod, rejected};

    const CLAIMS: &str = "persistentvolumeclaims";

    fn fixture(text: &str) -> ControllerFixture<EphemeralClaimController> {
        let mut fixture = ControllerFixture::new(EphemeralClaimController);
        let mut pod = pod("ReplicaSet", text);
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"storageClassName": "fast"}});
        pod["spec"]["volumes"] = json!([
            {"name": "tmp", "emptyDir": {}},
            {"name": "my-data", "ephemeral": {"volumeClaimTemplate": template}},
        ]);
        fixture.put("pods", pod);
        fixture
    }

    fn owner(uid: &str) -> Value {
        json!([{"apiVersion": "v1", "kind": "Pod", "name": "p-0", "uid": uid, "controller": true, "blockOwnerDeletion": true}])
    }

    #[test]
    fn a_pending_pod_gets_a_claim_that_it_owns() {
        let mut pending = fixture("p-0:unbound");
        assert_eq!(pending.queued, ["p-0".to_owned()].into());
        let plan = pending.reconcile("p-0");
        let metadata = json!({"name": "p-0-my-data", "namespace": "default", "labels": {"a": "b"}, "ownerReferences": owner("uid-p-0")});
        assert_eq!(plan.operations.len(), 1);
        assert_eq!(plan.operations[0].body["metadata"], metadata);
        assert_eq!(plan.operations[0].body["spec"]["storageClassName"], "fast");
        for other in ["p-0", "p-0:unbound:terminating", "p-0:failed"] {
            assert!(fixture(other).reconcile("p-0").is_empty(), "{other}");
        }
    }

    #[test]
    fn an_existing_claim_is_never_taken_and_its_removal_is_awaited() {
        for (owners, warnings) in [(owner("uid-p-0"), 0), (owner("earlier"), 0), (json!([]), 1)] {
            let mut fixture = fixture("p-0:unbound");
            let metadata = json!({"name": "p-0-my-data", "ownerReferences": owners});
            fixture.put(CLAIMS, json!({ "metadata": metadata }));
            let plan = fixture.reconcile("p-0");
            assert_eq!((plan.operations.len(), plan.events.len()), (0, warnings));
            fixture.queued.clear();
            fixture.remove(CLAIMS, "p-0-my-data");
            assert!(fixture.queued.contains("p-0"));
            assert!(!fixture.reconcile("p-0").is_empty());
        }
    }

    #[test]
    fn a_rejected_claim_is_reported_on_the_pod() {
        let mut fixture = fixture("p-0:unbound");
        fixture.failure = rejected(TransactionVerb::Create);
        let plan = fixture.reconcile("p-0");
        assert!(plan.is_empty());
        assert_eq!(plan.events[0].about.name.as_deref(), Some("p-0"));
        assert_eq!(
            plan.events[0].message,
            "ephemeral volume my-data: exceeded quota"
        );
    }
}

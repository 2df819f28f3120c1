//! Binding to existing volumes, and the protection of claims in use.

use serde_json::Value;

use super::*;
use crate::reconcile::tests::ReconcilerFixture;

const CLAIMS: &str = "persistentvolumeclaims";

fn claim(size: &str) -> Value {
    json!({"spec": {"resources": {"requests": {"storage": size}}}})
}

#[test]
fn each_claim_gets_its_own_smallest_volume() {
    let mut fixture = ReconcilerFixture::new(ClaimReconciler::default());
    for name in ["a", "b", "c"] {
        fixture.observe(CLAIMS, name, claim("2Gi"));
    }
    assert_eq!(fixture.reconcile().records.len(), 3);
    for (name, size) in [("large", "9Gi"), ("medium", "2Gi"), ("small", "1Gi")] {
        let volume = json!({"spec": {"capacity": {"storage": size}, "hostPath": {"path": "/"}}});
        fixture.observe("persistentvolumes", name, volume);
    }
    let result = fixture.reconcile();
    assert_eq!(result.records, [], "the third has had its Event");
    let operations = result.writes.iter().flat_map(|write| &write.operations);
    let names = operations.filter_map(|operation| operation.body["spec"]["volumeName"].as_str());
    assert_eq!(names.collect::<Vec<_>>(), ["medium", "large"]);
}

#[test]
fn a_deleted_claim_stays_while_a_task_runs() {
    let mut fixture = ReconcilerFixture::new(ClaimReconciler::default());
    let task = |state: &str| {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let spec = json!({"framework": "f", "agent": "a1", "volumes": [volume]});
        json!({"spec": spec, "status": {"state": state}})
    };
    let mut deleted = claim("1Gi");
    deleted["metadata"] = json!({
        "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [CLAIM_FINALIZER, "other"],
    });
    fixture.observe(CLAIMS, "c", deleted);
    for state in ["Running", "Unreachable"] {
        fixture.observe("tasks", "t", task(state));
        assert!(fixture.writes().is_empty(), "{state}");
    }
    fixture.observe("tasks", "t", task("Finished"));
    let writes = fixture.writes();
    assert_eq!(writes[0]["metadata"]["finalizers"], json!(["other"]));
}

#[test]
fn a_claim_beside_a_retained_volume_of_its_name_gets_a_warning() {
    let mut fixture = ReconcilerFixture::new(ClaimReconciler::default());
    let earlier = json!({"namespace": "default", "name": "a", "uid": "earlier"});
    let spec = json!({"claimRef": earlier, "persistentVolumeReclaimPolicy": "Retain"});
    fixture.observe("persistentvolumes", "kept", json!({ "spec": spec }));
    for (name, is_warned) in [("a", true), ("b", false)] {
        fixture.observe(CLAIMS, name, claim("1Gi"));
        let mut events = fixture.reconcile().records.into_iter();
        assert_eq!(
            events.any(|event| event.message.contains("pv/kept")),
            is_warned
        );
    }
}

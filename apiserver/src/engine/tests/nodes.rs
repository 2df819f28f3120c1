//! What others write to a Node, and the CSINode that follows from its Agent.

use serde_json::json;

use super::rig::{EngineFixture, named};

#[tokio::test]
async fn a_node_keeps_a_provider_id_foreign_conditions_and_extended_resources() {
    let rig = EngineFixture::start().await;
    rig.create("agents", named("a1", json!({}))).await.unwrap();
    let report = async |status| {
        rig.merge("agents", "a1", "status", json!({ "status": status }))
            .await
            .unwrap()
    };
    let write = async |subresource, patch| rig.merge("nodes", "a1", subresource, patch).await;
    report(json!({"capacity": {"cpus": "2"}, "allocatable": {"cpus": "1"}})).await;
    write("", json!({"spec": {"providerID": "x://1"}}))
        .await
        .unwrap();
    let mut conditions = rig.get("nodes", "a1").await.unwrap()["status"]["conditions"].take();
    conditions
        .as_array_mut()
        .unwrap()
        .push(json!({"type": "FanBroken", "status": "False"}));
    let status = json!({"conditions": conditions, "capacity": {"a.io/licence": "3"}});
    write("status", json!({ "status": status })).await.unwrap();
    for (subresource, refused) in [
        ("", json!({"spec": {"providerID": "x://2"}})),
        ("status", json!({"status": {"capacity": {"cpu": "64"}}})),
        (
            "status",
            json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
        ),
    ] {
        assert_eq!(write(subresource, refused).await.unwrap_err().code(), 422);
    }

    let plugins =
        json!([{"driver": "d", "nodeId": "n", "topology": {"zone": "z"}, "registered": true}]);
    let agent = report(json!({ "csiPlugins": plugins })).await;
    assert_eq!(
        agent["status"]["allocatable"],
        json!({"cpus": "1", "a.io/licence": "3"})
    );
    let node = rig.get("nodes", "a1").await.unwrap();
    assert_eq!(node["spec"]["providerID"], "x://1");
    assert_eq!(node["status"]["conditions"][0]["type"], "FanBroken");
    let drivers = rig.get("csinodes", "a1").await.unwrap()["spec"]["drivers"].take();
    assert_eq!(
        drivers,
        json!([{"name": "d", "nodeID": "n", "topologyKeys": ["zone"]}])
    );
    let node = write(
        "status",
        json!({"status": {"capacity": {"a.io/licence": null}}}),
    )
    .await
    .unwrap();
    assert!(
        node["status"]["allocatable"].get("a.io/licence").is_none(),
        "{node}"
    );
}

#[tokio::test]
async fn a_local_claim_is_provisioned_on_the_node_that_a_scheduler_selects() {
    let rig = EngineFixture::start().await;
    rig.create("agents", named("a1", json!({}))).await.unwrap();
    let spec =
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    rig.create("persistentvolumeclaims", named("c", spec))
        .await
        .unwrap();
    for (node, phase) in [("gone", "Pending"), ("a1", "Bound")] {
        let patch =
            json!({"metadata": {"annotations": {"volume.kubernetes.io/selected-node": node}}});
        let claim = rig
            .merge("persistentvolumeclaims", "c", "", patch)
            .await
            .unwrap();
        assert_eq!(claim["status"]["phase"], phase, "{claim}");
    }
}

//! Tests of `CsiReconciler`.

use serde_json::{Value, json};

use super::*;
use crate::reconcile::tests::ReconcilerFixture;

type CsiFixture = ReconcilerFixture<CsiReconciler>;

fn add_agent(fixture: &mut CsiFixture, name: &str, phase: &str, plugin: &Value) {
    let status = json!({"phase": phase, "csiPlugins": [plugin]});
    fixture.observe("agents", name, json!({"spec": {}, "status": status}));
}

fn node_plugin(zone: &str, controller: bool) -> Value {
    json!({"driver": "d", "nodeId": "n", "topology": {"zone": zone}, "controller": controller})
}

fn attachment(metadata: &Value) -> Value {
    let term = json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": ["z1"]}]});
    let volume = json!({"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
    let mut metadata = metadata.clone();
    metadata["annotations"] =
        json!({"stoa.dev/volume-spec": volume.to_string(), "stoa-acting-agent": "a1"});
    json!({"metadata": metadata, "spec": {"attacher": "d", "nodeName": "a1", "source": {}}})
}

#[test]
fn a_claim_is_provisioned_in_an_allowed_topology_by_a_controller_elsewhere() {
    let mut fixture = CsiFixture::new(CsiReconciler::default());
    let parameters = json!({
        "csi.storage.k8s.io/node-stage-secret-name": "${pvc.name}",
        "csi.storage.k8s.io/node-stage-secret-namespace": "${pvc.namespace}${pvc.name}",
    });
    let allowed = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["z2"]}]}]);
    let class = json!({"provisioner": "d", "parameters": parameters, "allowedTopologies": allowed});
    fixture.observe("storageclasses", "fast", class);
    let spec = json!({"storageClassName": "fast", "accessModes": ["ReadWriteOnce"]});
    fixture.observe(
        "persistentvolumeclaims",
        "c",
        json!({"metadata": {"uid": "u"}, "spec": spec}),
    );
    add_agent(&mut fixture, "a1", "Ready", &node_plugin("z1", true));
    add_agent(&mut fixture, "a2", "Ready", &node_plugin("z2", false));
    assert!(
        fixture.writes().is_empty(),
        "the plugin of a1 may serve only its own host"
    );
    add_agent(
        &mut fixture,
        "a3",
        "Ready",
        &json!({"driver": "d", "controller": true}),
    );
    let spec = &fixture.writes()[0]["spec"];
    assert_eq!(
        (&spec["agent"], &spec["csi"]["topology"]),
        (&json!("a3"), &json!({"zone": "z2"}))
    );
    let secret: Vec<_> = spec["csi"]["parameters"]
        .as_object()
        .unwrap()
        .values()
        .collect();
    assert_eq!(secret, ["c", "default${pvc.name}", "pvc-u", "c", "default"]);
}

fn add_claim(fixture: &mut CsiFixture, class: Value) {
    fixture.observe("storageclasses", "fast", class);
    let spec = json!({"storageClassName": "fast", "accessModes": ["ReadWriteOnce"]});
    fixture.observe(
        "persistentvolumeclaims",
        "c",
        json!({"metadata": {"uid": "u"}, "spec": spec}),
    );
}

#[test]
fn a_separate_controller_provisions_for_all_allowed_topologies() {
    let mut fixture = CsiFixture::new(CsiReconciler::default());
    let mut both = node_plugin("z1", true);
    both["separateController"] = true.into();
    add_agent(&mut fixture, "a1", "Ready", &both);
    for zone in ["z2", "z3"] {
        add_agent(&mut fixture, zone, "Ready", &node_plugin(zone, false));
    }
    let allowed = json!([{"matchLabelExpressions": [{"key": "zone", "values": ["z2", "z3"]}]}]);
    add_claim(
        &mut fixture,
        json!({"provisioner": "d", "allowedTopologies": allowed}),
    );
    let spec = &fixture.writes()[0]["spec"];
    let mut zones = [&spec["csi"]["topology"], &spec["csi"]["otherTopologies"][0]]
        .map(|topology| topology["zone"].as_str());
    zones.sort();
    assert_eq!(
        (&spec["agent"], zones),
        (&json!("a1"), [Some("z2"), Some("z3")])
    );
}

#[test]
fn a_claim_that_no_agent_can_provision_names_its_provisioner() {
    let mut fixture = CsiFixture::new(CsiReconciler::default());
    add_agent(&mut fixture, "a1", "Ready", &node_plugin("z1", false));
    add_claim(&mut fixture, json!({"provisioner": "d"}));
    let annotations = &fixture.writes()[0]["metadata"]["annotations"];
    assert_eq!(annotations["volume.kubernetes.io/storage-provisioner"], "d");
}

#[test]
fn an_agent_that_is_out_of_service_loses_its_attachment_unless_it_is_ready() {
    for (phase, expected) in [("Ready", 0), ("Unreachable", 1)] {
        let mut fixture = CsiFixture::new(CsiReconciler::default());
        let taints = json!([{"key": "node.kubernetes.io/out-of-service", "effect": "NoExecute"}]);
        let status = json!({"phase": phase, "csiPlugins": [node_plugin("z1", true)]});
        fixture.observe(
            "agents",
            "a1",
            json!({"spec": {"taints": taints}, "status": status}),
        );
        fixture.observe(
            "volumeattachments",
            "v",
            attachment(&json!({"finalizers": ["stoa.dev/unstage"]})),
        );
        let deletions = fixture
            .writes()
            .into_iter()
            .filter(|write| write["kind"] == "DeleteOptions");
        assert_eq!(deletions.count(), expected, "{phase}");
    }
}

#[test]
fn an_unreachable_agent_keeps_its_attachment_and_its_calls() {
    for finalizer in ["stoa.dev/unstage", "stoa.dev/detach"] {
        let mut fixture = CsiFixture::new(CsiReconciler::default());
        add_agent(&mut fixture, "a1", "Unreachable", &node_plugin("z1", true));
        add_agent(&mut fixture, "a2", "Ready", &node_plugin("z1", true));
        fixture.observe(
            "volumeattachments",
            "v",
            attachment(&json!({"finalizers": [finalizer]})),
        );
        assert!(fixture.writes().is_empty(), "{finalizer}");
    }
}

#[test]
fn another_agent_in_the_topology_detaches_from_a_deleted_agent() {
    let mut fixture = CsiFixture::new(CsiReconciler::default());
    add_agent(&mut fixture, "a2", "Ready", &node_plugin("z2", true));
    let mut metadata = json!({"finalizers": ["stoa.dev/detach", "stoa.dev/unstage"]});
    fixture.observe("volumeattachments", "v", attachment(&metadata));
    assert_eq!(fixture.writes()[0]["kind"], "DeleteOptions");
    metadata["deletionTimestamp"] = json!("2026-01-01T00:00:00Z");
    fixture.observe("volumeattachments", "v", attachment(&metadata));
    metadata["finalizers"] = fixture.writes()[0]["metadata"]["finalizers"].clone();
    assert_eq!(metadata["finalizers"], json!(["stoa.dev/detach"]));
    fixture.observe("volumeattachments", "v", attachment(&metadata));
    assert!(fixture.writes().is_empty());
    add_agent(&mut fixture, "a3", "Ready", &node_plugin("z1", true));
    assert_eq!(
        fixture.writes()[0]["metadata"]["annotations"],
        json!({"stoa-acting-agent": "a3"})
    );
}

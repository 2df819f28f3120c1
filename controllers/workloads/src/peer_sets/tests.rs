//! Resolves policies against Tasks in two namespaces.

use serde_json::{Value, json};

use super::PeerSetController;
use crate::fixture::ControllerFixture;

type PolicyFixture = ControllerFixture<PeerSetController>;

/// A Task with the address 10.0.0.N, and the port `http` at 80 + N.
fn task(namespace: &str, app: &str, number: u8, state: &str) -> Value {
    let ports = json!([{"name": "http", "containerPort": 80 + number}]);
    json!({
        "metadata": {"name": format!("t{number}"), "namespace": namespace, "labels": {"app": app}},
        "spec": {"agent": "a1", "network": {"mode": "Bridge"}},
        "status": {"state": state, "address": format!("10.0.0.{number}"), "ports": ports},
    })
}

fn with_policy(spec: &Value) -> PolicyFixture {
    let mut fixture = ControllerFixture::new(PeerSetController::default());
    for name in ["default", "other"] {
        let metadata = json!({"name": name, "labels": {"team": name}});
        fixture.put("namespaces", json!({"metadata": metadata}));
    }
    fixture.put("tasks", task("default", "web", 1, "Running"));
    fixture.put("tasks", task("default", "db", 2, "Running"));
    fixture.put("tasks", task("other", "web", 3, "Running"));
    fixture.put("tasks", task("default", "web", 5, "Finished"));
    let policy = json!({"metadata": {"name": "p"}, "spec": spec});
    fixture.put("networkpolicies", policy);
    fixture.queued.clear();
    fixture
}

fn first_group(spec: &Value) -> Value {
    let plan = with_policy(spec).reconcile("p");
    plan.operations[0].body["spec"]["groups"][0].clone()
}

#[test]
fn selectors_match_running_tasks_of_the_right_namespaces() {
    let web = json!({"matchLabels": {"app": "web"}});
    let other = json!({"matchLabels": {"team": "other"}});
    let table = [
        (json!({"podSelector": {}}), json!(["10.0.0.1-10.0.0.2"])),
        (json!({"podSelector": web}), json!(["10.0.0.1"])),
        (json!({"namespaceSelector": other}), json!(["10.0.0.3"])),
        (
            json!({"namespaceSelector": {}, "podSelector": web}),
            json!(["10.0.0.1", "10.0.0.3"]),
        ),
        (json!({"ipBlock": {"cidr": "10.0.0.0/8"}}), Value::Null),
    ];
    for (peer, wanted) in table {
        let group = first_group(&json!({"ingress": [{"from": [peer]}]}));
        assert_eq!(group["addresses"], wanted, "{peer}");
    }
}

#[test]
fn the_ingress_is_selected_as_a_pod_of_its_identity() {
    let name = |name| json!({"matchLabels": {"kubernetes.io/metadata.name": name}});
    let nginx = json!({"matchLabels": {"app.kubernetes.io/name": "ingress-nginx"}});
    let other = json!({"matchLabels": {"team": "other"}});
    let edge = json!({"namespace": "other", "labels": {"app": "edge"}});
    // Each row has an identity, a peer, and whether that admits the Ingress of all hosts and of its own.
    for (identity, peer, verdicts) in [
        (&Value::Null, json!({"namespaceSelector": {}}), [true, true]),
        (
            &Value::Null,
            json!({"namespaceSelector": name("ingress-nginx"), "podSelector": nginx}),
            [true, true],
        ),
        (&Value::Null, json!({"podSelector": {}}), [false, false]),
        (
            &Value::Null,
            json!({"namespaceSelector": other}),
            [false, false],
        ),
        (
            &Value::Null,
            json!({"ipBlock": {"cidr": "10.192.4.1/32"}}),
            [false, true],
        ),
        (
            &Value::Null,
            json!({"ipBlock": {"cidr": "192.0.2.0/24"}}),
            [false, false],
        ),
        (&edge, json!({"namespaceSelector": other}), [true, true]),
        (
            &edge,
            json!({"namespaceSelector": other, "podSelector": nginx}),
            [false, false],
        ),
        (
            &edge,
            json!({"namespaceSelector": name("ingress-nginx")}),
            [false, false],
        ),
    ] {
        let mut fixture = with_policy(&json!({"ingress": [{"from": [peer]}]}));
        let metadata = |name| json!({"name": name, "namespace": ""});
        let status = json!({"abilities": ["Ingress"], "podCidr": "10.192.4.0/22"});
        fixture.put(
            "agents",
            json!({"metadata": metadata("a1"), "spec": {}, "status": status}),
        );
        assert_eq!(fixture.queued.len(), 1);
        fixture.put(
            "ingressclasses",
            json!({"metadata": metadata("stoa"), "spec": {"controller": "stoa.dev/ingress"}}),
        );
        fixture.put(
            "ingressparameters",
            json!({"metadata": metadata("default"), "spec": {"identity": identity}}),
        );

        let plan = fixture.reconcile("p");
        let spec = &plan.operations[0].body["spec"];
        let group = &spec["groups"][0];
        let found = [
            group["ingressAddresses"] == json!(["10.192.4.1"]),
            group["admitsIngress"] == true,
        ];
        assert_eq!(found, verdicts, "{identity} {peer}");
        assert_eq!(spec["appliesToOwnIngress"] == true, !identity.is_null());
    }
}

#[test]
fn a_port_name_of_an_egress_rule_has_each_peers_number() {
    let block = json!({"ipBlock": {"cidr": "10.0.0.2/31"}});
    let rule = json!({"to": [block], "ports": [{"port": "http"}]});
    let wanted = json!([
        {"protocol": "TCP", "port": 82, "addresses": ["10.0.0.2"]},
        {"protocol": "TCP", "port": 83, "addresses": ["10.0.0.3"]},
    ]);
    assert_eq!(first_group(&json!({"egress": [rule]}))["ports"], wanted);
}

#[test]
fn only_changes_that_can_matter_queue_a_policy() {
    let peer = json!({"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "web"}}});
    let mut fixture = with_policy(&json!({"ingress": [{"from": [peer]}]}));
    fixture.put("tasks", task("other", "db", 6, "Running"));
    fixture.put("tasks", task("default", "web", 1, "Running"));
    assert!(fixture.queued.is_empty());
    fixture.put("tasks", task("other", "web", 3, "Failed"));
    assert!(fixture.queued.contains("p"));
}

#[test]
fn a_policy_is_queued_by_its_own_peers_and_their_namespaces() {
    let web = json!({"podSelector": {"matchLabels": {"app": "web"}}});
    let other = json!({"namespaceSelector": {"matchLabels": {"team": "other"}}});
    let namespace =
        |name: &str, team: &str| json!({"metadata": {"name": name, "labels": {"team": team}}});
    let table = [
        (&web, "tasks", task("default", "web", 6, "Running"), true),
        (&web, "tasks", task("default", "db", 1, "Running"), true),
        (&web, "tasks", task("default", "db", 6, "Running"), false),
        (&web, "tasks", task("other", "web", 6, "Running"), false),
        (&other, "tasks", task("other", "db", 6, "Running"), true),
        (&other, "tasks", task("default", "db", 6, "Running"), false),
        (&other, "namespaces", namespace("third", "other"), true),
        (&other, "namespaces", namespace("other", "third"), true),
        (&other, "namespaces", namespace("third", "third"), false),
    ];
    for (peer, plural, object, is_queued) in table {
        let mut fixture = with_policy(&json!({"ingress": [{"from": [peer]}]}));
        fixture.put(plural, object.clone());
        assert_eq!(fixture.queued.contains("p"), is_queued, "{peer} {object}");
    }
}

#[test]
fn a_selected_task_on_the_hosts_network_is_reported_once() {
    let mut fixture = with_policy(&json!({"podSelector": {}}));
    let status = json!({"state": "Running"});
    let on_host = json!({"metadata": {"name": "h"}, "spec": {"agent": "a1"}, "status": status});
    fixture.put("tasks", on_host);
    assert!(fixture.queued.contains("p"));
    let plan = fixture.reconcile("p");
    assert_eq!(plan.events[0].reason, "NotEnforced");
    assert!(plan.events[0].message.contains("1 of the Pods and Tasks"));
    fixture.put("peersets", plan.operations[0].body.clone());
    let plan = fixture.reconcile("p");
    assert!(plan.is_empty() && plan.events.is_empty(), "{plan:?}");
}

#[test]
fn the_pods_outside_tenants_are_in_one_shared_set() {
    let policy = json!(stoa_manifests::kinds::tenant::network_policy("default"));
    let mut fixture = with_policy(&policy["spec"]);
    let label = |value| json!({"stoa.dev/tenant": value});
    let level = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let pools = json!({"stoa.dev/pools": "p"});
    for (number, metadata) in [
        (11, json!({"name": "default", "labels": label("true")})),
        (
            13,
            json!({"name": "pooled", "annotations": pools, "labels": level}),
        ),
        (
            15,
            json!({"name": "trusted", "annotations": pools, "labels": label("false")}),
        ),
    ] {
        let name = metadata["name"].as_str().unwrap();
        fixture.put("namespaces", json!({"metadata": metadata}));
        fixture.put("tasks", task(name, "web", number, "Running"));
    }
    let plan = fixture.reconcile_key(&super::tenants::key());
    let shared = &plan.operations[0].body["spec"];
    assert_eq!(shared["tenants"], json!(["default", "pooled"]));
    assert_eq!(
        shared["groups"][0]["addresses"],
        json!(["10.0.0.3", "10.0.0.15"])
    );

    for (namespace, number, queued) in [
        ("other", 21, vec!["tenants.stoa.dev"]),
        ("pooled", 22, vec![]),
        ("default", 23, vec!["p"]),
    ] {
        fixture.queued.clear();
        fixture.put("tasks", task(namespace, "web", number, "Running"));
        assert_eq!(Vec::from_iter(&fixture.queued), queued, "{namespace}");
    }
}

//! The details of the guards in `guard_table.rs`, and the restrictions of agents.

use serde_json::{Value, json};
use stoa_manifests::kinds::Agent;
use stoa_objects::user::{AGENTS, User};

use super::fixture::{AdmissionFixture, object};
use crate::plugins::agent::projects_token;

pub(super) fn task(name: &str, more: &Value) -> Value {
    let mut task = object("Task", json!({"framework": "f", "command": ["id"]}));
    task["metadata"]["name"] = name.into();
    json_patch::merge(&mut task["spec"], more);
    task
}

#[track_caller]
pub(super) fn assert_rejected(result: Result<Vec<String>, String>, words: &str) {
    let text = result.unwrap_err();
    assert!(text.contains(words), "{text}");
}

#[test]
fn baseline_fetches_only_from_listed_hosts() {
    for (hosts, url, is_allowed) in [
        ("a.example, b.example", "https://u:p@B.example/f", true),
        ("a.example:8080", "http://a.example:8080/f", true),
        ("*", "http://c.example/f", true),
        ("a.example", "http://a.example:8080/f", false),
        ("a.example", "http://a.example.c.example/f", false),
        ("a.example", "http://a.example@c.example/f", false),
        ("a.example", "http://c.example/@a.example/f", false),
    ] {
        let mut fixture = AdmissionFixture::new();
        fixture.enforce_baseline(hosts);
        let created = fixture.create(&task("t", &json!({"uris": [{"value": url}]})));
        assert_eq!(created.is_ok(), is_allowed, "{url}: {created:?}");
    }
}

#[test]
fn baseline_keeps_commands_off_the_hosts_network() {
    let mut fixture = AdmissionFixture::new();
    fixture.enforce_baseline("");
    let on_host = task("t", &json!({"network": {"mode": "Host"}}));
    assert_rejected(fixture.create(&on_host), "network.mode must not be Host");
    let containers = json!([{"name": "c", "command": ["id"]}]);
    let mut pod = object(
        "Pod",
        json!({"runtimeClassName": "process", "containers": containers}),
    );
    let mut on_host = pod.clone();
    on_host["spec"]["hostNetwork"] = true.into();
    assert_rejected(fixture.create(&on_host), "hostNetwork must not be true");
    fixture.create(&pod).unwrap();
    pod = object("Pod", json!({"activeDeadlineSeconds": 5}));
    fixture.patch("", &pod).unwrap();
    assert_eq!(fixture.list("Task")[0]["spec"]["network"]["mode"], "Bridge");
}

#[test]
fn objects_that_predate_a_guard_can_be_updated() {
    let mut fixture = AdmissionFixture::new();
    let fetching = json!({"uris": [{"value": "https://a.example/f"}], "resources": {"cpus": "2"}});
    let reserved = json!({"pool": "default", "exclusive": true, "resources": {"cpus": "2"}});
    let limits = json!({"limits": [
        {"type": "Container", "max": {"cpu": "1"}},
        {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}},
    ]});
    let hard = json!({"hard": {"pods": "0", "requests.cpu": "1", "requests.storage": "1Gi"}});
    for one in [
        task("x", &fetching),
        object(
            "Volume",
            json!({"agent": "a", "pool": "default", "size": "4Gi"}),
        ),
        object("Reservation", reserved),
        object("LimitRange", limits),
        object("ResourceQuota", hard),
    ] {
        fixture.create(&one).unwrap();
    }
    fixture.enforce_baseline("");
    let used = json!({"pods": "1", "requests.cpu": "2", "requests.storage": "4Gi"});
    assert_eq!(fixture.list("ResourceQuota")[0]["status"]["used"], used);
    for (kind, spec) in [
        ("Task", json!({"priority": 3})),
        ("Task", json!({"killed": true})),
        ("Volume", json!({})),
        ("Reservation", json!({"resources": {"cpus": "1.5"}})),
    ] {
        fixture.patch("", &object(kind, spec)).unwrap();
    }
    let more = object("Reservation", json!({"count": 2}));
    assert_rejected(fixture.patch("", &more), "an exclusive reservation");
}

#[test]
fn a_quota_counts_tasks_as_pods_unless_it_names_them() {
    for (hard, is_allowed) in [
        (json!({"pods": "0"}), false),
        (json!({"pods": "0", "tasks": "1"}), true),
    ] {
        let mut fixture = AdmissionFixture::new();
        fixture
            .create(&object("ResourceQuota", json!({"hard": hard})))
            .unwrap();
        assert_eq!(fixture.create(&task("t", &json!({}))).is_ok(), is_allowed);
    }
}

#[test]
fn tasks_get_the_defaults_of_containers() {
    let item = json!({
        "type": "Container", "defaultRequest": {"cpu": "50m", "memory": "32Mi"},
        "default": {"cpu": "1", "memory": "1Gi"},
    });
    let (requests, limits) = (
        json!({"cpus": "50m", "mem": "32Mi"}),
        json!({"cpus": "1", "mem": "1Gi"}),
    );
    let large = json!({"cpus": "2", "mem": "2Gi"});
    let containers = json!([{"name": "a", "image": "i"}, {"name": "b", "image": "i"}]);
    for (spec, expected) in [
        (json!({}), json!([requests, limits])),
        (json!({"resources": large}), json!([large, null])),
        (json!({"mesos": {"user": "jane"}}), json!([null, limits])),
        (
            json!({"command": null, "containers": containers}),
            json!([{"cpus": "0.1", "mem": "64Mi"}, large]),
        ),
    ] {
        let mut fixture = AdmissionFixture::new();
        fixture
            .create(&object("LimitRange", json!({"limits": [item]})))
            .unwrap();
        fixture.create(&task("t", &spec)).unwrap();
        let stored = &fixture.list("Task")[0]["spec"];
        assert_eq!(
            json!([stored["resources"], stored["limits"]]),
            expected,
            "{spec}"
        );
    }
}

#[test]
fn a_quota_for_a_priority_class_gets_a_warning() {
    let scope = json!({"scopeName": "PriorityClass", "operator": "Exists"});
    let quota = json!({"hard": {"pods": "1"}, "scopeSelector": {"matchExpressions": [scope]}});
    let warnings = AdmissionFixture::new().create(&object("ResourceQuota", quota));
    assert!(warnings.unwrap().concat().contains("spec.priority"));
}

#[test]
fn an_agent_sets_only_the_labels_that_a_kubelet_may() {
    let attributes = |key: &str, value: Value| object("Agent", json!({"attributes": {key: value}}));
    let (mut fixture, stored) = (AdmissionFixture::new(), "node-role.kubernetes.io/old");
    fixture.create(&attributes(stored, json!("a"))).unwrap();
    fixture.user = User::new("stoa:agent:x", AGENTS);
    for (key, is_allowed) in [
        ("rack", true),
        ("not-kubernetes.io/a", true),
        ("topology.kubernetes.io/zone", true),
        ("a.node.kubernetes.io/b", true),
        ("node-restriction.kubernetes.io/team", false),
        ("a.node-restriction.kubernetes.io/team", false),
        ("k8s.io/a", false),
        (stored, false),
    ] {
        let mut report = object("Agent", json!({}));
        report["status"] = json!({"csiPlugins": [{"driver": "d", "topology": {key: "b"}}]});
        let warnings = fixture.patch("", &attributes(key, json!("b"))).unwrap();
        assert_eq!(warnings.is_empty(), is_allowed, "{key}: {warnings:?}");
        fixture.patch("status", &report).unwrap();
        let node = &fixture.list("Node")[0];
        assert_eq!(node["metadata"]["labels"][key] == "b", is_allowed, "{node}");
        assert_eq!(node["metadata"]["labels"][stored] == "a", key != stored);
        let agent: Agent = serde_json::from_value(fixture.list("Agent").remove(0)).unwrap();
        let status = agent.status.unwrap();
        for ignored in [
            &status.ignored_attributes,
            &status.csi_plugins[0].ignored_topology_keys,
        ] {
            assert_eq!(ignored.iter().all(|one| one != key), is_allowed, "{key}");
        }
    }
}

/// These are the requests of an agent that does not know the restriction.
#[test]
fn an_agent_registers_without_its_restricted_attribute() {
    let key = "node-role.kubernetes.io/worker";
    let wanted = object("Agent", json!({"attributes": {key: "", "rack": "r1"}}));
    let mut fixture = AdmissionFixture::new();
    fixture.user = User::new("stoa:agent:x", AGENTS);
    assert!(fixture.create(&wanted).unwrap().concat().contains(key));
    fixture.patch("", &wanted).unwrap();
    let mut report = object("Agent", json!({}));
    report["status"] = json!({"version": "0.1.0"});
    fixture.patch("status", &report).unwrap();
    let agent = &fixture.list("Agent")[0];
    assert_eq!(agent["spec"]["attributes"], json!({"rack": "r1"}));
    assert_eq!(agent["status"]["ignoredAttributes"], json!([key]));
    assert_eq!(agent["metadata"]["generation"], 1);
}

#[test]
fn an_agent_gets_only_the_audiences_that_a_volume_names() {
    let source = json!({"serviceAccountToken": {"path": "t", "audience": "vault"}});
    let spec = json!({"volumes": [{"name": "v", "projected": {"sources": [source]}}]});
    let spec = serde_json::from_value(spec).unwrap();
    for (audiences, expected) in [
        (&["vault"][..], true),
        (&[], false),
        (&["a"], false),
        (&["vault", "a"], false),
    ] {
        let audiences: Vec<String> = audiences.iter().map(ToString::to_string).collect();
        assert_eq!(projects_token(&spec, &audiences), expected, "{audiences:?}");
    }
}

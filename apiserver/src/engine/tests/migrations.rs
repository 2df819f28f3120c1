//! The leader's migrations on a real store, of objects as releases before 0.2.0 and 0.3.0 stored them.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use stoa_manifests::data_version::DataVersion;
use stoa_objects::keys;
use stoa_registry::data_version::VersionRecord;
use stoa_registry::migrations::steps_up_to;

use super::rig::EngineFixture;
use super::services::{node_port, service};
use super::shared_names::{INGRESSES, host, ingress_key};
use crate::call::RequestVerb::Update;
use crate::migrations;

impl EngineFixture {
    /// Migrates what is stored, as data without a version. Then repeats each step, as after an
    /// interruption, which must change nothing.
    async fn migrate(&self) {
        self.store_directly(keys::data_version(), None).await;
        migrations::finish(&self.engine).await;
        let migrated = self.objects();

        let version = DataVersion::CURRENT;
        for (number, step) in steps_up_to(version) {
            let interrupted = VersionRecord {
                version,
                finished_step: number - 1,
            };
            self.store_directly(keys::data_version(), Some(json!(interrupted)))
                .await;
            migrations::finish(&self.engine).await;
            assert_eq!(self.objects(), migrated, "{}", step.name);
        }
    }

    fn objects(&self) -> Vec<(bytes::Bytes, bytes::Bytes)> {
        let view = self.engine.store().view();
        let items = view
            .prefix(b"/")
            .filter(|item| item.key != keys::data_version());
        items.map(|item| (item.key, item.value)).collect()
    }

    async fn store_service(&self, name: &str, spec: &Value) {
        let mut object = service(name, spec);
        object["metadata"] = json!({"name": name, "namespace": "default", "uid": name});
        let key = keys::object("", "services", Some("default"), name);
        self.store_directly(key, Some(object)).await;
    }

    async fn store_ingress(&self, id: &str, year: u32) {
        let (namespace, name) = id.split_once('/').unwrap();
        let created = format!("{year}-01-01T00:00:00Z");
        let object = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "spec": host("shop"),
            "metadata": {"namespace": namespace, "name": name, "uid": id, "creationTimestamp": created},
        });
        self.store_directly(ingress_key(id), Some(object)).await;
    }
}

#[tokio::test]
async fn finished_steps_do_not_run_again() {
    let rig = EngineFixture::start().await;
    rig.migrate().await;
    rig.store_service("late", &json!({})).await;

    let revision = rig.engine.store().view().revision();
    migrations::finish(&rig.engine).await;
    assert_eq!(rig.engine.store().view().revision(), revision);
}

#[tokio::test]
async fn an_object_that_a_step_refuses_holds_up_no_other() {
    let rig = EngineFixture::start().await;
    rig.store_service("broken", &json!({"ports": "none"})).await;
    rig.store_service("sound", &json!({})).await;
    rig.migrate().await;

    let sound = rig.get("services", "sound").await.unwrap();
    assert!(sound["spec"]["clusterIP"].is_string());
    rig.delete("services", "broken", json!({})).await.unwrap();
}

#[tokio::test]
async fn services_get_addresses_and_the_oldest_keeps_what_it_names() {
    let rig = EngineFixture::start().await;
    rig.create("services", node_port("gone", Some(30_001)))
        .await
        .unwrap();
    let gone = keys::object("", "services", Some("default"), "gone");
    rig.store_directly(gone, None).await;
    let named = json!({"type": "NodePort", "clusterIP": "10.96.0.7", "ports": [{"port": 80, "nodePort": 30_001}]});
    let outside = json!({"clusterIP": "fd00::1", "ipFamilies": ["IPv6"]});
    for (name, spec) in [("older", &named), ("newer", &named), ("outside", &outside)] {
        rig.store_service(name, spec).await;
    }
    rig.migrate().await;

    let mut addresses = BTreeSet::new();
    for name in ["older", "newer", "outside"] {
        let stored = rig.get("services", name).await.unwrap();
        let address = &stored["spec"]["clusterIP"];
        assert_eq!(*address == "10.96.0.7", name == "older");
        let number = &stored["spec"]["ports"][0]["nodePort"];
        assert_eq!(*number == 30_001, name == "older");
        assert!(addresses.insert(address.to_string()));
        let updated = rig.update("services", stored.clone()).await.unwrap();
        assert_eq!(updated, stored);
    }
    assert_eq!(rig.node_port_count(), 2);
}

#[tokio::test]
async fn unchecked_external_ips_are_held_until_they_are_added_again() {
    let rig = EngineFixture::start().await;
    let external = json!({"externalIPs": ["192.0.2.9"]});
    rig.create("services", service("new", &external))
        .await
        .unwrap();
    let named = json!({"externalIPs": ["192.0.2.9"], "clusterIP": "10.96.0.7"});
    rig.store_service("plain", &external).await;
    rig.store_service("named", &named).await;
    rig.migrate().await;

    let is_held = async |name| {
        let stored = rig.get("services", name).await.unwrap();
        assert_eq!(stored["spec"]["externalIPs"], external["externalIPs"]);
        stored["status"]["conditions"][0]["type"] == "ExternalIPsUnapproved"
    };
    assert!(is_held("plain").await && is_held("named").await && !is_held("new").await);
    for spec in [json!({"externalIPs": null}), external.clone()] {
        rig.merge("services", "plain", "", json!({"spec": spec}))
            .await
            .unwrap();
    }
    assert!(!is_held("plain").await);
}

#[tokio::test]
async fn the_oldest_ingress_keeps_its_host() {
    let rig = EngineFixture::with_teams().await;
    rig.store_ingress("a/new", 2025).await;
    rig.store_ingress("b/old", 2024).await;
    // A write arrives before the leader has migrated.
    rig.claim(Update, INGRESSES, "a/new", host("shop")).await;
    rig.migrate().await;
    assert!(rig.waits(INGRESSES, "a/new").await && !rig.waits(INGRESSES, "b/old").await);

    // The owner was deleted without its claim.
    let recorded = bytes::Bytes::from_static(b"/shared-names-adopted");
    rig.store_directly(recorded, Some(json!({}))).await;
    rig.store_directly(ingress_key("b/old"), None).await;
    rig.migrate().await;
    assert!(!rig.waits(INGRESSES, "a/new").await);
}

#[tokio::test]
async fn a_pod_becomes_the_owner_of_its_task() {
    let rig = EngineFixture::start().await;
    let container = json!({"name": "c", "image": "busybox"});
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [container]}});
    rig.create("pods", pod).await.unwrap();
    let mut task = rig.get("tasks", "p").await.unwrap();
    let owners = task["metadata"]["ownerReferences"].take();
    task["metadata"]
        .as_object_mut()
        .unwrap()
        .remove("ownerReferences");
    let key = keys::object("stoa.dev", "tasks", Some("default"), "p");
    rig.store_directly(key, Some(task.clone())).await;
    assert!(rig.get("tasks", "p").await.unwrap()["metadata"]["ownerReferences"].is_null());

    rig.migrate().await;
    let marked = rig.get("tasks", "p").await.unwrap();
    assert_eq!(marked["metadata"]["ownerReferences"], owners);
    assert_eq!(marked["spec"], task["spec"]);
}

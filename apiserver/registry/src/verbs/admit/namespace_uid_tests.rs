//! Who may give a namespace a uid, and which tasks get it.

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_objects::keys;
use stoa_objects::user::User;

use super::fixture::{AdmissionFixture, object};
use super::guard_tests::{assert_rejected, task};
use crate::authorize::Authorizer;

fn namespace(name: &str, uid: Option<&str>) -> Value {
    json!({"kind": "Namespace", "metadata": {"name": name, "annotations": {"stoa.dev/uid": uid}}})
}

fn with_uid() -> AdmissionFixture {
    let mut fixture = AdmissionFixture::new();
    fixture.enforce_baseline("");
    fixture.patch("", &namespace("n", Some("2000"))).unwrap();
    fixture
}

fn process_pod() -> Value {
    let containers = json!([{"name": "c", "command": ["id"]}]);
    let spec = json!({"runtimeClassName": "process", "containers": containers});
    object("Pod", spec)
}

fn uids(fixture: &AdmissionFixture) -> Value {
    let tasks = fixture.list("Task").into_iter();
    tasks.map(|it| it["spec"]["namespaceUid"].clone()).collect()
}

#[test]
fn a_uid_belongs_to_one_namespace_and_never_to_the_system() {
    let mut fixture = with_uid();
    for uid in ["0", "999", "65534", "1879048192", "2147418112", "-1", ""] {
        assert_rejected(fixture.create(&namespace("m", Some(uid))), "from 1000 to");
    }
    let twins = ["a", "b"].map(|name| namespace(name, Some("3000")));
    assert_rejected(fixture.create_all(&twins), "has this uid");
    let second = namespace("m", Some("02000"));
    assert_rejected(fixture.create(&second), "has this uid");
    let mut used = fixture.clone();
    used.create(&task("t", &json!({}))).unwrap();
    used.patch("", &namespace("n", None)).unwrap();
    assert_rejected(used.create(&second), "still have this uid");
    fixture.patch("", &namespace("n", None)).unwrap();
    fixture.create(&second).unwrap();
}

#[test]
fn a_tenant_cannot_choose_its_uid() {
    let mut tenant = with_uid();
    tenant.user = User::new("bob", "users");
    tenant.authorizer = Authorizer::with_roles(Arc::default());
    assert_rejected(tenant.create(&namespace("m", Some("3000"))), "may not");
    for uid in [None, Some("3000")] {
        assert_rejected(tenant.patch("", &namespace("n", uid)), "may not");
        for subresource in ["status", "finalize"] {
            let _ignored_or_rejected = tenant.patch(subresource, &namespace("n", uid));
        }
    }
    let chosen = task("t", &json!({"namespaceUid": 3000}));
    assert_rejected(tenant.create(&chosen), "leave it out");
    let entry = json!({"name": "a", "spec": chosen["spec"]});
    let group = object("TaskGroup", json!({"framework": "f", "tasks": [entry]}));
    assert_rejected(tenant.create(&group), "leave it out");
    tenant.create(&task("t", &json!({}))).unwrap();
    assert_rejected(tenant.patch("", &chosen), "leave it out");
    let without = json!({"namespaceUid": null});
    let patch = json!({"kind": "Task", "metadata": {"name": "t"}, "spec": without});
    tenant.patch("", &patch).unwrap();
    assert_eq!(uids(&tenant), json!([2000]));
}

#[test]
fn a_host_command_keeps_its_uid_until_its_process_changes() {
    let mut fixture = with_uid();
    let image = task("c", &json!({"image": "app"}));
    for one in [
        task("a", &json!({})),
        task("b", &json!({})),
        image,
        process_pod(),
    ] {
        fixture.create(&one).unwrap();
    }
    for patch in [
        namespace("n", Some("3000")),
        task("a", &json!({"priority": 1})),
        task("b", &json!({"command": ["ls"]})),
        object("Pod", json!({"activeDeadlineSeconds": 5})),
    ] {
        fixture.patch("", &patch).unwrap();
    }
    assert_eq!(uids(&fixture), json!([2000, 3000, null, 2000]));
}

#[test]
fn an_annotation_without_its_record_gives_no_uid() {
    let mut fixture = with_uid();
    let removed = fixture.plan(|staged, _| {
        staged.remove(&keys::namespace_uid(2000));
        Ok(Vec::new())
    });
    removed.unwrap();
    for one in [task("t", &json!({})), process_pod()] {
        fixture.create(&one).unwrap();
    }
    assert_eq!(uids(&fixture), json!([null, null]));
}

#[test]
fn a_host_command_names_its_namespace_once_all_servers_are_upgraded() {
    let mut fixture = with_uid();
    fixture.create(&task("a", &json!({}))).unwrap();
    fixture.finish_upgrade();
    let forged = json!({"uid": "earlier", "creationTimestamp": "1970-01-01T00:00:00Z"});
    let forged = task("b", &json!({"namespaceIdentity": forged}));
    fixture.create(&forged).unwrap();
    assert_rejected(fixture.patch("", &forged), "leave it out");
    fixture.create(&process_pod()).unwrap();
    let deadline = object("Pod", json!({"activeDeadlineSeconds": 5}));
    fixture.patch("", &deadline).unwrap();

    let namespace = fixture.list("Namespace").remove(0);
    let uid = namespace["metadata"]["uid"].as_str().unwrap();
    let tasks = fixture.list("Task").into_iter();
    let named = tasks.map(|task| task["spec"]["namespaceIdentity"]["uid"].clone());
    assert_eq!(named.collect::<Value>(), json!([null, uid, uid]));
}

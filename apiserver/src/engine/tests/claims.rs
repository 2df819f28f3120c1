//! Claims and PersistentVolumes change in the transactions that bind tasks and delete claims.

use serde_json::{Value, json};
use stoa_manifests::storage::{AWAITS_IMPORT_ANNOTATION, RESTORED_FROM_ANNOTATION};
use stoa_objects::status::StatusError;
use stoa_objects::user::{CONTROLLERS, User};

use super::rig::{EngineFixture, named, task};
use super::storage::{claim_spec, sample};

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";

/// Creates the claim `c` of a local class, and the tasks `t1` and `t2` that mount it.
async fn claim_and_tasks(policy: &str) -> EngineFixture {
    let fixture = EngineFixture::start().await;
    let class = json!({
        "metadata": {"name": "own"}, "provisioner": "local.stoa.dev", "reclaimPolicy": policy,
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    fixture.create("storageclasses", class).await.unwrap();
    let spec = json!({
        "storageClassName": "own", "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "1Gi"}},
    });
    let claim = json!({"metadata": {"name": "c"}, "spec": spec});
    fixture.create(CLAIMS, claim).await.unwrap();
    for name in ["t1", "t2"] {
        let mut task = task(name);
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        task["spec"]["volumes"] = json!([volume]);
        fixture.create("tasks", task).await.unwrap();
    }
    fixture
}

async fn write(fixture: &EngineFixture, mut operation: Value) -> Result<(), StatusError> {
    operation["apiVersion"] = "stoa.dev/v1".into();
    let user = User::new("controllers", CONTROLLERS);
    let written = fixture.transaction_as(user, json!({"operations": [operation]}));
    written.await.map(drop)
}

async fn bind(fixture: &EngineFixture, task: &str, agent: &str) -> Result<(), StatusError> {
    let operation = json!({
        "resource": "tasks", "namespace": "default", "name": task,
        "verb": "create", "subresource": "binding", "body": {"agent": agent},
    });
    write(fixture, operation).await
}

/// Binds `t1`, and returns the name of the claim's volume.
async fn provision(fixture: &EngineFixture) -> String {
    bind(fixture, "t1", "a1").await.unwrap();
    let claim = fixture.get(CLAIMS, "c").await.unwrap();
    claim["spec"]["volumeName"].as_str().unwrap().to_owned()
}

async fn phase(fixture: &EngineFixture, plural: &str, name: &str) -> Value {
    match fixture.get(plural, name).await {
        Ok(object) => object["status"]["phase"].clone(),
        Err(error) => error.code().into(),
    }
}

async fn remove(fixture: &EngineFixture, plural: &str, name: &str) {
    let patch = json!({"metadata": {"finalizers": null}});
    fixture.delete(plural, name, json!({})).await.unwrap();
    fixture.merge(plural, name, "", patch).await.unwrap();
}

#[tokio::test]
async fn the_first_task_decides_where_a_volume_is() {
    let fixture = claim_and_tasks("Delete").await;
    assert_eq!(phase(&fixture, CLAIMS, "c").await, "Pending");
    let name = provision(&fixture).await;
    let claim = fixture.get(CLAIMS, "c").await.unwrap();
    assert_eq!(claim["status"]["phase"], "Bound");
    assert_eq!(claim["status"]["capacity"], json!({"storage": "1Gi"}));
    assert_eq!(phase(&fixture, VOLUMES, &name).await, "Bound");

    let elsewhere = bind(&fixture, "t2", "a2").await.unwrap_err();
    assert!(elsewhere.message().contains("agent a2 cannot reach"));
    bind(&fixture, "t2", "a1").await.unwrap();
    let task = fixture.get("tasks", "t2").await.unwrap();
    assert_eq!(task["status"]["process"]["claims"]["c"]["volume"], name);
}

#[tokio::test]
async fn only_the_policy_delete_removes_the_volume_of_a_deleted_claim() {
    for (policy, expected) in [("Delete", json!(404)), ("Retain", json!("Released"))] {
        let fixture = claim_and_tasks(policy).await;
        let name = provision(&fixture).await;
        remove(&fixture, CLAIMS, "c").await;
        assert_eq!(phase(&fixture, VOLUMES, &name).await, "Released");
        // What an agent does for a Volume that is being deleted.
        let release = json!({
            "resource": "volumes", "namespace": "kube-system", "name": name,
            "verb": "patch", "body": {"metadata": {"finalizers": null}},
        });
        write(&fixture, release).await.unwrap();
        assert_eq!(phase(&fixture, VOLUMES, &name).await, expected);
    }
}

#[tokio::test]
async fn a_claim_without_its_volume_is_lost_and_gets_no_other() {
    let fixture = claim_and_tasks("Delete").await;
    let name = provision(&fixture).await;
    let mut copy = fixture.get(VOLUMES, &name).await.unwrap();
    remove(&fixture, VOLUMES, &name).await;
    assert_eq!(phase(&fixture, CLAIMS, "c").await, "Lost");
    assert_eq!(bind(&fixture, "t2", "a1").await.unwrap_err().code(), 409);

    // The data has stayed, and a copy of the PersistentVolume must not delete it either.
    copy["metadata"] = json!({"name": name, "annotations": copy["metadata"]["annotations"]});
    let uid = std::mem::replace(&mut copy["spec"]["claimRef"]["uid"], "unknown".into());
    fixture.create(VOLUMES, copy).await.unwrap();
    assert_eq!(phase(&fixture, VOLUMES, &name).await, "Pending");
    let repair = json!({"spec": {"claimRef": {"uid": uid}}});
    fixture.merge(VOLUMES, &name, "", repair).await.unwrap();
    assert_eq!(phase(&fixture, CLAIMS, "c").await, "Bound");
    bind(&fixture, "t2", "a1").await.unwrap();
}

#[tokio::test]
async fn a_volume_is_protected_until_its_data_is_lost() {
    let fixture = claim_and_tasks("Delete").await;
    let name = provision(&fixture).await;
    let operation = |verb: &str, subresource: Option<&str>, body: Value| {
        json!({
            "resource": "volumes", "namespace": "kube-system", "name": name,
            "verb": verb, "subresource": subresource, "body": body,
        })
    };
    let deletion = operation("delete", None, json!({}));
    let refusal = write(&fixture, deletion.clone()).await.unwrap_err();
    assert!(refusal.message().contains("claim default/c"), "{refusal}");
    for (reported, expected) in [("Lost", "Lost"), ("Ready", "Bound"), ("Lost", "Lost")] {
        let status = json!({"status": {"phase": reported}});
        let report = operation("patch", Some("status"), status);
        write(&fixture, report).await.unwrap();
        assert_eq!(phase(&fixture, CLAIMS, "c").await, expected);
    }
    write(&fixture, deletion).await.unwrap();
}

#[tokio::test]
async fn a_persistent_volume_owns_only_data_that_goes_with_it() {
    let fixture = claim_and_tasks("Delete").await;
    let name = provision(&fixture).await;
    let owner = || {
        let key = stoa_objects::keys::object("stoa.dev", "volumes", Some("kube-system"), &name);
        let volume =
            stoa_objects::object::decode(&fixture.engine.store().view().get(&key).unwrap());
        volume["metadata"]["ownerReferences"][0]["kind"].clone()
    };
    for (policy, expected) in [("Retain", "Namespace"), ("Delete", "PersistentVolume")] {
        let patch = json!({"spec": {"persistentVolumeReclaimPolicy": policy}});
        fixture.merge(VOLUMES, &name, "", patch).await.unwrap();
        assert_eq!(owner(), expected);
    }
    remove(&fixture, VOLUMES, &name).await;
    assert_eq!(owner(), "Namespace");
}

async fn add_agent(fixture: &EngineFixture, name: &str) {
    fixture
        .create("agents", named(name, json!({})))
        .await
        .unwrap();
}

fn awaits_import(object: &Value) -> bool {
    object["metadata"]["annotations"][AWAITS_IMPORT_ANNOTATION] == "true"
}

/// Creates a claim as the restore of a backup does.
async fn restore(fixture: &EngineFixture, name: &str, class: &str, original: &Value) -> Value {
    let mut claim = named(name, claim_spec("1Gi"));
    claim["spec"]["storageClassName"] = class.into();
    claim["metadata"]["annotations"] =
        json!({AWAITS_IMPORT_ANNOTATION: "true", RESTORED_FROM_ANNOTATION: original});
    fixture.create(CLAIMS, claim).await.unwrap()
}

#[tokio::test]
async fn only_a_new_volume_awaits_an_import() {
    let fixture = claim_and_tasks("Delete").await;
    add_agent(&fixture, "a1").await;
    let annotate = async |value: Option<&str>| {
        let patch = json!({"metadata": {"annotations": {AWAITS_IMPORT_ANNOTATION: value}}});
        fixture.merge(CLAIMS, "c", "", patch).await
    };
    assert_eq!(annotate(Some("no")).await.unwrap_err().code(), 422);
    annotate(Some("true")).await.unwrap();
    let name = provision(&fixture).await;
    let key = stoa_objects::keys::object("stoa.dev", "volumes", Some("kube-system"), &name);
    for (value, expected) in [(Some("true"), true), (None, false), (Some("true"), false)] {
        let claim = annotate(value).await.unwrap();
        let volume =
            stoa_objects::object::decode(&fixture.engine.store().view().get(&key).unwrap());
        assert_eq!([&claim, &volume].map(awaits_import), [expected; 2]);
    }
}

#[tokio::test]
async fn a_restored_claim_gets_the_retained_volume_of_its_original() {
    let fixture = claim_and_tasks("Retain").await;
    add_agent(&fixture, "a1").await;
    let name = provision(&fixture).await;
    let uid = fixture.get(CLAIMS, "c").await.unwrap()["metadata"]["uid"].take();
    remove(&fixture, CLAIMS, "c").await;
    for (claim, original, is_bound) in [
        ("other", &uid, false),
        ("c", &json!("unknown"), false),
        ("c", &uid, true),
        ("c", &uid, true),
    ] {
        let created = restore(&fixture, claim, "own", original).await;
        assert_eq!(created["spec"]["volumeName"] == name, is_bound, "{created}");
        assert_eq!(awaits_import(&created), !is_bound);
        remove(&fixture, CLAIMS, claim).await;
    }
    fixture.delete("agents", "a1", json!({})).await.unwrap();
    assert!(awaits_import(&restore(&fixture, "c", "own", &uid).await));
}

#[tokio::test]
async fn a_claim_of_other_storage_is_mounted_only_with_its_data() {
    let fixture = claim_and_tasks("Retain").await;
    remove(&fixture, CLAIMS, "c").await;
    let uid = json!("original");
    let claim = restore(&fixture, "c", "", &uid).await;
    let to_claim = json!({"namespace": "default", "name": "c", "uid": claim["metadata"]["uid"]});
    let volume = sample(VOLUMES, &json!({"spec": {"claimRef": to_claim}}));
    fixture.create(VOLUMES, volume).await.unwrap();
    let to_volume = json!({"spec": {"volumeName": "x"}});
    fixture.merge(CLAIMS, "c", "", to_volume).await.unwrap();
    let refusal = bind(&fixture, "t1", "a1").await.unwrap_err();
    assert!(refusal.message().contains("awaits its data"), "{refusal}");

    let filled = json!({"metadata": {"annotations": {AWAITS_IMPORT_ANNOTATION: null}}});
    fixture.merge(CLAIMS, "c", "", filled).await.unwrap();
    remove(&fixture, CLAIMS, "c").await;
    restore(&fixture, "c", "", &uid).await;
    assert_eq!(provision(&fixture).await, "x");
}

//! Claims and PersistentVolumes change in the transactions that bind tasks and delete claims.

use objects::status::StatusError;
use objects::user::{CONTROLLERS, User};
use serde_json::{Value, json};

use super::rig::{EngineFixture, task};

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
        let key = objects::keys::object("stoa.dev", "volumes", Some("kube-system"), &name);
        let volume = objects::object::decode(&fixture.engine.store().view().get(&key).unwrap());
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

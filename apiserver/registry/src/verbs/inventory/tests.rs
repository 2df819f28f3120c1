//! What a restored cluster makes of an inventory. The snapshot is from second 0, the reported objects are
//! from second 100, and the restore is at second 200.

use jiff::Timestamp;
use stoa_manifests::restore::CLAIM_ANNOTATION;
use stoa_objects::user::{AGENTS, User};

use super::*;
use crate::verbs::admit::fixture::{AdmissionFixture, object};

const CLAIM: &str = "PersistentVolumeClaim";

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Returns a restored cluster whose snapshot has the agent `x` and these objects.
fn restored(objects: &[Value]) -> AdmissionFixture {
    let mut cluster = AdmissionFixture::new();
    let system = json!({"kind": "Namespace", "metadata": {"name": "kube-system"}});
    for one in [system, object("Agent", json!({}))].iter().chain(objects) {
        cluster.create(one).unwrap();
    }
    report(&mut cluster, &json!({"cluster": "1", "isLast": true}));
    cluster.now = at(200);
    cluster
}

fn report(cluster: &mut AdmissionFixture, batch: &Value) {
    let batch = serde_json::from_value(batch.clone()).unwrap();
    let user = std::mem::replace(&mut cluster.user, User::controllers());
    let planned =
        cluster.plan(|staged, context| apply(staged, context, "x", &batch).map(|_| Vec::new()));
    planned.unwrap();
    cluster.user = user;
}

/// Returns a batch with a volume of the claim `x` of this namespace.
fn volume(uid: &str, namespace: &str, mebibytes: u64) -> Value {
    let record = json!({
        "namespace": namespace, "name": "x", "uid": format!("claim-{uid}"), "isReleased": false, "since": at(100),
        "accessModes": ["ReadWriteOnce"], "reclaimPolicy": "Delete",
    });
    let metadata = json!({
        "namespace": "kube-system", "name": format!("pvc-{uid}"), "uid": uid, "creationTimestamp": at(100),
        "annotations": {CLAIM_ANNOTATION: record.to_string()},
    });
    let object =
        json!({"metadata": metadata, "spec": {"agent": "x", "pool": "default", "size": "1Mi"}});
    json!({"cluster": "2", "volumes": [{"object": object, "bytes": mebibytes << 20}]})
}

fn claim() -> Value {
    object(
        CLAIM,
        json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "8Mi"}}}),
    )
}

fn pod(name: &str, workload: &str) -> Value {
    let secret = json!([{"secretRef": {"name": "stolen"}}]);
    let pod = json!({
        "uid": "pod", "origin": {"created": at(100), "workload": workload, "revision": "new"}, "isAbandoned": false,
        "initContainers": [], "containers": [{"name": "c", "image": "v2", "envFrom": secret}],
    });
    let run = json!({"namespace": "n", "name": name, "uid": "task", "attempt": 0, "startedUs": 1, "pod": pod});
    json!({"cluster": "2", "volumes": [], "runs": [run]})
}

fn workload(kind: &str) -> Value {
    let labels = json!({"app": "x"});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "v1"}]}});
    object(
        kind,
        json!({"selector": {"matchLabels": labels}, "template": template}),
    )
}

fn field(cluster: &AdmissionFixture, kind: &str, pointer: &str) -> Value {
    let all = cluster.list(kind);
    all.iter().map(|it| it.pointer(pointer).cloned()).collect()
}

#[test]
fn a_claim_gets_its_volume_back_but_not_that_of_another_namespace() {
    for (namespace, expected) in [("n", json!(["pvc-a"])), ("other", json!([null]))] {
        let mut existing = restored(&[claim()]);
        report(&mut existing, &volume("a", namespace, 8));
        let mut later = restored(&[]);
        report(&mut later, &volume("a", namespace, 8));
        later.create(&claim()).unwrap();
        for cluster in [existing, later] {
            assert_eq!(field(&cluster, CLAIM, "/spec/volumeName"), expected);
            assert_eq!(field(&cluster, "Volume", "/metadata/uid"), json!(["a"]));
        }
    }
}

#[test]
fn a_claim_that_had_replaced_the_volumes_before_the_snapshot_does_not_get_it() {
    let mut cluster = restored(&[]);
    cluster.now = at(150);
    cluster.create(&claim()).unwrap();
    cluster.now = at(200);
    report(&mut cluster, &volume("a", "n", 8));
    assert_eq!(field(&cluster, CLAIM, "/status/phase"), json!(["Pending"]));
    assert_eq!(
        field(&cluster, "PersistentVolume", "/status/phase"),
        json!(["Released"])
    );
    assert_eq!(
        field(&cluster, "Volume", "/metadata/deletionTimestamp"),
        json!([null])
    );
}

#[test]
fn a_grown_volume_keeps_its_size_and_a_replaced_one_its_data() {
    let mut cluster = restored(&[claim()]);
    report(&mut cluster, &volume("a", "n", 8));
    report(&mut cluster, &volume("a", "n", 24));
    assert_eq!(
        field(&cluster, "Volume", "/status/allocated"),
        json!(["24Mi"])
    );
    assert_eq!(
        field(&cluster, CLAIM, "/status/capacity/storage"),
        json!(["24Mi"])
    );
    report(&mut cluster, &volume("b", "n", 8));
    assert_eq!(field(&cluster, CLAIM, "/spec/volumeName"), json!(["pvc-b"]));
    assert_eq!(
        field(&cluster, "Volume", "/metadata/deletionTimestamp"),
        json!([null, null])
    );
}

#[test]
fn a_claim_that_a_tool_has_copied_with_its_volume_is_lost() {
    let mut original = restored(&[claim()]);
    report(&mut original, &volume("a", "n", 8));
    let mut copy = restored(&[]);
    for kind in ["Volume", CLAIM, "PersistentVolume"] {
        let mut object = original.list(kind).remove(0);
        object["metadata"]
            .as_object_mut()
            .unwrap()
            .remove("resourceVersion");
        if let Some(to) = object["spec"].get_mut("claimRef") {
            to["uid"] = field(&copy, CLAIM, "/metadata/uid")[0].take();
        }
        copy.create(&object).unwrap();
    }
    assert_eq!(field(&copy, "Volume", "/status/phase"), json!(["Lost"]));
    assert_eq!(field(&copy, CLAIM, "/status/phase"), json!(["Lost"]));
}

#[test]
fn a_workloads_pod_is_recreated_from_its_template_beyond_the_quota() {
    let quota = object("ResourceQuota", json!({"hard": {"pods": "0"}}));
    for kind in ["Deployment", "ReplicaSet", "DaemonSet", "StatefulSet"] {
        let mut cluster = restored(&[workload(kind), quota.clone()]);
        for _attempt in 0..2 {
            report(&mut cluster, &pod("x-0", &format!("{kind}/x")));
        }
        assert_eq!(
            field(&cluster, "Task", "/metadata/uid"),
            json!(["task"]),
            "{kind}"
        );
        assert_eq!(field(&cluster, "Pod", "/spec/nodeName"), json!(["x"]));
        let container = &field(&cluster, "Pod", "/spec/containers/0")[0];
        assert_eq!(
            [&container["image"], &container["envFrom"]],
            [&json!("v2"), &Value::Null]
        );
        assert!(!json!(cluster.list("ReplicaSet")).to_string().contains("v2"));
    }
}

#[test]
fn a_cron_job_gets_its_job_and_its_time_back() {
    let mut template = workload("Job")["spec"]["template"].take();
    template["spec"]["restartPolicy"] = "Never".into();
    let spec = json!({"schedule": "* * * * *", "jobTemplate": {"spec": {"template": template}}});
    let mut cluster = restored(&[object("CronJob", spec)]);
    report(&mut cluster, &pod("x-1-abcde", "Job/x-1"));
    assert_eq!(
        field(&cluster, "CronJob", "/status/lastScheduleTime"),
        json!([at(60)])
    );
    assert_eq!(
        field(&cluster, "Pod", "/metadata/ownerReferences/0/name"),
        json!(["x-1"])
    );
}

#[test]
fn an_agent_is_believed_once_and_only_about_pods_that_it_may_run() {
    let mut elsewhere = workload("DaemonSet");
    elsewhere["spec"]["template"]["spec"]["nodeSelector"] = json!({"trusted": "yes"});
    let mut cluster = restored(&[workload("StatefulSet"), elsewhere]);
    report(&mut cluster, &pod("x-0", "DaemonSet/x"));
    report(&mut cluster, &pod("x-1", "StatefulSet/x"));
    report(&mut cluster, &json!({"cluster": "2", "isLast": true}));
    report(&mut cluster, &pod("x-0", "StatefulSet/x"));
    report(&mut cluster, &volume("a", "n", 8));
    assert!(cluster.list("Pod").is_empty() && cluster.list("Volume").is_empty());
    cluster.user = User::new("stoa:agent:x", AGENTS);
    let reset = json!({"kind": "Agent", "metadata": {"name": "x"}, "status": {"cluster": "1"}});
    assert!(
        cluster
            .patch("status", &reset)
            .unwrap_err()
            .contains("status.cluster")
    );
}

/// Changes the first object of a kind, without admission.
fn edit(
    cluster: &mut AdmissionFixture,
    (group, kind): (&str, &str),
    change: impl FnOnce(&mut Value),
) {
    let first = cluster.list(kind).remove(0);
    let plural = format!("{}s", kind.to_lowercase());
    let metadata = &first["metadata"];
    let key = keys::object(
        group,
        &plural,
        metadata["namespace"].as_str(),
        metadata["name"].as_str().unwrap(),
    );
    let planned = cluster.plan(|staged, _| {
        let mut object = Value::clone(&staged.read(&key).unwrap());
        change(&mut object);
        staged.put(&key, object);
        Ok(Vec::new())
    });
    planned.unwrap();
}

/// Returns a cluster whose claim is bound to the volume `a`, which is not held.
fn bound() -> AdmissionFixture {
    let mut cluster = restored(&[claim()]);
    report(&mut cluster, &volume("a", "n", 8));
    edit(&mut cluster, (GROUP, "Volume"), |it| {
        it["metadata"]["labels"] = json!({})
    });
    cluster
}

#[test]
fn the_snapshots_deletion_of_a_claim_that_was_kept_deletes_no_data() {
    let mut cluster = bound();
    let removed = cluster.plan(|staged, _| {
        let key = paired::claim_objects::claim_key("n", "x");
        staged.read(&key).unwrap();
        staged.remove(&key);
        Ok(Vec::new())
    });
    removed.unwrap();
    assert!(field(&cluster, "Volume", "/metadata/deletionTimestamp")[0].is_string());
    report(&mut cluster, &volume("a", "n", 8));
    cluster.create(&claim()).unwrap();
    assert_eq!(field(&cluster, CLAIM, "/status/phase"), json!(["Bound"]));
}

#[test]
fn a_volume_stays_retained() {
    let mut cluster = bound();
    let batch = volume("a", "n", 8).to_string().replace("Delete", "Retain");
    report(&mut cluster, &batch.parse().unwrap());
    let policy = field(
        &cluster,
        "PersistentVolume",
        "/spec/persistentVolumeReclaimPolicy",
    );
    assert_eq!(policy, json!(["Retain"]));
}

#[test]
fn a_terminating_claim_becomes_its_successor_although_the_agent_is_late() {
    let mut cluster = bound();
    edit(&mut cluster, ("", CLAIM), |it| {
        it["metadata"]["deletionTimestamp"] = json!(at(1))
    });
    edit(&mut cluster, (GROUP, "RecoveryState"), |it| {
        let restore = &mut it["status"]["restore"];
        restore["resumedAt"] = restore["at"].clone();
    });
    report(&mut cluster, &volume("b", "n", 8));
    assert_eq!(field(&cluster, CLAIM, "/spec/volumeName"), json!(["pvc-b"]));
}

#[test]
fn a_volume_replaces_an_empty_one_of_its_name() {
    let mut cluster = bound();
    edit(&mut cluster, (GROUP, "Volume"), |it| {
        it["metadata"]["uid"] = "empty".into();
        it["status"]["phase"] = "Pending".into();
    });
    report(&mut cluster, &volume("a", "n", 8));
    assert_eq!(field(&cluster, "Volume", "/metadata/uid"), json!(["a"]));
}

#[test]
fn a_tenants_volumes_return_with_its_pool_and_without_its_namespace() {
    let mut cluster = restored(&[object("ResourcePool", json!({"namespaces": ["n"]}))]);
    for (uid, namespace) in [("a", "kube-system"), ("b", "newer")] {
        let mut batch = volume(uid, "n", 8);
        let reported = &mut batch["volumes"][0]["object"];
        reported["spec"]["pool"] = "x".into();
        reported["metadata"]["namespace"] = namespace.into();
        report(&mut cluster, &batch);
    }
    assert_eq!(
        field(&cluster, "Volume", "/metadata/namespace"),
        json!(["kube-system", "newer"])
    );
    assert_eq!(
        field(&cluster, "Namespace", "/metadata/name"),
        json!(["kube-system", "n"])
    );
}

#[test]
fn a_host_that_returns_after_an_import_does_not_get_its_claim_back() {
    let class = json!({
        "kind": "StorageClass", "metadata": {"name": "own"}, "provisioner": "local.stoa.dev",
        "volumeBindingMode": "WaitForFirstConsumer",
    });
    let mut local = claim();
    local["spec"]["storageClassName"] = "own".into();
    let mut cluster = restored(&[class, local]);
    report(&mut cluster, &volume("a", "n", 8));
    let deleted = cluster.plan(|staged, _| {
        staged.remove(&key_of::<Agent>(None, "x"));
        Ok(Vec::new())
    });
    deleted.unwrap();
    let prepared = cluster.plan(|staged, context| {
        paired::claim_import::prepare(staged, context, ("n", "x"), None).map(|()| Vec::new())
    });
    prepared.unwrap();
    cluster.create(&object("Agent", json!({}))).unwrap();
    report(&mut cluster, &volume("a", "n", 8));
    assert_eq!(field(&cluster, CLAIM, "/spec/volumeName"), json!([null]));
    assert_eq!(
        field(&cluster, "Volume", "/metadata/name"),
        json!(["superseded-a"])
    );
}

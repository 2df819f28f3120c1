//! Pods and Nodes: each changes in one transaction with its Task or Agent.

use serde_json::{Value, json};
use stoa_objects::status::StatusError;
use stoa_objects::user::{CONTROLLERS, User};
use stoa_registry::read::LabelLookup;

use super::rig::{EngineFixture, json_body, task};

pub(super) fn pod(name: &str) -> Value {
    let resources = json!({"requests": {"cpu": "1"}});
    let container = json!({"name": "c", "image": "app", "resources": resources});
    json!({"metadata": {"name": name, "labels": {"app": "a"}}, "spec": {"containers": [container]}})
}

/// Writes a subresource of a Task as the system does.
pub(super) async fn write_task(
    fixture: &EngineFixture,
    name: &str,
    (verb, subresource): (&str, &str),
    body: Value,
) {
    let operation = json!({
        "apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "name": name,
        "verb": verb, "subresource": subresource, "body": body,
    });
    let user = User::new("controllers", CONTROLLERS);
    fixture
        .transaction_as(user, json!({"operations": [operation]}))
        .await
        .unwrap();
}

async fn report(fixture: &EngineFixture, name: &str, state: &str, container_state: Value) {
    let is_ready = state == "Running";
    let container = json!({"name": "c", "image": "app", "imageID": "", "restartCount": 0, "ready": is_ready, "state": container_state});
    let status = json!({"status": {"state": state, "containers": [container]}});
    write_task(fixture, name, ("patch", "status"), status).await;
}

async fn start(fixture: &EngineFixture, name: &str) {
    fixture.create("pods", pod(name)).await.unwrap();
    write_task(fixture, name, ("create", "binding"), json!({"agent": "a1"})).await;
    report(fixture, name, "Running", json!({"running": {}})).await;
}

pub(super) async fn evict(fixture: &EngineFixture, name: &str) -> Result<Value, StatusError> {
    let body = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}});
    let reply = fixture.object("pods", |call| {
        call.name = Some(name.into());
        call.subresource = Some("eviction".into());
        call.body = json_body(&body);
    });
    reply.await
}

async fn assert_gone(fixture: &EngineFixture, name: &str) {
    for plural in ["pods", "tasks"] {
        assert_eq!(
            fixture.get(plural, name).await.unwrap_err().code(),
            404,
            "{plural}"
        );
    }
}

#[tokio::test]
async fn a_pod_shows_its_task_until_both_are_removed() {
    let fixture = EngineFixture::start().await;
    start(&fixture, "p").await;
    let running = fixture.get("pods", "p").await.unwrap();
    assert_eq!(running["spec"]["nodeName"], "a1");
    assert_eq!(running["status"]["phase"], "Running");
    let deleted = fixture.delete("pods", "p", json!({})).await.unwrap();
    assert_eq!(deleted["metadata"]["deletionGracePeriodSeconds"], 30);
    for (requested, granted) in [(5, "5s"), (60, "5s")] {
        fixture
            .delete("pods", "p", json!({"gracePeriodSeconds": requested}))
            .await
            .unwrap();
        let spec = fixture.get("tasks", "p").await.unwrap()["spec"].take();
        assert_eq!(spec["killed"], true);
        assert_eq!(spec["killPolicy"]["gracePeriod"], granted);
    }
    let store = &fixture.engine.store;
    let mut cursor = store.changes(store.view().revision()).unwrap();
    report(
        &fixture,
        "p",
        "Killed",
        json!({"terminated": {"exitCode": 143}}),
    )
    .await;
    assert_gone(&fixture, "p").await;
    let key = stoa_objects::keys::object("", "pods", Some("default"), "p");
    let changes = cursor.next().await.unwrap();
    let deletion = changes.iter().rfind(|change| change.key == key).unwrap();
    let last = stoa_objects::object::decode(deletion.old.as_ref().unwrap());
    assert_eq!(
        last["status"]["phase"], "Failed",
        "watchers see how it ended"
    );
    let state = &last["status"]["containerStatuses"][0]["state"];
    assert_eq!(state["terminated"]["exitCode"], 143);
}

#[tokio::test]
async fn the_task_of_a_pod_changes_only_with_the_pod() {
    let fixture = EngineFixture::start().await;
    fixture.create("pods", pod("p")).await.unwrap();
    let label = json!({"metadata": {"labels": {"app": "b"}}});
    let refused = fixture.merge("tasks", "p", "", label.clone()).await;
    assert_eq!(refused.unwrap_err().code(), 403);
    fixture.merge("pods", "p", "", label).await.unwrap();
    let own = fixture.get("tasks", "p").await.unwrap();
    assert_eq!(own["metadata"]["labels"]["app"], "b");
    assert_eq!(own["spec"]["framework"], "pods.default");
    let pool = fixture.get("resourcepools", "default").await.unwrap();
    assert_eq!(pool["spec"]["preemption"], "LowerPriority");
    assert_eq!(pool["spec"]["policy"], "Priority");
    fixture.delete("tasks", "p", json!({})).await.unwrap();
    assert_gone(&fixture, "p").await;

    fixture.create("tasks", task("t")).await.unwrap();
    assert_eq!(
        fixture.create("pods", pod("t")).await.unwrap_err().code(),
        409
    );
    let mut forged = task("forged");
    forged["spec"]["pod"] = json!({"uid": "u"});
    assert_eq!(
        fixture.create("tasks", forged).await.unwrap_err().code(),
        422
    );
}

#[tokio::test]
async fn replaced_tolerations_keep_the_default_ones() {
    let fixture = EngineFixture::start().await;
    fixture.create("pods", pod("p")).await.unwrap();
    let patch = json!({"spec": {"tolerations": [{"key": "gpu", "operator": "Exists"}]}});
    let changed = fixture.merge("pods", "p", "", patch).await.unwrap();
    assert_eq!(changed["metadata"]["generation"], 2);
    assert_eq!(changed["spec"]["tolerations"].as_array().unwrap().len(), 3);
}

#[tokio::test]
async fn a_finalizer_keeps_a_stopped_pod_and_its_task() {
    let fixture = EngineFixture::start().await;
    start(&fixture, "p").await;
    let finalizers = |list| json!({"metadata": {"finalizers": list}});
    fixture
        .merge("pods", "p", "", finalizers(json!(["example.com/keep"])))
        .await
        .unwrap();
    fixture.delete("pods", "p", json!({})).await.unwrap();
    report(
        &fixture,
        "p",
        "Killed",
        json!({"terminated": {"exitCode": 0}}),
    )
    .await;
    assert_eq!(
        fixture.get("pods", "p").await.unwrap()["status"]["phase"],
        "Succeeded"
    );
    fixture
        .merge("pods", "p", "", finalizers(Value::Null))
        .await
        .unwrap();
    assert_gone(&fixture, "p").await;
}

#[tokio::test]
async fn evictions_stop_at_the_budget_without_waiting_for_its_status() {
    let fixture = EngineFixture::start().await;
    start(&fixture, "p").await;
    start(&fixture, "q").await;
    let spec = json!({"minAvailable": 1, "selector": {"matchLabels": {"app": "a"}}});
    fixture
        .create(
            "poddisruptionbudgets",
            json!({"metadata": {"name": "b"}, "spec": spec}),
        )
        .await
        .unwrap();
    assert_eq!(
        evict(&fixture, "p").await.unwrap_err().code(),
        429,
        "not counted yet"
    );
    let status = json!({"status": {"observedGeneration": 1, "desiredHealthy": 1, "currentHealthy": 2, "expectedPods": 2, "disruptionsAllowed": 1}});
    fixture
        .merge("poddisruptionbudgets", "b", "status", status)
        .await
        .unwrap();
    evict(&fixture, "p").await.unwrap();
    assert_eq!(
        fixture.get("tasks", "p").await.unwrap()["spec"]["killed"],
        true
    );
    let refusal = evict(&fixture, "q").await.unwrap_err();
    assert_eq!((refusal.code(), refusal.retry_after_seconds()), (429, 0));
}

#[tokio::test]
async fn a_task_is_ready_only_while_its_pod_is() {
    let fixture = EngineFixture::start().await;
    start(&fixture, "p").await;
    let is_ready = async || fixture.get("tasks", "p").await.unwrap()["status"]["ready"] == true;
    assert!(is_ready().await);
    let waiting = json!({"waiting": {"reason": "CrashLoopBackOff"}});
    let container = json!({"name": "c", "image": "app", "imageID": "", "restartCount": 1, "ready": false, "state": waiting});
    write_task(
        &fixture,
        "p",
        ("patch", "status"),
        json!({"status": {"containers": [container]}}),
    )
    .await;
    assert!(!is_ready().await);
}

#[tokio::test]
async fn a_value_of_the_wrong_type_is_reported_with_its_path() {
    let fixture = EngineFixture::start().await;
    let mut wrong = pod("p");
    wrong["spec"]["containers"][0]["name"] = false.into();
    let failure = fixture.create("pods", wrong).await.unwrap_err();
    assert!(
        failure
            .message()
            .contains("spec.containers[0].name: invalid type"),
        "{failure:?}"
    );
}

#[tokio::test]
async fn quotas_count_pods_and_their_resizes() {
    let fixture = EngineFixture::start().await;
    let quota =
        json!({"metadata": {"name": "q"}, "spec": {"hard": {"pods": "1", "requests.cpu": "2"}}});
    fixture.create("resourcequotas", quota).await.unwrap();
    start(&fixture, "p").await;
    assert_eq!(
        fixture
            .create("pods", pod("second"))
            .await
            .unwrap_err()
            .code(),
        403
    );
    for (cpu, code) in [("3", 403), ("1500m", 200)] {
        let mut resized = fixture.get("pods", "p").await.unwrap();
        resized["spec"]["containers"][0]["resources"]["requests"]["cpu"] = cpu.into();
        let reply = fixture.put("pods", "resize", resized).await;
        assert_eq!(
            reply.map_or_else(|failure| failure.code(), |_| 200),
            code,
            "{cpu}"
        );
    }
    let quota = fixture.get("resourcequotas", "q").await.unwrap();
    assert_eq!(
        quota["status"]["used"],
        json!({"pods": "1", "requests.cpu": "1500m"})
    );
}

#[tokio::test]
async fn a_change_of_a_node_is_a_change_of_its_agent() {
    let fixture = EngineFixture::start().await;
    let agent = json!({"metadata": {"name": "a1"}, "spec": {"attributes": {"rack": "r1"}}});
    fixture.create("agents", agent).await.unwrap();
    let taints = json!([{"key": "gpu", "effect": "NoSchedule"}]);
    let change = json!({"metadata": {"labels": {"disk": "ssd"}}, "spec": {"unschedulable": true, "taints": taints}});
    let node = fixture.merge("nodes", "a1", "", change).await.unwrap();
    assert_eq!(
        node["metadata"]["labels"],
        json!({"disk": "ssd", "kubernetes.io/hostname": "a1", "rack": "r1"})
    );
    let agent = fixture.get("agents", "a1").await.unwrap();
    assert_eq!(agent["metadata"]["labels"], json!({"disk": "ssd"}));
    assert_eq!(
        (&agent["spec"]["unschedulable"], &agent["spec"]["taints"]),
        (&json!(true), &taints)
    );
    let reported = json!({"metadata": {"labels": {"rack": "r2"}}});
    assert_eq!(
        fixture
            .merge("nodes", "a1", "", reported)
            .await
            .unwrap_err()
            .code(),
        422
    );
    fixture.delete("nodes", "a1", json!({})).await.unwrap();
    for plural in ["nodes", "agents"] {
        assert_eq!(
            fixture.get(plural, "a1").await.unwrap_err().code(),
            404,
            "{plural}"
        );
    }
}

#[tokio::test]
async fn replicas_and_pods_without_requests_are_spread_by_default() {
    let fixture = EngineFixture::start().await;
    let (mut replica, mut weightless) = (pod("replica"), pod("weightless"));
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "u"});
    replica["metadata"]["ownerReferences"] = json!([owner]);
    weightless["spec"]["containers"][0]["resources"] = json!({});
    let by_label = json!({"matchLabels": {"app": "a"}});
    for (pod, selector) in [
        (replica, by_label),
        (weightless, json!({})),
        (pod("p"), Value::Null),
    ] {
        let name = pod["metadata"]["name"].as_str().unwrap();
        fixture.create("pods", pod.clone()).await.unwrap();
        let task = fixture.get("tasks", name).await.unwrap();
        assert_eq!(
            task["spec"]["topologySpreadConstraints"][0]["labelSelector"],
            selector
        );
    }
}

#[tokio::test]
async fn a_binding_has_preconditions_labels_and_annotations() {
    let fixture = EngineFixture::start().await;
    let mut foreign = pod("p");
    foreign["spec"]["schedulerName"] = json!("other");
    let created = fixture.create("pods", foreign).await.unwrap();
    let bind = async |metadata: Value| {
        let body = json!({"apiVersion": "v1", "kind": "Binding", "metadata": metadata, "target": {"name": "a1"}});
        let reply = fixture.object("pods", |call| {
            call.name = Some("p".into());
            call.subresource = Some("binding".into());
            call.body = json_body(&body);
        });
        reply.await.map(drop).map_err(|failure| failure.code())
    };
    assert_eq!(bind(json!({"resourceVersion": "1"})).await, Err(409));
    assert_eq!(bind(json!({"labels": {"not a key": "b"}})).await, Err(422));
    let version = &created["metadata"]["resourceVersion"];
    let metadata =
        json!({"resourceVersion": version, "labels": {"a": "b"}, "annotations": {"c": "d"}});
    assert_eq!(bind(metadata).await, Ok(()));
    let bound = fixture.get("pods", "p").await.unwrap();
    assert_eq!(bound["spec"]["nodeName"], "a1");
    assert_eq!(bound["metadata"]["labels"]["a"], "b");
    assert_eq!(bound["metadata"]["annotations"]["c"], "d");
    let task = fixture.get("tasks", "p").await.unwrap();
    assert_eq!(task["spec"]["pod"]["scheduledByOther"], true);
}

#[tokio::test]
async fn a_pod_that_stops_with_its_node_is_not_ready_and_does_not_succeed() {
    let fixture = EngineFixture::start().await;
    start(&fixture, "p").await;
    let has = |pod: &Value, type_: &str| {
        let mut all = pod["status"]["conditions"].as_array().unwrap().iter();
        all.any(|one| one["type"] == type_ && one["status"] == "True")
    };
    let status = json!({"status": {"state": "Killing", "reason": "AgentStopped"}});
    write_task(&fixture, "p", ("patch", "status"), status).await;
    let stopping = fixture.get("pods", "p").await.unwrap();
    assert!(has(&stopping, "ContainersReady") && !has(&stopping, "Ready"));
    report(
        &fixture,
        "p",
        "Killed",
        json!({"terminated": {"exitCode": 0}}),
    )
    .await;
    let ended = fixture.get("pods", "p").await.unwrap();
    assert_eq!(ended["status"]["phase"], "Failed");
    assert!(has(&ended, "DisruptionTarget"));
}

#[tokio::test]
async fn a_system_priority_is_critical_only_in_kube_system() {
    let fixture = EngineFixture::start().await;
    for (n, (namespace, class, expected)) in [
        ("kube-system", "system-node-critical", true),
        ("kube-system", "system-cluster-critical", true),
        ("kube-system", "", false),
        ("default", "system-node-critical", false),
    ]
    .into_iter()
    .enumerate()
    {
        let name = format!("p{n}");
        let mut object = pod(&name);
        object["spec"]["priorityClassName"] = class.into();
        let created = fixture.call("pods", Some(namespace), |call| {
            call.body = json_body(&object);
        });
        created.await.unwrap();
        let key = stoa_registry::kinds::pod::pair::task_key(namespace, &name);
        let stored = stoa_objects::object::decode(&fixture.engine.store.view().get(&key).unwrap());
        let is_critical = stored["spec"]["pod"]["critical"] == true;
        assert_eq!(is_critical, expected, "{namespace} {class}");
    }
}

#[tokio::test]
async fn a_task_names_the_workload_that_replaces_its_pod() {
    let fixture = EngineFixture::start().await;
    for (version, kind, name, expected) in [
        ("apps/v1", "StatefulSet", "db", Some("StatefulSet/db")),
        ("apps/v1", "ReplicaSet", "web-5d8", Some("Deployment/web")),
        ("apps/v1", "ReplicaSet", "bare", Some("ReplicaSet/bare")),
        ("example.com/v1", "Job", "own", Some("Job/own")),
        ("batch/v1", "Job", "once", None),
    ] {
        let mut object = pod(name);
        object["metadata"]["labels"]["pod-template-hash"] = "5d8".into();
        object["metadata"]["ownerReferences"] = json!([
            {"apiVersion": version, "kind": kind, "name": name, "uid": "u", "controller": true},
        ]);
        fixture.create("pods", object).await.unwrap();
        let own = fixture.get("tasks", name).await.unwrap();
        assert_eq!(own["spec"]["pod"]["replacedBy"].as_str(), expected);
    }
}

#[tokio::test]
async fn an_eviction_among_many_tasks_reads_those_with_the_budgets_label() {
    let fixture = EngineFixture::start().await;
    let other = |number: u32| {
        let name = format!("other-{number}");
        let spec = json!({"framework": "f", "command": ["true"], "resources": {"cpus": "1"}});
        json!({
            "apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "name": name,
            "verb": "create", "body": {"metadata": {"name": name}, "spec": spec},
        })
    };
    let others = json!({"operations": Vec::from_iter((0..130).map(other))});
    let user = User::new("controllers", CONTROLLERS);
    fixture.transaction_as(user, others).await.unwrap();
    let selector =
        json!({"matchExpressions": [{"key": "app", "operator": "In", "values": ["a", "a", "b"]}]});
    let budget =
        json!({"metadata": {"name": "b"}, "spec": {"minAvailable": 1, "selector": selector}});
    fixture
        .create("poddisruptionbudgets", budget)
        .await
        .unwrap();
    let status = json!({"status": {"observedGeneration": 1, "desiredHealthy": 1, "currentHealthy": 0, "expectedPods": 0, "disruptionsAllowed": 0}});
    fixture
        .merge("poddisruptionbudgets", "b", "status", status)
        .await
        .unwrap();
    start(&fixture, "p").await;
    assert_eq!(evict(&fixture, "p").await.unwrap_err().code(), 429);
    start(&fixture, "q").await;
    evict(&fixture, "p").await.unwrap();
    assert_eq!(evict(&fixture, "q").await.unwrap_err().code(), 429);

    let key = |name| stoa_objects::keys::object("stoa.dev", "tasks", Some("default"), name);
    let selector = serde_json::from_value(selector).unwrap();
    let view = fixture.engine.store().view();
    let read = fixture.engine.selectable_keys(&view, &key(""), &selector);
    assert_eq!(read, Some(vec![key("p"), key("q")]));
}

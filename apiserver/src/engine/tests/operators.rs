//! What controllers and webhooks that were written for Kubernetes rely on.

use serde_json::{Value, json};
use stoa_objects::user::User;

use super::pods::{evict, pod};
use super::rig::{EngineFixture, config_map, named};
use super::webhooks::{TestWebhookServer, rules};
use super::workloads::workload;

const WEBHOOKS: &str = "validatingwebhookconfigurations";

async fn with_widgets() -> EngineFixture {
    let fixture = EngineFixture::start().await;
    let fields = json!({
        "replicas": {"type": "integer"},
        "serial": {"type": "integer", "x-kubernetes-validations": [{"rule": "self > oldSelf"}]},
        "settings": {"type": "object", "additionalProperties": {"type": "string"}},
        "args": {"type": "array", "items": {"type": "string"}},
    });
    let version = json!({
        "name": "v1", "served": true, "storage": true,
        "subresources": {"scale": {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}},
        "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object", "properties": fields}}}},
    });
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"}, "versions": [version]});
    fixture
        .create(
            "customresourcedefinitions",
            named("widgets.example.com", spec),
        )
        .await
        .unwrap();
    fixture
}

fn widget(spec: &Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": spec})
}

#[tokio::test]
async fn admission_sees_an_eviction_and_no_deletion() {
    let fixture = EngineFixture::start().await;
    let hooks = TestWebhookServer::start().await;
    fixture.create("pods", pod("p")).await.unwrap();
    hooks
        .validating(&fixture, &["/deny"], rules(&["pods/eviction"]))
        .await;
    assert_eq!(evict(&fixture, "p").await.unwrap_err().code(), 403);
    let seen = hooks.received().remove(0);
    assert_eq!(
        seen["kind"],
        json!({"group": "policy", "version": "v1", "kind": "Eviction"})
    );
    assert_eq!([&seen["operation"], &seen["name"]], ["CREATE", "p"]);
    fixture.delete(WEBHOOKS, "v", json!({})).await.unwrap();
    hooks
        .validating(&fixture, &["/deny"], rules(&["pods"]))
        .await;
    evict(&fixture, "p").await.unwrap();
}

#[tokio::test]
async fn webhooks_change_a_scale_and_choose_a_generated_name() {
    let fixture = EngineFixture::start().await;
    let hooks = TestWebhookServer::start().await;
    fixture
        .create("deployments", workload("deployments", json!({})))
        .await
        .unwrap();
    hooks
        .mutating(&fixture, "scale", &["/seven"], rules(&["*/scale"]))
        .await;
    hooks
        .mutating(
            &fixture,
            "name",
            &["/null", "/name"],
            rules(&["configmaps"]),
        )
        .await;
    let scale = fixture
        .merge(
            "deployments",
            "w",
            "scale",
            json!({"spec": {"replicas": 2}}),
        )
        .await
        .unwrap();
    let stored = fixture.get("deployments", "w").await.unwrap();
    assert_eq!(
        [&scale["spec"]["replicas"], &stored["spec"]["replicas"]],
        [7, 7]
    );
    let seen = hooks.received();
    assert_eq!(
        (seen.len(), &seen[0]["oldObject"]["kind"]),
        (1, &json!("Scale"))
    );

    let unnamed = json!({"metadata": {"generateName": "a-"}});
    let created = fixture.create("configmaps", unnamed.clone()).await.unwrap();
    assert_eq!(created["metadata"]["name"], "chosen");
    assert_eq!(hooks.received()[0]["object"]["metadata"].get("name"), None);
    assert_eq!(
        fixture
            .create("configmaps", unnamed)
            .await
            .unwrap_err()
            .code(),
        409
    );
    let kept = fixture
        .create("configmaps", config_map("own", "1"))
        .await
        .unwrap();
    assert_eq!(kept["metadata"]["name"], "own");
}

#[tokio::test]
async fn only_the_controllers_can_delete_as_the_garbage_collector() {
    let mut fixture = EngineFixture::start().await;
    let hooks = TestWebhookServer::start().await;
    fixture
        .create("configmaps", config_map("a", "1"))
        .await
        .unwrap();
    hooks
        .validating(&fixture, &["/deny"], rules(&["configmaps"]))
        .await;
    let collector = "system:serviceaccount:kube-system:generic-garbage-collector";
    for (user, expected) in [
        (fixture.user.clone(), "admin"),
        (User::controllers(), collector),
    ] {
        fixture.user = user;
        let deleted = fixture.delete(
            "configmaps",
            "a",
            json!({"controller": "generic-garbage-collector"}),
        );
        assert_eq!(deleted.await.unwrap_err().code(), 403);
        assert_eq!(hooks.received()[0]["userInfo"]["username"], expected);
    }
    fixture.delete("configmaps", "a", json!({})).await.unwrap();
}

#[tokio::test]
async fn controllers_own_replicas_and_aggregated_rules() {
    let mut fixture = with_widgets().await;
    let chart = widget(&json!({"replicas": 1}));
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": {"name": "all"},
        "aggregationRule": {"clusterRoleSelectors": [{"matchLabels": {"rbac.authorization.k8s.io/aggregate-to-view": "true"}}]},
        "rules": [],
    });
    let cases = [
        ("widgets", chart, "kube-controller-manager"),
        ("clusterroles", role, "clusterrole-aggregation-controller"),
    ];
    for (plural, config, _) in &cases {
        fixture
            .apply(plural, "", config, "fieldManager=helm")
            .await
            .unwrap();
    }
    let admin = std::mem::replace(&mut fixture.user, User::controllers());
    fixture
        .merge("widgets", "w", "scale", json!({"spec": {"replicas": 4}}))
        .await
        .unwrap();
    fixture.reconcile().await;
    fixture.user = admin;
    for (plural, config, manager) in &cases {
        let conflict = fixture
            .apply(plural, "", config, "fieldManager=helm")
            .await
            .unwrap_err();
        assert!(conflict.message().contains(manager), "{conflict}");
    }
}

#[tokio::test]
async fn numbers_patches_and_empty_maps_work_as_in_go() {
    let fixture = with_widgets().await;
    let apply = async |spec: Value, query| {
        fixture
            .apply("widgets", "", &widget(&spec), query)
            .await
            .unwrap()["spec"]
            .to_string()
    };
    apply(
        json!({"replicas": 50.0, "settings": {"a": "b"}}),
        "fieldManager=a",
    )
    .await;
    apply(json!({"replicas": 50.0}), "fieldManager=b").await;
    assert_eq!(
        apply(json!({"settings": {}}), "fieldManager=a").await,
        r#"{"replicas":50,"settings":{}}"#
    );
    let patch = json!([
        {"op": "replace", "path": "/spec/args", "value": ["a", "b"]},
        {"op": "remove", "path": "/spec/args/-2"},
        {"op": "add", "path": "/spec/args/-1", "value": "c"},
        {"op": "add", "path": "/spec/serial", "value": 1},
    ]);
    let patched = fixture
        .patch("widgets", "w", "json-patch", &patch)
        .await
        .unwrap();
    assert_eq!(patched["spec"]["args"], json!(["b", "c"]));
    let same_serial = fixture.merge(
        "widgets",
        "w",
        "",
        json!({"metadata": {"labels": {"a": "b"}}}),
    );
    assert_eq!(same_serial.await.unwrap_err().code(), 422);
}

#[tokio::test]
async fn a_budget_counts_the_scale_of_a_custom_owner() {
    let fixture = with_widgets().await;
    let owner = fixture
        .create("widgets", widget(&json!({"replicas": 3})))
        .await
        .unwrap();
    for name in ["p", "q"] {
        let mut pod = pod(name);
        pod["metadata"]["ownerReferences"] = json!([{
            "apiVersion": "example.com/v1", "kind": "Widget", "name": "w", "uid": owner["metadata"]["uid"], "controller": true,
        }]);
        fixture.create("pods", pod).await.unwrap();
    }
    for (app, expected) in [("a", json!("3")), ("other", Value::Null)] {
        let spec = json!({"maxUnavailable": 1, "selector": {"matchLabels": {"app": app}}});
        fixture
            .create("poddisruptionbudgets", named(app, spec))
            .await
            .unwrap();
        fixture.reconcile().await;
        let budget = fixture.get("poddisruptionbudgets", app).await.unwrap();
        assert_eq!(
            budget["metadata"]["annotations"]["stoa.dev/desired-custom-replicas"],
            expected
        );
    }
}

#[tokio::test]
async fn a_pod_owns_its_task() {
    let fixture = EngineFixture::start().await;
    let mut pod = pod("p");
    pod["spec"]["containers"][0]["resources"]["limits"] = json!({"hugepages-2Mi": 0});
    let pod = fixture.create("pods", pod).await.unwrap();
    let task = fixture.get("tasks", "p").await.unwrap();
    assert!(!task.to_string().contains("hugepages"));
    assert_eq!(
        task["metadata"]["labels"]["velero.io/exclude-from-backup"],
        "true"
    );
    let owners = &task["metadata"]["ownerReferences"];
    assert_eq!(owners[0]["uid"], pod["metadata"]["uid"]);
}

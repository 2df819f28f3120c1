//! MutatingAdmissionPolicy.

use serde_json::{Value, json};

use super::rig::EngineFixture;
use super::workloads::workload;

fn applied(expression: &str) -> Value {
    json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}})
}

fn policy(name: &str, more: Value) -> Value {
    let rule = json!({"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["deployments"]});
    let mut spec =
        json!({"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never"});
    json_patch::merge(&mut spec, &more);
    json!({"metadata": {"name": name}, "spec": spec})
}

async fn bind(fixture: &EngineFixture, name: &str, more: Value) {
    fixture
        .create("mutatingadmissionpolicies", policy(name, more))
        .await
        .unwrap();
    let binding = json!({"metadata": {"name": name}, "spec": {"policyName": name}});
    fixture
        .create("mutatingadmissionpolicybindings", binding)
        .await
        .unwrap();
}

#[tokio::test]
async fn mutations_apply_in_order_and_get_defaults() {
    let fixture = EngineFixture::start().await;
    let copy = "[JSONPatch{op: 'add', path: '/metadata/labels', value: {}}, JSONPatch{op: 'add', \
        path: '/metadata/labels/' + jsonpatch.escapeKey('a.dev/n'), value: string(object.spec.replicas)}]";
    let copy = json!({"patchType": "JSONPatch", "jsonPatch": {"expression": copy}});
    bind(
        &fixture,
        "a",
        json!({"mutations": [copy], "reinvocationPolicy": "IfNeeded"}),
    )
    .await;
    let sidecar = "Object{spec: Object.spec{template: Object.spec.template{spec: Object.spec.template.spec{\
        containers: [Object.spec.template.spec.containers{name: 'side', image: variables.image}]}}}}";
    let double =
        "Object{spec: Object.spec{replicas: 2 * size(object.spec.template.spec.containers)}}";
    let variables = json!([{"name": "image", "expression": "'proxy:1'"}]);
    bind(
        &fixture,
        "b",
        json!({"mutations": [applied(sidecar), applied(double)], "variables": variables}),
    )
    .await;
    let never = json!([{"name": "never", "expression": "false"}]);
    bind(&fixture, "c", json!({"mutations": [applied("Object{spec: Object.spec{paused: true}}")], "matchConditions": never})).await;
    let created = fixture
        .create("deployments", workload("deployments", json!({})))
        .await
        .unwrap();
    assert_eq!(created["metadata"]["labels"], json!({"a.dev/n": "4"}));
    assert_eq!(created["spec"]["paused"], Value::Null);
    let containers = created["spec"]["template"]["spec"]["containers"]
        .as_array()
        .unwrap();
    let side = containers.iter().find(|one| one["name"] == "side").unwrap();
    assert_eq!(side["imagePullPolicy"], "IfNotPresent");
}

#[tokio::test]
async fn a_failing_mutation_denies_unless_it_is_ignored() {
    let fixture = EngineFixture::start().await;
    let unparsed = policy("a", json!({"mutations": [applied("Object{spec")]}));
    let refused = fixture.create("mutatingadmissionpolicies", unparsed).await;
    assert_eq!(refused.unwrap_err().code(), 422);
    bind(
        &fixture,
        "a",
        json!({"mutations": [applied("Object{spec: Object.spec{replica: 2}}")]}),
    )
    .await;
    let deployment = workload("deployments", json!({}));
    let denied = fixture
        .create("deployments", deployment.clone())
        .await
        .unwrap_err();
    assert!(
        denied
            .message()
            .contains("MutatingAdmissionPolicy 'a' with binding 'a' denied"),
        "{}",
        denied.message()
    );
    let ignore = json!({"spec": {"failurePolicy": "Ignore"}});
    fixture
        .merge("mutatingadmissionpolicies", "a", "", ignore)
        .await
        .unwrap();
    fixture.create("deployments", deployment).await.unwrap();
}

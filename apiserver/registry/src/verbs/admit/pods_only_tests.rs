//! Which labels and policies make a namespace run only Pods, and what that means for existing Tasks.

use std::sync::Arc;

use serde_json::{Value, json};
use stoa_objects::user::User;

use super::fixture::{AdmissionFixture, object};
use super::guard_tests::{assert_rejected, task};
use crate::authorize::Authorizer;

#[test]
fn only_a_cluster_wide_permission_opens_a_namespace_to_tasks() {
    let mut fixture = AdmissionFixture::new();
    assert_rejected(fixture.set_pods_only("", Some("yes")), "true or false");
    assert_eq!(fixture.set_pods_only("", Some("true")), Ok(Vec::new()));
    let mut tenant = fixture.clone();
    tenant.user = User::new("bob", "users");
    tenant.authorizer = Authorizer::with_roles(Arc::default());
    for value in [None, Some("false")] {
        assert_rejected(tenant.set_pods_only("", value), "ClusterRoleBinding");
        for subresource in ["status", "finalize"] {
            let _ignored_or_rejected = tenant.set_pods_only(subresource, value);
            assert_rejected(tenant.create(&task("t", &json!({}))), "runs only Pods");
        }
        let mut opened = fixture.clone();
        opened.set_pods_only("", value).unwrap();
        opened.create(&task("t", &json!({}))).unwrap();
    }
}

#[test]
fn an_earlier_task_can_stop_but_runs_nothing_new() {
    let mut fixture = AdmissionFixture::new();
    let group = |command| {
        let entry = json!({"name": "a", "spec": {"command": [command]}});
        object("TaskGroup", json!({"framework": "f", "tasks": [entry]}))
    };
    fixture.create(&task("old", &json!({}))).unwrap();
    fixture.create(&group("id")).unwrap();
    let warnings = fixture.set_pods_only("", Some("true")).unwrap();
    assert!(warnings.concat().ends_with("them: old"), "{warnings:?}");
    for changed in [task("old", &json!({"image": "other"})), group("sh")] {
        assert_rejected(fixture.patch("", &changed), "runs only Pods");
    }
    fixture
        .patch("", &task("old", &json!({"killed": true})))
        .unwrap();
    fixture.user = User::controllers();
    let member = task("x-a", &json!({"group": "x"}));
    assert_rejected(fixture.create(&member), "runs only Pods");
}

/// Adds a policy that allows every Pod, and its binding. `change` is a merge patch of both.
fn add_policy(fixture: &mut AdmissionFixture, change: &Value) {
    let spec = json!({"matchConstraints": {"resourceRules": [rule("", "pods")]}, "validations": [{"expression": "true"}]});
    let binding = json!({"policyName": "x", "validationActions": ["Deny"]});
    let mut both = json!({
        "policy": object("ValidatingAdmissionPolicy", spec),
        "binding": object("ValidatingAdmissionPolicyBinding", binding),
    });
    json_patch::merge(&mut both, change);
    fixture.create(&both["policy"]).unwrap();
    fixture.create(&both["binding"]).unwrap();
}

fn rule(group: &str, resource: &str) -> Value {
    json!({"apiGroups": [group], "apiVersions": ["v1"], "resources": [resource], "operations": ["CREATE"]})
}

#[test]
fn a_policy_for_pods_rejects_the_tasks_that_it_would_select() {
    let rules =
        |rules: Value| json!({"policy": {"spec": {"matchConstraints": {"resourceRules": rules}}}});
    let binding = |resources: Value| json!({"binding": {"spec": {"matchResources": resources}}});
    let both = rules(json!([rule("", "pods"), rule("stoa.dev", "tasks")]));
    let mut bound_to_pods = binding(json!({"resourceRules": [rule("", "pods")]}));
    json_patch::merge(&mut bound_to_pods, &both);
    let app = |name| json!({"matchLabels": {"app": name}});
    let exempt = |list| json!({"policy": {"metadata": {"annotations": {"stoa.dev/exempt": list}}}});
    let never = json!([{"name": "a", "expression": "false"}]);
    for (change, is_allowed) in [
        (json!({}), false),
        (both, true),
        (bound_to_pods, false),
        (rules(json!([rule("*", "*")])), false),
        (rules(json!([rule("", "secrets")])), true),
        (binding(json!({"objectSelector": app("web")})), false),
        (binding(json!({"objectSelector": app("db")})), true),
        (binding(json!({"namespaceSelector": app("web")})), true),
        (
            json!({"policy": {"spec": {"matchConditions": never}}}),
            false,
        ),
        (
            json!({"binding": {"spec": {"validationActions": ["Warn"]}}}),
            true,
        ),
        (exempt("volumes, tasks"), true),
        (exempt("volumes"), false),
    ] {
        let mut fixture = AdmissionFixture::new();
        add_policy(&mut fixture, &change);
        let mut created = task("t", &json!({}));
        created["metadata"]["labels"] = json!({"app": "web"});
        match fixture.create(&created) {
            Ok(_) => assert!(is_allowed, "{change}"),
            Err(text) => assert!(
                !is_allowed && text.contains("validatingadmissionpolicies/x"),
                "{change}: {text}"
            ),
        }
    }
}

#[test]
fn a_task_from_before_a_policy_cannot_change_into_what_that_checks() {
    let mut fixture = AdmissionFixture::new();
    fixture.create(&task("x", &json!({}))).unwrap();
    let mut selected_later = fixture.clone();
    add_policy(&mut fixture, &json!({}));
    let changed = object("Task", json!({"command": ["date"]}));
    assert_rejected(fixture.patch("", &changed), "no rule for UPDATE of tasks");
    let mut labelled = object("Task", json!({"priority": 3}));
    labelled["metadata"]["labels"] = json!({"app": "web"});
    fixture.patch("", &labelled).unwrap();

    let resources = json!({"objectSelector": {"matchLabels": {"app": "web"}}});
    let change = json!({"binding": {"spec": {"matchResources": resources}}});
    add_policy(&mut selected_later, &change);
    assert_rejected(selected_later.patch("", &labelled), "runs only Pods");
}

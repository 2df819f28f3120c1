//! Who may change the label `stoa.dev/pods-only`, and what it means for existing Tasks.

use std::sync::Arc;

use objects::user::User;
use serde_json::json;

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

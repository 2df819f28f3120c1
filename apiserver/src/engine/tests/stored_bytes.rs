//! The quota on stored bytes covers every kind and verb, and leaves a full namespace a way out.

use futures::future::join_all;
use serde_json::{Value, json};
use stoa_manifests::stored_bytes::QUOTA_ENTRY;
use stoa_objects::status::StatusError;
use stoa_objects::user::User;

use super::quotas::{quota, wait_for_usage};
use super::rig::{EngineFixture, config_map, json_body};
use crate::reconcilers::tests::spawn_quota_reconciler;

fn text(kib: usize) -> String {
    "x".repeat(kib << 10)
}

/// Returns a namespace with a limit of 100 KiB, and the ConfigMap `a` of this size.
async fn filled(kib: usize) -> EngineFixture {
    let fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("a", &text(kib)))
        .await
        .unwrap();
    fixture
        .create("resourcequotas", quota(&json!({QUOTA_ENTRY: "100Ki"})))
        .await
        .unwrap();
    fixture
}

async fn resize(fixture: &EngineFixture, name: &str, kib: usize) -> Result<Value, StatusError> {
    fixture
        .merge("configmaps", name, "", json!({"data": {"v": text(kib)}}))
        .await
}

#[track_caller]
fn assert_exceeds(result: Result<Value, StatusError>) {
    let failure = result.map(drop).unwrap_err();
    assert!(failure.message().contains(QUOTA_ENTRY), "{failure}");
}

#[tokio::test]
async fn events_custom_resources_statuses_and_transactions_count() {
    let fixture = filled(80).await;
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let definition = json!({"metadata": {"name": "notes.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"plural": "notes", "kind": "Note"},
        "versions": [{"name": "v1", "served": true, "storage": true,
                      "subresources": {"status": {}}, "schema": {"openAPIV3Schema": schema}}],
    }});
    fixture
        .create("customresourcedefinitions", definition)
        .await
        .unwrap();
    let note = |kib| json!({"apiVersion": "example.com/v1", "kind": "Note", "metadata": {"name": "n"}, "v": text(kib)});
    assert_exceeds(fixture.create("notes", note(30)).await);
    fixture.create("notes", note(0)).await.unwrap();
    let status = json!({"status": {"v": text(30)}});
    assert_exceeds(fixture.merge("notes", "n", "status", status).await);
    assert_exceeds(resize(&fixture, "a", 110).await);

    let operations = ["b", "c", "d"].map(|name| {
        json!({"apiVersion": "v1", "resource": "configmaps", "namespace": "default",
               "verb": "create", "body": config_map(name, &text(8))})
    });
    assert_exceeds(fixture.transaction(json!({"operations": operations})).await);

    let event = json!({
        "metadata": {"name": "e", "annotations": {"v": text(30)}},
        "involvedObject": {"namespace": "default"},
    });
    assert_exceeds(fixture.create("events", event.clone()).await);
    let by_cluster = fixture.object("events", |call| {
        call.user = User::controllers();
        call.body = json_body(&event);
    });
    by_cluster.await.unwrap();
    assert_exceeds(fixture.create("configmaps", config_map("b", "")).await);
}

#[tokio::test]
async fn a_full_namespace_can_shrink_and_make_small_updates() {
    let fixture = filled(120).await;
    let label = || json!({"metadata": {"labels": {"a": "b"}}});
    assert_exceeds(fixture.merge("configmaps", "a", "", label()).await);
    fixture
        .merge("resourcequotas", "q", "", label())
        .await
        .unwrap();
    resize(&fixture, "a", 101).await.unwrap();
    fixture.merge("configmaps", "a", "", label()).await.unwrap();
    assert_exceeds(fixture.create("configmaps", config_map("b", "")).await);
    fixture
        .delete("configmaps", "a", Value::Null)
        .await
        .unwrap();
    fixture
        .create("configmaps", config_map("b", &text(90)))
        .await
        .unwrap();
}

#[tokio::test]
async fn simultaneous_updates_do_not_share_the_free_space() {
    let fixture = filled(0).await;
    let names = ["b", "c", "d", "e", "f"];
    for name in names {
        fixture
            .create("configmaps", config_map(name, ""))
            .await
            .unwrap();
    }
    let results = join_all(names.map(|name| resize(&fixture, name, 40))).await;
    assert_eq!(results.iter().flatten().count(), 2);
}

#[tokio::test]
async fn the_status_follows_a_shrinking_object() {
    let fixture = filled(82).await;
    let _reconciler = spawn_quota_reconciler(&fixture.engine);
    for (kib, used) in [(50, "64Ki"), (18, "32Ki")] {
        resize(&fixture, "a", kib).await.unwrap();
        wait_for_usage(&fixture, &json!({QUOTA_ENTRY: used})).await;
    }
}

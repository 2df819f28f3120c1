//! Transactions are atomic, applied once, and fenced.

use serde_json::{Value, json};
use stoa_objects::user::{AGENTS, User};
use stoa_registry::authorize::policy;

use super::rig::{EngineFixture, config_map, task};
use crate::engine::ApiEngine;

fn operation(verb: &str, resource: &str, name: &str, body: Value) -> Value {
    let api_version = if resource == "configmaps" {
        "v1"
    } else {
        "stoa.dev/v1"
    };
    json!({"apiVersion": api_version, "resource": resource, "namespace": "default", "name": name,
           "verb": verb, "body": body})
}

#[tokio::test]
async fn the_verbs_of_apply_need_the_permissions_of_their_requests() {
    let mut fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("there", "1"))
        .await
        .unwrap();
    let rule = json!({"apiGroups": [""], "resources": ["configmaps"], "verbs": ["patch"]});
    fixture.grant("ann", "Role", json!([rule])).await;
    fixture.engine = ApiEngine::new(fixture.engine.store().clone(), policy());
    for (user, verb, name, expected) in [
        ("ann", "serverSideApply", "there", None),
        ("ann", "threeWayMerge", "there", None),
        ("ann", "serverSideApply", "new", Some(403)),
        ("ann", "threeWayMerge", "new", Some(404)),
        ("bob", "serverSideApply", "there", Some(403)),
        ("bob", "threeWayMerge", "there", Some(403)),
    ] {
        let bundle =
            json!({"operations": [operation(verb, "configmaps", name, config_map(name, "1"))]});
        let result = fixture
            .transaction_as(User::new(user, "people"), bundle)
            .await;
        assert_eq!(
            result.err().map(|it| it.code()),
            expected,
            "{user} {verb} {name}"
        );
    }
}

#[tokio::test]
async fn all_or_nothing() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("there", "1"))
        .await
        .unwrap();
    let failure = fixture
        .transaction(json!({"operations": [
            operation("create", "configmaps", "new", config_map("new", "1")),
            operation("create", "configmaps", "there", config_map("there", "1")),
        ]}))
        .await
        .unwrap_err();
    assert_eq!((failure.code(), failure.reason()), (409, "AlreadyExists"));
    assert_eq!(
        failure.to_status()["details"]["causes"][0]["field"],
        "operations[1]"
    );
    assert_eq!(
        fixture.get("configmaps", "new").await.unwrap_err().code(),
        404
    );
    let mut bad = task("t");
    bad["spec"]["priority"] = json!("high");
    let failure = fixture
        .transaction(json!({"operations": [operation("create", "tasks", "", bad)]}))
        .await
        .unwrap_err();
    assert_eq!(
        failure.to_status()["details"]["causes"][0]["field"],
        "operations[0].spec.priority"
    );
}

#[tokio::test]
async fn a_patch_that_is_a_list_is_a_json_patch() {
    let fixture = EngineFixture::start().await;
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
    let patch = json!([
        {"op": "test", "path": "/data/v", "value": "1"},
        {"op": "replace", "path": "/data/v", "value": "2"},
    ]);
    let body = json!({"operations": [operation("patch", "configmaps", "c", patch)]});
    let result = fixture.transaction(body.clone()).await.unwrap();
    assert_eq!(result["results"][0]["data"], json!({"v": "2"}));
    assert_eq!(fixture.transaction(body).await.unwrap_err().code(), 422);
}

#[tokio::test]
async fn later_operations_see_earlier_ones() {
    let fixture = EngineFixture::start().await;
    let result = fixture
        .transaction(json!({"operations": [
            operation("create", "configmaps", "c", config_map("c", "1")),
            operation("patch", "configmaps", "c", json!({"data": {"w": "2"}})),
            operation("apply", "configmaps", "d", config_map("d", "1")),
            operation("create", "configmaps", "e", config_map("e", "1")),
            operation("delete", "configmaps", "e", json!(null)),
        ]}))
        .await
        .unwrap();
    assert_eq!(result["results"][1]["data"], json!({"v": "1", "w": "2"}));
    assert_eq!(result["results"][4]["status"], "Success");
    let stored = fixture.get("configmaps", "c").await.unwrap();
    assert_eq!(stored, result["results"][1]);
    assert_eq!(
        result["revision"],
        fixture.engine.store().view().revision().to_string()
    );
    assert_eq!(
        fixture.get("configmaps", "e").await.unwrap_err().code(),
        404
    );
}

#[tokio::test]
async fn a_request_id_applies_once() {
    let fixture = EngineFixture::start().await;
    let mut generated = config_map("", "1");
    generated["metadata"] = json!({"generateName": "g-"});
    let bundle = json!({
        "requestId": "6f1c2b1e-0000-4000-8000-000000000001",
        "operations": [operation("create", "configmaps", "", generated),
                       operation("create", "configmaps", "c", config_map("c", "1"))],
    });
    let first = fixture.transaction(bundle.clone()).await.unwrap();
    let second = fixture.transaction(bundle).await.unwrap();
    assert_eq!(first, second);
    assert_eq!(
        fixture.list("configmaps", "").await.unwrap().names().len(),
        2
    );
}

/// The generated name is taken when the retry is planned.
#[tokio::test]
async fn a_retry_returns_the_name_that_was_generated() {
    let fixture = EngineFixture::start().await;
    let mut generated = config_map("", "1");
    generated["metadata"] = json!({"generateName": "g-"});
    let create = operation("create", "configmaps", "", generated);
    let bundle = json!({"requestId": "once", "operations": [create]});
    let first = fixture.transaction(bundle.clone()).await.unwrap();
    // Immediately, and after another write.
    for other in ["a", "b"] {
        let again = fixture.transaction(bundle.clone()).await.unwrap();
        assert_eq!(again, first);
        let made = fixture.create("configmaps", config_map(other, "1"));
        made.await.unwrap();
    }
    assert_eq!(
        fixture.list("configmaps", "").await.unwrap().names().len(),
        3
    );
}

#[tokio::test]
async fn a_request_that_failed_may_succeed_under_its_id() {
    let fixture = EngineFixture::start().await;
    let patch = operation("patch", "configmaps", "c", json!({"data": {"w": "2"}}));
    let bundle = json!({"requestId": "again", "operations": [patch]});
    let failure = fixture.transaction(bundle.clone()).await.unwrap_err();
    assert_eq!(failure.code(), 404);
    fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
    fixture.transaction(bundle).await.unwrap();
    assert_eq!(
        fixture.get("configmaps", "c").await.unwrap()["data"]["w"],
        "2"
    );
}

#[tokio::test]
async fn users_share_no_request_ids() {
    let fixture = EngineFixture::start().await;
    for (user, name) in [("ann", "c"), ("bob", "d")] {
        let create = operation("create", "configmaps", name, config_map(name, "1"));
        let bundle = json!({"requestId": "same", "operations": [create]});
        let user = User::new(user, "people");
        fixture.transaction_as(user, bundle).await.unwrap();
        fixture.get("configmaps", name).await.unwrap();
    }
}

#[tokio::test]
async fn agents_learn_nothing_of_others_from_guards() {
    let mut fixture = EngineFixture::start().await;
    fixture.engine = crate::engine::ApiEngine::new(
        fixture.engine.store().clone(),
        stoa_registry::authorize::policy(),
    );
    fixture.create("tasks", task("x")).await.unwrap();
    let target = json!({"apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "name": "x"});
    let bundle = json!({"guards": [{"exists": [target, null]}], "operations": []});
    let user = User::new("stoa:agent:a1", AGENTS);
    let failure = fixture.transaction_as(user, bundle).await.unwrap_err();
    assert_eq!(failure.code(), 403);
}

#[tokio::test]
async fn guards_are_enforced() {
    let fixture = EngineFixture::start().await;
    let stored = fixture
        .create("configmaps", config_map("c", "1"))
        .await
        .unwrap();
    let target =
        json!({"apiVersion": "v1", "resource": "configmaps", "namespace": "default", "name": "c"});
    let version = &stored["metadata"]["resourceVersion"];
    let epoch = fixture.engine.store().leadership().borrow().epoch;
    for (guard, holds) in [
        (json!({"exists": [target, version]}), true),
        (json!({"exists": [target, "1"]}), false),
        (json!({"exists": [target, null]}), true),
        (json!({"absent": target}), false),
        (json!({"epoch": epoch}), true),
        (json!({"epoch": epoch + 1}), false),
    ] {
        let bundle = json!({
            "guards": [guard],
            "operations": [operation("apply", "configmaps", "d", config_map("d", "1"))],
        });
        let result = fixture.transaction(bundle).await;
        assert_eq!(
            result.as_ref().map_or_else(|f| f.code(), |_| 200),
            if holds { 200 } else { 409 },
            "{guard}"
        );
        if let Err(failure) = result {
            assert_eq!(
                failure.to_status()["details"]["causes"][0]["field"],
                "guards[0]"
            );
        }
    }
}

#[tokio::test]
async fn an_undecodable_transaction_changes_nothing() {
    let fixture = EngineFixture::start().await;
    for (bundle, code) in [
        (json!({"operations": "x"}), 400),
        (json!({}), 400),
        (
            json!({"operations": [operation("create", "nonsense", "x", json!({}))]}),
            400,
        ),
        (
            json!({"operations": [operation("update", "configmaps", "", json!({}))]}),
            400,
        ),
        (
            json!({"operations": [operation("create", "configmaps", "", json!(5))]}),
            400,
        ),
        (
            json!({"operations": vec![operation("delete", "configmaps", "x", json!(null)); 10_001]}),
            413,
        ),
    ] {
        assert_eq!(fixture.transaction(bundle).await.unwrap_err().code(), code);
    }
}

#[tokio::test]
async fn ten_thousand_operations_are_one_commit() {
    let fixture = EngineFixture::start().await;
    let operations: Vec<Value> = (0..10_000)
        .map(|n| {
            operation(
                "create",
                "configmaps",
                "",
                config_map(&format!("c{n}"), "1"),
            )
        })
        .collect();
    let before = fixture.engine.store().view().revision();
    let result = fixture
        .transaction(json!({ "operations": operations }))
        .await
        .unwrap();
    assert_eq!(result["revision"], (before + 10_000).to_string());
    assert_eq!(result["results"].as_array().unwrap().len(), 10_000);
}

#[tokio::test]
async fn agents_move_only_their_own_tasks_and_only_forward() {
    let mut fixture = EngineFixture::start().await;
    fixture.engine = crate::engine::ApiEngine::new(
        fixture.engine.store().clone(),
        stoa_registry::authorize::policy(),
    );
    fixture.create("tasks", task("x")).await.unwrap();
    let controllers = User::controllers();
    let bind = json!({"operations": [
        operation("patch", "tasks", "x", json!({"spec": {"agent": "a1"}})),
        {"apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "name": "x",
         "subresource": "status", "verb": "patch", "body": {"status": {"state": "Running"}}},
    ]});
    fixture.transaction_as(controllers, bind).await.unwrap();
    for (agent, state, code) in [
        ("a2", "Finished", 403),
        ("a1", "Staging", 422),
        ("a1", "Finished", 200),
        ("a1", "Running", 422),
    ] {
        let user = User::new(&format!("stoa:agent:{agent}"), AGENTS);
        let report = json!({"operations": [{
            "apiVersion": "stoa.dev/v1", "resource": "tasks", "namespace": "default", "name": "x",
            "subresource": "status", "verb": "patch", "body": {"status": {"state": state}},
        }]});
        let result = fixture.transaction_as(user, report).await;
        assert_eq!(
            result.map_or_else(|f| f.code(), |_| 200),
            code,
            "{agent} {state}"
        );
    }
}

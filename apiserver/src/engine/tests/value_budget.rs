//! Bodies, objects and transactions stay within the budget of values, and lists of errors are capped.

use serde_json::{Map, Value, json};
use stoa_manifests::value_budget::{MAP_VALUES, PROBLEMS_MAX, TRANSACTION_VALUES_MAX, VALUES_MAX};
use stoa_objects::body::{self, BodyMediaType, RawBody};
use stoa_objects::strategic::three_way;
use stoa_objects::user::User;
use stoa_objects::{keys, object};
use stoa_registry::verbs::transaction::OPERATIONS_MAX;
use stoa_store::{StoreLimits, Txn, TxnOp};

use super::rig::{EngineFixture, config_map, json_body};
use crate::engine::decode_transaction;

#[test]
fn a_body_with_too_many_values_is_refused() {
    let maps = format!("[{}1]", "{},".repeat(VALUES_MAX / MAP_VALUES));
    let aliases = format!("a: &a [{}]\nb: [{}]", "{},".repeat(100), "*a ,".repeat(100));
    for (media, text) in [(BodyMediaType::Json, maps), (BodyMediaType::Apply, aliases)] {
        let failure = body::parse(&RawBody {
            bytes: text.into(),
            media,
        })
        .unwrap_err();
        assert_eq!(failure.code(), 413, "{failure}");
    }
}

#[test]
fn only_the_transaction_of_a_mesos_call_has_its_budget() {
    let operation = json!({
        "verb": "create", "apiVersion": "stoa.dev/v1", "resource": "offers", "name": "o",
        "subresource": "accept", "body": {"tasks": vec![json!({}); TRANSACTION_VALUES_MAX / MAP_VALUES]},
    });
    let body = json_body(
        &json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": [operation]}),
    );
    let user = User::new("spark", "users");
    decode_transaction(&user, &body, true).unwrap();
    assert_eq!(
        decode_transaction(&user, &body, false).unwrap_err().code(),
        413
    );
}

/// Returns the operation with which `stoa apply --atomic` creates a Task.
fn create_ordinary_task(index: usize) -> Value {
    let name = format!("t{index}");
    let manifest = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": {"name": name, "namespace": "default", "labels": {"sweep": "one", "run": name}},
        "spec": {
            "framework": "f", "command": ["python3", "fit.py", "--seed", index.to_string()],
            "env": {"THREADS": "1", "OUT": format!("/shared/out/{index}")},
            "resources": {"cpus": "1", "mem": "1Gi"},
            "restartPolicy": "OnFailure", "retry": {"maxAttempts": 3},
        },
    });
    let mut task = Value::Null;
    three_way::apply("stoa.dev/v1", "Task", &mut task, &manifest);
    json!({
        "verb": "create", "apiVersion": "stoa.dev/v1", "resource": "tasks",
        "namespace": "default", "name": name, "body": task,
    })
}

#[tokio::test]
#[ignore = "system tier: large input"]
async fn a_transaction_stores_ten_thousand_ordinary_tasks() {
    let fixture = EngineFixture::start_with_exact(StoreLimits::default()).await;
    fixture
        .create("configmaps", config_map("old", "1"))
        .await
        .unwrap();
    let mut operations = Vec::from_iter((1..OPERATIONS_MAX).map(create_ordinary_task));
    operations.push(json!({
        "verb": "patch", "apiVersion": "v1", "resource": "configmaps",
        "namespace": "default", "name": "old", "body": {"data": {"new": ""}},
    }));

    let bundle = json!({"operations": operations});
    let params = stoa_objects::params::Params::parse("mayOmitManagedFields=true").unwrap();
    fixture
        .transaction_with(fixture.user.clone(), params, bundle)
        .await
        .unwrap();

    // Only the new objects give up their managedFields to fit the log entry.
    let new = fixture.get("tasks", "t9999").await.unwrap();
    assert!(new["metadata"]["managedFields"].is_null());
    let old = fixture.get("configmaps", "old").await.unwrap();
    assert!(old["metadata"]["managedFields"].is_array());
}

#[tokio::test]
#[ignore = "system tier: large input"]
async fn a_transaction_keeps_its_managed_fields_unless_it_gives_them_up() {
    let fixture = EngineFixture::start_with_exact(StoreLimits::default()).await;
    // 10 MB of keys, which managedFields repeat.
    let data = Value::from_iter((0..2_000).map(|n| (format!("{n:0250}"), "")));
    let operations = Value::from_iter((0..20).map(|n| {
        let body = json!({"metadata": {"name": format!("c{n}")}, "data": data});
        json!({"verb": "create", "apiVersion": "v1", "resource": "configmaps", "namespace": "default", "body": body})
    }));
    let bundle = json!({"operations": operations});

    let failure = fixture.transaction(bundle.clone()).await.unwrap_err();
    assert_eq!(failure.code(), 413, "{failure}");
    let params = stoa_objects::params::Params::parse("mayOmitManagedFields=true").unwrap();
    let result = fixture.transaction_with(fixture.user.clone(), params, bundle);
    result.await.unwrap();
}

#[tokio::test]
async fn an_object_beyond_the_budget_can_shrink_and_be_deleted_but_not_grow() {
    let fixture = EngineFixture::start().await;
    let mut stored = config_map("old", "1");
    stored["metadata"]["namespace"] = "default".into();
    stored["metadata"]["finalizers"] = json!(["example.com/a", "example.com/b"]);
    stored["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "K", "name": "n", "uid": "u", "more": vec![json!({}); VALUES_MAX / MAP_VALUES]}]);
    let key = keys::object("", "configmaps", Some("default"), "old");
    let ops = vec![TxnOp::Put {
        key,
        value: object::encode(&stored),
    }];
    let txn = Txn {
        request_id: 0,
        stamp_ms: 0,
        guards: Vec::new(),
        ops,
    };
    fixture.engine.store().txn(txn).await.unwrap();
    let patch = async |patch: Value| {
        fixture
            .patch("configmaps", "old", "merge-patch", &patch)
            .await
    };

    assert_eq!(
        patch(json!({"data": {"new": ""}}))
            .await
            .unwrap_err()
            .code(),
        413
    );
    let operation = json!({"verb": "patch", "apiVersion": "v1", "resource": "configmaps", "namespace": "default", "name": "old", "body": {}});
    let bundle = json!({"apiVersion": "stoa.dev/v1", "kind": "Transaction", "operations": vec![operation; 3]});
    let failure = fixture.transaction(bundle).await.unwrap_err();
    assert_eq!(failure.code(), 413, "{failure}");

    fixture
        .delete("configmaps", "old", json!({}))
        .await
        .unwrap();
    for finalizers in [json!(["example.com/a"]), Value::Null] {
        patch(json!({"metadata": {"finalizers": finalizers}}))
            .await
            .unwrap();
    }
    assert_eq!(
        fixture.get("configmaps", "old").await.unwrap_err().code(),
        404
    );
}

#[tokio::test]
async fn a_response_lists_only_the_first_errors() {
    let fixture = EngineFixture::start().await;
    let mut wrong = config_map("c", "1");
    wrong["data"] = Map::from_iter((0..2_000).map(|n| (format!("?{n}"), "".into()))).into();
    let status = fixture
        .create("configmaps", wrong)
        .await
        .unwrap_err()
        .to_status();
    assert_eq!(
        status["details"]["causes"].as_array().unwrap().len(),
        PROBLEMS_MAX + 1
    );
}
